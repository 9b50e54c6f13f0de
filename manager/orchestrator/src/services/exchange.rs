//! Replacing the task of one slot, for an update or a move. A slot has two live tasks at most.

use std::{cmp::Reverse, sync::Arc};

use skep_proto::v1::TaskState;
use skep_store::Task;

use super::{
    canary::Phase,
    context::Context,
    joining::serving_until_allocated,
    quorum::{Cause, Gate},
    restart::{is_leaving, is_lost, occupants},
    slots::Slot,
};
use crate::{
    facts::{created_at, desire, has_failed, is_invalid, node_of, state, status_at},
    ids::ServiceId,
    reconciler::Plan,
    time::Time,
};

/// The limits that the progress of an update sets for decisions in a single slot.
#[derive(Debug)]
pub(super) struct Allowance<'a> {
    /// Whether old tasks stay until the new ones have passed the monitor period.
    pub is_on_trial: bool,
    /// Decides whether the orchestrator releases a parked task.
    pub phase: Phase,
    /// The number of slots that may still lose their running task before the next one runs.
    pub stops: usize,
    /// In a quorum, this decides instead of `stops`.
    pub gate: Option<&'a Gate<'a>>,
}

/// Replaces the current task of a slot with `task`, in the update order of the service.
pub(super) fn begin(context: &Context<'_>, slot: &Slot<'_>, mut task: Task, plan: &mut Plan) {
    let kept = kept(context, slot).or_else(|| serving_until_allocated(context, slot, &task));
    let is_kept = |task: &Task| kept.is_some_and(|kept| kept.id == task.id);
    let is_occupied = occupants(context, &slot.id).iter().any(|it| !is_kept(it));
    // With start-first, a slot that is down gets its new task at once.
    let waits = match context.starts_first() {
        true => is_occupied && kept.is_some_and(is_running),
        false => is_occupied || kept.is_some(),
    };
    // A move that has failed is repeated after the restart delay.
    let last = slot.tasks.last();
    let is_repeated =
        last.is_some_and(|it| has_failed(it) && it.spec == task.spec && kept.is_some());
    task.set_desired_state(if waits || is_repeated {
        TaskState::Ready
    } else {
        TaskState::Running
    });
    plan.together(|plan| {
        expect_service(context, plan);
        plan.create(task);
        for task in slot.live().filter(|task| !is_kept(task)) {
            desire(plan, task, TaskState::Shutdown);
        }
    });
}

/// Returns the task that stays beside a new one until that has started.
///
/// A task that waits for a node or a restart does not stay. It could later take the resources that the new task needs.
pub(super) fn kept<'a>(context: &Context<'_>, slot: &Slot<'a>) -> Option<&'a Task> {
    let live = slot.live().map(|task| &**task);
    let useful = live.filter(|task| {
        state(task) >= TaskState::Assigned && task.desired_state() != TaskState::Ready
    });
    useful
        .max_by_key(|task| merit(context, task))
        .filter(|_| context.starts_first())
}

/// Ends the old tasks of a slot after another task has replaced them. Returns whether there were any.
pub(super) fn finish(
    context: &Context<'_>,
    slot: &Slot<'_>,
    allowance: &mut Allowance<'_>,
    plan: &mut Plan,
) -> bool {
    let mut heirs: Vec<_> = slot.live().filter(|task| !is_lost(context, task)).collect();
    // If an update is paused or was overtaken by another one, all tasks can have older specs. Only one of them stays.
    let is_current = heirs.iter().any(|task| !context.is_dirty(task));
    if is_current {
        heirs.retain(|task| !context.is_dirty(task));
    }
    // A task on a drained node is the last choice.
    if heirs.iter().any(|task| !is_leaving(context, task)) {
        heirs.retain(|task| !is_leaving(context, task));
    }
    let mut heirs = heirs.into_iter();
    let heir = match context.starts_first() && is_current {
        true => heirs.next_back(),
        false => heirs.max_by_key(|task| (merit(context, task), task.desired_state())),
    };
    let Some(heir) = heir else {
        return false;
    };
    // A task that has failed waits for its restart delay, unless the heir has a newer spec.
    let is_surplus = |task: &&Arc<Task>| {
        task.id != heir.id && (!is_lost(context, task) || (is_current && context.is_dirty(task)))
    };
    if !slot.live().any(|task| is_surplus(&task)) {
        return false;
    }
    if context.starts_first() {
        if !is_running(heir) {
            return false;
        }
        let passed = status_at(heir) + context.update_monitor();
        if is_current && allowance.is_on_trial && passed > context.now {
            plan.wake_at(passed);
            return false;
        }
    } else if !is_running(heir) && slot.is_running() {
        if serving_until_allocated(context, slot, heir).is_some() {
            return false;
        }
        // The order was start-first when the new task was created, or that task has waited for an address.
        match (allowance.gate, allowance.stops.checked_sub(1)) {
            (Some(gate), _) if !context.is_paused() && gate.admits(slot, Cause::Update) => {}
            (None, Some(stops)) => allowance.stops = stops,
            _ => return false,
        }
    }
    expect_service(context, plan);
    for task in slot.live().filter(is_surplus) {
        desire(plan, task, TaskState::Shutdown);
    }
    true
}

/// Keeps a task from being stopped for an update that a user has changed or rolled back in the meantime.
fn expect_service(context: &Context<'_>, plan: &mut Plan) {
    if let Some(service) = ServiceId::of(context.service).find(context.snapshot) {
        plan.expect(service);
    }
}

/// Ranks the tasks of a slot of which one stays. If two run on usable nodes, the newer one has not passed its monitor period.
fn merit(context: &Context<'_>, task: &Task) -> Option<(bool, Reverse<Time>)> {
    is_running(task).then(|| {
        (
            !is_invalid(node_of(context.snapshot, task)),
            Reverse(created_at(task)),
        )
    })
}

fn is_running(task: &Task) -> bool {
    state(task) == TaskState::Running
}
