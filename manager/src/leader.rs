//! The tasks of a leader. It creates the first objects of a new cluster, and runs the reconcilers and the
//! services that only a leader has.

use std::{pin::pin, sync::Arc, time::Duration};

use skep_orchestrator::{self as orchestrator, Allocator, Reconciler, Routes};
use skep_proto::v1::{Cluster, Node, node_spec::Availability};
use skep_raft::Status as RaftStatus;
use skep_security::{Identity, RootCa, Tls};
use skep_store::{Error, Store, Tx};
use tokio::{sync::watch, time::timeout};
use tokio_util::sync::CancellationToken;
use tracing::{Instrument as _, error, info, info_span};

use crate::{
    backup,
    blocking::compute,
    ca::{Signer, external, rotation::Rotation},
    dispatcher::Dispatcher,
    first_node::first_node,
    images::keep_images,
    logbroker::LogBroker,
    networks,
    new_cluster::new_cluster,
    node_commands::CommandBroker,
    reachability::keep_checking,
    reconcile::drive,
    roles::{self, Group},
    task_group::TaskGroup,
    volumes::release_all as release_volumes,
};

/// The pause before the tasks of a leader are restarted in the same term. A task may notice the loss of
/// leadership first, and this is enough time for the [`Leader`] to notice it too.
const RESTART: Duration = Duration::from_millis(500);

/// The time in which the tasks of a leader must end.
const GRACE: Duration = Duration::from_secs(10);

/// The time between two looks of a follower's allocator at the store.
const FOLLOW: Duration = Duration::from_millis(500);

/// The data for the first objects of a new cluster.
#[derive(Clone, Debug)]
pub struct Founding {
    /// The root CA with its key.
    pub ca: RootCa,
    /// Whether the first manager runs tasks.
    pub availability: Availability,
    /// The settings of networks, which cannot change later.
    pub networks: NetworkSettings,
}

/// The settings for all networks of a cluster. Zero and empty values mean the defaults.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NetworkSettings {
    /// The pools from which networks receive their subnets, such as `10.0.0.0/8`.
    pub address_pools: Vec<String>,
    /// The prefix length of these subnets.
    pub subnet_size: u32,
    /// The UDP port for the traffic between nodes.
    pub vxlan_port: u32,
    /// Whether Skep's nodes and Docker engines share networks. Unlike the others, this setting can change later.
    pub mixes: bool,
}

/// Runs the tasks of a leader whenever this manager leads.
pub(crate) struct Leader {
    pub(crate) identity: Identity,
    pub(crate) founding: Option<Founding>,
    pub(crate) store: Store,
    pub(crate) tls: Tls,
    pub(crate) dispatcher: Dispatcher,
    pub(crate) log_broker: LogBroker,
    pub(crate) command_broker: CommandBroker,
    pub(crate) status: watch::Receiver<RaftStatus>,
    pub(crate) group: Arc<dyn Group>,
    pub(crate) routes: Routes,
}

/// The beginning of a term.
struct Elected {
    term: u64,
    allocator: Allocator,
}

impl Leader {
    pub(crate) async fn run(mut self, cancel: CancellationToken) {
        while let Some(Elected { term, allocator }) = self.follow(&cancel).await {
            let span = info_span!("leader", term);
            info!(parent: &span, "leading");
            self.term(term, allocator, cancel.child_token())
                .instrument(span.clone())
                .await;
            info!(parent: &span, "no longer leading");
        }
    }

    /// Keeps an allocator up to date until this manager leads. In a large cluster, a new one would read for a second
    /// before any task gets an address.
    async fn follow(&mut self, cancel: &CancellationToken) -> Option<Elected> {
        let (store, mut allocator) = (self.store.clone(), Allocator::new(self.routes.clone()));
        let (mut elected, mut index) = (pin!(self.elected(cancel)), 0);
        loop {
            if let Ok(term) = timeout(FOLLOW, &mut elected).await {
                return term.map(|term| Elected { term, allocator });
            }
            let snapshot = store.snapshot();
            if std::mem::replace(&mut index, snapshot.index()) != index {
                allocator = compute(move || {
                    allocator.follow(&snapshot);
                    allocator
                })
                .await;
            }
        }
    }

