//! The service `Images`. The decisions are in [`skep_orchestrator::images`].

mod caches;
mod copies;
mod upkeep;

use std::{collections::HashMap, future::ready, sync::Arc, time::Duration};

use futures_util::{FutureExt as _, StreamExt as _, stream};
use skep_model::cluster_image::{self, id};
use skep_orchestrator::images::{self, COPIES};
use skep_proto::skep::{
    Blob, CheckpointChunk, ClusterImage, CreateImageRequest, FetchImageRequest, ImportBlobRequest,
    ImportBlobResponse, PlanImageRequest, PlanImageResponse, RemoveImageRequest,
    RemoveImageResponse, TransferBlobCall, images_server::Images, node_call::Call,
};
use tokio::{sync::Semaphore, time::Instant};
use tonic::{Request, Response, Status, Streaming, async_trait};

use crate::{
    broker::{Guard, Messages},
    commit::commit,
    dispatcher::caller,
    node_commands::{
        CommandBroker, Term,
        pipes::{MAX_CHUNK, MAX_PIPES, Pipe},
    },
};

/// The time for which the blobs of an unfinished push are kept.
const PUSH_TIME: Duration = Duration::from_secs(24 * 3600);
/// The number of unfinished pushes that are remembered. The oldest one is forgotten first.
const MAX_PUSHES: usize = 32;

/// The transfers of images in a term.
struct Transfers {
    /// The unfinished pushes, by the ID of their image.
    pushes: HashMap<String, Push>,
    /// A copy needs two pipes. Half of all pipes stay free for other calls.
    slots: Arc<Semaphore>,
    /// The fetches that open preflight checks need.
    permits: Vec<Permit>,
}

/// Lets a node fetch an image without a task.
#[derive(Clone, PartialEq)]
struct Permit {
    node_id: String,
    image_id: String,
}

struct Push {
    began: Instant,
    blobs: Vec<Blob>,
    /// Whether its blobs go to a second node while later ones arrive. This ends at the first failure.
    copies_early: bool,
}

impl Default for Transfers {
    fn default() -> Self {
        Self {
            pushes: HashMap::new(),
            slots: Arc::new(Semaphore::new(MAX_PIPES / 4)),
            permits: Vec::new(),
        }
    }
}

/// Lets a node fetch an image until the result is dropped.
pub(crate) fn permit_fetch(term: &Arc<Term>, node_id: &str, image_id: &str) -> Guard {
    let permit = Permit {
        node_id: node_id.to_owned(),
        image_id: image_id.to_owned(),
    };
    term.state
        .lock()
        .part::<Transfers>()
        .permits
        .push(permit.clone());
    term.guard(move |state| {
        let permits = &mut state.part::<Transfers>().permits;
        if let Some(position) = permits.iter().position(|other| *other == permit) {
            permits.swap_remove(position);
        }
    })
}

/// Returns the IDs of the images that a node may fetch without a task.
fn permitted(term: &Term, node_id: &str) -> Vec<String> {
    let permits = term.state.lock().part::<Transfers>().permits.clone();
    let own = permits
        .into_iter()
        .filter(|permit| permit.node_id == node_id);
    own.map(|permit| permit.image_id).collect()
}

/// Keeps the copies of images, and removes unused ones. Runs until the term ends.
pub(crate) async fn keep_images(broker: CommandBroker) {
    if let Ok(term) = broker.term() {
        tokio::join!(upkeep::keep_blobs(&term), caches::keep_caches(&term));
    }
}

fn checked(store: &skep_store::Store, image: Option<ClusterImage>) -> Result<ClusterImage, Status> {
    let image = image.unwrap_or_default();
    images::check(&store.snapshot(), &image).map_err(Status::invalid_argument)?;
    Ok(image)
}

fn too_early() -> Status {
    Status::unavailable(
        "the nodes that store images have not reached the new leader yet; try again",
    )
}

#[async_trait]
impl Images for CommandBroker {
    type FetchImageStream = Messages<ClusterImage>;

    async fn plan_image(
        &self,
        request: Request<PlanImageRequest>,
    ) -> Result<Response<PlanImageResponse>, Status> {
        let term = self.term()?;
        let image = checked(&term.store, request.into_inner().image)?;
        {
            let mut state = term.state.lock();
            let pushes = &mut state.part::<Transfers>().pushes;
            let oldest = pushes.values().map(|push| push.began).min();
            let oldest = oldest.filter(|_| pushes.len() >= MAX_PUSHES);
            pushes.retain(|_, push| Some(push.began) != oldest);
            let push = Push {
                began: Instant::now(),
                blobs: image.blobs.clone(),
                copies_early: true,
            };
            pushes.insert(id(&image).to_owned(), push);
        }
        let snapshot = term.store.snapshot();
        let mut error = match images::has_prospects(&snapshot, &image) {
            true => too_early(),
            false => Status::failed_precondition(
                "no ready node can store images; that needs a current swarmd with the executor oci or docker",
            ),
        };
        let candidates = images::candidates(&snapshot, &image);
        drop(snapshot);
        for node_id in candidates {
            match copies::plan(&term, &node_id, image.blobs.clone(), false).await {
                Ok(plan) => return Ok(Response::new(plan)),
                Err(status) => error = status,
            }
        }
        Err(error)
    }

