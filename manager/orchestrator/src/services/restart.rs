//! Restarts: whether a task that has ended gets a successor, and when the successor may start.
//!
//! The successor is created at once with the desired state READY, and released after a delay. The
//! delay follows from the stored tasks alone, so a change of leader neither shortens nor repeats
//! it.

use std::{sync::Arc, time::Duration};

use skep_model::{compose, schedule::is_scheduled, volume::has_local};
use skep_proto::v1::{Node, TaskState, update_status::UpdateState};
use skep_store::Task;

use super::{
    context::Context,
    joining::{joins_network, serving_until_allocated},
    new_task::new_task_like,
    slots::{Slot, tasks_in},
    stranded::is_stranded,
    wait::Wait,
};
use crate::{
    facts::{
        created_at, desire, has_failed, is_down, is_drained, is_live, is_on_node, is_over, node_of,
        state, status, status_at,
    },
    ids::ServiceId,
    reconciler::Plan,
    slot_id::SlotId,
    time::{Time, duration_or},
    volumes::mounted,
};

/// The default delay before a restart.
pub(super) const DEFAULT_DELAY: Duration = Duration::from_secs(5);

/// The longest delay before a restart, unless the restart policy has a longer one.
const MAX_DELAY: Duration = Duration::from_secs(5 * 60);

/// The shortest delay after two failures in a row. Without it, a delay of zero would never grow.
const MIN_BACK_OFF: Duration = Duration::from_millis(100);

/// A task that has run for this long is stable. If it fails then, the delay before its restart is short
/// again.
const STABLE: Duration = Duration::from_secs(60);

/// The longest time that a new task waits for its predecessor to stop, unless they share a volume. SwarmKit uses the
/// same value.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// Replaces the live tasks of a slot that have ended or must leave their node. Returns whether
/// there were any.
pub(super) fn plan(context: &Context<'_>, slot: &Slot<'_>, plan: &mut Plan) -> bool {
    if let Some(successor) = needless_successor(slot) {
        desire(plan, successor, TaskState::Remove);
        return true;
    }
    let nodes = slot.live().map(|task| node_of(context.snapshot, task));
    let graces = nodes.filter(|node| is_down(*node));
    graces
        .filter_map(|node| grace_end(context, node))
        .for_each(|end| plan.wake_at(end));
    let lost: Vec<_> = slot.live().filter(|task| is_lost(context, task)).collect();
    let mut done = false;
    for task in lost {
        // This task failed before its delay was over. Its successor must wait for the end of that
        // delay first. Otherwise a task that cannot be prepared would be tried again without any
        // delay.
        if task.desired_state() == TaskState::Ready
            && let Some(at) = held_until(context, slot, task)
        {
            plan.wake_at(at);
            continue;
        }
        let is_replaced = slot.live().any(|other| {
            if is_lost(context, other) {
                // If an update has reached this slot, only the task with the new spec gets a successor. Otherwise the
                // slot would return to the old spec.
                let is_newer = context.is_dirty(task) && !context.is_dirty(other);
                return is_newer && !context.is_paused() && slot.may_restart(other);
            }
            // While an update is paused, a failed new task is not replaced if the old task is still live.
            let is_as_new = context.is_dirty(task) || !context.is_dirty(other);
            let stays = is_as_new && !is_leaving(context, other);
            stays || context.is_paused()
        });
        if !done && !is_replaced && slot.may_restart(task) {
            let next = successor(context, slot, task);
            // The successor of an old task can get a spec that has used up its own attempts.
            let last = slot
                .tasks
                .iter()
                .rfind(|it| it.spec_version == next.spec_version);
            if last.is_none_or(|it| {
                it.spec_version == task.spec_version || !has_failed(it) || slot.may_restart(it)
            }) {
                plan.create(next);
            }
        }
        shut_down(context, task, plan);
        done = true;
    }
    done
}