    /// Waits until this manager leads, and returns the term.
    async fn elected(&mut self, cancel: &CancellationToken) -> Option<u64> {
        // After a panic of replication, the last status may still say that this manager leads.
        self.status.has_changed().ok()?;
        tokio::select! {
            biased;
            () = cancel.cancelled() => None,
            leading = self.status.wait_for(|status| status.leading) => Some(leading.ok()?.term),
        }
    }

    /// Runs the tasks of the leader until the term ends or one of them fails. When this returns, all tasks have
    /// ended.
    async fn term(&mut self, term: u64, allocator: Allocator, cancel: CancellationToken) {
        if let Err(err) = self.create_first_objects().await {
            // Usually the reason is that this manager has already lost leadership.
            error!(%err, "cannot create the first objects of the cluster; retrying");
            let _ = timeout(RESTART, self.ended(term, &cancel)).await;
            return;
        }
        if let Err(err) = release_volumes(&self.store).await {
            error!(%err, "cannot release the volumes that an earlier leader has held; retrying");
            let _ = timeout(RESTART, self.ended(term, &cancel)).await;
            return;
        }
        // The brokers start before the dispatcher, because a node with a session listens to them at once.
        let brokers = (self.log_broker.begin(), self.command_broker.begin());
        let tasks = self.start_tasks(allocator, &cancel);
        let failure = tokio::select! {
            () = self.ended(term, &cancel) => None,
            failure = tasks.failed() => Some(failure),
        };
        // The task may have failed because leadership is lost. Then it needs no restart.
        if let Some(failure) = failure
            && timeout(RESTART, self.ended(term, &cancel)).await.is_err()
        {
            error!(%failure, "restarting all tasks of the leader");
        }
        cancel.cancel();
        drop(brokers);
        if !tasks.stop(GRACE).await {
            error!("tasks of the leader did not end in time and were aborted");
        }
    }

    fn start_tasks(&self, allocator: Allocator, cancel: &CancellationToken) -> TaskGroup {
        let (store, cluster_id) = (&self.store, &self.identity.cluster_id);
        let mut tasks = TaskGroup::new(cancel.clone());
        let (dispatcher, stop) = (self.dispatcher.clone(), cancel.clone());
        tasks.spawn_graceful("dispatcher", async move { dispatcher.run(stop).await });
        let roles = roles::run(store.clone(), self.group.clone(), self.status.clone());
        tasks.spawn("role changes", roles);
        let external = external::run(store.clone(), self.tls.clone(), cluster_id.clone());
        tasks.spawn("external CA", external);
        let (broker, restored) = (self.command_broker.clone(), store.clone());
        tasks.spawn("images", async move {
            backup::resumed(&restored).await;
            tokio::join!(
                keep_images(broker.clone()),
                crate::volumes::standbys::keep_standbys(broker.clone()),
                crate::volumes::watch_unwritten(broker)
            );
        });
        let (broker, restored) = (self.command_broker.clone(), store.clone());
        tasks.spawn("checks of addresses", async move {
            backup::resumed(&restored).await;
            keep_checking(broker).await;
        });
        let of_the_ca: [Box<dyn Reconciler>; 2] = [
            Box::new(Signer::new(cluster_id.clone())),
            Box::new(Rotation::new(cluster_id.clone())),
        ];
        // `drive` returns when this manager stops leading.
        for reconciler in of_the_ca {
            tasks.spawn(reconciler.name(), drive(reconciler, store.clone()));
        }
        for reconciler in orchestrator::all_with(allocator)
            .into_iter()
            .chain(orchestrator::upkeep())
        {
            let store = store.clone();
            tasks.spawn(reconciler.name(), async move {
                backup::resumed(&store).await;
                drive(reconciler, store).await
            });
        }
        tasks
    }

