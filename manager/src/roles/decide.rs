//! The decisions of the role manager.

use skep_orchestrator::machines;
use skep_proto::v1::{Node, NodeRole};
use skep_raft::{Quorum, Status as RaftStatus};
use skep_store::{By, Snapshot};

/// The next actions of the role manager. After each action it decides again, because every member
/// that leaves changes the quorum.
#[derive(Debug, Default, PartialEq)]
pub(super) struct RoleChanges {
    /// The nodes with a new role, or a new record of their machine. These are stored first.
    pub(super) roles: Vec<Node>,
    /// The Raft ID of the member to remove.
    pub(super) remove: Option<u64>,
    /// Set if a member cannot be removed yet. It describes the quorum without that member.
    pub(super) refused: Option<Quorum>,
}

/// Decides the next actions from the nodes and the members:
///
/// - An engine gets the role of its machine first. Otherwise its demotion would evict the tasks for managers.
/// - A member leaves if its node is demoted or deleted. This manager leaves last, because it must
///   transfer leadership first.
/// - A demoted node gets the role of a worker only after it has left the group. So a crash in
///   between does no harm.
/// - A promoted node gets the role of a manager at once.
pub(super) fn decide(snapshot: &Snapshot, raft: &RaftStatus) -> RoleChanges {
    let mut plan = RoleChanges {
        roles: machines::relabelled(snapshot),
        ..RoleChanges::default()
    };
    if !plan.roles.is_empty() {
        return plan;
    }
    let called_manager = By::role(NodeRole::Manager);
    for node in snapshot.find::<Node>(called_manager) {
        if node.spec().desired_role() == NodeRole::Worker && raft.member_of(&node.id).is_none() {
            plan.roles.push(with_role(node, NodeRole::Worker));
        }
    }
    for node in snapshot.find::<Node>(By::role(NodeRole::Worker)) {
        if node.spec().desired_role() == NodeRole::Manager {
            plan.roles.push(with_role(node, NodeRole::Manager));
        }
    }
    let leaves = |node_id: &str| {
        let node = snapshot.get::<Node>(node_id);
        node.is_none_or(|node| node.spec().desired_role() == NodeRole::Worker)
    };
    let mut leaving: Vec<_> = raft
        .members
        .iter()
        .filter(|member| leaves(&member.node_id))
        .map(|member| member.raft_id)
        .collect();
    leaving.sort_by_key(|raft_id| *raft_id == raft.raft_id);
    for raft_id in leaving {
        if raft.can_remove(raft_id) {
            plan.remove = Some(raft_id);
            break;
        }
        plan.refused = Some(raft.without(raft_id));
    }
    plan
}

fn with_role(node: &Node, role: NodeRole) -> Node {
    let mut node = node.clone();
    node.set_role(role);
    node
}
