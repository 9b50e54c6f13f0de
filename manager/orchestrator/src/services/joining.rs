//! Updates that attach a slot to another network, which may have no free address.

use skep_model::compose::has_fixed_address;
use skep_proto::v1::TaskState;
use skep_store::Task;

use super::{context::Context, slots::Slot};
use crate::{
    facts::state,
    networks::{is_ingress, native, requested},
};

/// Returns the running task of a slot if `next` waits for an address that the end of that task would not free. Even with
/// stop-first, it stays until `next` has its addresses, because a full network would leave the slot without a task.
pub(super) fn serving_until_allocated<'a>(
    context: &Context<'_>,
    slot: &Slot<'a>,
    next: &Task,
) -> Option<&'a Task> {
    // A fixed address is free only after the old task has ended.
    if state(next) != TaskState::New || has_fixed_address(next.spec()) {
        return None;
    }
    let old = slot.live().find(|task| state(task) == TaskState::Running)?;
    joins_network(context, old, next).then_some(&**old)
}

/// Whether `next` needs a network that `old` does not have.
pub(super) fn joins_network(context: &Context<'_>, old: &Task, next: &Task) -> bool {
    let spec = next
        .endpoint
        .as_ref()
        .and_then(|endpoint| endpoint.spec.as_ref());
    let mut ports = spec.iter().flat_map(|spec| &spec.ports);
    let has = |id: &str| old.networks.iter().any(|own| own.network_id() == id);
    let mut networks = requested(next.spec(), Some(context.service)).iter();
    networks.any(|network| !has(&network.target))
        || ports.any(native::is_in_mesh) && !native::of_task(old).any(is_ingress)
}