/// Whether the slot is down because its last task had to leave a drained node.
pub(super) fn has_left(context: &Context<'_>, slot: &Slot<'_>) -> bool {
    let mut tasks = slot.tasks.iter().rev();
    let is_starting = tasks
        .next()
        .is_some_and(|task| state(task) < TaskState::Running);
    let last = tasks.next();
    is_starting && last.is_some_and(|task| is_drained(node_of(context.snapshot, task)))
}

/// Gives up a task. If the reason is a node that is down, its return before the commit saves the task.
pub(super) fn shut_down(context: &Context<'_>, task: &Arc<Task>, plan: &mut Plan) {
    let node = context.snapshot.get::<Node>(&task.node_id);
    if let Some(node) = node.filter(|node| is_down(Some(node))) {
        plan.expect(node);
        // A task keeps its addresses until it has ended, and its successor needs the same one.
        if compose::has_fixed_address(task.spec()) && is_on_node(task) {
            let mut task = Task::clone(task);
            task.set_desired_state(TaskState::Shutdown);
            task.status = Some(status(TaskState::Orphaned, "its node is down", context.now));
            return plan.update(task);
        }
    }
    desire(plan, task, TaskState::Shutdown);
}

/// Returns a waiting successor that a job no longer needs. This happens if a task completes after it was asked to stop.
fn needless_successor<'a>(slot: &Slot<'a>) -> Option<&'a Arc<Task>> {
    slot.completed()?;
    slot.live()
        .find(|task| task.desired_state() == TaskState::Ready || state(task) < TaskState::Assigned)
}

/// Creates the task that replaces one that has ended or must leave its node.
///
/// The successor keeps the old spec until the update has completed. Otherwise tasks would get a new spec that may be
/// broken, although the update has not reached them yet or is paused.
pub(super) fn successor(context: &Context<'_>, slot: &Slot<'_>, task: &Task) -> Task {
    let is_updated = matches!(
        context.update_state(),
        UpdateState::Completed | UpdateState::RollbackCompleted
    );
    // A scheduled job has no rolling update. Only a new spec can end a run whose tasks keep failing.
    let is_updated = is_updated || is_scheduled(context.service.spec());
    let outdated = (!is_updated && context.is_dirty(task)).then_some(task);
    new_task_like(context, &slot.id, TaskState::Ready, outdated)
}

/// Starts the waiting tasks of the slot whose delay is over. Returns whether there were any.
pub(super) fn release(context: &Context<'_>, slot: &Slot<'_>, plan: &mut Plan) -> bool {
    let mut done = false;
    for task in slot
        .live()
        .filter(|task| task.desired_state() == TaskState::Ready)
    {
        if let Some(at) = held_until(context, slot, task) {
            plan.wake_at(at);
        } else if !is_lost(context, task) && !awaits_address(context, slot, task) {
            desire(plan, task, context.goal());
            done = true;
        }
    }
    done
}

/// Whether the predecessor of a task keeps running until that task has its addresses, although the order is stop-first.
fn awaits_address(context: &Context<'_>, slot: &Slot<'_>, task: &Task) -> bool {
    !context.starts_first() && serving_until_allocated(context, slot, task).is_some()
}

/// Returns what the live tasks of the slot wait for: the delay before a restart, or a node that may return.
pub(super) fn waits<'a, 'b>(
    context: &Context<'_>,
    slot: &'b Slot<'a>,
) -> Vec<(&'b Slot<'a>, &'a Arc<Task>, Wait)> {
    let waits = slot.live().filter_map(|task| {
        if task.desired_state() == TaskState::Ready {
            let until = held_until(context, slot, task)?;
            let reason = if is_blocked(context, slot, older(slot, task)) {
                "its predecessor to stop"
            } else {
                "the delay before its restart"
            };
            return Some((slot, task, Wait::new(reason, Some(until))));
        }
        let node = node_of(context.snapshot, task).filter(|node| is_down(Some(node)))?;
        let until = grace_end(context, Some(node))?;
        Some((slot, task, Wait::new("its node to return", Some(until))))
    });
    waits.collect()
}

