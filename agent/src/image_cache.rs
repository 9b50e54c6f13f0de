//! The images of an executor: who may run them, where they come from without a registry, and when they go.
//!
//! The [`ledger`] decides, and each executor provides the [`LocalImages`].

mod ledger;
#[cfg(test)]
mod tests;

use std::{fmt, path::Path, sync::Arc, time::SystemTime};

use futures_util::future::BoxFuture;
use skep_host::space::Room;
use skep_images::{Blobs, Exported};
use skep_model::{
    cluster_image, compose, image::Reference, image_copy, labels::STACK, service::container,
};
use skep_proto::{
    skep::{Blob, ClusterImage, DescribeImageRequest, ImageFacts},
    v1::Task,
};
use skep_proto_internal::image_cache::{ExportImageCall, ImageCopy, SweepImagesCall};
use tonic::Code;

pub(crate) use self::ledger::Listed;
use self::ledger::{Access, Ledger, LedgerFile, Pull};
use crate::{
    cluster_images::{self, Fetcher},
    failure::Failure,
};

type Answer<'a, T> = BoxFuture<'a, Result<T, Failure>>;

/// The part of a cache that differs between executors. A reference can be that of a registry or of the cluster.
pub(crate) trait LocalImages: Send + Sync {
    /// Returns the ID of the local image with this reference.
    fn find<'a>(&'a self, reference: &'a str) -> Answer<'a, Option<String>>;

    fn list(&self) -> Answer<'_, Vec<Listed>>;

    /// Pulls an image, unless the local one will do.
    fn ensure<'a>(&'a self, reference: &'a str, login: &'a str) -> Answer<'a, ()>;

    /// Fails unless the registry gives the image to this login.
    fn check_access<'a>(&'a self, reference: &'a str, login: &'a str) -> Answer<'a, ()>;

    /// Looks an image of a registry up, as a task would.
    fn describe(&self, request: DescribeImageRequest) -> Answer<'_, ImageFacts>;

    /// Adds an image of the cluster. `digests` are the configuration, and then the layers.
    fn load<'a>(
        &'a self,
        reference: &'a str,
        blobs: &'a Blobs,
        digests: Vec<String>,
    ) -> Answer<'a, ()>;

    fn export<'a>(&'a self, id: &'a str, blobs: &'a Blobs) -> Answer<'a, Exported>;

    /// Removes an image. Fails if a container uses it.
    fn remove<'a>(&'a self, image: &'a Listed) -> Answer<'a, ()>;
}

/// The images of an executor. Only the executors of this crate have one.
#[derive(Clone)]
pub struct ImageCache {
    local: Arc<dyn LocalImages>,
    fetcher: Fetcher,
    blobs: Blobs,
    ledger: LedgerFile,
}

impl fmt::Debug for ImageCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ImageCache").finish_non_exhaustive()
    }
}

impl ImageCache {
    pub(crate) fn new(
        local: impl LocalImages + 'static,
        fetcher: &Fetcher,
        state_dir: &Path,
    ) -> Self {
        Self {
            local: Arc::new(local),
            fetcher: fetcher.clone(),
            blobs: cluster_images::blobs(state_dir),
            ledger: LedgerFile::new(state_dir),
        }
    }

