//! Read-only access to the state of a replica.

use std::collections::{BTreeMap, BTreeSet};

use raft::Storage as _;
use skep_proto::v1;

use super::{Replica, Role};
use crate::status::Positions;

impl Replica {
    /// Returns the role of the latest output.
    pub fn role(&self) -> Role {
        self.role
    }

    /// Returns the Raft ID of this replica.
    pub(crate) fn raft_id(&self) -> u64 {
        self.node.raft.id
    }

    /// Returns the Raft IDs of the voters.
    pub(crate) fn voters(&self) -> &[u64] {
        &self.conf_state.voters
    }

    /// Whether this replica was removed from the group. It is inactive then.
    pub fn is_removed(&self) -> bool {
        self.removed
    }

    /// Returns the members by Raft ID, including learners.
    pub fn members(&self) -> &BTreeMap<u64, v1::RaftMember> {
        &self.membership.members
    }

    /// Returns the Raft IDs of former members. They must never be used again.
    pub fn removed(&self) -> &BTreeSet<u64> {
        &self.membership.removed
    }

    /// Returns the index of the last entry in an output.
    pub fn applied(&self) -> u64 {
        self.applied
    }

    /// Whether an output contained an entry of the current term. If so, it contained all entries of
    /// earlier leaders too.
    pub fn applied_in_term(&self) -> bool {
        self.node.store().term(self.applied).ok() == Some(self.node.raft.term)
    }

    /// Returns the index of the last entry of the log.
    pub fn last_index(&self) -> u64 {
        self.node.raft.raft_log.last_index()
    }

    /// Returns the positions in the log. `snapshot` is the index of the newest snapshot.
    pub(crate) fn positions(&self, snapshot: u64) -> Positions {
        let raft = &self.node.raft;
        let peers = raft.prs().iter().filter(|(id, _)| **id != raft.id);
        let matched = peers.map(|(id, progress)| (*id, progress.matched));
        Positions {
            first: self.node.store().first(),
            last: raft.raft_log.last_index(),
            committed: raft.raft_log.committed,
            snapshot,
            matched: match self.leads() {
                true => matched.collect(),
                false => BTreeMap::new(),
            },
        }
    }

    /// Returns the term of an entry if it is in memory.
    pub fn term(&self, index: u64) -> Option<u64> {
        self.node.raft.raft_log.term(index).ok()
    }

    /// Returns the index up to which the log of a peer matches that of this leader. 0 if unknown.
    pub fn matched(&self, peer: u64) -> u64 {
        let progress = self.node.raft.prs().get(peer);
        progress.map_or(0, |progress| progress.matched)
    }

    /// Whether a peer of this leader has stored all committed entries.
    pub(crate) fn has_committed(&self, peer: u64) -> bool {
        self.matched(peer) >= self.node.raft.raft_log.committed
    }

    /// Whether a majority of the voters stores the entries of this leader, without the leader itself.
    pub(crate) fn has_healthy_majority(&self) -> bool {
        let peers = self.voters().iter().filter(|id| **id != self.raft_id());
        let durable = self.node.raft.raft_log.persisted;
        let is_ahead =
            |id: &&u64| self.matched(**id) > durable || self.matched(**id) == self.last_index();
        peers.filter(is_ahead).count() > self.voters().len() / 2
    }

    /// Returns the number of entries in memory.
    #[cfg(test)]
    pub(super) fn entries(&self) -> u64 {
        let tail = self.node.store();
        tail.last() + 1 - tail.first_index().unwrap()
    }
}
