//! The check before a manager is demoted.

use skep_proto::v1::{Node, NodeRole};
use skep_raft::Status as RaftStatus;
use skep_store::{By, Tx};

use crate::control::ApiError;

/// Fails if the cluster would lose its last manager or its quorum.
pub fn check(tx: &Tx, node: &Node, raft: &RaftStatus) -> Result<(), ApiError> {
    // Managers that are already being demoted do not count.
    let mut others = tx
        .find::<Node>(By::role(NodeRole::Manager))
        .filter(|other| other.id != node.id && other.spec().desired_role() == NodeRole::Manager);
    if others.next().is_none() {
        return Err(ApiError::FailedPrecondition(
            "attempting to demote the last manager of the swarm".to_owned(),
        ));
    }
    // A node that was just promoted has no vote yet. If it gets one, the role manager removes it again.
    let Some(member) = raft.member_of(&node.id) else {
        return Ok(());
    };
    if !raft.can_remove(member.raft_id) {
        return Err(ApiError::FailedPrecondition(format!(
            "can't remove member from the raft: this would result in a loss of quorum: {}",
            raft.without(member.raft_id)
        )));
    }
    Ok(())
}
