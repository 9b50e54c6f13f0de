//! Lists, creates and removes the volumes of the engine. The daemon reads and writes their directories itself.

use std::{
    collections::{BTreeSet, HashMap},
    path::{Path, PathBuf},
    time::Duration,
};

use bollard::{
    errors::Error as Bollard,
    models::{ContainerSummary, Volume, VolumeCreateRequest},
    query_parameters::{ListContainersOptionsBuilder, ListVolumesOptions, RemoveVolumeOptions},
};
use futures_util::future::{BoxFuture, FutureExt as _};
use serde_json::Value;
use skep_model::volume::NodeVolume;
use skep_proto::v1::Task;
use skep_volumes::{VolumeDriver, Writer, blocking};
use tokio::{
    sync::Mutex,
    time::{Instant, sleep, timeout_at},
};
use tonic::Status;

use super::{
    engine::{Engine, failure, found},
    pins::Pins,
    writers,
};
use crate::executor::{Failure, container::LABEL_TASK};

/// The label of the volumes that an engine has named itself.
const ANONYMOUS: &str = "com.docker.volume.anonymous";
/// The file with an engine's settings.
const CONFIGURATION: &str = "/etc/docker/daemon.json";
/// The directory of an engine's data, unless it has another `data-root`.
const DEFAULT_DATA_ROOT: &str = "/var/lib/docker";
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) fn status(failure: Failure) -> Status {
    match failure {
        Failure::Temporary(why) => Status::unavailable(why),
        Failure::Fatal(why) => Status::failed_precondition(why),
    }
}

fn convert(volume: Volume) -> NodeVolume {
    NodeVolume {
        name: volume.name,
        path: volume.mountpoint.into(),
        driver: volume.driver,
        options: volume.options.into_iter().collect(),
        labels: volume.labels.into_iter().collect(),
        created_at: None,
    }
}

/// Returns a volume of the engine at `host`. If no engine answers by the deadline, it is the directory that the engine's
/// configuration would give the volume.
pub(crate) async fn find_at(host: &str, name: &str, deadline: Instant) -> Option<NodeVolume> {
    let answer = async {
        let engine = Engine::connect(host).await.ok()?;
        if engine.is_skep().await {
            return None;
        }
        found(engine.docker().inspect_volume(name).await, "volume").ok()
    };
    if let Ok(Some(volume)) = timeout_at(deadline, answer).await {
        return volume.map(convert);
    }
    let configuration = tokio::fs::read(CONFIGURATION).await.unwrap_or_default();
    Some(NodeVolume {
        name: name.to_owned(),
        path: data_root(&configuration)
            .join("volumes")
            .join(name)
            .join("_data"),
        driver: "local".to_owned(),
        ..NodeVolume::default()
    })
}

/// Returns the directory of an engine's data, from the content of its `daemon.json`.
fn data_root(configuration: &[u8]) -> PathBuf {
    let settings: Value = serde_json::from_slice(configuration).unwrap_or_default();
    let chosen = settings["data-root"]
        .as_str()
        .filter(|path| !path.is_empty());
    chosen.unwrap_or(DEFAULT_DATA_ROOT).into()
}

impl Engine {
    /// Returns the containers that have a volume. `all` includes those that do not run.
    pub(super) async fn containers_on(
        &self,
        name: &str,
        all: bool,
    ) -> Result<Vec<ContainerSummary>, Status> {
        let filters = HashMap::from([("volume", vec![name])]);
        let options = ListContainersOptionsBuilder::new()
            .all(all)
            .filters(&filters)
            .build();
        let listed = self.docker().list_containers(Some(options)).await;
        listed
            .map_err(failure("cannot list containers"))
            .map_err(status)
    }