/// Whether the task has ended, or has lost its node. Tasks that run on a drained node are moved instead.
pub(super) fn is_lost(context: &Context<'_>, task: &Task) -> bool {
    if is_over(task) || task.node_id.is_empty() {
        return is_over(task);
    }
    let node = node_of(context.snapshot, task);
    if is_down(node) {
        grace_end(context, node).is_none()
    } else {
        is_drained(node) && !is_leaving(context, task)
    }
}

/// Returns the end of the grace period for a node that is down. `None` if the period is over.
fn grace_end(context: &Context<'_>, node: Option<&Node>) -> Option<Time> {
    // The node object changed last when the node was declared down.
    let since = node?.meta().updated_at.map(Time::from)?;
    let end = since + context.settings.lost_node_grace;
    (end > context.now).then_some(end)
}

/// Returns the old tasks of the slot that may still be running, so that a new task must wait. This includes tasks that
/// a scale-down removed, and tasks of earlier job runs.
pub(super) fn occupants<'a>(context: &'a Context<'_>, slot: &'a SlotId) -> Vec<&'a Arc<Task>> {
    let mut tasks = tasks_in(context.snapshot, ServiceId::of(context.service), slot);
    tasks.retain(|task| may_run(context, task));
    tasks
}

/// Whether the task waits longer for its restart than any task waits for its predecessor.
pub(super) fn is_long_delayed(context: &Context<'_>, slot: &Slot<'_>, task: &Task) -> bool {
    task.desired_state() == TaskState::Ready
        && delay(context, older(slot, task), task) > STOP_TIMEOUT
}

pub(super) fn may_run(context: &Context<'_>, task: &Task) -> bool {
    is_on_node(task) && !is_down(node_of(context.snapshot, task)) && !is_stranded(context, task)
}

/// Returns the time until which a task with the desired state READY must wait. `None` if it may
/// start now.
fn held_until(context: &Context<'_>, slot: &Slot<'_>, task: &Task) -> Option<Time> {
    let older = older(slot, task);
    let created = created_at(task);
    let mut until = created + delay(context, older, task);
    if is_blocked(context, slot, older) {
        // The predecessor of a task that joins a network is asked to stop only when that task has its addresses.
        let is_late = |old: &&Arc<Task>| may_run(context, old) && joins_network(context, old, task);
        let since = match older.iter().any(is_late) {
            true => status_at(task),
            false => created,
        };
        until = until.max(since + STOP_TIMEOUT);
    }
    if until <= context.now && has_local(task.spec()) && !is_lost(context, task) {
        let others = tasks_in(context.snapshot, ServiceId::of(context.service), &slot.id);
        if is_occupied(context, &others, task) {
            until = context.now + STOP_TIMEOUT;
        }
    }
    (until > context.now).then_some(until)
}

/// Returns the tasks that the slot had before this one.
fn older<'a, 'b>(slot: &'b Slot<'a>, task: &Task) -> &'b [&'a Arc<Task>] {
    let position = slot.tasks.iter().position(|other| other.id == task.id);
    &slot.tasks[..position.unwrap_or(slot.tasks.len())]
}

/// Whether another task must stop before the next one of the slot may start.
fn is_blocked(context: &Context<'_>, slot: &Slot<'_>, older: &[&Arc<Task>]) -> bool {
    let stop_first = !context.starts_first();
    let mut older = older.iter();
    if older.any(|older| (stop_first || !is_live(older)) && may_run(context, older)) {
        return true;
    }
    // Removed tasks and tasks of earlier job runs have left the slot, but may still be running.
    let tasks = tasks_in(context.snapshot, ServiceId::of(context.service), &slot.id);
    let mut removed = tasks.into_iter().filter(|task| {
        task.desired_state() == TaskState::Remove || task.job_iteration != context.job_iteration()
    });
    removed.any(|task| may_run(context, task))
}

