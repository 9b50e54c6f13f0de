//! A running manager: Raft, the two listeners, and the tasks of the leader.

mod apis;
mod catch_up;
mod joining;
mod remains;
#[doc(hidden)]
pub mod simulation;
mod startup;
mod vote;

use std::{future::Future, net::IpAddr, path::PathBuf, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use skep_proto::v1::RaftMember;
use skep_raft::{LogKind, LogStore as _, Raft, Rotation, Status as RaftStatus};
use skep_security::{Identity, NodeKey, Tls};
use skep_store::Store;
use tokio::{
    net::{TcpListener, UnixListener},
    sync::watch,
};
use tokio_util::sync::CancellationToken;
use tracing::info;

use self::apis::Apis;
pub use self::startup::Startup;
use crate::{
    ca::trust,
    dispatcher::Dispatcher,
    gossip_relay::GossipRelay,
    keys::KeyManager,
    leader::{Founding, Leader},
    logbroker::LogBroker,
    node_commands::CommandBroker,
    observer::Observer,
    overlays::Overlays,
    secret_drivers::SecretDrivers,
    server::{BoxedApi, RaftStatusService, WebLogin},
    task_group::TaskGroup,
    time,
    users::{DockerApi, admission::Admission, port::Port},
};

/// The time limit for open calls to end when a manager stops. Streams that are forwarded to the leader do
/// not end by themselves. When they are closed, their agents connect to another manager.
const GRACE: Duration = Duration::from_secs(2);

/// The reason why a manager has stopped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ended {
    /// It was demoted, or its node was removed. Its log has no further use.
    Removed,
    /// A part of it has failed, or it was stopped. The text gives the reason.
    Failed(String),
}

impl From<Result<(), Arc<skep_raft::Error>>> for Ended {
    fn from(ended: Result<(), Arc<skep_raft::Error>>) -> Self {
        match ended {
            Ok(()) => Self::Failed("replication was stopped".to_owned()),
            Err(err) if matches!(*err, skep_raft::Error::Removed) => Self::Removed,
            Err(err) => Self::Failed(err.to_string()),
        }
    }
}

/// The configuration of a manager.
#[derive(Debug)]
pub struct Config {
    /// Its identity. The certificate must be that of a manager.
    pub tls: Tls,
    /// Its key file, which contains the keys of its Raft log.
    pub key: NodeKey,
    /// The directory of the Raft log. It is created if it does not exist.
    pub raft_dir: PathBuf,
    /// The storage format for a new log.
    pub raft_log: LogKind,
    /// The drivers that provide values of secrets.
    pub secret_drivers: SecretDrivers,
    /// `host:port` at which other managers and workers reach this one.
    pub advertise_addr: String,
    /// The listener for nodes and other managers.
    pub listener: TcpListener,
    /// The listener for local users.
    pub control: UnixListener,
    /// A function that returns the addresses of this host. If it is set, the manager relays the gossip
    /// of Docker engines while no engine runs on this host. If it is `None`, new engines find the
    /// others only through an engine on a manager's host.
    pub gossip_relay: Option<fn() -> Vec<IpAddr>>,
    /// Creates links to the web page of this node, if it serves one.
    pub web_login: Option<WebLogin>,
    /// Serves the Docker API to users with a key.
    pub docker_api: Option<DockerApi>,
    /// How the manager becomes a member of its cluster.
    pub startup: Startup,
}

/// A running manager. Dropping it stops everything at once, like a crash.
#[derive(Debug)]
pub struct Manager {
    raft: Raft,
    raft_dir: PathBuf,
    key: NodeKey,
    observer: Observer,
    tasks: TaskGroup,
}

/// An error that prevents the start of a manager.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Raft could not start, or the cluster did not accept this manager.
    #[error(transparent)]
    Raft(#[from] skep_raft::Error),
    /// The listener could not be used.
    #[error("the listener cannot be used: {0}")]
    Listener(#[from] std::io::Error),
    /// The log of a manager that was removed earlier cannot be deleted.
    #[error("the leftover log of a removed manager cannot be deleted: {0}")]
    Remains(std::io::Error),
    /// The node has a manager's certificate, but no cluster has accepted the manager yet, and there is no
    /// address of another manager.
    #[error(
        "this manager was never added to its cluster; start it once more with --join-addr and \
         --join-token"
    )]
    NotTakenIn,
}

