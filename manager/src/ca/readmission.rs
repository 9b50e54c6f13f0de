//! Decides whether a node whose certificate is not valid any more gets another one.

use skep_proto::v1::{Node, NodeRole, node_status::State};

/// The reason why a node gets no certificate. The text says what to do.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Refusal {
    #[error("the join token is not valid; `swarmctl cluster join-token` prints the current one")]
    Token,
    #[error("the node was removed from the cluster; run `swarmd leave` on it, and join again")]
    Removed,
    #[error("the node is a manager, so it needs the join token for managers")]
    Role,
    #[error("the node is still ready; if no other machine has its identity, try again in a minute")]
    Ready,
}

/// Checks the node that has proved its identity, and has shown the join token for `token_role`.
pub(super) fn check(node: Option<&Node>, token_role: NodeRole) -> Result<(), Refusal> {
    let node = node.ok_or(Refusal::Removed)?;
    let roles = [node.role(), node.spec().desired_role()];
    if roles.contains(&NodeRole::Manager) && token_role != NodeRole::Manager {
        return Err(Refusal::Role);
    }
    // An old copy of the node's disk must not replace the node.
    match node.status().state() {
        State::Ready => Err(Refusal::Ready),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use NodeRole::{Manager, Worker};

    use super::*;

    #[test]
    fn only_an_absent_member_with_a_token_for_its_role_returns() {
        assert_eq!(check(None, Manager), Err(Refusal::Removed));
        for (role, desired_role, state, token_role, expected) in [
            (Worker, Worker, State::Down, Worker, Ok(())),
            (Worker, Worker, State::Unknown, Manager, Ok(())),
            (Manager, Manager, State::Down, Manager, Ok(())),
            (Manager, Worker, State::Down, Worker, Err(Refusal::Role)),
            (Worker, Manager, State::Down, Worker, Err(Refusal::Role)),
            (Worker, Worker, State::Ready, Worker, Err(Refusal::Ready)),
        ] {
            let mut node = Node::default();
            node.set_role(role);
            node.spec_mut().set_desired_role(desired_role);
            node.status_mut().set_state(state);
            assert_eq!(check(Some(&node), token_role), expected);
        }
    }
}