    /// Makes sure that the executor has the image of a task. Returns the reference to run.
    pub(crate) async fn provide(&self, task: &Task) -> Result<String, Failure> {
        let reference = container(task.spec()).map_or("", |container| &container.image);
        if let Some(image) = cluster_image::parse(reference) {
            let fetch = self.fetcher.fetch(image.digest.unwrap_or_default());
            let has = async { Ok(self.local.find(reference).await?.is_some()) };
            let add = |digests| self.load(reference, digests, Access::Open);
            self.fetcher
                .ensure(&self.blobs, image, fetch, has, add)
                .await?;
            return Ok(reference.to_owned());
        }
        let Err(failure) = self.pull(task, reference).await else {
            return Ok(reference.to_owned());
        };
        let Some(used) = image_copy::use_of(task.service_annotations(), task.spec()) else {
            return Err(failure);
        };
        let digests = match self.fetcher.fetch_copy(used.clone()).await {
            Ok(digests) if !digests.is_empty() => digests,
            // Another node may come back with the copy.
            Err(status) if status.code() == Code::Unavailable => {
                let why = format!(
                    "{failure}; the cluster's copy is not available either: {}",
                    status.message()
                );
                return Err(Failure::Temporary(why));
            }
            _ => return Err(failure),
        };
        tracing::warn!(image = reference, %failure, "cannot pull the image; using the cluster's copy");
        let copy = image_copy::reference(reference, &digests[0]);
        let image = cluster_image::parse(&copy).ok_or(failure)?;
        let has = async { Ok(self.local.find(&copy).await?.is_some()) };
        let add = |digests| self.load(&copy, digests, Access::Only([used.stack.clone()].into()));
        self.fetcher
            .ensure(
                &self.blobs,
                image,
                std::future::ready(Ok(digests)),
                has,
                add,
            )
            .await?;
        Ok(copy)
    }

    async fn load(
        &self,
        reference: &str,
        digests: Vec<String>,
        access: Access,
    ) -> Result<(), Failure> {
        let before = self.ids().await?;
        self.local.load(reference, &self.blobs, digests).await?;
        self.note_new(reference, &before, access).await
    }

    async fn ids(&self) -> Result<Vec<String>, Failure> {
        Ok(self
            .local
            .list()
            .await?
            .into_iter()
            .map(|image| image.id)
            .collect())
    }

    /// Records an image, unless the executor has had it `before`.
    async fn note_new(
        &self,
        reference: &str,
        before: &[String],
        access: Access,
    ) -> Result<(), Failure> {
        if let Some(id) = self.local.find(reference).await? {
            let (access, reference) = (
                (!before.contains(&id)).then_some(access),
                reference.to_owned(),
            );
            self.ledger
                .change(move |ledger| ledger.note(id, &reference, access))
                .await;
        }
        Ok(())
    }

    /// Runs `work`, which may pull an image for a deploy, and records that image.
    ///
    /// A pull with a login is recorded first. Otherwise, a crash or a full disk would leave its image open to all stacks.
    async fn record<T>(
        &self,
        reference: &str,
        login: &str,
        before: Vec<String>,
        work: Answer<'_, T>,
    ) -> Result<T, Failure> {
        if login.is_empty() {
            let answer = work.await?;
            self.note_new(reference, &before, Access::Open).await?;
            return Ok(answer);
        }
        let pull = Pull {
            reference: reference.to_owned(),
            before,
            began: SystemTime::now(),
        };
        let begun = pull.clone();
        if let Err(error) = self.ledger.try_change(|ledger| ledger.begin(begun)).await
            && self.local.find(reference).await?.is_none()
        {
            return Err(Failure::Temporary(format!(
                "cannot record the pull of {reference}: {error}"
            )));
        }
        let answer = work.await;
        let id = self.local.find(reference).await?;
        self.ledger
            .change(move |ledger| ledger.end(&pull, id))
            .await;
        answer
    }

    /// Returns the ledger, with the images that unfinished pulls have brought.
    async fn settled_ledger(&self) -> Result<Ledger, Failure> {
        let mut ledger = self.ledger.read().await;
        for pull in ledger.pulls().to_vec() {
            let id = self.local.find(&pull.reference).await?;
            if id.as_ref().is_some_and(|id| !pull.before.contains(id)) {
                ledger.end(&pull, id.clone());
                self.ledger
                    .change(move |stored| stored.end(&pull, id))
                    .await;
            }
        }
        Ok(ledger)
    }

