//! Publishing the status of replication.

use skep_proto::v1;
use tokio::time::Instant;

use super::Node;
use crate::Status;

impl Node {
    /// Updates the published status. Its subscribers are notified only if something other than the log
    /// positions has changed.
    pub(super) fn publish_status(&mut self) {
        if self.core.take_status_changed() | std::mem::take(&mut self.status_changed) {
            let status = self.compute_status();
            self.inputs.status.send_if_modified(|published| {
                let has_changed = *published != status;
                *published = status;
                has_changed
            });
        } else {
            let applied = self.core.replica().applied();
            self.inputs.status.send_if_modified(|status| {
                status.applied = applied;
                false
            });
        }
    }

    /// Updates the positions in the log without a notification.
    pub(super) fn publish_positions(&self) {
        let newest_snapshot = self.core.newest_snapshot();
        let positions = self.core.replica().positions(newest_snapshot);
        self.inputs.status.send_if_modified(|status| {
            status.positions = positions;
            false
        });
    }

    fn compute_status(&mut self) -> Status {
        let replica = self.core.replica();
        let role = replica.role();
        self.leaderless_since = match role.leader {
            0 => self.leaderless_since.or_else(|| Some(Instant::now())),
            _ => None,
        };
        let mut members = Vec::with_capacity(replica.members().len());
        for (id, member) in replica.members() {
            let reachability = if *id == self.local.raft_id {
                v1::raft_member_status::Reachability::Reachable
            } else {
                self.core.reachability(*id)
            };
            let mut member = member.clone();
            member.status = Some(v1::RaftMemberStatus {
                leader: *id == role.leader,
                reachability: reachability.into(),
                message: String::new(),
            });
            members.push(member);
        }
        let unreachable = replica.members().keys().filter_map(|id| {
            // A follower sends messages only to its leader. Its information about the other members
            // dates from the last election.
            let since = self.core.unreachable_since(*id)?;
            let leaderless_since = self.leaderless_since.unwrap_or(since);
            Some((*id, leaderless_since.max(since)))
        });
        let joining = replica.joining();
        let joining = joining.filter(|it| !replica.members().contains_key(&it.raft_id));
        Status {
            unreachable: unreachable.collect(),
            clock_offsets: self.core.clock_offsets.clone(),
            raft_id: self.local.raft_id,
            term: role.term,
            leader: members
                .iter()
                .find(|member| member.raft_id == role.leader)
                .cloned(),
            leading: self.core.leading().is_some(),
            is_stalled: self.core.is_stalled(),
            moved: self.moved_members(),
            pending_members: self.introduced().cloned().chain(joining).collect(),
            members,
            learners: replica.learners().iter().copied().collect(),
            removed: replica.removed().clone(),
            applied: replica.applied(),
            positions: replica.positions(self.core.newest_snapshot()),
        }
    }
}
