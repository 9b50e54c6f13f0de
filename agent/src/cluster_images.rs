//! This node's part in the images that the cluster stores: it keeps blobs, passes them on, and asks for those of its tasks.

use std::{path::Path, sync::Arc};

use parking_lot::Mutex;
use skep_images::{Blobs, Error, ImageConfig, Turns};
use skep_model::{cluster_image, image::Reference};
use skep_proto::skep::{
    Blob, FetchImageRequest, FindBlobsCall, ImageFacts, TransferBlobCall,
    images_client::ImagesClient, node_commands_client::NodeCommandsClient,
};
use skep_proto_internal::image_cache::{ImageUse, image_caches_client::ImageCachesClient};
use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;
use tonic::{Code, Status, transport::Channel};

use crate::{commands::pipes, failure::Failure};

/// Returns the blobs of a node.
pub(crate) fn blobs(state_dir: &Path) -> Blobs {
    Blobs::new(state_dir.join("worker/blobs"))
}

fn status(error: Error) -> Status {
    match error {
        Error::Invalid(text) => Status::invalid_argument(text),
        Error::DiskFull(text) => Status::resource_exhausted(text),
        other => Status::internal(other.to_string()),
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Status> {
    let done = spawn_blocking(work).await;
    done.map_err(|it| Status::internal(it.to_string()))?
        .map_err(status)
}

/// Returns the blobs of the call that this node lacks.
pub(crate) async fn find(blobs: Blobs, mut call: FindBlobsCall) -> Result<Vec<Blob>, Status> {
    blocking(move || {
        if call.delete_others {
            blobs.retain(call.blobs.iter().map(|it| &*it.digest))?;
        }
        call.blobs.retain(|it| !blobs.has(&it.digest, it.size));
        Ok(call.blobs)
    })
    .await
}

/// Returns all blobs of this node.
pub(crate) async fn list(blobs: Blobs) -> Result<Vec<Blob>, Status> {
    let all = blocking(move || Ok(blobs.list())).await?.into_iter();
    Ok(all.map(|(digest, size)| Blob { digest, size }).collect())
}

/// Returns what a deploy needs to know about an image.
pub(crate) fn facts(digest: String, config: ImageConfig) -> ImageFacts {
    let test = config
        .health_check
        .and_then(|check| check.test.into_iter().next());
    ImageFacts {
        digest,
        volumes: config.volumes,
        has_health_check: test.is_some_and(|kind| kind != "NONE"),
        entrypoint: config.entrypoint,
        command: config.command,
        exposed_ports: config.exposed_ports,
    }
}

/// Describes an image from its blobs. `None` if the reference is that of a registry.
pub(crate) async fn describe(blobs: Blobs, reference: &str) -> Result<Option<ImageFacts>, Status> {
    let Some(id) = cluster_image::parse(reference).and_then(|image| image.digest) else {
        return Ok(None);
    };
    let id = id.to_owned();
    blocking(move || Ok(Some(facts(String::new(), blobs.config(&id)?)))).await
}

pub(crate) async fn send(
    blobs: Blobs,
    data: Channel,
    call: TransferBlobCall,
) -> Result<(), Status> {
    let blob = call.blob.unwrap_or_default();
    let write = move |out: &mut pipes::Upload| blobs.get(&blob.digest, out).map_err(status);
    pipes::upload(NodeCommandsClient::new(data), call.transfer_id, None, write).await
}

pub(crate) async fn store(
    blobs: Blobs,
    data: Channel,
    call: TransferBlobCall,
) -> Result<(), Status> {
    let (blob, cancel) = (call.blob.unwrap_or_default(), CancellationToken::new());
    let _cancelled = cancel.clone().drop_guard();
    let client = NodeCommandsClient::new(data);
    let (_, content) = pipes::download(client, call.transfer_id, cancel, Arc::default()).await?;
    blocking(move || match call.is_zstd {
        true => blobs.put_compressed(&blob.digest, blob.size, content),
        false => blobs.put(&blob.digest, blob.size, content),
    })
    .await
}

/// Asks the leader for the images of tasks. Clones share the connection.
#[derive(Clone, Default)]
pub(crate) struct Fetcher {
    channel: Arc<Mutex<Option<Channel>>>,
    turns: Arc<Turns>,
}

impl Fetcher {
    pub(crate) fn connected(&self, channel: &Channel) {
        *self.channel.lock() = Some(channel.clone());
    }

    /// Makes sure that an executor has an image. Unless it `has` it, `add` receives the digests of the blobs that `fetch` brings.
    pub(crate) async fn ensure<F, H, A>(
        &self,
        blobs: &Blobs,
        image: Reference<'_>,
        fetch: F,
        has: H,
        add: impl FnOnce(Vec<String>) -> A,
    ) -> Result<(), Failure>
    where
        F: Future<Output = Result<Vec<String>, Status>>,
        H: Future<Output = Result<bool, Failure>>,
        A: Future<Output = Result<(), Failure>>,
    {
        let id = image.digest.ok_or_else(|| {
            Failure::Fatal(format!(
                "{image} has no ID; update the service while the leader runs a current swarmd"
            ))
        })?;
        let turn = self.turns.of(id.to_owned());
        let _turn = turn.lock().await;
        if has.await? {
            return Ok(());
        }
        let digests = fetch.await.map_err(|status| {
            let text = |why: &str| format!("cannot get the image {}: {why}", image.name);
            match status.code() {
                Code::Unimplemented => {
                    Failure::Fatal(text("the leader is a Docker engine or has an older swarmd"))
                }
                Code::NotFound | Code::PermissionDenied | Code::ResourceExhausted => {
                    Failure::Fatal(text(status.message()))
                }
                _ => Failure::Temporary(text(status.message())),
            }
        })?;
        let Err(failure) = add(digests.clone()).await else {
            return Ok(());
        };
        // This deletes a damaged blob, so the next attempt fetches it again.
        let blobs = blobs.clone();
        let checked = blocking(move || {
            digests
                .iter()
                .try_for_each(|it| blobs.get(it, &mut std::io::sink()))
        });
        Err(checked.await.map_or_else(
            |it| Failure::Temporary(it.message().to_owned()),
            |()| failure,
        ))
    }

    fn channel(&self) -> Result<Channel, Status> {
        let channel = self.channel.lock().clone();
        channel.ok_or_else(|| Status::unavailable("this node is not connected to a manager"))
    }

    /// Brings the blobs of the cluster's copy of a registry's image to this node, and returns their digests.
    pub(crate) async fn fetch_copy(&self, used: ImageUse) -> Result<Vec<String>, Status> {
        let turn = self.turns.of(used.reference.clone());
        let _turn = turn.lock().await;
        let mut answers = ImageCachesClient::new(self.channel()?)
            .fetch_image_copy(used)
            .await?
            .into_inner();
        let image = answers.message().await?.unwrap_or_default();
        Ok(image.blobs.into_iter().map(|blob| blob.digest).collect())
    }

    /// Brings the blobs of an image or an upload to this node, and returns their digests.
    pub(crate) async fn fetch(&self, id: &str) -> Result<Vec<String>, Status> {
        let request = FetchImageRequest { id: id.to_owned() };
        let mut answers = ImagesClient::new(self.channel()?)
            .fetch_image(request)
            .await?
            .into_inner();
        let image = answers
            .message()
            .await?
            .filter(|it| skep_model::cluster_image::id(it) == id);
        let image = image.ok_or_else(|| {
            Status::aborted("the leader did not send the requested image or upload")
        })?;
        Ok(image.blobs.into_iter().map(|it| it.digest).collect())
    }
}
