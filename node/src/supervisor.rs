//! Starts and stops the manager of a node, as the certificate of the node says. The agent continues
//! to run in both cases.

mod resign;

use std::{fs, io, path::PathBuf, time::Duration};

use skep_manager::{
    manager::{self, Ended, Manager, Startup},
    observer::Observer,
    secret_drivers::SecretDrivers,
    server::WebLogin,
    users::DockerApi,
};
use skep_raft::LogKind;
use skep_security::{NodeKey, Role, Tls};
use tokio::{sync::watch, time::sleep};
use tracing::{info, warn};

use crate::{
    address,
    config::Config,
    control_socket,
    error::Error,
    listeners::{ListenAddrs, Listeners},
    manager_state::ManagerState,
    renewal::other_managers,
    state_dir::{self, StateDir},
};

/// The first pause between two attempts of a promoted node to join the other managers.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The longest pause between two attempts.
const MAX_RETRY_PAUSE: Duration = Duration::from_secs(30);

/// The owner of this node's manager.
#[derive(Debug)]
pub(crate) struct Supervisor {
    tls: Tls,
    key: NodeKey,
    state: ManagerState,
    listen_addrs: ListenAddrs,
    state_dir: PathBuf,
    raft_dir: PathBuf,
    raft_log: LogKind,
    secret_drivers: SecretDrivers,
    gossip_relay: bool,
    web_login: Option<WebLogin>,
    docker_api: Option<DockerApi>,
    manager: Option<Manager>,
    /// A view of the manager for metrics and health checks. `None` while this node is not a manager.
    observer: watch::Sender<Option<Observer>>,
    /// The advertised address of the manager. It is kept after the manager stops.
    advertise_addr: Option<String>,
}

impl Supervisor {
    /// Creates a supervisor without a manager.
    pub(crate) fn new(
        config: &Config,
        state_dir: &StateDir,
        tls: Tls,
        key: NodeKey,
        state: ManagerState,
    ) -> Self {
        Self {
            tls,
            key,
            state,
            listen_addrs: ListenAddrs::new(config),
            state_dir: state_dir.path().to_owned(),
            raft_dir: state_dir.raft(),
            raft_log: config.raft_log,
            secret_drivers: SecretDrivers::new(config.plugin_dirs.clone()),
            gossip_relay: config.gossip_relay,
            web_login: config.web_login.clone(),
            docker_api: config.docker_api.clone(),
            manager: None,
            observer: watch::Sender::new(None),
            advertise_addr: None,
        }
    }

    /// Returns the manager, if it runs.
    pub(crate) fn manager(&self) -> Option<&Manager> {
        self.manager.as_ref()
    }

    /// Returns the advertised address of the manager, even after the manager has stopped.
    pub(crate) fn advertise_addr(&self) -> Option<&str> {
        self.advertise_addr.as_deref()
    }

    /// Returns a view of the manager for metrics and health checks. It is `None` while this node is not a
    /// manager.
    pub(crate) fn observe(&self) -> watch::Receiver<Option<Observer>> {
        self.observer.subscribe()
    }

    /// Starts the manager when the node starts, if the node should have one. `peer` is the address of
    /// another manager, if there is one.
    pub(crate) async fn begin(
        &mut self,
        listeners: Result<Listeners, Error>,
        startup: Startup,
        peer: Option<&str>,
    ) -> Result<(), Error> {
        if !self.should_run() {
            // The node may have stopped while it deleted the log of a removed manager.
            if self.raft_dir.exists() {
                self.remove_log().await?;
            }
            return Ok(());
        }
        match self.start(listeners?, startup, peer).await {
            // The node was promoted, and stopped before the other managers had accepted it. `run` tries
            // again.
            Err(Error::Manager(manager::Error::NotTakenIn))
                if !self.other_managers().is_empty() =>
            {
                Ok(())
            }
            started => started,
        }
    }

    /// Starts and stops the manager as the certificate says. Returns the reason when the manager fails in a
    /// way that the node cannot recover from.
    pub(crate) async fn run(&mut self) -> String {
        let mut credentials = self.tls.subscribe();
        let mut state = self.state.subscribe();
        loop {
            credentials.mark_unchanged();
            state.mark_unchanged();
            let ended = match (&self.manager, self.should_run()) {
                (Some(manager), true) => tokio::select! {
                    ended = manager.stopped() => Some(ended),
                    _ = credentials.changed() => None,
                    _ = state.changed() => None,
                },
                (Some(_), false) => Some(Ended::Removed),
                (None, true) => {
                    let demoted = credentials.wait_for(|new| new.identity().role == Role::Worker);
                    tokio::select! {
                        () = Box::pin(self.join()) => {}
                        _ = demoted => info!("this node was demoted before it became a manager"),
                    }
                    None
                }
                (None, false) => {
                    tokio::select! {
                        _ = credentials.changed() => {}
                        _ = state.changed() => {}
                    }
                    None
                }
            };
            match ended {
                None => {}
                Some(Ended::Failed(reason)) => return reason,
                Some(Ended::Removed) => {
                    if let Err(error) = self.step_down().await {
                        return error.to_string();
                    }
                }
            }
        }
    }

