//! Pulling the image of a container.

use skep_images::Blobs;
use skep_model::{cluster_image, image::Reference};

use super::{engine::Engine, request::ContainerRequest, request::local_name};
use crate::{cluster_images::Fetcher, executor::Failure};

/// Makes sure that the image of a task exists on this engine.
///
/// An image with a tag is pulled each time, because the tag may have moved. If that fails, an
/// existing image is used.
pub(super) async fn ensure(
    engine: &Engine,
    request: &ContainerRequest,
    fetcher: &Fetcher,
    blobs: &Blobs,
) -> Result<(), Failure> {
    let text = &request.image;
    if let Some(image) = cluster_image::parse(text) {
        let name = &local_name(text);
        let add = |digests: Vec<String>| async move {
            let archive = blobs.archive(name, &digests);
            engine
                .load(archive.map_err(|it| Failure::Fatal(it.to_string()))?)
                .await
        };
        return fetcher
            .ensure(blobs, image, engine.has_image(name), add)
            .await;
    }
    let image = Reference::parse(text)
        .ok_or_else(|| Failure::Fatal(format!("{text:?} is not the reference of an image")))?;
    let local = engine.has_image(text).await?;
    if local && (image.is_id() || image.digest.is_some()) {
        return Ok(());
    }
    if image.is_id() {
        return Err(Failure::Fatal(format!(
            "No such image: {text}; an image cannot be pulled by its ID"
        )));
    }
    match engine.pull(image, &request.registry_auth).await {
        Err(error) if local => {
            tracing::warn!(image = text, %error, "cannot pull the image; using the local one");
            Ok(())
        }
        pulled => pulled,
    }
}
