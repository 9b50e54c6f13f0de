//! The reachability of the peers. The driver reports it.

use std::collections::BTreeMap;

use skep_proto::v1::raft_member_status::Reachability;
use tokio::time::Instant;

use super::Core;

#[derive(Clone, Copy, Debug)]
struct Contact {
    is_reachable: bool,
    since: Instant,
}

/// Whether the last message to each peer has arrived, by Raft ID.
#[derive(Debug, Default)]
pub(super) struct Reachabilities(BTreeMap<u64, Contact>);

impl Reachabilities {
    /// Records whether a message has arrived. Returns whether this is a change.
    fn set(&mut self, id: u64, is_reachable: bool, now: Instant) -> bool {
        let known = self.0.get(&id);
        if known.is_some_and(|known| known.is_reachable == is_reachable) {
            return false;
        }
        let since = now;
        self.0.insert(
            id,
            Contact {
                is_reachable,
                since,
            },
        );
        true
    }

    pub(super) fn is_reachable(&self, id: u64) -> bool {
        self.0.get(&id).is_some_and(|contact| contact.is_reachable)
    }

    /// Returns the peer among `ids` that has been reachable for the longest time without a break.
    pub(super) fn longest_reachable(&self, ids: impl Iterator<Item = u64>) -> Option<u64> {
        let reachable = ids.filter_map(|id| {
            let contact = self.0.get(&id).filter(|contact| contact.is_reachable)?;
            Some((contact.since, id))
        });
        reachable.min().map(|(_, id)| id)
    }
}

impl Core {
    /// Reports that a peer has accepted a message.
    pub fn peer_reachable(&mut self, id: u64, now: Instant) {
        self.status_changed |= self.peers.set(id, true, now);
    }

    /// Reports that a peer did not accept a message, so others may be lost too.
    pub fn peer_unreachable(&mut self, id: u64, now: Instant) {
        self.status_changed |= self.peers.set(id, false, now);
        self.replica.report_unreachable(id);
    }

    /// Reports that a peer is a Docker engine, which has longer ticks.
    pub(crate) fn peer_is_engine(&mut self, id: u64) {
        self.replica.add_engine(id);
    }

    /// Reports that a message was dropped before it was sent.
    pub fn message_dropped(&mut self, to: u64, had_snapshot: bool) {
        if had_snapshot {
            self.replica.report_snapshot(to, false);
        }
        self.replica.report_unreachable(to);
    }

    /// Reports whether a snapshot was delivered to a peer.
    pub fn snapshot_sent(&mut self, to: u64, delivered: bool) {
        self.replica.report_snapshot(to, delivered);
    }

    /// Reports that the connection to a peer was closed, or replaced because its address has changed.
    pub(crate) fn peer_replaced(&mut self, id: u64) {
        self.peers.0.remove(&id);
        self.clock_offsets.remove(&id);
        self.status_changed = true;
        self.message_dropped(id, true);
    }

    /// Returns whether the last message to a peer has arrived.
    pub(crate) fn reachability(&self, id: u64) -> Reachability {
        match self.peers.0.get(&id) {
            None => Reachability::Unknown,
            Some(contact) if contact.is_reachable => Reachability::Reachable,
            Some(_) => Reachability::Unreachable,
        }
    }

    /// Returns since when messages to a peer are lost. `None` if the last one has arrived.
    pub(crate) fn unreachable_since(&self, id: u64) -> Option<Instant> {
        let contact = self.peers.0.get(&id)?;
        (!contact.is_reachable).then_some(contact.since)
    }
}