/// The parts that several tasks of a manager use. Clones of a part share its state.
struct Parts {
    identity: Identity,
    tls: Tls,
    store: Store,
    raft: Raft,
    dispatcher: Dispatcher,
    log_broker: LogBroker,
    command_broker: CommandBroker,
    secret_drivers: SecretDrivers,
    /// Cancelled when the manager stops.
    cancel: CancellationToken,
}

impl Manager {
    /// Starts a manager. If it joins a cluster, waits until the cluster has accepted it, and then for at
    /// most 30 seconds until it has a vote.
    pub fn start(config: Config) -> BoxFuture<'static, Result<Self, Error>> {
        // Without the box, each crate that awaits this would compile the whole manager again.
        Box::pin(Self::start_parts(config))
    }

    async fn start_parts(config: Config) -> Result<Self, Error> {
        let opened = startup::open(&config).await?;
        let has_joined = opened.has_joined();
        let founding = opened.founding.clone();
        let rotation = opened.log.rotation();
        let store = Store::new(|| time::now().into());
        let raft = opened.start_raft(&config, &store).await?;
        let (members, follow_members) = follow_members(raft.status());
        let parts = Parts::new(&config, store, raft, members);
        let (overlays, feed_tables) = Overlays::new(
            parts.store.clone(),
            &parts.raft,
            parts.tls.clone(),
            config
                .gossip_relay
                .and(Some(config.listener.local_addr()?.ip())),
            parts.cancel.clone(),
        );
        let routes = overlays.reports.clone().routes();
        let apis = Apis::new(&parts, overlays, &config.raft_dir)?;
        let (target_sender, target) = watch::channel(None);

        let mut tasks = TaskGroup::new(parts.cancel.clone());
        tasks.spawn("member list", follow_members);
        tasks.spawn("tables of endpoints", feed_tables);
        if let Some(own_addresses) = config.gossip_relay {
            let relay = GossipRelay {
                store: parts.store.clone(),
                listen: config.listener.local_addr()?.ip(),
                port: skep_model::overlay::ENGINE_GOSSIP,
                own_addresses,
            };
            tasks.spawn("gossip relay", relay.run());
        }
        tasks.spawn_graceful("unlock key", parts.follow_unlock_key(&config.key, rotation));
        tasks.spawn("trusted roots", parts.follow_roots());
        tasks.spawn_graceful("leader", parts.lead(founding, routes));
        tasks.spawn("rights of open streams", apis.enforce_rights());
        let (layers, unguarded) = apis.control_layers(config.web_login);
        let observer = Observer {
            store: parts.store.clone(),
            status: parts.raft.status(),
            dispatcher: parts.dispatcher.clone(),
            command_broker: parts.command_broker.clone(),
            target,
        };
        let admission = Admission {
            manager: observer.clone(),
            trail: apis.trail.clone(),
            api: unguarded,
            names: Default::default(),
        };
        let port = Port {
            admission: Arc::new(admission),
            api: BoxedApi::new(layers.clone()),
            docker_api: config.docker_api,
            nodes_ip: config.listener.local_addr()?.ip(),
        };
        tasks.spawn("port for users", port.run());
        tasks.spawn_graceful(
            "remote API",
            apis.serve_remote(config.listener, &parts.raft),
        );
        tasks.spawn_graceful("control socket", apis.serve_control(config.control, layers));
        tasks.spawn("address announcement", parts.announce());
        tasks.spawn("position of the leader", parts.follow_leader(target_sender));
        if has_joined {
            vote::wait(&parts.raft, parts.tls).await;
        }
        Ok(Self {
            raft: parts.raft,
            raft_dir: config.raft_dir,
            key: config.key,
            observer,
            tasks,
        })
    }

    /// Returns the state of the Raft group as this manager sees it.
    pub fn status(&self) -> watch::Receiver<RaftStatus> {
        self.raft.status()
    }

    /// Returns a view of this manager for metrics and health checks.
    pub fn observer(&self) -> Observer {
        self.observer.clone()
    }

    /// Returns the store of this manager, for reading.
    pub fn store(&self) -> &Store {
        &self.observer.store
    }

    /// Returns the Raft member, for example to transfer leadership.
    pub fn raft(&self) -> &Raft {
        &self.raft
    }

    /// Waits until Raft or one of the manager's tasks has ended, and returns the reason. The manager cannot
    /// continue then.
    pub async fn stopped(&self) -> Ended {
        let failure = tokio::select! {
            biased;
            ended = self.raft.stopped() => return ended.into(),
            failure = self.tasks.failed() => failure,
        };
        // When Raft ends, some of the tasks end too. The reason is then that of Raft.
        match self.raft.status().has_changed() {
            Err(_) if !failure.is_panic() => self.raft.stopped().await.into(),
            _ => Ended::Failed(failure.to_string()),
        }
    }

    /// Transfers leadership, ends all sessions and calls, and closes the log. If this manager was removed
    /// from the cluster, deletes its log and the keys of the log. They have no further use, and the log
    /// contains secrets of the cluster.
    pub async fn stop(self) {
        if self.raft.status().borrow().leading {
            // This fails if there is no other member that could lead.
            let _ = self.raft.transfer_leadership().await;
        }
        if !self.tasks.stop(GRACE).await {
            info!("calls did not end in time; connections closed");
        }
        self.raft.stop().await;
        if let Err(err) = self.raft.stopped().await
            && matches!(*err, skep_raft::Error::Removed)
        {
            remains::remove(self.raft_dir, self.key).await;
        }
    }
}

