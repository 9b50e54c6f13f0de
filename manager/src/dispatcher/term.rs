//! The state that all sessions of one term of leadership share.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use skep_model::{
    executor,
    heartbeat::{MIN_PERIOD, Sender, time_limit},
};
use skep_orchestrator::heartbeat;
use skep_proto::v1::{Cluster, Node, RaftMember, node_status};
use skep_store::{Error, Snapshot, Store, Tx};
use tokio::{
    sync::{Notify, watch},
    time::Instant,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tonic::Status;

use super::{
    duplicates::{self, Claim},
    registry::{Lapse, Moment, Refusal, Registry, Wanted},
    reports::Reports,
    status,
};
use crate::{gossip_relay::is_engine, secret_drivers::SecretDrivers};

/// The maximum length of a text from a node in its status message.
const MAX_MESSAGE_CHARS: usize = 300;

/// The state of a running dispatcher. It is dropped with the last stream of the term.
pub(super) struct Term {
    pub store: Store,
    pub members: watch::Receiver<Vec<RaftMember>>,
    pub own_node_id: String,
    pub secret_drivers: SecretDrivers,
    /// The reports that wait for a batch.
    pub reports: Reports,
    /// Cancelled at the end of the term.
    pub ending: CancellationToken,
    /// Holds a token for every stream.
    pub streams: TaskTracker,
    /// Notified when the next deadline is earlier than before.
    pub earlier: Notify,
    began: Instant,
    registry: Mutex<Registry<Session>>,
}

/// The data of one call of the RPC `Session` in the registry.
struct Session {
    /// Cancelled when the session ends, or when another call continues it.
    gone: CancellationToken,
    /// Cannot be upgraded after the stream of the call has ended.
    stream: Weak<()>,
    /// Whether the stream of assignments has been opened.
    assigned: bool,
}

impl Drop for Session {
    fn drop(&mut self) {
        self.gone.cancel();
    }
}

/// The data that the streams of a session need.
pub(super) struct Handle {
    pub node_id: String,
    pub session_id: String,
    /// Cancelled when the session or the term ends.
    pub gone: CancellationToken,
    /// Dropped with the stream of the RPC `Session`.
    _stream: Option<Arc<()>>,
}

impl Term {
    pub fn new(
        store: Store,
        members: watch::Receiver<Vec<RaftMember>>,
        own_node_id: String,
        secret_drivers: SecretDrivers,
        reports: Reports,
    ) -> Self {
        Self {
            store,
            members,
            own_node_id,
            secret_drivers,
            reports,
            ending: CancellationToken::new(),
            streams: TaskTracker::new(),
            earlier: Notify::new(),
            began: Instant::now(),
            registry: Mutex::default(),
        }
    }

    /// Registers the node or continues its session, and waits until that is stored. If nothing in
    /// the node object changes, this writes nothing.
    pub async fn open(
        &self,
        node_id: String,
        wanted: &str,
        claim: Claim,
    ) -> Result<Handle, Status> {
        let snapshot = self.store.snapshot();
        if snapshot.get::<Node>(&node_id).is_none() {
            return Err(status::node_not_found());
        }
        let gone = self.ending.child_token();
        let stream = Arc::new(());
        let session = Session {
            gone: gone.clone(),
            stream: Arc::downgrade(&stream),
            assigned: false,
        };
        let ttl = self.time_limit(&snapshot, &node_id, self.chosen_period(&snapshot));
        // The registry is updated before the store. So the end of an old session cannot mark the
        // node as down after this write. See `liveness`.
        let instance = claim.instance();
        let wanted = Wanted {
            session_id: wanted,
            instance: &instance,
        };
        let opened = self.change_deadlines(|registry, now| {
            let is_open = |session: &Session| session.stream.strong_count() > 0;
            registry.contest(&node_id, wanted, is_open, now, ttl)?;
            let fresh = skep_proto::id::random();
            registry.open(&node_id, wanted, fresh, session, now, ttl)
        });
        let session_id = match opened {
            Ok(session_id) => session_id,
            Err(Refusal::Duplicate(_)) => {
                return Err(duplicates::refuse(&self.store, &node_id, &claim).await);
            }
            Err(refusal) => return Err(refusal.into()),
        };
        let written = tokio::select! {
            biased;
            () = self.ending.cancelled() => Err(Error::LostLeadership),
            written = self.store.update(|tx| mark_ready(tx, &node_id, claim)) => written,
        };
        match written {
            Ok(()) => Ok(Handle {
                node_id,
                session_id,
                gone,
                _stream: Some(stream),
            }),
            Err(Error::NotFound) => {
                self.remove(&node_id);
                Err(status::node_not_found())
            }
            Err(error) => Err(status::from_store(error)),
        }
    }

    /// Records a heartbeat, and returns the time until the next one.
    pub fn heartbeat(&self, node_id: &str, session_id: &str) -> Result<Duration, Refusal> {
        let snapshot = self.store.snapshot();
        let period = self.chosen_period(&snapshot);
        let ttl = self.time_limit(&snapshot, node_id, period);
        self.change_deadlines(|registry, now| registry.heartbeat(node_id, session_id, now, ttl))?;
        Ok(period)
    }

    /// Returns the number of nodes with a session.
    pub fn sessions(&self) -> usize {
        self.registry.lock().sessions()
    }

    /// Checks that this is the current session of the node.
    pub fn check(&self, node_id: &str, session_id: &str) -> Result<(), Refusal> {
        self.registry.lock().session(node_id, session_id).map(drop)
    }

    /// Returns the session for its stream of assignments. A session has only one such stream. A
    /// second one would begin with a second complete message, which agents do not expect.
    pub fn assign(&self, node_id: String, session_id: String) -> Result<Handle, Refusal> {
        let mut registry = self.registry.lock();
        let session = registry.session(&node_id, &session_id)?;
        if std::mem::replace(&mut session.assigned, true) {
            return Err(Refusal::InvalidSession);
        }
        let gone = session.gone.clone();
        Ok(Handle {
            node_id,
            session_id,
            gone,
            _stream: None,
        })
    }

    /// Returns the final error of a stream after its session has ended.
    pub fn final_error(&self, session: &Handle) -> Status {
        if self.ending.is_cancelled() {
            return status::must_disconnect();
        }
        // If the ID is still valid, another call continues the session.
        self.check(&session.node_id, &session.session_id)
            .err()
            .unwrap_or(Refusal::InvalidSession)
            .into()
    }

    /// Sets the deadlines for nodes of earlier terms to register.
    pub fn expect<'a>(&self, nodes: impl IntoIterator<Item = &'a str>) {
        let snapshot = self.store.snapshot();
        self.change_deadlines(|registry, now| {
            for node_id in nodes {
                registry.expect(node_id, self.first_deadline(&snapshot, node_id, now));
            }
        });
    }

    /// Gives all nodes as much time as at the beginning of a term.
    pub fn postpone(&self) {
        let snapshot = self.store.snapshot();
        self.change_deadlines(|registry, now| {
            registry.postpone(|node_id| self.first_deadline(&snapshot, node_id, now));
        });
    }

    /// Returns the time between two heartbeats, without the part that is random.
    pub fn period(&self) -> Duration {
        heartbeat::configured(cluster(&self.store.snapshot())).max(MIN_PERIOD)
    }

    /// Ends the sessions whose deadline has passed.
    pub fn expire(&self) -> Vec<Lapse> {
        self.registry.lock().expire(self.now())
    }

    /// Returns the time until the next deadline.
    pub fn next_expiry(&self) -> Option<Duration> {
        Some(
            self.registry
                .lock()
                .next_deadline()?
                .saturating_sub(self.now()),
        )
    }

    pub fn is_unknown(&self, node_id: &str) -> bool {
        self.registry.lock().is_unknown(node_id)
    }

    pub fn is_lapsed(&self, node_id: &str) -> bool {
        self.registry.lock().is_lapsed(node_id)
    }

    pub fn forget_lapsed(&self, lapses: &[Lapse]) {
        let mut registry = self.registry.lock();
        for lapse in lapses {
            registry.forget_lapsed(&lapse.node_id);
        }
    }

    /// Whether a second machine with the identity of the node has stopped trying. Returns `true`
    /// only once.
    pub fn contest_ended(&self, node_id: &str) -> bool {
        self.registry.lock().contest_ended(node_id, self.now())
    }

    /// Forgets a node that was removed from the cluster.
    pub fn remove(&self, node_id: &str) {
        self.registry.lock().remove(node_id);
    }

    fn change_deadlines<R>(&self, change: impl FnOnce(&mut Registry<Session>, Moment) -> R) -> R {
        let mut registry = self.registry.lock();
        let before = registry.next_deadline();
        let result = change(&mut registry, self.now());
        let after = registry.next_deadline();
        drop(registry);
        if after.is_some_and(|after| before.is_none_or(|before| after < before)) {
            self.earlier.notify_one();
        }
        result
    }

    fn chosen_period(&self, snapshot: &Snapshot) -> Duration {
        heartbeat::chosen(heartbeat::configured(cluster(snapshot)), rand::random())
    }

    fn time_limit(&self, snapshot: &Snapshot, node_id: &str, period: Duration) -> Duration {
        let sender = match snapshot.get::<Node>(node_id) {
            Some(node) if is_engine(node) => Sender::Engine,
            _ => Sender::Swarmd,
        };
        time_limit(period, sender, self.members.borrow().len())
    }

    /// Returns the deadline of a node that has to find the leader first.
    fn first_deadline(&self, snapshot: &Snapshot, node_id: &str, now: Moment) -> Moment {
        let usual = self.time_limit(snapshot, node_id, self.chosen_period(snapshot));
        now.saturating_add(usual.saturating_mul(heartbeat::NEW_LEADER_FACTOR))
    }

    fn now(&self) -> Moment {
        self.began.elapsed()
    }
}

