//! The status of replication, and its quorum.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::v1::{self, raft_member_status::Reachability};
use tokio::time::Instant;

use crate::{Error, Quorum};

/// The status of replication, as this member sees it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Status {
    /// The Raft ID of this member.
    pub raft_id: u64,
    /// The current term.
    pub term: u64,
    /// The leader, if this member knows one.
    pub leader: Option<v1::RaftMember>,
    /// Whether this member leads and its store accepts writes, because it has applied all entries of
    /// earlier leaders.
    pub leading: bool,
    /// Whether the log writes of this member are stalled, so that its store falls behind.
    pub is_stalled: bool,
    /// All members, ordered by Raft ID. Their status says which one leads, and whether the last message
    /// to each has arrived.
    pub members: Vec<v1::RaftMember>,
    /// When each member became unreachable, by Raft ID. Without a leader, this is not earlier than
    /// the loss of the leader.
    pub unreachable: BTreeMap<u64, Instant>,
    /// The seconds by which the clocks of members are ahead of this one's, by Raft ID. Small differences are left out.
    pub clock_offsets: BTreeMap<u64, i64>,
    /// The Raft IDs of the learners, which do not vote.
    pub learners: BTreeSet<u64>,
    /// The addresses of members that have moved, until the log contains them. By Raft ID. This member can
    /// be one of them.
    pub moved: BTreeMap<u64, String>,
    /// Members that are not in the applied part of the log yet. They come from the answer to this member's
    /// request to join, from later entries, and from other members that have confirmed them.
    pub pending_members: Vec<v1::RaftMember>,
    /// The Raft IDs of former members.
    pub removed: BTreeSet<u64>,
    /// The index of the last entry that the store has applied. If only this or `positions` changes, the
    /// subscribers of the status are not notified.
    pub applied: u64,
    /// The positions in the log of this member.
    pub positions: Positions,
}

/// Positions in the log, as indexes of entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Positions {
    /// The first entry in memory.
    pub first: u64,
    /// The last one.
    pub last: u64,
    /// The last one that is known to be committed.
    pub committed: u64,
    /// The last one in the newest snapshot, 0 without a snapshot.
    pub snapshot: u64,
    /// On the leader: the last entry up to which the log of each peer matches its own, by Raft ID.
    pub matched: BTreeMap<u64, u64>,
}

impl Status {
    /// Returns the member with this Raft ID.
    pub fn member(&self, raft_id: u64) -> Option<&v1::RaftMember> {
        self.members.iter().find(|member| member.raft_id == raft_id)
    }

    /// Returns the newest known address of a member.
    pub(crate) fn addr(&self, raft_id: u64) -> Option<&str> {
        let member = self.member(raft_id)?;
        Some(self.moved.get(&raft_id).unwrap_or(&member.addr))
    }

    /// Returns the member that runs on a node.
    pub fn member_of(&self, node_id: &str) -> Option<&v1::RaftMember> {
        self.members.iter().find(|member| member.node_id == node_id)
    }

    /// Returns the ID of the node on which a member runs. This includes pending members.
    pub(crate) fn node_of(&self, raft_id: u64) -> Option<&str> {
        let mut known = self.members.iter().chain(&self.pending_members);
        let member = known.find(|member| member.raft_id == raft_id)?;
        Some(&member.node_id)
    }

    /// Whether this member is a voter.
    pub fn votes(&self) -> bool {
        self.member(self.raft_id).is_some() && !self.learners.contains(&self.raft_id)
    }

    /// Returns the quorum of the group, as this member sees it.
    pub fn quorum(&self) -> Quorum {
        let voters = self.voters().count();
        Quorum {
            reachable: self.voters().filter(|member| self.reaches(member)).count(),
            voters,
            needed: voters / 2 + 1,
        }
    }

    /// Returns the members that are voters.
    pub fn voters(&self) -> impl Iterator<Item = &v1::RaftMember> {
        let votes = |member: &&v1::RaftMember| !self.learners.contains(&member.raft_id);
        self.members.iter().filter(votes)
    }

    fn reaches(&self, member: &v1::RaftMember) -> bool {
        member.raft_id == self.raft_id || member.status().reachability() == Reachability::Reachable
    }

    /// Returns the quorum of the group without a member. As in SwarmKit, with `n` voters now, `(n - 1) / 2
    /// + 1` of the others must be reachable.
    pub fn without(&self, raft_id: u64) -> Quorum {
        let left = || self.voters().filter(|member| member.raft_id != raft_id);
        Quorum {
            reachable: left().filter(|member| self.reaches(member)).count(),
            voters: left().count(),
            needed: self.voters().count().saturating_sub(1) / 2 + 1,
        }
    }

    /// Whether the group keeps its quorum without this member.
    pub fn can_remove(&self, raft_id: u64) -> bool {
        // A learner does not count for the quorum.
        self.learners.contains(&raft_id) || self.without(raft_id).is_there()
    }

    /// Like [`Self::can_remove`], but returns the quorum as an error.
    pub(crate) fn check_removal(&self, raft_id: u64) -> Result<(), Error> {
        match self.can_remove(raft_id) {
            true => Ok(()),
            false => Err(Error::QuorumLoss(self.without(raft_id))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(reachable: &[bool]) -> Status {
        let members = reachable.iter().zip(1..).map(|(reachable, raft_id)| {
            let mut member = v1::RaftMember {
                raft_id,
                ..v1::RaftMember::default()
            };
            let reachability = match reachable {
                true => Reachability::Reachable,
                false => Reachability::Unreachable,
            };
            member.status_mut().set_reachability(reachability);
            member
        });
        Status {
            raft_id: 1,
            members: members.collect(),
            ..Status::default()
        }
    }

    #[test]
    fn only_a_member_that_the_quorum_survives_can_be_removed() {
        assert!(!status(&[true]).can_remove(1));
        assert!(status(&[true, true]).can_remove(2));
        assert!(status(&[true, false]).can_remove(2));
        assert!(!status(&[true, false, true]).can_remove(3));
        assert!(status(&[true, false, true]).can_remove(2));
        assert!(status(&[true, true, true]).can_remove(3));
        assert!(!status(&[true, false, false, true, true]).can_remove(5));
        assert!(status(&[true, false, false, true, true]).can_remove(2));
    }

    #[test]
    fn learners_do_not_count() {
        // There are two voters. If the learner voted too, two of three would be needed.
        let mut two = status(&[true, false, false]);
        assert!(!two.can_remove(1));
        two.learners.insert(3);
        assert!(two.can_remove(2));
        assert!(two.can_remove(3), "a learner is not needed");
        let mut three = status(&[true, false, true, true]);
        three.learners.insert(4);
        assert!(!three.can_remove(3), "a learner does not replace a voter");
        assert!(three.votes());
        three.raft_id = 4;
        assert!(!three.votes());
    }

    #[test]
    fn a_refusal_contains_the_numbers() {
        let refused = status(&[true, false, true]).check_removal(3).unwrap_err();
        assert_eq!(
            refused.to_string(),
            "raft: member cannot be removed, because removing it may result in loss of quorum: only \
             1 of the 2 remaining managers can be reached, and a quorum is 2"
        );
    }
}
