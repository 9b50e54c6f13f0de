//! Adds the settings of a container that only the engine can tell.

use std::path::{Path, PathBuf};

use bollard::models::{Mount, MountType};
use skep_model::{compose, upload, volume::anonymous};
use skep_proto::v1::Task;
use skep_volumes::blocking;

use super::{
    engine::{Engine, found},
    image,
    request::ContainerRequest,
};
use crate::{
    disk,
    executor::{Failure, container::LABEL_TASK},
};

/// The version of the engine's API that has subpaths of volumes.
const SUBPATHS: usize = 45;
/// The version of the engine's API that can create the source of a bind mount.
const CREATE_MOUNTPOINT: usize = 42;

fn mounts(request: &mut ContainerRequest) -> &mut Vec<Mount> {
    request
        .body
        .host_config
        .get_or_insert_default()
        .mounts
        .get_or_insert_default()
}

/// Names the volumes of the image that the spec does not know.
pub(super) async fn keep_volumes(
    engine: &Engine,
    task: &Task,
    request: &mut ContainerRequest,
) -> Result<(), Failure> {
    if !compose::follows(task.spec()) {
        return Ok(());
    }
    let facts = image::inspect(engine, request.body.image.as_deref().unwrap_or_default()).await?;
    let volumes = facts.unwrap_or_default().volumes;
    for mount in volumes
        .iter()
        .filter_map(|target| anonymous::unexpected(task, target))
    {
        if !mounts(request)
            .iter()
            .flat_map(|other| &other.target)
            .any(|other| Path::new(other) == Path::new(&mount.target))
        {
            mounts(request).push(Mount {
                typ: Some(MountType::VOLUME),
                source: Some(mount.source),
                target: Some(mount.target),
                ..Mount::default()
            });
        }
    }
    Ok(())
}

/// Mounts parts of uploaded volumes by their paths, if the engine is too old for subpaths.
pub(super) async fn bind_subpaths(
    engine: &Engine,
    task: &Task,
    request: &mut ContainerRequest,
) -> Result<(), Failure> {
    for (own, _) in upload::of_task(task.spec()).filter(|_| engine.api().minor_version < SUBPATHS) {
        let subpath = own.volume_options.clone().unwrap_or_default().subpath;
        if subpath.is_empty() {
            continue;
        }
        let volume = found(engine.docker().inspect_volume(&own.source).await, "volume")?;
        let root = volume.and_then(|volume| Path::new(&volume.mountpoint).canonicalize().ok());
        let path = root.and_then(|root| {
            root.join(&subpath)
                .canonicalize()
                .ok()
                .filter(|path| path.starts_with(root))
        });
        let path = path
            .ok_or_else(|| Failure::Fatal(format!("the volume {} has no {subpath}", own.source)))?;
        for mount in mounts(request)
            .iter_mut()
            .filter(|mount| mount.target.as_ref() == Some(&own.target))
        {
            (mount.typ, mount.volume_options) = (Some(MountType::BIND), None);
            mount.source = Some(path.to_string_lossy().into_owned());
        }
        if let Some(index) = request
            .requirements
            .iter()
            .position(|need| need.since == SUBPATHS)
        {
            request.requirements.remove(index);
        }
    }
    Ok(())
}

/// Creates the missing sources of the bind mounts that ask for it, if the engine is too old to create them.
pub(super) async fn create_bind_sources(
    engine: &Engine,
    request: &mut ContainerRequest,
) -> Result<(), Failure> {
    if engine.api().minor_version >= CREATE_MOUNTPOINT {
        return Ok(());
    }
    for mount in mounts(request) {
        let (Some(source), Some(options)) = (&mount.source, &mut mount.bind_options) else {
            continue;
        };
        let path = PathBuf::from(source);
        // The engine refuses a relative path.
        if options.create_mountpoint.take() != Some(true) || path.is_relative() {
            continue;
        }
        let created = blocking(move || {
            if path.exists() {
                Ok(())
            } else {
                disk::create_public_dirs(&path)
            }
        });
        created.await.map_err(|error| {
            Failure::Fatal(format!("cannot create {source}: {}", error.message()))
        })?;
    }
    Ok(())
}

/// Puts the container into the network namespace of another task.
pub(super) async fn share_network(
    engine: &Engine,
    owner: &str,
    request: &mut ContainerRequest,
) -> Result<(), Failure> {
    let id = engine
        .labelled(LABEL_TASK, owner)
        .await?
        .pop()
        .and_then(|container| container.id)
        .unwrap_or_default();
    if id.is_empty()
        || !engine
            .inspect(&id)
            .await?
            .is_some_and(|state| state.running)
    {
        return Err(Failure::Temporary(
            "this task shares the network of another task, which has not started yet".to_owned(),
        ));
    }
    request.is_isolated = false;
    request
        .body
        .host_config
        .get_or_insert_default()
        .network_mode = Some(format!("container:{id}"));
    Ok(())
}
