//! Calls to the Docker engine's API, and the meaning of its errors for a task.

use std::{collections::HashMap, io::Read, path::Path, sync::Arc, time::Duration};

use bollard::{
    API_DEFAULT_VERSION, ClientVersion, Docker,
    errors::Error as Bollard,
    models::{
        ContainerCreateBody, ContainerSummary, EventMessage, HealthStatusEnum,
        NetworkConnectRequest, NetworkCreateRequest, SystemInfo,
    },
    query_parameters::{
        CreateContainerOptionsBuilder, CreateImageOptionsBuilder, EventsOptionsBuilder,
        ImportImageOptions, InspectImageOptions, ListContainersOptionsBuilder,
        RemoveContainerOptionsBuilder, StopContainerOptionsBuilder,
    },
};
use futures_util::{StreamExt as _, TryStreamExt as _, stream::BoxStream};
use skep_model::image::Reference;
use skep_proto::v1;
use tokio::time::timeout;

use super::{ports::published, request::Attachment, request::GATEWAY_NETWORK};
use crate::{
    error::Error,
    executor::{
        Failure,
        container::{LABEL_NODE, LABEL_TASK},
    },
};

/// The timeout of a call in seconds, until the first byte of the answer.
const CALL_TIMEOUT: u64 = 120;
/// The timeout for a pull in seconds. The engine answers only after the registry has answered.
const PULL_TIMEOUT: u64 = 600;

/// A client of a Docker engine. Clones share its connections.
#[derive(Clone, Debug)]
pub struct Engine {
    docker: Docker,
    host: Arc<str>,
}

/// The current state of a container.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct ContainerState {
    pub(super) never_started: bool,
    pub(super) running: bool,
    pub(super) pid: i32,
    pub(super) exit_code: i32,
    pub(super) oom_killed: bool,
    /// The error that the engine reports for the container. Usually empty.
    pub(super) error: String,
    /// `None` if the container has no health check.
    pub(super) health: Option<HealthStatusEnum>,
    /// The start of its last health check.
    pub(super) checked_at: Option<std::time::SystemTime>,
    /// The ports of the host that lead to the container.
    pub(super) ports: Vec<v1::PortConfig>,
    pub(super) hostname: String,
    /// The place of its `/etc/hosts` on the engine's host.
    pub(super) hosts_file: std::path::PathBuf,
}

impl Engine {
    /// Connects to an engine and negotiates the version of the API. `host` is `unix:///path` or a path.
    ///
    /// # Errors
    /// When `host` has another format, or no engine answers there.
    pub async fn connect(host: &str) -> Result<Self, Error> {
        let error = |reason: String| Error::Engine {
            host: host.to_owned(),
            reason,
        };
        let path = host.strip_prefix("unix://").unwrap_or(host);
        if !path.starts_with('/') {
            let reason = "only unix sockets are supported; give a path or unix:///path";
            return Err(error(reason.to_owned()));
        }
        if !Path::new(path).exists() {
            return Err(error("there is no such socket".to_owned()));
        }
        let docker = Docker::connect_with_unix(path, CALL_TIMEOUT, API_DEFAULT_VERSION)
            .map_err(|why| error(why.to_string()))?;
        let docker = docker.negotiate_version().await;
        let docker = docker.map_err(|why| error(text(&why)))?;
        let host = host.into();
        Ok(Self { docker, host })
    }

    pub(super) fn host(&self) -> &str {
        &self.host
    }

    /// Whether the socket belongs to a Skep daemon instead of an engine.
    pub async fn is_skep(&self) -> bool {
        let platform = self.docker.version().await.ok().and_then(|it| it.platform);
        platform.is_some_and(|it| it.name.starts_with("Skep"))
    }

    /// Returns the IDs of the running containers of a node, by the IDs of their tasks.
    pub(crate) async fn running(&self, node_id: &str) -> Result<HashMap<String, String>, Failure> {
        let containers = self.labelled(LABEL_NODE, node_id).await?.into_iter();
        let running = containers.filter(|it| {
            let state = it.state.map(|state| state.to_string());
            matches!(state.as_deref(), Some("running" | "paused" | "restarting"))
        });
        Ok(running
            .filter_map(|it| Some((it.labels?.remove(LABEL_TASK)?, it.id?)))
            .collect())
    }

