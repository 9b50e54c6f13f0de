//! The service `ImageCaches`, and the leader's work on the images that executors have.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
    time::{Duration, SystemTime},
};

use futures_util::{StreamExt as _, stream};
use prost::Message as _;
use skep_model::{
    cluster_image::{self, id},
    features::IMAGE_CACHE,
    image_copy, resource,
};
use skep_orchestrator::{
    image_copies::{self, Original},
    image_needs::Needs,
    images,
};
use skep_proto::{
    Timestamp,
    skep::{ClusterImage, StackRevision, node_call::Call},
    v1::{Extension, Node},
};
use skep_proto_internal::image_cache::{
    ExportImageCall, ImageCopy, ImageUse, RemoveUnusedImagesRequest, RemoveUnusedImagesResponse,
    SweepImagesCall, image_caches_server::ImageCaches,
};
use skep_store::{By, Snapshot};
use tokio::time::{Instant, sleep, timeout};
use tonic::{Request, Response, Status, async_trait};
use tracing::{info, warn};

use super::{copies, permitted};
use crate::{
    broker::Messages,
    commit::commit_if_needed,
    dispatcher::caller,
    node_commands::{CommandBroker, PARALLEL, Term},
};

/// The pause between two searches for images without a copy.
const LOOK: Duration = Duration::from_secs(5);
/// The pause before a failed export is repeated. It may have filled a disk.
const RETRY: Duration = Duration::from_secs(600);
/// The time in which a node must export an image, or remove images.
const NODE_TIMEOUT: Duration = Duration::from_secs(1800);
/// The pause between two removals of unused images.
const SWEEP: Duration = Duration::from_secs(60);

#[async_trait]
impl ImageCaches for CommandBroker {
    type FetchImageCopyStream = Messages<ClusterImage>;

    async fn fetch_image_copy(
        &self,
        request: Request<ImageUse>,
    ) -> Result<Response<Self::FetchImageCopyStream>, Status> {
        let (term, (node_id, _)) = (self.term()?, caller(&request)?);
        let (snapshot, used, node) = (
            term.store.snapshot(),
            request.into_inner(),
            term.node(&node_id)?,
        );
        let is_allowed = |image: &ClusterImage| {
            image_copies::is_assigned(&snapshot, &node_id, &used)
                || permitted(&term, &node_id)
                    .iter()
                    .any(|own| own == id(image))
        };
        let image = image_copies::find(&snapshot, &used, cluster_image::architecture(&node))
            .filter(is_allowed);
        let image =
            image.ok_or_else(|| Status::not_found("the cluster has no copy of the image"))?;
        let copied = async move { copies::copy(&term, &image, &node_id).await.map(|()| image) };
        Ok(Response::new(stream::once(copied).boxed()))
    }

    async fn remove_unused_images(
        &self,
        _: Request<RemoveUnusedImagesRequest>,
    ) -> Result<Response<RemoveUnusedImagesResponse>, Status> {
        Ok(Response::new(sweep(&self.term()?, true).await))
    }
}

/// Runs until the term ends.
pub(super) async fn keep_caches(term: &Arc<Term>) {
    let sweeps = async {
        while term.run(sleep(SWEEP)).await.is_ok() {
            // Only a deploy brings images that go by themselves.
            let kind = By::name(<StackRevision as resource::Kind>::NAME);
            if term
                .store
                .snapshot()
                .find::<Extension>(kind)
                .next()
                .is_some()
            {
                sweep(term, false).await;
            }
        }
    };
    tokio::join!(keep_copies(term), sweeps);
}

/// The last export for a task.
enum Export {
    /// The cluster has had a copy afterwards.
    Saved,
    /// It has failed, or the node has had nothing to export.
    Missed(Instant),
}