    async fn pull(&self, task: &Task, reference: &str) -> Result<(), Failure> {
        let login = container(task.spec()).and_then(|container| container.pull_options.as_ref());
        let login = login.map_or("", |options| &options.registry_auth);
        let is_named = Reference::parse(reference).is_some_and(|image| !image.is_id());
        let Some(stack) = task
            .service_annotations()
            .labels
            .get(STACK)
            .filter(|_| is_named)
            .cloned()
        else {
            return self.local.ensure(reference, login).await;
        };
        let found = self.local.find(reference).await?;
        if !self
            .settled_ledger()
            .await?
            .allows(found.as_deref(), &stack)
        {
            self.local.check_access(reference, login).await?;
        }
        let before = match found {
            None if compose::follows(task.spec()) => self.ids().await?,
            found => Vec::from_iter(found),
        };
        let work = self.local.ensure(reference, login);
        match compose::follows(task.spec()) {
            true => self.record(reference, login, before, work).await?,
            false => work.await?,
        }
        if let Some(id) = self.local.find(reference).await? {
            self.ledger
                .change(move |ledger| ledger.allow(&id, stack))
                .await;
        }
        Ok(())
    }

    /// Looks an image up for a deploy. An engine pulls it for that.
    pub(crate) async fn describe(
        &self,
        request: DescribeImageRequest,
    ) -> Result<ImageFacts, Failure> {
        // A reference that the executor cannot look up must not get into the ledger.
        self.local.find(&request.reference).await?;
        let (before, work) = (self.ids().await?, self.local.describe(request.clone()));
        self.record(&request.reference, &request.registry_auth, before, work)
            .await
    }

    /// Stores an image of a stack as blobs.
    pub(crate) async fn export(
        &self,
        state_dir: &Path,
        call: ExportImageCall,
    ) -> Result<ImageCopy, Failure> {
        let used = call.r#use.unwrap_or_default();
        let (found, ledger) = (
            self.local.find(&used.reference).await?,
            self.settled_ledger().await?,
        );
        let source_id = found
            .filter(|id| ledger.allows(Some(id), &used.stack))
            .unwrap_or_default();
        let mut copy = ImageCopy {
            source_id,
            ..Default::default()
        };
        if copy.source_id.is_empty() || call.known_source_ids.contains(&copy.source_id) {
            return Ok(copy);
        }
        let listed = self
            .local
            .list()
            .await?
            .into_iter()
            .find(|image| image.id == copy.source_id);
        // An engine's archive and the blobs exist at the same time.
        let needed = listed.map_or(0, |image| image.bytes.saturating_mul(2));
        let left = |mut room: Room| {
            room.free_bytes = room.free_bytes.saturating_sub(needed);
            room
        };
        if Room::of(state_dir).is_some_and(|room| left(room).is_low(false)) {
            return Err(Failure::Fatal(
                "a copy would leave the disk with too little free space".to_owned(),
            ));
        }
        let blobs = self.local.export(&copy.source_id, &self.blobs).await?;
        copy.image = Some(ClusterImage {
            blobs: blobs
                .into_iter()
                .map(|(digest, size)| Blob { digest, size })
                .collect(),
            ..Default::default()
        });
        Ok(copy)
    }

    /// Removes unused images, and returns their number.
    pub(crate) async fn sweep(&self, call: SweepImagesCall) -> Result<u64, Failure> {
        let ledger = self.ledger.read().await;
        if ledger.is_empty() && !call.all {
            return Ok(0);
        }
        let (images, mut removed) = (self.local.list().await?, 0);
        for image in ledger.unused(&images, &call, ledger::now()) {
            match self.local.remove(image).await {
                Ok(()) => removed += 1,
                Err(failure) => {
                    tracing::debug!(image = image.id, %failure, "an unused image stays")
                }
            }
        }
        let left = self.ids().await?;
        self.ledger
            .change(move |now| now.forget_missing(&ledger, &left))
            .await;
        Ok(removed)
    }
}
