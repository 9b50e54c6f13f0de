//! Stores the state of nodes that do not send heartbeats.
//!
//! A node may register again while it is being marked as down. A registration first updates the
//! registry and then the store. The transactions here check the registry while they run. So either
//! they see the new registration and change nothing, or the registration is written after them.

use std::{sync::Arc, time::Duration};

use prost::Message as _;
use skep_proto::v1::{Node, RaftMember, node_status::State, raft_member_status::Reachability};
use skep_store::{Error, Tx};
use tokio::time::{Instant, sleep, timeout_at};
use tracing::{info, warn};

use super::{registry::Lapse, term::Term};
use crate::{batch::write_all, commit::newest, metrics::COUNTERS};

const UNKNOWN: &str = r#"Node moved to "unknown" state due to leadership change in cluster"#;
const DOWN: &str = "heartbeat failure";
const DOWN_FROM_UNKNOWN: &str = r#"heartbeat failure for node in "unknown" state"#;

/// The pause before a failed write is repeated.
const RETRY: Duration = Duration::from_millis(500);

/// Returns the nodes that were up in earlier terms.
pub(super) fn expected(term: &Term) -> Vec<Arc<Node>> {
    let snapshot = term.store.snapshot();
    snapshot
        .all::<Node>()
        .filter(|node| node.status().state() != State::Down)
        .cloned()
        .collect()
}

/// Sets the state UNKNOWN for nodes of earlier terms that have not registered yet.
pub(super) async fn mark_unknown(term: &Term, nodes: &[Arc<Node>]) {
    let write = |tx: &mut Tx, node: &Arc<Node>| {
        if term.is_unknown(&node.id) {
            set(tx, &node.id, State::Unknown, UNKNOWN)
        } else {
            Ok(())
        }
    };
    loop {
        let result = write_all(&term.store, nodes, |node| node.encoded_len(), write).await;
        if settled("marking nodes as unknown", result).await.is_some() {
            return;
        }
    }
}

/// Marks nodes as down when their heartbeat is overdue. Returns when this manager stops leading.
pub(super) async fn mark_down(term: &Term) {
    loop {
        // This loop wakes often enough to notice each stall that could cost a node its deadline.
        let period = term.period();
        let due = Instant::now() + term.next_expiry().unwrap_or(period).min(period / 2);
        let _ = timeout_at(due, term.earlier.notified()).await;
        // While the disk stalls, no node can finish a registration. This waits for the same writes, if there are any.
        if newest(&term.store).await.is_err() {
            return;
        }
        // A leader that was frozen, stalled or cut off cannot tell which nodes have sent heartbeats.
        if due.elapsed() > period || is_cut_off(&term.members.borrow()) {
            term.postpone();
        }
        let lapses = term.expire();
        if lapses.is_empty() {
            continue;
        }
        COUNTERS.missed_heartbeats.inc_by(lapses.len() as u64);
        for lapse in &lapses {
            info!(node = %lapse.node_id, unknown = lapse.unknown, "node is down; it has sent no heartbeat in time");
        }
        let snapshot = term.store.snapshot();
        let size = |lapse: &Lapse| {
            snapshot
                .get::<Node>(&lapse.node_id)
                .map_or(0, |node| node.encoded_len())
        };
        let write = |tx: &mut Tx, lapse: &Lapse| {
            if !term.is_lapsed(&lapse.node_id) {
                return Ok(());
            }
            let message = if lapse.unknown {
                DOWN_FROM_UNKNOWN
            } else {
                DOWN
            };
            set(tx, &lapse.node_id, State::Down, message)
        };
        loop {
            let result = write_all(&term.store, &lapses, size, write).await;
            match settled("marking nodes as down", result).await {
                Some(true) => break,
                Some(false) => return,
                None => {}
            }
        }
        term.forget_lapsed(&lapses);
    }
}

/// Whether most managers are unreachable. The leader steps down only after the election timeout, which can be long.
fn is_cut_off(members: &[RaftMember]) -> bool {
    let is_unreachable =
        |member: &&RaftMember| member.status().reachability() == Reachability::Unreachable;
    members.iter().filter(is_unreachable).count() * 2 > members.len()
}

/// Sets the state and message of a node. Does nothing if the node is deleted or has this state
/// already.
fn set(tx: &mut Tx, node_id: &str, state: State, message: &str) -> Result<(), Error> {
    let Some(node) = tx.get::<Node>(node_id) else {
        return Ok(());
    };
    let status = node.status();
    let done = match state {
        State::Down => status.state() == state,
        _ => status.state() == state && status.message == message,
    };
    if done {
        return Ok(());
    }
    let mut node = Node::clone(node);
    node.status_mut().set_state(state);
    node.status_mut().message = message.to_owned();
    tx.update(node).map(drop)
}

/// Evaluates a write. Returns `Some(true)` if it succeeded, `Some(false)` if this manager does not
/// lead any more, and `None` after a pause if the write must be repeated.
async fn settled(what: &str, result: Result<(), Error>) -> Option<bool> {
    match result {
        Ok(()) => Some(true),
        Err(Error::LostLeadership) => Some(false),
        Err(error) => {
            warn!(%error, "{what} failed; trying again");
            sleep(RETRY).await;
            None
        }
    }
}