/// Returns the delay of a waiting task, counted from its creation.
fn delay(context: &Context<'_>, older: &[&Arc<Task>], task: &Task) -> Duration {
    let Some(predecessor) = older.last() else {
        // The reaper keeps a predecessor until its successor has started. So a task without a predecessor is not a
        // restart. It needs a delay only if it has already failed itself.
        return match is_over(task) {
            true => restart_delay(task),
            false => Duration::ZERO,
        };
    };
    let node = node_of(context.snapshot, predecessor);
    // An update or a move is not a restart, so it has no delay.
    let has_new_version = predecessor.spec_version != task.spec_version;
    let is_updated = has_new_version && context.is_dirty(predecessor) && !context.is_dirty(task);
    let was_stopped = !is_over(predecessor)
        || (status_at(predecessor) >= created_at(task)
            && (has_new_version || state(predecessor) == TaskState::Shutdown));
    let is_lost = !predecessor.node_id.is_empty() && is_down(node);
    // A start-first update whose new task was lost with its node tries again at once.
    let is_retried = is_lost
        && !is_over(predecessor)
        && older
            .iter()
            .any(|it| is_live(it) && it.id != predecessor.id);
    if is_drained(node) || is_updated || is_retried || (was_stopped && !is_lost) {
        Duration::ZERO
    } else {
        back_off(older, restart_delay(predecessor))
    }
}

/// Returns the delay after these tasks. It doubles with each failure in a row.
///
/// Only tasks that the history of the slot still has are counted. With the default limit of five tasks, the
/// delay grows to eight times `delay`.
fn back_off(tasks: &[&Arc<Task>], delay: Duration) -> Duration {
    let longest = MAX_DELAY.max(delay);
    let mut next = None::<Duration>;
    for task in tasks {
        let has_failed = matches!(state(task), TaskState::Failed | TaskState::Rejected);
        // A task waits for its restart delay after it is created. This wait does not count as run time.
        let ran = status_at(task).saturating_since(created_at(task) + next.unwrap_or_default());
        next = match next {
            _ if !has_failed || ran >= STABLE => None,
            None => Some(delay),
            Some(last) => Some(last.saturating_mul(2).clamp(MIN_BACK_OFF, longest)),
        };
    }
    next.unwrap_or(delay)
}

fn restart_delay(task: &Task) -> Duration {
    let policy = task.spec().restart.as_ref();
    duration_or(policy.and_then(|policy| policy.delay), DEFAULT_DELAY)
}

/// Whether the task runs on a drained node and must be moved.
pub(super) fn is_leaving(context: &Context<'_>, task: &Task) -> bool {
    state(task) == TaskState::Running
        && context.job_iteration().is_none()
        && is_drained(node_of(context.snapshot, task))
}

/// Whether an earlier task of the slot still has a volume of this one. It may need any time to stop.
fn is_occupied(context: &Context<'_>, others: &[&Arc<Task>], task: &Task) -> bool {
    let own = mounted(context.snapshot, task);
    let mut stopping = others
        .iter()
        .filter(|it| !is_live(it) && is_on_node(it) && it.node_id == task.node_id);
    stopping.any(|other| {
        mounted(context.snapshot, other)
            .iter()
            .any(|it| own.iter().any(|own| own.name == it.name))
    })
}

#[cfg(test)]
mod tests {
    use skep_proto::{
        Timestamp,
        v1::{RestartPolicy, Version, restart_policy::RestartCondition},
    };

    use super::*;
    use crate::services::slots;

    fn task(created: i64, ended: i64, how: TaskState, policy: Option<RestartPolicy>) -> Arc<Task> {
        let at = |seconds| Some(Timestamp { seconds, nanos: 0 });
        let mut task = Task {
            id: created.to_string(),
            slot: 1,
            spec_version: Some(Version { index: 1 }),
            ..Task::default()
        };
        task.meta_mut().created_at = at(created);
        task.spec_mut().restart = policy;
        task.status_mut().set_state(how);
        task.status_mut().timestamp = at(1_000_000);
        task.status_mut().applied_at = at(ended);
        Arc::new(task)
    }