    pub(super) fn api(&self) -> ClientVersion {
        self.docker.client_version()
    }

    pub(super) fn docker(&self) -> &Docker {
        &self.docker
    }

    /// Checks that the engine answers within `limit`.
    pub(super) async fn ping(&self, limit: Duration) -> Result<(), Failure> {
        match timeout(limit, self.docker.ping()).await {
            Ok(answer) => answer.map(drop).map_err(failure("docker")),
            Err(_) => Err(Failure::Temporary(format!(
                "docker: the engine does not answer within {limit:?}"
            ))),
        }
    }

    pub(super) async fn info(&self) -> Result<SystemInfo, Failure> {
        let info = self.docker.info().await;
        info.map_err(failure("cannot read the properties of the engine"))
    }

    /// Returns the containers with a label, including stopped ones.
    pub(super) async fn labelled(
        &self,
        label: &str,
        value: &str,
    ) -> Result<Vec<ContainerSummary>, Failure> {
        let filters = HashMap::from([("label", vec![format!("{label}={value}")])]);
        let options = ListContainersOptionsBuilder::new()
            .all(true)
            .filters(&filters)
            .build();
        let listed = self.docker.list_containers(Some(options)).await;
        listed.map_err(failure("cannot list containers"))
    }

    /// Creates a container and returns its ID.
    pub(super) async fn create(
        &self,
        name: &str,
        body: ContainerCreateBody,
    ) -> Result<String, Failure> {
        let options = CreateContainerOptionsBuilder::new().name(name).build();
        let created = self.docker.create_container(Some(options), body).await;
        let created = created.map_err(failure("cannot create the container"))?;
        for warning in created.warnings {
            tracing::warn!(container = name, warning, "warning from the docker engine");
        }
        Ok(created.id)
    }

    pub(super) async fn attach(&self, id: &str, to: Attachment) -> Result<(), Failure> {
        let what = format!("cannot attach the container to network {:?}", to.network);
        let request = NetworkConnectRequest {
            container: id.to_owned(),
            endpoint_config: Some(to.endpoint),
        };
        let attached = self.docker.connect_network(&to.network, request).await;
        attached.map_err(failure(&what))
    }

    /// Creates [`GATEWAY_NETWORK`] with the options that the engine would give it, unless it exists.
    /// It can also have IPv6, for which engines since version 27 choose a subnet and translate addresses.
    pub(super) async fn ensure_gateway_network(&self, wants_ipv6: bool) -> Result<(), Failure> {
        // Older engines accept a name twice.
        static CREATING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
        let _lock = CREATING.lock().await;
        if self.has_network(GATEWAY_NETWORK).await? {
            return Ok(());
        }
        let options = [
            ("name", GATEWAY_NETWORK),
            ("enable_icc", "false"),
            ("enable_ip_masquerade", "true"),
        ];
        let options = options.map(|(name, value)| {
            (
                format!("com.docker.network.bridge.{name}"),
                value.to_owned(),
            )
        });
        let request = NetworkCreateRequest {
            name: GATEWAY_NETWORK.to_owned(),
            options: Some(options.into()),
            ..Default::default()
        };
        let with_ipv6 = NetworkCreateRequest {
            enable_ipv6: Some(true),
            ..request.clone()
        };
        if wants_ipv6 && self.docker.create_network(with_ipv6).await.is_ok() {
            return Ok(());
        }
        match self.docker.create_network(request).await {
            // The engine may have created it for another container in the meantime.
            Err(error) if !self.has_network(GATEWAY_NETWORK).await? => {
                Err(failure("cannot create the network for isolated containers")(error))
            }
            _ => Ok(()),
        }
    }

    /// Whether the engine has a network.
    pub(super) async fn has_network(&self, name: &str) -> Result<bool, Failure> {
        found(self.docker.inspect_network(name, None).await, "network").map(|it| it.is_some())
    }

