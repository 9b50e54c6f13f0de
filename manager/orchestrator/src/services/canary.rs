//! Canary updates: a batch of new tasks starts at once, and only the first that is healthy gets traffic.
//!
//! The other new tasks are *parked*: their nodes have reported RUNNING, and the store still says STARTING. So no load
//! balancer or proxy uses them, and their monitor period has begun. The dispatcher parks each new task, and the
//! orchestrator decides when to release it.

use skep_model::{
    features::CANARIES, labels::CANARY, overlay::STOPPING, quorum::GroupId, reserve::has_headroom,
};
use skep_proto::v1::{Node, Service, TaskState, TaskStatus, update_status::UpdateState};
use skep_store::Task;

use super::{
    context::{Context, DEFAULT_MONITOR},
    progress::Progress,
    slots::Slot,
};
use crate::{
    facts::{PARKED, desire, is_invalid, is_parked, is_rollback, state},
    reconciler::Plan,
};

/// The status message with which nodes report a running task.
const STARTED: &str = "started";

/// The phase of a canary update. It decides whether the orchestrator releases a parked task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// No new task gets traffic yet, so the next parked one becomes the canary.
    NeedsCanary,
    /// The canary is being monitored.
    Monitoring,
    /// The trial is over, or the update is no canary update.
    Open,
}

/// Turns a reported status into that of a parked task, if the task is new in a canary update. `service` looks up its service.
pub fn park<'a>(
    task: &Task,
    reported: &mut TaskStatus,
    service: impl FnOnce() -> Option<&'a Service>,
) {
    let is_due = reported.state() == TaskState::Running
        && state(task) < TaskState::Running
        && CANARY.get(&task.service_annotations().labels) == Some(true);
    let is_in_update = |service: &Service| {
        service.update_status.as_ref().is_some_and(|status| {
            matches!(
                status.state(),
                UpdateState::Updating | UpdateState::Paused | UpdateState::RollbackStarted
            )
        })
    };
    if is_due && service().is_some_and(is_in_update) {
        reported.set_state(TaskState::Starting);
        // A task that its node is stopping must not be released.
        if reported.message != STOPPING {
            PARKED.clone_into(&mut reported.message);
        }
    }
}

/// Returns the size of the batches of an update over this many slots. `None` if it is no canary update.
pub(super) fn batch(context: &Context<'_>, slots: usize) -> Option<usize> {
    let spec = context.service.spec();
    let is_canary = CANARY.get(&spec.annotations().labels) == Some(true)
        && context.starts_first()
        && context.parallelism() == 1
        && context.update_delay().is_zero()
        && GroupId::of(spec).is_none()
        && !is_rollback(context.service);
    is_canary.then_some((slots / 2).max(2))
}

/// Whether the nodes can take a whole batch. A stock engine would give traffic to a parked task, and an older node does not
/// report its headroom.
pub(super) fn nodes_have_room(context: &Context<'_>) -> bool {
    let mut nodes = context.snapshot.all::<Node>();
    nodes.all(|node| is_invalid(Some(node)) || CANARIES.is_on(node) && has_headroom(node))
}

/// Asks the node of a new task to probe it early. The regular check that confirms such a probe comes up to two seconds
/// later, so the old task must serve for longer than that.
pub(super) fn ask_for_early_probes(context: &Context<'_>, slot: &Slot<'_>, task: &mut Task) {
    if slot.is_running() && context.update_monitor() >= DEFAULT_MONITOR {
        let annotations = task.annotations_mut();
        annotations
            .labels
            .insert(CANARY.name.to_owned(), "true".to_owned());
    }
}

/// Releases or stops the parked task of a slot, if that is due. Returns whether it was.
pub(super) fn release(
    context: &Context<'_>,
    slot: &Slot<'_>,
    phase: &mut Phase,
    plan: &mut Plan,
) -> bool {
    let Some(task) = slot.live().find(|task| is_parked(task)) else {
        return false;
    };
    let is_of_update =
        !context.is_dirty(task) && !matches!(Progress::of(context, slot), Progress::Unconcerned);
    let mut released = Task::clone(task);
    match *phase {
        _ if !is_of_update => {}
        _ if context.is_paused() && slot.is_running() => {
            desire(plan, task, TaskState::Shutdown);
            return true;
        }
        _ if context.is_paused() => {}
        Phase::Monitoring => return false,
        Phase::NeedsCanary => {
            // The canary has traffic for a whole monitor period.
            released.status_mut().applied_at = Some(context.now.into());
            *phase = Phase::Monitoring;
        }
        Phase::Open => {}
    }
    let status = released.status_mut();
    status.set_state(TaskState::Running);
    STARTED.clone_into(&mut status.message);
    plan.update(released);
    true
}