    /// Removes the containers of ended tasks among the users of a volume. They stay for their logs, and the engine counts
    /// them as users.
    async fn remove_ended(&self, name: &str, users: Vec<ContainerSummary>) -> Result<(), Status> {
        for container in users {
            let is_task = container
                .labels
                .is_some_and(|it| it.contains_key(LABEL_TASK));
            let has_ended = container
                .state
                .is_some_and(|it| matches!(&*it.to_string(), "exited" | "created" | "dead"));
            if !is_task {
                let names = container.names.unwrap_or_default();
                let other = names
                    .first()
                    .map_or("", |name| name.trim_start_matches('/'));
                return Err(Status::failed_precondition(format!(
                    "the container {other} has the volume {name}; remove it on that node with `docker rm {other}`"
                )));
            }
            if let Some(id) = container.id.filter(|_| has_ended) {
                match self.remove(&id).await {
                    // The task's controller may be removing the container at the same time.
                    Ok(()) | Err(Failure::Temporary(_)) => {}
                    Err(failure) => return Err(status(failure)),
                }
            }
        }
        Ok(())
    }
}

/// The volumes of an engine, for the node with this state directory.
pub(super) struct EngineVolumes {
    engine: Engine,
    state_dir: PathBuf,
    pins: Pins,
    /// Held during a change of the pins or a removal. A pin on a volume that was just removed would create it again.
    changing: Mutex<()>,
}

impl EngineVolumes {
    pub(super) fn new(engine: &Engine, state_dir: &Path) -> Self {
        Self {
            engine: engine.clone(),
            state_dir: state_dir.to_owned(),
            pins: Pins::new(engine, state_dir),
            changing: Mutex::default(),
        }
    }

    /// Returns the containers that have a volume, except this node's pins. `all` includes those that do not run.
    async fn users(&self, name: &str, all: bool) -> Result<Vec<ContainerSummary>, Status> {
        let mut containers = self.engine.containers_on(name, all).await?;
        containers.retain(|container| !self.pins.includes(container));
        Ok(containers)
    }
}

impl VolumeDriver for EngineVolumes {
    fn state_dir(&self) -> Option<&Path> {
        Some(&self.state_dir)
    }