    async fn ended(&mut self, term: u64, cancel: &CancellationToken) {
        tokio::select! {
            biased;
            () = cancel.cancelled() => {}
            // An error means that replication has stopped, which also ends the term.
            _ = self.status.wait_for(|status| !status.leading || status.term != term) => {}
        }
    }

    /// Creates the objects that every cluster has, if they are missing. The manager that founds the
    /// cluster also creates the cluster object, its own node and the ingress network.
    async fn create_first_objects(&self) -> Result<(), Error> {
        self.store
            .update(|tx| {
                if let Some(founding) = &self.founding {
                    self.found(tx, founding)?;
                }
                networks::add_missing(tx, &self.identity.cluster_id)
            })
            .await
    }

    fn found(&self, tx: &mut Tx, founding: &Founding) -> Result<(), Error> {
        if tx.get::<Cluster>(&self.identity.cluster_id).is_none() {
            let mut cluster = new_cluster(&self.identity.cluster_id, &founding.ca);
            let networks = &founding.networks;
            cluster.default_address_pool = networks.address_pools.clone();
            cluster.subnet_size = networks.subnet_size;
            cluster.vxlanudp_port = networks.vxlan_port;
            if networks.mixes {
                let labels = &mut cluster.spec_mut().annotations_mut().labels;
                labels.insert(skep_model::labels::MIX.name.to_owned(), "true".to_owned());
            }
            tx.create(cluster)?;
            // A user may remove this network later, so no other term creates it again.
            tx.create(networks::ingress())?;
        }
        if tx.get::<Node>(&self.identity.node_id).is_none() {
            let mut node = first_node(&self.identity.node_id, founding.availability);
            node.vxlanudp_port = founding.networks.vxlan_port;
            tx.create(node)?;
        }
        Ok(())
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "a test sends few messages")]
mod tests {
    use skep_proto::v1::issuance_status::State;
    use std::sync::atomic::{AtomicBool, Ordering};

    use bytes::Bytes;
    use futures_util::future::BoxFuture;
    use prost::Message as _;
    use skep_proto::v1::{
        InternalRaftRequest, RaftMember, StoreAction, StoreActionKind, store_action::Target,
    };
    use skep_security::{Credentials, Role};
    use skep_store::{Entry, Kind, Proposal, Propose, Route, testing};
    use tokio::sync::mpsc;

    use super::*;
    use crate::secret_drivers::SecretDrivers;
    use crate::time;

    /// Returns a log entry that creates a node without a certificate.
    fn joining(index: u64) -> Entry {
        let mut node = first_node("n2", Availability::Active);
        node.certificate_mut()
            .status_mut()
            .set_state(State::Pending);
        let request = InternalRaftRequest {
            id: 99,
            action: vec![StoreAction {
                action: StoreActionKind::StoreActionCreate.into(),
                target: Some(Target::Node(node)),
            }],
        };
        let data = Bytes::from(request.encode_to_vec());
        Entry { index, data }
    }

    /// Refuses all proposals, and reports each of them.
    struct Refusing(mpsc::UnboundedSender<()>);

    impl Propose for Refusing {
        fn propose(&self, _: Proposal) -> Result<(), Error> {
            let _ = self.0.send(());
            Err(Error::LostLeadership)
        }
    }

    /// A Raft group in which every removal fails.
    struct Nobody;