    fn policy(
        condition: RestartCondition,
        max_attempts: u64,
        window: i64,
    ) -> Option<RestartPolicy> {
        Some(RestartPolicy {
            condition: condition.into(),
            max_attempts,
            window: (window > 0).then_some(skep_proto::Duration {
                seconds: window,
                nanos: 0,
            }),
            ..RestartPolicy::default()
        })
    }

    fn allowed(tasks: &[Arc<Task>]) -> bool {
        let slots = slots::group(tasks.iter(), false);
        slots[0].may_restart(tasks.last().unwrap())
    }

    #[test]
    fn the_condition_decides() {
        use RestartCondition::{Any, None as Never, OnFailure};
        let ended = |how, policy| allowed(&[task(1, 2, how, policy)]);
        assert!(ended(TaskState::Complete, None));
        assert!(ended(TaskState::Complete, policy(Any, 0, 0)));
        assert!(ended(TaskState::Failed, policy(OnFailure, 0, 0)));
        assert!(!ended(TaskState::Complete, policy(OnFailure, 0, 0)));
        assert!(!ended(TaskState::Failed, policy(Never, 0, 0)));
    }

    #[test]
    fn attempts_are_counted_from_the_stored_tasks() {
        let policy = policy(RestartCondition::Any, 2, 0);
        let mut tasks = Vec::new();
        for n in 0..3 {
            tasks.push(task(10 * n, 10 * n + 5, TaskState::Failed, policy));
            assert_eq!(allowed(&tasks), n < 2);
        }
        let mut other = Task::clone(&task(100, 101, TaskState::Failed, policy));
        other.spec_version = Some(Version { index: 2 });
        tasks.push(Arc::new(other));
        assert!(allowed(&tasks), "a new spec version starts anew");
    }

    #[test]
    fn shutdowns_of_a_server_use_up_no_attempt() {
        use TaskState::{Failed, Shutdown};
        let policy = policy(RestartCondition::OnFailure, 1, 0);
        let mut tasks = Vec::new();
        for (n, how) in (0..).zip([Shutdown, Shutdown, Failed, Shutdown, Failed]) {
            tasks.push(task(10 * n, 10 * n + 5, how, policy));
            assert_eq!(allowed(&tasks), n < 4, "{n}");
        }
    }

    #[test]
    fn the_delay_grows_with_each_failure_in_a_row_and_not_after_a_stable_run() {
        let second = Duration::from_secs(1);
        let failed = |created, ended| task(created, ended, TaskState::Failed, None);
        let delay = |tasks: &[Arc<Task>]| back_off(&tasks.iter().collect::<Vec<_>>(), 5 * second);
        let mut tasks = vec![failed(0, 1), failed(1, 7), failed(7, 18), failed(18, 39)];
        assert_eq!(delay(&tasks[..1]), 5 * second);
        assert_eq!(delay(&tasks[..2]), 10 * second);
        assert_eq!(delay(&tasks), 40 * second);
        tasks.push(failed(39, 39 + 40 + 60));
        assert_eq!(delay(&tasks), 5 * second);
        let many: Vec<_> = (0..20).map(|n| failed(n, n)).collect();
        assert_eq!(delay(&many), MAX_DELAY);
    }

    #[test]
    fn a_window_forgets_old_attempts() {
        let policy = policy(RestartCondition::Any, 1, 30);
        let first = task(0, 9, TaskState::Failed, policy);
        let second = |ended| task(10, ended, TaskState::Failed, policy);
        assert!(!allowed(&[first.clone(), second(39)]));
        assert!(allowed(&[first, second(40)]));
    }
}