    /// Starts a container. Does nothing if it runs already.
    pub(super) async fn start(&self, id: &str) -> Result<(), Failure> {
        let started = self.docker.start_container(id, None).await;
        started
            .map(drop)
            .map_err(failure("starting container failed"))
    }

    /// Stops a container, and kills it `grace` seconds after the stop signal. Returns when it has ended.
    pub(crate) async fn stop(&self, id: &str, grace: i32) -> Result<(), Failure> {
        let options = StopContainerOptionsBuilder::new().t(grace).build();
        let mut docker = self.docker.clone();
        let grace = u64::try_from(grace).unwrap_or_default();
        docker.set_timeout(Duration::from_secs(grace + CALL_TIMEOUT));
        let stopped = docker.stop_container(id, Some(options)).await;
        found(stopped, "container").map(drop)
    }

    /// Removes a container and its anonymous volumes. Kills it if it still runs.
    pub(super) async fn remove(&self, id: &str) -> Result<(), Failure> {
        let options = RemoveContainerOptionsBuilder::new().force(true).v(true);
        let removed = self
            .docker
            .remove_container(id, Some(options.build()))
            .await;
        match removed {
            // Another removal of this container is in progress.
            Err(Bollard::DockerResponseServerError {
                status_code: 409,
                message,
            }) => Err(Failure::Temporary(message)),
            removed => found(removed, "container").map(drop),
        }
    }

    /// Returns the state of a container, or `None` if it does not exist.
    pub(super) async fn inspect(&self, id: &str) -> Result<Option<ContainerState>, Failure> {
        let found = found(self.docker.inspect_container(id, None).await, "container")?;
        Ok(found.map(|container| {
            let state = container.state.unwrap_or_default();
            let ports = container.network_settings.and_then(|it| it.ports);
            use bollard::models::ContainerStateStatusEnum as Status;
            let number = |value: Option<i64>| {
                let value = value.unwrap_or_default();
                i32::try_from(value).unwrap_or(i32::MAX)
            };
            let last = state
                .health
                .as_ref()
                .and_then(|health| health.log.as_ref()?.last()?.start.as_ref());
            let checked_at = last
                .and_then(|time| time.parse::<jiff::Timestamp>().ok())
                .and_then(|time| time.try_into().ok());
            let health = state.health.and_then(|health| health.status);
            ContainerState {
                never_started: state.status == Some(Status::CREATED),
                running: state.running.unwrap_or_default(),
                pid: number(state.pid),
                exit_code: number(state.exit_code),
                oom_killed: state.oom_killed.unwrap_or_default(),
                error: state.error.unwrap_or_default(),
                health: health
                    .filter(|it| !matches!(it, HealthStatusEnum::EMPTY | HealthStatusEnum::NONE)),
                checked_at,
                ports: ports.map(published).unwrap_or_default(),
                hostname: container
                    .config
                    .and_then(|config| config.hostname)
                    .unwrap_or_default(),
                hosts_file: container.hosts_path.unwrap_or_default().into(),
            }
        }))
    }

    /// Waits until a container has ended, with any exit code.
    pub(super) async fn ended(&self, id: &str) -> Result<(), Failure> {
        let mut waiting = std::pin::pin!(self.docker.wait_container(id, None));
        match waiting.next().await {
            Some(Ok(_) | Err(Bollard::DockerContainerWaitError { .. })) => Ok(()),
            Some(Err(error)) => found(Err(error), "container").map(|_: Option<()>| ()),
            None => Err(Failure::Temporary(
                "the engine closed the wait request before the container exited".to_owned(),
            )),
        }
    }

