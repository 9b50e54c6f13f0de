//! The stream of messages for a session: the node object, the managers, the network keys and the
//! root certificate.
//!
//! The stream does nothing while it is not read. Changes wait in the store subscription, which is
//! bounded. Each message contains the current state.

use std::sync::Arc;

use futures_util::stream::{self, BoxStream, StreamExt as _};
use prost::Message as _;
use skep_model::{labels::RESERVE, reserve};
use skep_proto::v1::{
    Cluster, Node, NodeDescription, Peer, RaftMember, SessionMessage, WeightedPeer,
    node_status::State,
};
use skep_security::{Caller, Identity, Role};
use skep_store::{Event, Kind, Object, Route, Snapshot, Subscription};
use tokio::sync::watch;
use tokio_util::task::task_tracker::TaskTrackerToken;
use tonic::Status;

use super::{
    status,
    term::{Handle, Term},
};
use crate::gossip_relay::is_engine;

/// The weight of every manager. Agents choose a manager by weight. SwarmKit uses the same value.
const MANAGER_WEIGHT: i64 = 10;

/// The maximum size of a node's description in bytes. A real one has a few kilobytes. It is stored,
/// and sent with every message of the session.
const MAX_DESCRIPTION_BYTES: usize = 256 * 1024;

const LOOKING_FOR_MANAGER: &str = "node is currently trying to find new manager";

struct Session {
    term: Arc<Term>,
    handle: Handle,
    _counted: TaskTrackerToken,
    subscription: Subscription,
    members: watch::Receiver<Vec<RaftMember>>,
    node: Arc<Node>,
    cluster: Arc<Cluster>,
    /// This list is never empty, because agents forget the managers that it does not contain.
    managers: Vec<WeightedPeer>,
    next: Next,
}

/// The next message.
enum Next {
    /// The current state, immediately.
    Message,
    /// The current state, after it has changed.
    Change,
    /// The final error.
    Error(Status),
    Nothing,
}

/// Checks that all data for the first message exists. Call this before a session is opened.
pub(super) fn check(term: &Term) -> Result<(), Status> {
    known_managers(&term.members.borrow())?;
    known_cluster(&term.store.snapshot())?;
    Ok(())
}

/// Refuses a session that may belong to another node than the one that the call names.
///
/// While the leader changes, two Docker engines can forward a call in turn. The second then names the first as the caller.
/// The session would overwrite the description of that engine, which evicts its tasks. An engine that really is the caller
/// tries again, and reaches the leader directly.
pub(super) fn check_forwarding(snapshot: &Snapshot, caller: &Caller) -> Result<(), Status> {
    let is_engine = |id: &String| snapshot.get::<Node>(id).is_some_and(|it| is_engine(it));
    let could_forward = |who: &Identity| who.role == Role::Manager && is_engine(&who.node_id);
    match caller.forwarded_by.as_ref().is_some_and(is_engine)
        && caller.identity.as_ref().is_some_and(could_forward)
    {
        true => Err(Status::unavailable(
            "the node cannot be identified, because two Docker managers may have forwarded \
             its request; try again",
        )),
        false => Ok(()),
    }
}

/// Checks the size of a description. Call this before anything changes, so that a node with a too
/// large description keeps its session.
pub(super) fn check_description(description: Option<&NodeDescription>) -> Result<(), Status> {
    let bytes = description.map_or(0, NodeDescription::encoded_len);
    if bytes > MAX_DESCRIPTION_BYTES {
        return Err(Status::resource_exhausted(format!(
            "the description of the node has {bytes} bytes; the limit is {MAX_DESCRIPTION_BYTES}"
        )));
    }
    Ok(())
}

fn known_managers(members: &[RaftMember]) -> Result<Vec<WeightedPeer>, Status> {
    let managers = peers(members);
    if managers.is_empty() {
        return Err(Status::unavailable(
            "the managers of the cluster are not known yet",
        ));
    }
    Ok(managers)
}

fn known_cluster(snapshot: &Snapshot) -> Result<&Arc<Cluster>, Status> {
    let cluster = snapshot.all::<Cluster>().next();
    cluster.ok_or_else(|| Status::unavailable("the cluster is not set up yet"))
}

