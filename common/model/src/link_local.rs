//! Keeps containers from link-local addresses, at which providers hand out the credentials of a server.

use skep_proto::v1::{Cluster, Task};

pub use crate::labels::link_local::Block;
use crate::{
    labels::{BLOCK_LINK_LOCAL, LINK_LOCAL_STACKS},
    rights::Stacks,
};

/// The label of a task that must not reach link-local addresses. The leader sets it when it assigns the task.
pub const BLOCKED: &str = "skep.link-local.blocked";

/// Returns the rule for a stack. An admin can exempt stacks.
pub fn rule(cluster: &Cluster, stack: &str) -> Block {
    let labels = &cluster.spec().annotations().labels;
    let exempt = LINK_LOCAL_STACKS.get(labels).unwrap_or_default();
    match Stacks::read(&exempt).any(|stacks| stacks.contains(stack)) {
        true => Block::Off,
        false => BLOCK_LINK_LOCAL.get(labels).unwrap_or_default(),
    }
}

/// Whether a task must not reach link-local addresses.
pub fn is_blocked(task: &Task) -> bool {
    task.annotations().labels.contains_key(BLOCKED)
}
