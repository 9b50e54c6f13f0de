//! The members of the group, and the identity of this member.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::v1;

use crate::Error;

/// The identity of this member, as its log stores it.
#[derive(Clone, PartialEq, prost::Message)]
pub struct LocalMember {
    /// Its Raft ID. Never zero, and a new one for every join.
    #[prost(uint64, tag = "1")]
    pub raft_id: u64,
    /// The ID of its node object.
    #[prost(string, tag = "2")]
    pub node_id: String,
    /// The `host:port` at which the other members reach it.
    #[prost(string, tag = "3")]
    pub addr: String,
    /// The ID of its cluster.
    #[prost(string, tag = "4")]
    pub cluster_id: String,
    /// The members at the time of joining. This member contacts them until its log has the current ones. Empty for the
    /// first member of a cluster.
    #[prost(message, repeated, tag = "5")]
    pub peers: Vec<v1::RaftMember>,
    /// Whether entries and snapshots are encrypted. Only [`crate::SealedLog`] uses this field.
    #[prost(bool, tag = "6")]
    pub sealed: bool,
}

/// A membership change.
#[derive(Clone, Debug, PartialEq)]
pub enum MembershipChange {
    /// Adds a voter, or makes a learner a voter.
    Add(v1::RaftMember),
    /// Adds a learner. It receives the log, but does not vote and does not count for a quorum.
    AddLearner(v1::RaftMember),
    /// Changes the address of a member.
    Update(v1::RaftMember),
    /// Removes a member. Its Raft ID is never used again.
    Remove(u64),
}

/// Returns a member without its status. Each manager has its own view of the status, so it is not
/// stored.
fn stored(member: &v1::RaftMember) -> v1::RaftMember {
    v1::RaftMember {
        status: Some(v1::RaftMemberStatus::default()),
        ..member.clone()
    }
}

/// The members after an entry of the log.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Membership {
    /// The members by Raft ID.
    pub(crate) members: BTreeMap<u64, v1::RaftMember>,
    /// The Raft IDs of former members. They must never be used again.
    pub(crate) removed: BTreeSet<u64>,
}

impl Membership {
    /// Reads the members from a snapshot.
    pub(crate) fn from_wire(snapshot: &v1::ClusterSnapshot) -> Self {
        Self {
            members: snapshot
                .members
                .iter()
                .map(|member| (member.raft_id, stored(member)))
                .collect(),
            removed: snapshot.removed.iter().copied().collect(),
        }
    }

    pub(crate) fn to_wire(&self) -> v1::ClusterSnapshot {
        v1::ClusterSnapshot {
            members: self.members.values().cloned().collect(),
            removed: self.removed.iter().copied().collect(),
        }
    }

    /// Applies a committed change.
    pub(crate) fn apply(&mut self, change: &MembershipChange) {
        match change {
            MembershipChange::Remove(raft_id) => {
                self.members.remove(raft_id);
                self.removed.insert(*raft_id);
            }
            MembershipChange::Add(member) | MembershipChange::AddLearner(member) => {
                self.members.insert(member.raft_id, stored(member));
            }
            MembershipChange::Update(member) => {
                if let Some(known) = self.members.get_mut(&member.raft_id) {
                    *known = stored(member);
                }
            }
        }
    }

    /// Whether a change is valid for the current members. The proposer may have seen an older membership. A node can be
    /// a member only once, and a Raft ID is never used again.
    pub(crate) fn allows(&self, change: &MembershipChange) -> bool {
        match change {
            MembershipChange::Add(member) | MembershipChange::AddLearner(member) => {
                let same_node = |known: &&v1::RaftMember| known.node_id == member.node_id;
                let known = self.members.values().find(same_node);
                !self.removed.contains(&member.raft_id)
                    && known.is_none_or(|known| known.raft_id == member.raft_id)
            }
            MembershipChange::Update(member) => self.members.contains_key(&member.raft_id),
            MembershipChange::Remove(raft_id) => self.members.contains_key(raft_id),
        }
    }

    /// Returns a Raft ID that was never used in this group: a random 63-bit number plus one, as in
    /// SwarmKit.
    pub(crate) fn fresh_id(members: &[v1::RaftMember], removed: &BTreeSet<u64>) -> u64 {
        loop {
            let id = (rand::random::<u64>() >> 1) + 1;
            if !removed.contains(&id) && members.iter().all(|member| member.raft_id != id) {
                return id;
            }
        }
    }
}

impl LocalMember {
    /// Checks that the log belongs to this node.
    ///
    /// # Errors
    /// [`Error::Foreign`] if it belongs to another node or cluster.
    pub fn check_owner(&self, node_id: &str, cluster_id: &str) -> Result<(), Error> {
        if (self.node_id.as_str(), self.cluster_id.as_str()) == (node_id, cluster_id) {
            return Ok(());
        }
        let name = |node: &str, cluster: &str| format!("node {node} of cluster {cluster}");
        Err(Error::Foreign {
            found: name(&self.node_id, &self.cluster_id),
            expected: name(node_id, cluster_id),
        })
    }

    /// Converts the identity to the form in which other members see it.
    pub(crate) fn to_wire(&self) -> v1::RaftMember {
        v1::RaftMember {
            raft_id: self.raft_id,
            node_id: self.node_id.clone(),
            addr: self.addr.clone(),
            status: Some(v1::RaftMemberStatus::default()),
        }
    }
}
