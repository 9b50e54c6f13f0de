//! The configuration of a gateway, and its connections to the node, the manager and the engine.

use std::{path::PathBuf, sync::Arc, time::Duration};

use http::{HeaderValue, StatusCode};
use skep_client::{Access, Caller, Client};
use skep_model::caller::Visitor;
use tokio::{
    sync::OnceCell,
    time::{Instant, sleep},
};

use crate::{
    engine::Engine,
    error::Error,
    local::{Change, LocalNode, NodeContainers, NodeVolumes, State},
    routes::{containers::exec::Execs, services::cache::Cache as ServiceCache},
};

/// The time that a request waits for a manager that is starting. Engines give up after the same time.
const START_TIMEOUT: Duration = Duration::from_secs(20);

/// The pause between two attempts to connect to a manager that is starting.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The answer of a node that is not a member of a cluster.
const IDLE: &str = "This node is not a swarm manager. Use \"docker swarm init\" or \"docker swarm join\" to connect \
                    this node to swarm and try again.";

/// The answer of a node that is not a manager.
const WORKER: &str = "This node is not a swarm manager. Worker nodes can't be used to view or modify cluster \
                      state. Please run this command on a manager node or promote the current node to a manager.";

/// The configuration of a gateway.
#[derive(Clone)]
pub struct Config {
    /// The control socket of the manager on this node.
    pub control_socket: PathBuf,
    /// The socket of the Docker engine that gets all requests that do not concern the cluster. Only clients with full
    /// access reach it.
    pub engine: Option<PathBuf>,
    /// How registries are reached if there is no engine.
    pub registries: skep_images::Settings,
    /// The version of the daemon, for people.
    pub version: &'static str,
    /// The node that the gateway runs on.
    pub node: Arc<dyn LocalNode>,
    /// The rights of the gateway's clients.
    pub access: Access,
    /// The origin whose web pages may use the API (CORS), or `*` for all. Without it, browsers refuse this.
    pub allowed_origin: Option<HeaderValue>,
}

/// The state that the handlers of one gateway share.
pub struct Shared {
    control_socket: PathBuf,
    client: OnceCell<Client>,
    node: Arc<dyn LocalNode>,
    /// The rights of the gateway's clients.
    access: Access,
    /// The user, if the only client has a key.
    pub visitor: Option<Visitor>,
    /// The engine for requests that do not concern the cluster.
    pub engine: Engine,
    /// The commands in containers, if there is no engine.
    pub execs: Execs,
    /// The last list of all services.
    pub services: ServiceCache,
    /// How registries are reached if there is no engine.
    pub registries: skep_images::Settings,
    /// The version of the daemon, for people.
    pub version: &'static str,
}

impl Shared {
    pub fn new(config: Config, shows_containers: bool) -> Self {
        let engine = match config.access.is_full() {
            true => Engine::new(config.engine),
            false if shows_containers => Engine::read_only(config.engine),
            false => Engine::forbidden(),
        };
        Self {
            control_socket: config.control_socket,
            client: OnceCell::new(),
            node: config.node,
            access: config.access,
            visitor: None,
            engine,
            execs: Execs::default(),
            services: ServiceCache::default(),
            registries: config.registries,
            version: config.version,
        }
    }

    /// Returns the membership state of this node.
    pub fn state(&self) -> State {
        self.node.state()
    }

    /// Returns the volumes of this node, if clients may use them and no engine answers for them.
    pub async fn volumes(&self) -> Option<Arc<dyn NodeVolumes>> {
        let volumes = self.node.volumes().filter(|_| self.access.is_full())?;
        self.engine
            .open("/_ping")
            .await
            .is_none()
            .then_some(volumes)
    }

    /// Like [`Self::volumes`], for the containers.
    pub async fn containers(&self) -> Option<Arc<dyn NodeContainers>> {
        let containers = self
            .node
            .containers()
            .filter(|_| self.access.is_full() || self.engine.is_read_only)?;
        self.engine
            .open("/_ping")
            .await
            .is_none()
            .then_some(containers)
    }

    /// Returns an error unless clients may do everything.
    pub fn check_full(&self) -> Result<(), Error> {
        match self.access.is_full() {
            true => Ok(()),
            false => Err(Error::new(StatusCode::FORBIDDEN, Access::FORBIDDEN)),
        }
    }

    /// Changes the membership of this node.
    ///
    /// # Errors
    /// Fails if nothing has changed, or if clients of this gateway may not do that.
    pub async fn change(&self, change: Change) -> Result<(), Error> {
        self.check_full()?;
        self.node.change(change).await
    }

    /// Returns the membership state of this node. Waits up to `limit` if the node is starting.
    pub async fn started(&self, limit: Duration) -> State {
        let deadline = Instant::now() + limit;
        loop {
            let state = self.state();
            if state != State::Starting || Instant::now() >= deadline {
                return state;
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Waits until this node is not in `state` any more, but not longer than 20 seconds.
    pub async fn leaves(&self, state: &State) {
        let deadline = Instant::now() + START_TIMEOUT;
        while self.state() == *state && Instant::now() < deadline {
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Returns the client of this node's manager. Waits for a node that is starting.
    ///
    /// # Errors
    /// Fails if the node has no manager, or if its manager does not answer.
    pub async fn client(&self) -> Result<&Client, Error> {
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            let error = match self.started(START_TIMEOUT).await {
                State::Idle => return Err(Error::new(StatusCode::SERVICE_UNAVAILABLE, IDLE)),
                State::Starting => return Err(Error::preparing()),
                State::Member(node) if !node.is_manager => {
                    return Err(Error::new(StatusCode::SERVICE_UNAVAILABLE, WORKER));
                }
                // If the connection breaks later, the client connects again by itself.
                State::Locked | State::Member(_) => {
                    match self.client.get_or_try_init(|| self.connect()).await {
                        Ok(client) => return Ok(client),
                        Err(error) => error,
                    }
                }
            };
            // A locked manager may not have opened its control socket yet.
            if Instant::now() >= deadline {
                return Err(error);
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn connect(&self) -> Result<Client, Error> {
        if let Some(visitor) = &self.visitor {
            return Ok(Client::connect_for(&self.control_socket, visitor).await?);
        }
        let caller = Caller {
            name: "docker API".to_owned(),
            access: self.access.clone(),
        };
        Ok(Client::connect_as(&self.control_socket, &caller).await?)
    }
}
