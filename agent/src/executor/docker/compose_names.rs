//! Keeps Docker Compose from creating new containers for a service that has no network of its project.
//!
//! A placeholder container, which never runs, takes the name of the old container. The old container gets the name under
//! which Compose would create its replacement.

use bollard::{
    models::{ContainerCreateBody, HostConfig},
    query_parameters::RenameContainerOptionsBuilder,
};
use skep_proto_internal::adoption::ComposeContainer;

use super::{
    compose_networks::LABEL_PLACEHOLDER,
    engine::{Engine, failure, found},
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

/// Creates the placeholders that are missing.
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
        // An image that Compose has built has the label of the project.
        let labels = [(LABEL_PLACEHOLDER, project), (LABEL_PROJECT, "")];
        let placeholder = ContainerCreateBody {
            image: Some(image.clone()),
            entrypoint: Some(vec!["/adopted-by-skep".to_owned()]),
            labels: Some(
                labels
                    .map(|(name, value)| (name.to_owned(), value.to_owned()))
                    .into(),
            ),
            host_config: Some(HostConfig {
                network_mode: Some("none".to_owned()),
                ..Default::default()
            }),
            ..Default::default()
        };
        engine.create(name, placeholder).await?;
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
