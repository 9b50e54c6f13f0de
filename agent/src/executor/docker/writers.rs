//! Finds the running containers of an engine that can write to a volume or a host directory.

use std::{
    collections::HashMap,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use bollard::{
    models::{ContainerSummary, MountPoint},
    query_parameters::ListContainersOptionsBuilder,
};
use skep_model::volume::directory;
use skep_proto_internal::inventory::ForeignContainer;
use skep_volumes::{Writer, blocking};
use tokio::time::timeout;
use tonic::Status;

use super::engine::{Engine, failure};
use crate::{
    executor::{Failure, container::LABEL_TASK},
    host_paths,
};

/// The label with the name of a container's Compose project.
pub(super) const LABEL_PROJECT: &str = "com.docker.compose.project";

/// The time in which an engine that runs no tasks must answer.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Connects to the engine of a host that need not have one.
pub(crate) async fn engine_at(host: &str) -> Result<Option<Engine>, Failure> {
    match timeout(CONNECT_TIMEOUT, Engine::connect(host)).await {
        Ok(Ok(engine)) if !engine.is_skep().await => Ok(Some(engine)),
        Ok(_) => Ok(None),
        Err(_) => Err(Failure::Temporary(format!(
            "the Docker engine at {host} does not answer"
        ))),
    }
}

/// Like [`find`], for a host that need not have an engine.
pub(crate) async fn find_at(host: &str, name: &str) -> Result<Vec<Writer>, Status> {
    match engine_at(host).await {
        Ok(Some(engine)) => find(&engine, name).await,
        Ok(None) => Ok(Vec::new()),
        Err(failure) => Err(Status::unavailable(format!(
            "{failure}, and its containers may write to {name}; restart or stop it"
        ))),
    }
}

pub(super) async fn find(engine: &Engine, name: &str) -> Result<Vec<Writer>, Status> {
    let mut options = ListContainersOptionsBuilder::new();
    if !directory::is_directory(name) {
        options = options.filters(&HashMap::from([("volume", vec![name])]));
    }
    let listed = engine.docker().list_containers(Some(options.build())).await;
    let listed = listed.map_err(failure("cannot list containers"));
    let mut writers = Vec::new();
    for container in listed.map_err(|failure| Status::unavailable(failure.to_string()))? {
        if can_write(&container, name).await {
            writers.push(describe(engine, container).await);
        }
    }
    Ok(writers)
}

/// Whether a container has a writable mount of a volume or a host directory.
pub(super) async fn can_write(container: &ContainerSummary, name: &str) -> bool {
    for mount in container.mounts.clone().unwrap_or_default() {
        if mount.rw != Some(false) && reaches(mount, name).await {
            return true;
        }
    }
    false
}

async fn reaches(mount: MountPoint, name: &str) -> bool {
    if !directory::is_directory(name) {
        return mount.name.as_deref() == Some(name);
    }
    let source = mount.source.unwrap_or_default();
    if overlaps(&source, name) {
        return true;
    }
    // A symbolic link or a volume with `o=bind` gives the directory another path.
    let paths = [PathBuf::from(source), PathBuf::from(name)];
    if host_paths::check(&paths).await.is_err() {
        return false;
    }
    let is_same = blocking(move || {
        let [one, other] = paths.map(|path| path.metadata().map(|file| (file.dev(), file.ino())));
        Ok(one? == other?)
    });
    is_same.await.unwrap_or(false)
}

/// Whether one path contains the other. Monitoring agents mount `/`, which does not count.
fn overlaps(source: &str, name: &str) -> bool {
    directory::name(source).is_some_and(|source| {
        Path::new(&source).starts_with(name) || Path::new(name).starts_with(&source)
    })
}

async fn describe(engine: &Engine, container: ContainerSummary) -> Writer {
    let (id, mut image) = (
        container.id.unwrap_or_default(),
        container.image.unwrap_or_default(),
    );
    // The list has only the ID of an image whose tag has moved.
    if image.starts_with("sha256:")
        && let Ok(details) = engine.docker().inspect_container(&id, None).await
    {
        image = details
            .config
            .and_then(|config| config.image)
            .unwrap_or(image);
    }
    // Each link to the container adds a name with a second slash.
    let names = container.names.unwrap_or_default();
    let name = names
        .iter()
        .map(|name| name.trim_start_matches('/'))
        .find(|name| !name.contains('/'));
    let mut labels = container.labels.unwrap_or_default();
    Writer {
        task_id: labels.remove(LABEL_TASK),
        container: ForeignContainer {
            name: name.map_or(id, str::to_owned),
            image,
            project: labels.remove(LABEL_PROJECT).unwrap_or_default(),
            ..Default::default()
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mount_above_or_inside_a_directory_overlaps_it() {
        for source in ["/srv/db/", "/srv", "/srv/db/wal"] {
            assert!(overlaps(source, "/srv/db"), "{source}");
        }
        for source in ["/srv/db2", "/", ""] {
            assert!(!overlaps(source, "/srv/db"), "{source}");
        }
    }
}