    /// Returns the health events of a container. `since` is a Unix time in seconds.
    pub(super) fn health(
        &self,
        id: &str,
        since: u64,
    ) -> BoxStream<'static, Result<EventMessage, Failure>> {
        let filters = HashMap::from([
            ("type", vec!["container"]),
            ("container", vec![id]),
            ("event", vec!["health_status"]),
        ]);
        let options = EventsOptionsBuilder::new()
            .since(&since.to_string())
            .filters(&filters)
            .build();
        let events = self.docker.events(Some(options));
        let failed = failure("cannot follow the health of the container");
        events.map_err(failed).boxed()
    }

    pub(super) async fn has_image(&self, reference: &str) -> Result<bool, Failure> {
        found(
            self.docker
                .inspect_image(reference, None::<InspectImageOptions>)
                .await,
            "image",
        )
        .map(|it| it.is_some())
    }

    /// Loads an archive of images. Reading it may block.
    pub(super) async fn load(&self, archive: Box<dyn Read + Send>) -> Result<(), Failure> {
        let mut docker = self.docker.clone();
        docker.set_timeout(Duration::from_secs(PULL_TIMEOUT));
        let chunks = futures_util::stream::try_unfold(archive, async |mut archive| {
            let read = tokio::task::spawn_blocking(move || {
                let mut data = Vec::with_capacity(256 << 10);
                let count = archive.by_ref().take(256 << 10).read_to_end(&mut data)?;
                std::io::Result::Ok((count > 0).then(|| (data.into(), archive)))
            });
            read.await?
        });
        let progress = docker.import_image_stream(ImportImageOptions::default(), chunks, None);
        let loaded = progress.try_for_each(|_| std::future::ready(Ok(()))).await;
        loaded.map_err(failure("cannot load the image"))
    }

    /// Pulls an image. `auth` contains the credentials for the registry, as JSON in URL-safe base64. It can be empty.
    pub(super) async fn pull(&self, image: Reference<'_>, auth: &str) -> Result<(), Failure> {
        let mut docker = self.docker.clone();
        docker.set_timeout(Duration::from_secs(PULL_TIMEOUT));
        if !auth.is_empty() {
            // The credentials are encoded already. bollard takes only decoded ones.
            let mut header: http::HeaderValue = auth.parse().map_err(|_| {
                Failure::Fatal("the credentials for the registry are malformed".to_owned())
            })?;
            header.set_sensitive(true);
            docker = docker.with_request_modifier(move |mut request| {
                let headers = request.headers_mut();
                headers.insert("x-registry-auth", header.clone());
                request
            });
        }
        let options = CreateImageOptionsBuilder::new()
            .from_image(image.name)
            // Without a tag, the engine would pull all tags.
            .tag(image.version())
            .build();
        let progress = docker.create_image(Some(options), None, None);
        let pulled = progress.try_for_each(|_| std::future::ready(Ok(()))).await;
        pulled.map_err(failure(""))
    }
}

/// Returns the answer of the engine, or `None` if it has answered 404.
pub(super) fn found<T>(result: Result<T, Bollard>, what: &str) -> Result<Option<T>, Failure> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(Bollard::DockerResponseServerError {
            status_code: 404, ..
        }) => Ok(None),
        Err(error) => Err(failure(&format!("error with the {what}"))(error)),
    }
}

/// Converts an error of the engine. `what` is the failed action; it can be empty.
pub(super) fn failure(what: &str) -> impl Fn(Bollard) -> Failure {
    let what = match what {
        "" => String::new(),
        what => format!("{what}: "),
    };
    move |error| {
        let text = format!("{what}{}", text(&error));
        if is_temporary(&error) {
            Failure::Temporary(text)
        } else {
            Failure::Fatal(text)
        }
    }
}

/// Whether the engine is unavailable, so that a later call may succeed.
fn is_temporary(error: &Bollard) -> bool {
    matches!(
        error,
        Bollard::RequestTimeoutError
            | Bollard::IOError { .. }
            | Bollard::HyperResponseError { .. }
            | Bollard::HyperLegacyError { .. }
            | Bollard::SocketNotFoundError(_)
            | Bollard::DockerResponseServerError {
                status_code: 503,
                ..
            }
    )
}

/// Returns the message of the engine without the prefix of bollard.
fn text(error: &Bollard) -> String {
    match error {
        Bollard::DockerResponseServerError { message, .. } => message.clone(),
        Bollard::DockerStreamError { error } => error.clone(),
        error if is_temporary(error) => format!("the engine does not answer: {error}"),
        error => error.to_string(),
    }
}