/// Creates the stream of a new session.
pub(super) fn stream(
    term: Arc<Term>,
    handle: Handle,
) -> Result<BoxStream<'static, Result<SessionMessage, Status>>, Status> {
    let routes = [
        Route::Node(handle.node_id.clone()),
        Route::Kind(Kind::Cluster),
    ];
    let (snapshot, subscription) = term.store.watch(routes);
    let mut members = term.members.clone();
    let managers = known_managers(&members.borrow_and_update())?;
    let cluster = known_cluster(&snapshot)?.clone();
    let node = snapshot
        .get::<Node>(&handle.node_id)
        .ok_or_else(status::node_not_found)?
        .clone();
    let session = Session {
        _counted: term.streams.token(),
        term,
        handle,
        subscription,
        members,
        node,
        cluster,
        managers,
        next: Next::Message,
    };
    Ok(stream::unfold(session, async |mut session| {
        Some((session.next().await?, session))
    })
    .boxed())
}

impl Session {
    async fn next(&mut self) -> Option<Result<SessionMessage, Status>> {
        match std::mem::replace(&mut self.next, Next::Change) {
            Next::Message if !self.handle.gone.is_cancelled() => return Some(Ok(self.message())),
            Next::Message | Next::Change => {}
            Next::Error(error) => {
                self.next = Next::Nothing;
                return Some(Err(error));
            }
            Next::Nothing => return None,
        }
        loop {
            let changed = tokio::select! {
                biased;
                () = self.handle.gone.cancelled() => return Some(self.end()),
                event = self.subscription.next() => self.take(event),
                () = changed(&mut self.members) => Ok(self.take_members()),
            };
            match changed {
                Ok(true) => return Some(Ok(self.message())),
                Ok(false) => {}
                Err(error) => {
                    self.next = Next::Nothing;
                    return Some(Err(error));
                }
            }
        }
    }

    /// Reads committed changes. Returns whether the node must receive a message.
    fn take(&mut self, event: Event) -> Result<bool, Status> {
        let before = (self.node.version(), self.cluster.version());
        match event {
            Event::Lagged(snapshot) => self.take_snapshot(&snapshot)?,
            Event::Commits(commits) => {
                if let Some(last) = commits.last() {
                    self.take_snapshot(&last.snapshot)?;
                }
            }
        }
        Ok(before != (self.node.version(), self.cluster.version()))
    }

    fn take_snapshot(&mut self, snapshot: &Snapshot) -> Result<(), Status> {
        match snapshot.get(&self.handle.node_id) {
            Some(node) => self.node = Arc::clone(node),
            None => return Err(self.removed()),
        }
        if let Some(cluster) = snapshot.all::<Cluster>().next() {
            self.cluster = cluster.clone();
        }
        Ok(())
    }

    /// Reads changed members. Returns whether the node must receive a message. The reachability of
    /// members does not matter to nodes.
    fn take_members(&mut self) -> bool {
        let managers = peers(&self.members.borrow_and_update());
        if managers.is_empty() || managers == self.managers {
            return false;
        }
        self.managers = managers;
        true
    }

    /// Returns the error after the node object was removed.
    fn removed(&self) -> Status {
        self.term.remove(&self.handle.node_id);
        status::node_not_found()
    }

    /// Returns the final error after the session has ended.
    fn end(&mut self) -> Result<SessionMessage, Status> {
        let error = self.term.final_error(&self.handle);
        if !self.term.ending.is_cancelled() {
            self.next = Next::Nothing;
            return Err(error);
        }
        self.next = Next::Error(error);
        let mut message = self.message();
        let status = message.node.get_or_insert_default().status_mut();
        status.set_state(State::Disconnected);
        status.message = LOOKING_FOR_MANAGER.to_owned();
        Ok(message)
    }

    /// Returns a message with the current state. All fields are always set.
    fn message(&self) -> SessionMessage {
        let mut node = Node::clone(&self.node);
        // An agent does not see the cluster object, so it receives the cluster's default as its own label.
        if let Some(is_on) = reserve::setting(&node, Some(&self.cluster)) {
            let labels = &mut node.spec_mut().annotations_mut().labels;
            labels.insert(RESERVE.name.to_owned(), is_on.to_string());
        }
        SessionMessage {
            session_id: self.handle.session_id.clone(),
            node: Some(node),
            managers: self.managers.clone(),
            network_bootstrap_keys: self.cluster.network_bootstrap_keys.clone(),
            root_ca: self.cluster.root_ca().ca_cert.clone(),
        }
    }
}

/// Waits until the members change. If Raft has ended, waits for ever.
async fn changed(members: &mut watch::Receiver<Vec<RaftMember>>) {
    if members.changed().await.is_err() {
        std::future::pending().await
    }
}

fn peers(members: &[RaftMember]) -> Vec<WeightedPeer> {
    members
        .iter()
        .map(|member| WeightedPeer {
            peer: Some(Peer {
                node_id: member.node_id.clone(),
                addr: member.addr.clone(),
            }),
            weight: MANAGER_WEIGHT,
        })
        .collect()
}