    /// Stops the manager because the node stops.
    pub(crate) async fn stop(&mut self) {
        if let Some(manager) = self.manager.take() {
            manager.stop().await;
        }
    }

    /// Deletes the Raft log and its keys. The manager must have stopped.
    pub(crate) async fn remove_log(&self) -> Result<(), state_dir::Error> {
        let (raft_dir, key) = (self.raft_dir.clone(), self.key.clone());
        let removed = tokio::task::spawn_blocking(move || {
            match fs::remove_dir_all(&raft_dir) {
                Err(source) if source.kind() != io::ErrorKind::NotFound => return Err(source),
                _ => {}
            }
            key.remove_data_keys().map_err(io::Error::other)
        });
        let removed = removed.await.unwrap_or_else(|error| Err(error.into()));
        removed.map_err(|source| self.unusable(source))
    }

    /// Whether this node should have a manager.
    fn should_run(&self) -> bool {
        self.tls.current().identity().role == Role::Manager && !self.state.is_removed()
    }

    async fn start(
        &mut self,
        listeners: Listeners,
        startup: Startup,
        peer: Option<&str>,
    ) -> Result<(), Error> {
        let addr = listeners.advertised(peer)?;
        if let Some(listener) = listeners.behind_nat() {
            self.tls.set_behind_nat(addr.clone(), listener);
        }
        let node = self.tls.current().identity().node_id.clone();
        info!(node, addr, "starting manager");
        let started = Manager::start(manager::Config {
            tls: self.tls.clone(),
            key: self.key.clone(),
            raft_dir: self.raft_dir.clone(),
            raft_log: self.raft_log,
            secret_drivers: self.secret_drivers.clone(),
            advertise_addr: addr.clone(),
            listener: listeners.remote_api,
            control: listeners.control_socket,
            gossip_relay: self.gossip_relay.then_some(address::own_ips),
            web_login: self.web_login.clone(),
            docker_api: self.docker_api.clone(),
            startup,
        });
        let started = started.await?;
        if let Err(error) = state_dir::write(&self.state_dir.join(state_dir::ADVERTISED), &addr) {
            warn!(%error, "cannot record the address of this manager for the next start");
        }
        self.advertise_addr = Some(addr);
        self.observer.send_replace(Some(started.observer()));
        self.state.set_store(Some(started.store().clone()));
        self.manager = Some(started);
        self.state.set_running(true);
        Ok(())
    }

    /// Joins the other managers after a promotion. Tries until one of them accepts this node.
    async fn join(&mut self) {
        let node = self.tls.current().identity().node_id.clone();
        let mut pause = RETRY_PAUSE;
        loop {
            let peers = self.other_managers();
            if peers.is_empty() {
                warn!(
                    "this node was promoted, but it does not know the address of another manager"
                );
            } else {
                match self.try_join(peers).await {
                    Ok(()) => return info!(node, "this node has become a manager"),
                    Err(error) => warn!(
                        %error, ?pause,
                        "this node was promoted, but cannot join the other managers yet; trying again"
                    ),
                }
            }
            sleep(pause).await;
            pause = (2 * pause).min(MAX_RETRY_PAUSE);
        }
    }

    async fn try_join(&mut self, peers: Vec<String>) -> Result<(), Error> {
        let listeners = self.listen_addrs.open().await?;
        let peer = peers.first().cloned();
        let startup = Startup::Join(peers);
        self.start(listeners, startup, peer.as_deref()).await
    }

    /// Stops a manager that the cluster has removed, and deletes its data.
    async fn step_down(&mut self) -> Result<(), state_dir::Error> {
        let current = self.tls.current();
        warn!(
            node = current.identity().node_id,
            "this manager was removed from its cluster; its raft data is deleted and the node runs as a worker"
        );
        if current.identity().role == Role::Manager {
            // This is recorded first. If the node stops during the deletion, the next start finishes it.
            self.state
                .set_removed()
                .map_err(|source| self.unusable(source))?;
        }
        if let Some(manager) = self.manager.take() {
            self.observer.send_replace(None);
            self.state.set_store(None);
            self.state.set_running(false);
            Box::pin(manager.stop()).await;
        }
        control_socket::remove(&self.listen_addrs.control_socket);
        self.remove_log().await
    }

    fn other_managers(&self) -> Vec<String> {
        other_managers(&self.state_dir, &self.tls.current().identity().node_id)
    }

    fn unusable(&self, source: io::Error) -> state_dir::Error {
        state_dir::Error::Unusable {
            path: self.state_dir.clone(),
            source,
        }
    }
}