    /// Returns the directory above `NAME/_data`, because `docker volume rm` deletes a volume without the daemon.
    fn witness<'a>(&self, dir: &'a Path) -> &'a Path {
        dir.ancestors().nth(2).unwrap_or(dir)
    }

    fn list(&self, name: String) -> BoxFuture<'_, Result<Vec<NodeVolume>, Status>> {
        async move {
            if !name.is_empty() {
                let volume = found(self.engine.docker().inspect_volume(&name).await, "volume")
                    .map_err(status)?;
                return Ok(volume.into_iter().map(convert).collect());
            }
            let listed = self
                .engine
                .docker()
                .list_volumes(None::<ListVolumesOptions>)
                .await;
            let listed = listed
                .map_err(failure("cannot list volumes"))
                .map_err(status)?;
            let volumes = listed.volumes.into_iter().flatten();
            Ok(volumes
                .filter(|it| !it.labels.contains_key(ANONYMOUS))
                .map(convert)
                .collect())
        }
        .boxed()
    }

    fn create(&self, volume: NodeVolume) -> BoxFuture<'_, Result<(), Status>> {
        let request = VolumeCreateRequest {
            name: Some(volume.name),
            driver: Some(volume.driver).filter(|it| !it.is_empty()),
            driver_opts: Some(volume.options.into_iter().collect()),
            labels: Some(volume.labels.into_iter().collect()),
            cluster_volume_spec: None,
        };
        let created = self.engine.docker().create_volume(request);
        created
            .map(|it| {
                it.map(drop)
                    .map_err(failure("cannot create the volume"))
                    .map_err(status)
            })
            .boxed()
    }

    fn remove(&self, name: String) -> BoxFuture<'_, Result<(), Status>> {
        async move {
            let _changing = self.changing.lock().await;
            let deadline = Instant::now() + REMOVAL_TIMEOUT;
            loop {
                let users = self.users(&name, true).await?;
                self.engine.remove_ended(&name, users).await?;
                self.pins.release(&name).await.map_err(status)?;
                let docker = self.engine.docker();
                match docker
                    .remove_volume(&name, None::<RemoveVolumeOptions>)
                    .await
                {
                    // A container holds its volumes until the end of its removal, when the engine no longer lists it.
                    Err(Bollard::DockerResponseServerError {
                        status_code: 409, ..
                    }) if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
                    removed => return found(removed, "volume").map(drop).map_err(status),
                }
            }
        }
        .boxed()
    }

    fn needs_pins(&self) -> bool {
        true
    }

    fn pin(&self, mut names: BTreeSet<String>) -> BoxFuture<'_, Result<(), Status>> {
        async move {
            let _changing = self.changing.lock().await;
            if !names.is_empty() {
                // A prune spares the volumes of plugins, and those with options.
                let mut present = self.list(String::new()).await?;
                present.retain(|volume| volume.is_local() && names.contains(&volume.name));
                names = blocking(move || {
                    present.retain(|volume| volume.path.is_dir());
                    Ok(present.into_iter().map(|volume| volume.name).collect())
                })
                .await?;
            }
            self.pins.set(&names).await.map_err(status)
        }
        .boxed()
    }

    fn anonymous<'a>(
        &'a self,
        task: &'a Task,
        target: &'a str,
    ) -> BoxFuture<'a, Result<Option<PathBuf>, Status>> {
        async move {
            let containers = self
                .engine
                .labelled(LABEL_TASK, &task.id)
                .await
                .map_err(status)?;
            let mut mounts = containers
                .into_iter()
                .flat_map(|container| container.mounts.unwrap_or_default());
            let found = mounts.find(|mount| {
                mount.destination.as_deref().map(Path::new) == Some(Path::new(target))
            });
            // The engine gives an anonymous volume a random name of this length.
            let Some(name) = found
                .and_then(|mount| mount.name)
                .filter(|name| name.len() == 64)
            else {
                return Ok(None);
            };
            Ok(self
                .list(name)
                .await?
                .pop()
                .map(|volume| volume.path)
                .filter(|path| path.is_dir()))
        }
        .boxed()
    }

    fn writers<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Vec<Writer>, Status>> {
        writers::find(&self.engine, name).boxed()
    }

    fn container_on(&self, name: String) -> BoxFuture<'_, Result<Option<String>, Status>> {
        async move {
            let container = self.users(&name, false).await?.pop();
            let name = container.map(|it| it.names.unwrap_or_default().concat());
            Ok(name.map(|it| format!("the container {}", it.trim_start_matches('/'))))
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
        net::UnixListener,
    };

    use super::*;

    /// Answers as an engine that is removing a volume's last container, until it has deleted the volume.
    async fn serve_during_a_removal(listener: UnixListener) {
        let mut refusals = 2;
        loop {
            let mut stream = BufReader::new(listener.accept().await.unwrap().0);
            let mut request = String::new();
            while stream.read_line(&mut request).await.unwrap() > "\r\n".len() {}
            let (code, body) = match request.split_once(' ').unwrap() {
                ("DELETE", _) if refusals == 0 => (204, ""),
                ("DELETE", _) => {
                    refusals -= 1;
                    (409, r#"{"message": "volume is in use - [6e54]"}"#)
                }
                (_, rest) if rest.contains("/containers/json") => (200, "[]"),
                _ => (200, r#"{"ApiVersion": "1.41"}"#),
            };
            let length = body.len();
            let response = format!(
                "HTTP/1.1 {code} \r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{body}"
            );
            stream.write_all(response.as_bytes()).await.unwrap();
            if code == 204 {
                return;
            }
        }
    }

    #[tokio::test]
    async fn a_removal_waits_until_the_engine_has_released_the_volume() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("docker.sock");
        let server = tokio::spawn(serve_during_a_removal(UnixListener::bind(&socket).unwrap()));
        let engine = Engine::connect(socket.to_str().unwrap()).await.unwrap();
        let volumes = EngineVolumes::new(&engine, dir.path());
        volumes.remove("data".to_owned()).await.unwrap();
        server.await.unwrap();
    }

    #[test]
    fn the_data_root_comes_from_the_configuration_or_is_the_default() {
        assert_eq!(
            data_root(br#"{"data-root": "/mnt/docker"}"#),
            Path::new("/mnt/docker")
        );
        for silent in ["", "{", "[]", "{}", r#"{"data-root": ""}"#] {
            assert_eq!(data_root(silent.as_bytes()), Path::new(DEFAULT_DATA_ROOT));
        }
    }
}