    async fn import_blob(
        &self,
        request: Request<Streaming<ImportBlobRequest>>,
    ) -> Result<Response<ImportBlobResponse>, Status> {
        let (term, mut requests) = (self.term()?, request.into_inner());
        let first = requests.message().await?.unwrap_or_default();
        let (node_id, blob) = (
            first.node_id.clone(),
            first.blob.clone().unwrap_or_default(),
        );
        let is_zstd = first.is_zstd;
        cluster_image::check_blob(&blob).map_err(Status::invalid_argument)?;
        let chunks = stream::once(ready(Ok(first)))
            .chain(requests)
            .map(|it| match it?.data {
                data if data.len() > MAX_CHUNK => Err(Status::invalid_argument(format!(
                    "a chunk is larger than {MAX_CHUNK} bytes"
                ))),
                data => Ok(CheckpointChunk {
                    data,
                    ..Default::default()
                }),
            });
        let stored = async {
            let _slot = copies::slot(&term).await?;
            let pipe = Pipe::to_node(&term, &node_id, copies::unless_stalled(chunks.boxed()))?;
            let call = TransferBlobCall {
                blob: Some(blob.clone()),
                transfer_id: pipe.id.clone(),
                is_zstd,
            };
            term.call(&node_id, Call::StoreBlob(call)).await
        };
        let copied = Box::pin(copies::copy_early(&term, &node_id, &blob)).map(Ok);
        tokio::try_join!(stored, copied)?;
        Ok(Response::new(ImportBlobResponse {}))
    }

    async fn create_image(
        &self,
        request: Request<CreateImageRequest>,
    ) -> Result<Response<ClusterImage>, Status> {
        let (term, CreateImageRequest { image, node_id }) = (self.term()?, request.into_inner());
        let mut image = checked(&term.store, image)?;
        if !copies::missing(&term, &node_id, image.blobs.clone(), false)
            .await?
            .is_empty()
        {
            return Err(Status::failed_precondition(
                "a part of the image is missing; push it again",
            ));
        }
        image.node_ids = vec![node_id];
        for _ in 1..COPIES {
            let copied = copies::spread(&term, &image).await.map_err(|it| {
                Status::new(
                    it.code(),
                    format!("cannot store a second copy of the image: {}", it.message()),
                )
            });
            match copied? {
                None if images::has_prospects(&term.store.snapshot(), &image) => {
                    return Err(too_early());
                }
                copied => image.node_ids.extend(copied),
            }
        }
        image.pushed = Some(std::time::SystemTime::now().into());
        commit(&term.store, || true, |it| images::push(it, &image)).await?;
        term.state
            .lock()
            .part::<Transfers>()
            .pushes
            .remove(id(&image));
        Ok(Response::new(image))
    }

    async fn remove_image(
        &self,
        request: Request<RemoveImageRequest>,
    ) -> Result<Response<RemoveImageResponse>, Status> {
        let (term, name, mut kept_for) = (self.term()?, request.into_inner().name, String::new());
        if !images::all(&term.store.snapshot())
            .iter()
            .any(|it| it.names.contains(&name))
        {
            return Err(Status::not_found(format!("image {name:.300} not found")));
        }
        let removed = commit(
            &term.store,
            || true,
            |snapshot| {
                let (plan, user) = images::remove(snapshot, &name)?;
                kept_for = user.unwrap_or_default();
                Ok(plan)
            },
        );
        removed.await?;
        Ok(Response::new(RemoveImageResponse { kept_for }))
    }

    async fn fetch_image(
        &self,
        request: Request<FetchImageRequest>,
    ) -> Result<Response<Self::FetchImageStream>, Status> {
        let (term, (node_id, _)) = (self.term()?, caller(&request)?);
        let (snapshot, wanted) = (term.store.snapshot(), request.into_inner().id);
        let mut used = images::of_tasks(&snapshot, &node_id);
        used.extend(permitted(&term, &node_id));
        let stored = used
            .iter()
            .filter_map(|image_id| images::get(&snapshot, image_id));
        let image = stored
            .flat_map(|image| cluster_image::parts(&image))
            .find(|part| id(part) == wanted);
        let image = image.ok_or_else(|| match used.contains(&wanted) {
            true => Status::not_found("the cluster no longer has the image; push it again"),
            false => Status::permission_denied("this node has no task with the image"),
        })?;
        let copied = async move { copies::copy(&term, &image, &node_id).await.map(|()| image) };
        Ok(Response::new(stream::once(copied).boxed()))
    }
}
