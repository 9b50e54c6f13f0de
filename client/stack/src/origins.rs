//! Records how an image came into the cluster.
//!
//! Labels of the image's resource hold this, because older leaders keep labels when they rewrite the record.

use skep_client::Client;
use skep_model::{
    cluster_image::{self, BUILT_BY, PUSHED},
    resource::{self, Kind as _},
};
use skep_proto::{
    skep::ClusterImage,
    v1::{ListResourcesRequest, Resource, UpdateResourceRequest, list_resources_request::Filters},
};
use tonic::{Code, Status};

use crate::{Error, retry::outlast};

/// The number of attempts to write a label. The leader changes the same record when it copies the image.
const ATTEMPTS: usize = 5;

/// The origin of an image. Older clients have recorded none.
#[derive(Clone, Debug, Default)]
pub struct Origin {
    /// Whether `image push` has stored it for all stacks.
    pub is_pushed: bool,
    /// The stack whose deploy has stored it first.
    pub built_by: Option<String>,
    /// Whether all its names belong to stacks.
    pub is_private: bool,
}

/// An image of the cluster.
pub(crate) struct Listed {
    pub image: ClusterImage,
    pub origin: Origin,
}

fn is_private(image: &ClusterImage) -> bool {
    !image.names.is_empty()
        && image
            .names
            .iter()
            .all(|name| cluster_image::owner(name).is_some())
}

async fn records(client: &Client, names: Vec<String>) -> Result<Vec<Resource>, Status> {
    let filters = Some(Filters {
        kind: ClusterImage::NAME.to_owned(),
        names,
        ..Default::default()
    });
    let found = client
        .control()
        .list_resources(ListResourcesRequest { filters })
        .await?;
    Ok(found.into_inner().resources)
}

/// Returns all images that the caller sees.
pub(crate) async fn list(client: &Client) -> Result<Vec<Listed>, Error> {
    let mut all = Vec::new();
    for record in records(client, Vec::new()).await? {
        let image = resource::read(&record)
            .map_err(|error| Status::failed_precondition(error.to_string()))?;
        let labels = &record.annotations().labels;
        let origin = Origin {
            is_pushed: labels.contains_key(PUSHED),
            built_by: labels.get(BUILT_BY).cloned(),
            is_private: is_private(&image),
        };
        all.push(Listed { image, origin });
    }
    Ok(all)
}

/// Records the origin of an image after its push. `built_by` is the stack of a deploy, or `None` for `image push`.
///
/// # Errors
/// Fails if the managers cannot be reached.
pub async fn record(
    client: &Client,
    image: &ClusterImage,
    built_by: Option<&str>,
) -> Result<(), Error> {
    for _ in 1..ATTEMPTS {
        if outlast(|_| label(client, image, built_by)).await.is_ok() {
            return Ok(());
        }
    }
    Ok(label(client, image, built_by).await?)
}

async fn label(
    client: &Client,
    image: &ClusterImage,
    built_by: Option<&str>,
) -> Result<(), Status> {
    let name = resource::name::<ClusterImage>(cluster_image::id(image));
    for record in records(client, vec![name]).await? {
        let (mut annotations, key) = (
            record.annotations().clone(),
            built_by.map_or(PUSHED, |_| BUILT_BY),
        );
        if annotations.labels.contains_key(PUSHED) || annotations.labels.contains_key(key) {
            continue;
        }
        // An older client has pushed it under another name, so it must not go by itself.
        let stored = resource::read::<ClusterImage>(&record).unwrap_or_default();
        if built_by.is_some() && stored.names.iter().any(|name| !image.names.contains(name)) {
            continue;
        }
        annotations
            .labels
            .insert(key.to_owned(), built_by.unwrap_or_default().to_owned());
        let request = UpdateResourceRequest {
            resource_version: record.meta().version,
            resource_id: record.id,
            annotations: Some(annotations),
            payload: None,
        };
        match client.control().update_resource(request).await {
            // A deployer cannot label an image that others have too, or through an older manager.
            Err(status) if status.code() == Code::PermissionDenied && is_private(image) => {}
            updated => drop(updated?),
        }
    }
    Ok(())
}
