//! Removes a stack with its history, and on request with its data.

use skep_client::{Client, resources};
use skep_model::cluster_image;
use skep_proto::skep::{ClusterImage, RemoveImageRequest, RemoveLocalVolumeRequest, VolumeRecord};
use skep_proto_internal::{expiry::StackExpiry, variables::ChangeVariablesRequest};

use crate::{
    Error, Lock, history,
    remove::{Removal, remove},
    retry::{self, outlast},
    state, variables,
};

/// The data that goes with a stack. Its own images go too.
#[derive(Debug, Default)]
pub struct Purge {
    /// The copies of volumes.
    pub volumes: Vec<VolumeRecord>,
    /// Whether the stored variables go.
    pub variables: bool,
}

/// Removes a stack. `may_be_gone` is for a repeated command, which finds only what an earlier one has left.
///
/// # Errors
/// Also fails if the stack has no objects. The result has the refusals for single objects.
pub async fn run(
    client: &Client,
    stack: &str,
    purge: Option<&Purge>,
    may_be_gone: bool,
    lock: &Lock,
) -> Result<Removal, Error> {
    let has_expiry = outlast(|_| resources::get::<StackExpiry>(client, stack))
        .await?
        .is_some();
    let mut removal = match remove(client, stack, lock).await {
        Err(Error::Refused(_))
            if (may_be_gone || has_expiry)
                && state::all_services(client, Some(stack)).await?.is_empty() =>
        {
            Removal::default()
        }
        removed => removed?,
    };
    if let Some(purge) = purge {
        let failures = remove_volumes(client, &purge.volumes, &mut removal).await?;
        if !failures.is_empty() {
            // The revisions stay for the next attempt.
            removal.failures.extend(failures);
            return Ok(removal);
        }
        removal
            .failures
            .extend(remove_images(client, stack).await.err());
        if purge.variables {
            let request = ChangeVariablesRequest {
                stack: stack.to_owned(),
                purge: true,
                ..Default::default()
            };
            variables::change(client, request).await?;
        }
    }
    for revision in &removal.history {
        history::remove(client, stack, revision).await?;
    }
    if has_expiry {
        outlast(|_| resources::remove::<StackExpiry>(client, stack)).await?;
    }
    Ok(removal)
}

/// Returns the refusals.
async fn remove_volumes(
    client: &Client,
    copies: &[VolumeRecord],
    removal: &mut Removal,
) -> Result<Vec<Error>, Error> {
    let (nodes, mut failures) = (state::nodes(client).await?, Vec::new());
    for copy in copies {
        let request = &RemoveLocalVolumeRequest {
            name: copy.name.clone(),
            node_id: copy.node_id.clone(),
            // A node that has left can never delete its copy.
            force: nodes.iter().all(|node| node.id != copy.node_id),
        };
        match retry::write(|| async move {
            client
                .local_volumes()
                .remove_local_volume(request.clone())
                .await
        })
        .await
        {
            Ok(()) => drop(removal.volumes.remove(&copy.name)),
            Err(error) => failures.push(error.into()),
        }
    }
    Ok(failures)
}

/// Removes the images that only this stack can run.
async fn remove_images(client: &Client, stack: &str) -> Result<(), Error> {
    let images = outlast(|_| resources::list::<ClusterImage>(client)).await?;
    let names = images.into_iter().flat_map(|(_, image)| image.names);
    for name in
        names.filter(|name| cluster_image::owner(name).is_some_and(|(owner, _)| owner == stack))
    {
        let request = &RemoveImageRequest { name };
        retry::write(|| async move { client.images().remove_image(request.clone()).await }).await?;
    }
    Ok(())
}