    impl Group for Nobody {
        fn remove(&self, _: u64) -> BoxFuture<'_, Result<(), skep_raft::Error>> {
            Box::pin(async { Err(skep_raft::Error::UnknownMember) })
        }
    }

    /// A Raft group in which the first removal panics. Later ones are reported.
    struct Panicking {
        has_panicked: AtomicBool,
        removals: mpsc::UnboundedSender<u64>,
    }

    impl Group for Panicking {
        fn remove(&self, raft_id: u64) -> BoxFuture<'_, Result<(), skep_raft::Error>> {
            assert!(self.has_panicked.swap(true, Ordering::Relaxed), "injected");
            let _ = self.removals.send(raft_id);
            Box::pin(std::future::pending())
        }
    }

    /// Creates the leader of a new cluster.
    fn leader(
        store: &Store,
        status: watch::Receiver<RaftStatus>,
        group: impl Group + 'static,
    ) -> Leader {
        let (_members, members) = watch::channel(Vec::new());
        let identity = Identity {
            node_id: "n1".to_owned(),
            role: Role::Manager,
            cluster_id: "c1".to_owned(),
        };
        let ca = RootCa::generate().unwrap();
        let credentials = Credentials::self_issue(&ca, &identity, Duration::ZERO).unwrap();
        Leader {
            identity,
            founding: Some(Founding {
                ca,
                availability: Availability::Active,
                networks: NetworkSettings::default(),
            }),
            store: store.clone(),
            tls: Tls::new(credentials),
            dispatcher: Dispatcher::new(store.clone(), members, "n1", SecretDrivers::default()),
            log_broker: LogBroker::new(store.clone()),
            command_broker: CommandBroker::new(store.clone()),
            status,
            group: Arc::new(group),
            routes: Routes::default(),
        }
    }

    #[tokio::test]
    async fn a_leader_task_that_panics_is_restarted() {
        let store = testing::leading(|| time::now().into());
        let member = |raft_id, node_id: &str| RaftMember {
            raft_id,
            node_id: node_id.to_owned(),
            ..Default::default()
        };
        // The second member has no node, so the leader removes it.
        let (_status, receiver) = watch::channel(RaftStatus {
            raft_id: 1,
            leading: true,
            term: 1,
            members: vec![member(1, "n1"), member(2, "gone")],
            learners: [2].into(),
            ..Default::default()
        });
        let (removals, mut removed) = mpsc::unbounded_channel();
        let group = Panicking {
            has_panicked: AtomicBool::new(false),
            removals,
        };
        let cancel = CancellationToken::new();
        let running = tokio::spawn(leader(&store, receiver, group).run(cancel.clone()));
        let again = timeout(Duration::from_secs(10), removed.recv()).await;
        assert_eq!(again.expect("the task runs again"), Some(2));
        cancel.cancel();
        running.await.unwrap();
    }

    #[tokio::test]
    async fn a_leader_task_that_ends_within_the_term_is_restarted() {
        let store = testing::leading(|| time::now().into());
        let (status, receiver) = watch::channel(RaftStatus {
            leading: true,
            term: 1,
            ..Default::default()
        });
        let leader = leader(&store, receiver, Nobody);
        let cancel = CancellationToken::new();
        let running = tokio::spawn(leader.run(cancel.clone()));
        let (mut snapshot, mut subscription) = store.watch([Route::Kind(Kind::Node)]);
        while snapshot.get::<Node>("n1").is_none() {
            subscription.next().await;
            snapshot = store.snapshot();
        }
        // The signer finds that it cannot write. Then the store leads again, in the same term.
        store.follow();
        let (refused, mut refusals) = mpsc::unbounded_channel();
        store.apply(&[joining(snapshot.index() + 1)]).unwrap();
        store.lead(1, Arc::new(Refusing(refused)));
        refusals.recv().await.unwrap();
        store.follow();
        testing::lead(&store);
        let answered = async {
            // The node has sent no certificate request, so the signer refuses it.
            while snapshot
                .get::<Node>("n2")
                .is_none_or(|node| node.certificate().status().state() != State::Failed)
            {
                subscription.next().await;
                snapshot = store.snapshot();
            }
        };
        timeout(Duration::from_secs(10), answered)
            .await
            .expect("the signer runs again");
        cancel.cancel();
        running.await.unwrap();
        drop(status);
    }
}