async fn keep_copies(term: &Arc<Term>) {
    let mut exports = HashMap::<String, Export>::new();
    while term.run(sleep(LOOK)).await.is_ok() {
        let originals = image_copies::originals(
            &term.store.snapshot(),
            Timestamp::from(SystemTime::now()).seconds,
        );
        exports.retain(|task_id, _| {
            originals
                .iter()
                .any(|original| original.task_id == *task_id)
        });
        let copies = image_copies::all(&term.store.snapshot());
        for original in originals {
            let is_due = match exports.get(&original.task_id) {
                None => true,
                Some(Export::Saved) => copies
                    .iter()
                    .all(|copy| !copy.uses.contains(&original.used)),
                Some(Export::Missed(time)) => time.elapsed() > RETRY,
            };
            if is_due {
                let result = export(term, &original).await.unwrap_or_else(|status| {
                    warn!(
                        image = original.used.reference,
                        error = status.message(),
                        "cannot keep a copy of an image"
                    );
                    Export::Missed(Instant::now())
                });
                exports.insert(original.task_id, result);
            }
        }
    }
}

async fn export(term: &Arc<Term>, original: &Original) -> Result<Export, Status> {
    let known = image_copies::all(&term.store.snapshot()).into_iter();
    let known = known.filter(|copy| {
        copy.image
            .as_ref()
            .is_some_and(|image| image.architecture == original.architecture)
    });
    let call = ExportImageCall {
        r#use: Some(original.used.clone()),
        known_source_ids: known.map(|copy| copy.source_id).collect(),
    };
    let exported: ImageCopy = ask(
        term,
        &original.node_id,
        Call::ExportImage(call.encode_to_vec().into()),
    )
    .await?;
    if exported.source_id.is_empty() {
        return Ok(Export::Missed(Instant::now()));
    }
    commit_if_needed(&term.store, |snapshot| {
        image_copies::save(snapshot, original, &exported)
    })
    .await?;
    if exported.image.is_some() {
        info!(
            image = original.used.reference,
            "stored a copy of an image from a registry"
        );
    }
    Ok(Export::Saved)
}

async fn ask<M: prost::Message + Default>(
    term: &Arc<Term>,
    node_id: &str,
    call: Call,
) -> Result<M, Status> {
    let answer = timeout(NODE_TIMEOUT, term.ask(node_id, call)).await;
    answer.map_err(|_| {
        Status::deadline_exceeded("a node does not answer; check `swarmctl node ls`")
    })?
}

/// Returns the references of all images that some node may need.
fn needed(snapshot: &Snapshot) -> Option<BTreeSet<String>> {
    let mut references = Needs::of(snapshot).references()?;
    let copies = image_copies::all(snapshot)
        .into_iter()
        .filter_map(|copy| copy.image);
    // Nodes know an image for several architectures by the ID of its part.
    let parts = images::all(snapshot)
        .into_iter()
        .flat_map(|image| cluster_image::parts(&image));
    references.extend(
        copies
            .chain(parts)
            .map(|image| image_copy::reference("", id(&image))),
    );
    Some(references)
}

/// Lets the nodes remove unused images.
async fn sweep(term: &Arc<Term>, all: bool) -> RemoveUnusedImagesResponse {
    let (snapshot, mut total) = (term.store.snapshot(), RemoveUnusedImagesResponse::default());
    let Some(references) = needed(&snapshot) else {
        total.failures.push(
            "a newer version of Skep has written a revision; upgrade the managers".to_owned(),
        );
        return total;
    };
    let nodes = Vec::from_iter(
        snapshot
            .all::<Node>()
            .filter(|node| IMAGE_CACHE.is_on(node))
            .map(|node| node.id.clone()),
    );
    drop(snapshot);
    let call = Call::SweepImages(
        SweepImagesCall {
            references: Vec::from_iter(references),
            all,
        }
        .encode_to_vec()
        .into(),
    );
    let calls = Vec::from_iter(
        nodes
            .iter()
            .map(|node_id| ask::<RemoveUnusedImagesResponse>(term, node_id, call.clone())),
    );
    let mut answers = stream::iter(calls).buffer_unordered(PARALLEL);
    while let Some(answer) = answers.next().await {
        match answer {
            Ok(answer) => total.removed = total.removed.saturating_add(answer.removed),
            Err(status) => total.failures.push(status.message().to_owned()),
        }
    }
    total
}