impl Parts {
    fn new(
        config: &Config,
        store: Store,
        raft: Raft,
        members: watch::Receiver<Vec<RaftMember>>,
    ) -> Self {
        let identity = config.tls.current().identity().clone();
        let (node_id, secret_drivers) = (identity.node_id.clone(), config.secret_drivers.clone());
        Self {
            identity,
            tls: config.tls.clone(),
            dispatcher: Dispatcher::new(store.clone(), members, node_id, secret_drivers.clone()),
            log_broker: LogBroker::new(store.clone()),
            command_broker: CommandBroker::new(store.clone()),
            store,
            raft,
            secret_drivers,
            cancel: CancellationToken::new(),
        }
    }

    /// Updates the key file when the unlock key of the cluster changes.
    fn follow_unlock_key(
        &self,
        key: &NodeKey,
        rotation: Option<Rotation>,
    ) -> impl Future<Output = ()> + Send + use<> {
        let keys = KeyManager {
            store: self.store.clone(),
            cluster_id: self.identity.cluster_id.clone(),
            key: key.clone(),
            rotation,
        };
        keys.run(self.cancel.child_token())
    }

    /// Trusts the root certificates of the cluster.
    fn follow_roots(&self) -> impl Future<Output = ()> + Send + use<> {
        let cluster_id = self.identity.cluster_id.clone();
        trust::follow(self.store.clone(), self.tls.clone(), cluster_id)
    }

    /// Runs the tasks of the leader whenever this manager leads.
    fn lead(
        &self,
        founding: Option<Founding>,
        routes: skep_orchestrator::Routes,
    ) -> impl Future<Output = ()> + Send + use<> {
        let leader = Leader {
            identity: self.identity.clone(),
            founding,
            store: self.store.clone(),
            tls: self.tls.clone(),
            dispatcher: self.dispatcher.clone(),
            log_broker: self.log_broker.clone(),
            command_broker: self.command_broker.clone(),
            status: self.raft.status(),
            group: Arc::new(self.raft.clone()),
            routes,
        };
        leader.run(self.cancel.child_token())
    }

    /// Updates `target` when the leader changes.
    fn follow_leader(
        &self,
        target: watch::Sender<Option<u64>>,
    ) -> impl Future<Output = ()> + Send + use<> {
        let raft_status = RaftStatusService::new(self.raft.status(), self.tls.clone());
        catch_up::follow(self.raft.status(), raft_status, target)
    }

    /// Tells the other managers the address of this one, if it has changed.
    fn announce(&self) -> impl Future<Output = ()> + Send + use<> {
        let raft = self.raft.clone();
        async move {
            raft.announce().await;
            // The task group expects every task to run until the manager stops.
            std::future::pending().await
        }
    }
}

/// Returns the Raft members, and a future that updates them. Receivers are notified only when the members
/// change, and not when anything else in the status does.
fn follow_members(
    mut status: watch::Receiver<RaftStatus>,
) -> (watch::Receiver<Vec<RaftMember>>, impl Future<Output = ()>) {
    let (sender, members) = watch::channel(known_members(&status.borrow()));
    let follow = async move {
        while status.changed().await.is_ok() {
            let members = known_members(&status.borrow_and_update());
            sender.send_if_modified(|known| {
                let changed = *known != members;
                *known = members;
                changed
            });
        }
    };
    (members, follow)
}

/// Returns the members, with a status only for voters. A silent learner does not cost the leader its majority.
fn known_members(status: &RaftStatus) -> Vec<RaftMember> {
    let mut members = status.members.clone();
    for member in &mut members {
        member
            .status
            .take_if(|_| status.learners.contains(&member.raft_id));
    }
    members
}

#[cfg(test)]
mod tests;