/// Returns the cluster object.
pub(super) fn cluster(snapshot: &Snapshot) -> Option<&Cluster> {
    snapshot.all::<Cluster>().next().map(AsRef::as_ref)
}

/// Prepares a text from a node for display: removes control characters, and shortens it.
fn shown(text: &str) -> String {
    let printable = text.chars().filter(|char| !char.is_control());
    printable.take(MAX_MESSAGE_CHARS).collect()
}

/// Stores that the node has a session. Writes nothing if nothing changes.
///
/// A node that reports that it cannot run tasks gets the state DISCONNECTED, with the reason. It
/// then gets no new tasks. It keeps its current ones until the reconciler `unavailable` declares it
/// down.
fn mark_ready(tx: &mut Tx, node_id: &str, claim: Claim) -> Result<(), Error> {
    let Claim {
        addr, description, ..
    } = claim;
    let node = tx.get::<Node>(node_id).ok_or(Error::NotFound)?;
    let mut status = node.status().clone();
    let unavailable = description.as_ref().and_then(executor::unavailable);
    status.message = unavailable.map(shown).unwrap_or_default();
    match unavailable {
        None => status.set_state(node_status::State::Ready),
        Some(_) if status.state() == node_status::State::Down => {}
        Some(_) => status.set_state(node_status::State::Disconnected),
    }
    if let Some(addr) = addr {
        status.addr = addr;
    }
    let new_description = description.filter(|new| node.description.as_ref() != Some(new));
    if status == *node.status() && new_description.is_none() {
        return Ok(());
    }
    let mut node = Node::clone(node);
    node.status = Some(status);
    if new_description.is_some() {
        node.description = new_description;
    }
    tx.update(node).map(drop)
}
