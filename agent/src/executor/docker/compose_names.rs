//! Keeps Docker Compose from creating new containers for a service that has no network of its project.
//!
//! A placeholder container takes the name of the old container. It keeps running, because `docker system prune` removes
//! stopped containers. The old container gets the name under which Compose would create its replacement.

use bollard::{
    models::{ContainerCreateBody, ContainerSummaryStateEnum as State},
    query_parameters::RenameContainerOptionsBuilder,
};
use futures_util::future::join_all;
use skep_proto_internal::adoption::ComposeContainer;
use tracing::warn;

use super::{
    compose_networks::LABEL_PLACEHOLDER,
    engine::{Engine, failure, found},
    idle::idle_container,
    writers::LABEL_PROJECT,
};
use crate::executor::Failure;

fn replacement_name(container: &ComposeContainer) -> String {
    format!("{:.12}_{}", container.id, container.name)
}

/// Returns the name of the container with this name or ID, if it exists.
async fn name_of(engine: &Engine, container: &str) -> Result<Option<String>, Failure> {
    let inspected = engine.docker().inspect_container(container, None).await;
    let name = found(inspected, "container")?.and_then(|details| details.name);
    Ok(name.map(|name| name.trim_start_matches('/').to_owned()))
}

/// Renames a container if it has the name `from`.
async fn rename(engine: &Engine, id: &str, from: &str, to: &str) -> Result<(), Failure> {
    if name_of(engine, id).await?.as_deref() != Some(from) {
        return Ok(());
    }
    let options = RenameContainerOptionsBuilder::new().name(to).build();
    let renamed = engine.docker().rename_container(id, options).await;
    renamed.map_err(failure(&format!("cannot rename the container {from}")))
}

fn placeholder(project: &str, image: &str) -> ContainerCreateBody {
    // An image that Compose has built has the label of the project.
    let labels = [(LABEL_PLACEHOLDER, project), (LABEL_PROJECT, "")];
    idle_container(image, &labels, Vec::new())
}

/// Creates the placeholders that are missing, and starts those that are stopped.
pub(crate) async fn reserve(
    engine: &Engine,
    project: &str,
    own: &[ComposeContainer],
) -> Result<(), Failure> {
    for container in own.iter().filter(|container| container.reserves_name) {
        let ComposeContainer { id, name, .. } = container;
        rename(engine, id, name, &replacement_name(container)).await?;
        if name_of(engine, name).await?.as_ref() == Some(name) {
            continue;
        }
        // Any image will do. An engine can drop that of a container when its tag moves.
        let image = match engine.has_image(&container.image_id).await? {
            true => &container.image_id,
            false => &container.image,
        };
        engine.create(name, placeholder(project, image)).await?;
    }
    let mut stopped = engine.labelled(LABEL_PLACEHOLDER, project).await?;
    stopped.retain(|container| matches!(container.state, Some(State::CREATED | State::EXITED)));
    let ids = stopped.iter().filter_map(|container| container.id.as_ref());
    for started in join_all(ids.map(|id| engine.start(id))).await {
        // A stopped placeholder still has the name.
        if let Err(error) = started {
            warn!(project, %error, "cannot start a placeholder");
        }
    }
    Ok(())
}

/// Removes the placeholders, and gives the old containers their names back.
pub(crate) async fn release(
    engine: &Engine,
    project: &str,
    own: &[ComposeContainer],
) -> Result<(), Failure> {
    let placeholders = engine.labelled(LABEL_PLACEHOLDER, project).await?;
    for id in placeholders
        .into_iter()
        .filter_map(|container| container.id)
    {
        engine.remove(&id).await?;
    }
    for container in own {
        rename(
            engine,
            &container.id,
            &replacement_name(container),
            &container.name,
        )
        .await?;
    }
    Ok(())
}
