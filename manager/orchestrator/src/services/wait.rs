//! The reason why an update or a task waits, in words for users.

use skep_model::task::slot_name;

use super::{context::Context, slots::Slot};
use crate::{facts::is_parked, slot_id::SlotId, time::Time};

/// Something that an update or a task waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wait {
    /// Completes the sentence "It waits for …": `web.2 to start`.
    pub reason: String,
    /// When the wait ends if nothing else happens. `None` if that is not known.
    pub until: Option<Time>,
}

impl Wait {
    pub(super) fn new(reason: impl Into<String>, until: Option<Time>) -> Self {
        Self {
            reason: reason.into(),
            until,
        }
    }
}

/// Describes the wait for the newest task of a slot to start. Includes the reason why that task is blocked, if any.
pub(super) fn start_of(context: &Context<'_>, slot: &Slot<'_>) -> String {
    let name = name(context, slot);
    let newest = slot.tasks.last();
    if newest.is_some_and(|task| is_parked(task)) {
        return "the canary to pass the monitor period".to_owned();
    }
    match newest.map_or("", |task| task.status().err.as_str()) {
        "" => format!("the new task of {name} to start"),
        reason => format!("the new task of {name} to start ({reason})"),
    }
}

/// Returns the name of a slot for users.
pub(super) fn name(context: &Context<'_>, slot: &Slot<'_>) -> String {
    name_of(&context.service.spec().annotations().name, &slot.id)
}

pub(super) fn name_of(service: &str, slot: &SlotId) -> String {
    match slot {
        SlotId::Number(number) => slot_name(service, *number, ""),
        SlotId::Node(node) => slot_name(service, 0, node.as_str()),
    }
}
