//! The progress of an update in each slot. It follows from the stored tasks.
//!
//! In a replaced slot, tasks with an old spec are followed by tasks with the current one. The first of
//! these is the one that the update created. The reaper keeps the last task with an old spec while an
//! update is in progress.

use skep_proto::v1::{Task, TaskState, restart_policy::RestartCondition};

use super::{context::Context, slots::Slot};
use crate::{
    facts::{created_at, is_live, is_over, state, status_at},
    time::Time,
};

/// The progress of an update in a slot.
#[derive(Clone, Copy, Debug)]
pub(super) enum Progress<'a> {
    /// The slot has no task with an old spec, so the update does not concern it.
    Unconcerned,
    /// The slot must be replaced.
    Outdated,
    /// The new task has not started yet.
    InFlight,
    /// The new task has started, or failed to start.
    Settled {
        /// The first task with the current spec.
        first: &'a Task,
        /// When it started or, if it is not running any more, when it ended.
        at: Time,
        /// The time since which a task with the current spec has been running. `None` if the slot is down.
        ///
        /// For a task that completed as intended, this is the earliest possible time. For a failed task that will not
        /// be restarted, it is the time of the failure.
        up_since: Option<Time>,
    },
}

impl<'a> Progress<'a> {
    /// Returns the progress in a slot.
    pub fn of(context: &Context<'_>, slot: &Slot<'a>) -> Self {
        if slot.tasks.iter().all(|task| !context.is_dirty(task)) && !slot.holders().is_empty() {
            return Self::Unconcerned;
        }
        let (dirty, clean): (Vec<&Task>, Vec<&Task>) = slot
            .tasks
            .iter()
            .map(|task| &***task)
            .partition(|task| context.is_dirty(task));
        // An update can return to an earlier spec. Tasks that had that spec before, and ended before this
        // update began, do not belong to it. The order within the slot does not tell them apart, because
        // the clocks of leaders differ.
        let holders = slot.holders();
        let holds = |task: &Task| holders.iter().any(|holder| holder.id == task.id);
        let version = context.service.spec_version;
        let started = context.update_started();
        let tasks: Vec<_> = clean
            .into_iter()
            .filter(|task| {
                let of_update = task.spec_version == version && created_at(task) >= started;
                of_update || holds(task)
            })
            .collect();
        let Some(first) = tasks.first().copied() else {
            return Self::Outdated;
        };
        if dirty.is_empty() {
            return Self::Unconcerned;
        }
        let settled = tasks
            .iter()
            .filter(|task| state(task) >= TaskState::Running)
            .map(|task| status_at(task))
            .min();
        match settled {
            Some(at) => Self::Settled {
                first,
                at,
                up_since: up_since(&tasks).or_else(|| ended_for_good(&tasks, slot)),
            },
            None => Self::InFlight,
        }
    }
}

fn up_since(tasks: &[&Task]) -> Option<Time> {
    let running = tasks
        .iter()
        .filter(|task| is_live(task) && state(task) == TaskState::Running)
        .map(|task| status_at(task));
    let has_completed = tasks
        .last()
        .is_some_and(|task| state(task) == TaskState::Complete && may_complete(task));
    running.min().or_else(|| has_completed.then(Time::default))
}

/// Returns when the last task ended, if it is not restarted any more. An update that tolerates its failure must
/// not wait for it, because it would wait for ever.
fn ended_for_good(tasks: &[&Task], slot: &Slot<'_>) -> Option<Time> {
    let last = tasks.last()?;
    (is_over(last) && !slot.may_restart(last)).then(|| status_at(last))
}

/// Whether the task is meant to end, so that its end is a success.
fn may_complete(task: &Task) -> bool {
    let policy = task.spec().restart.as_ref();
    policy.is_some_and(|policy| policy.condition() != RestartCondition::Any)
}

/// Returns the tasks of the update that ended although they should run. The last one comes first.
///
/// The start time of a task is not stored, so this function uses an upper bound. The update proceeds only after a task
/// has started and `delay` has passed. So task `n` was running when task `n + parallelism` was created. If that later
/// task does not exist, task `n` is still being monitored.
pub(super) fn failures<'a>(
    context: &Context<'_>,
    progress: impl Iterator<Item = Progress<'a>>,
) -> Vec<&'a Task> {
    let started = context.update_started();
    let mut firsts: Vec<_> = progress
        .filter_map(|progress| match progress {
            Progress::Settled { first, .. } if created_at(first) >= started => Some(first),
            _ => None,
        })
        .collect();
    firsts.sort_by_key(|task| (created_at(task), task.slot, &task.node_id));
    let parallelism = context.parallelism();
    let watched = context.update_delay().max(context.update_monitor());
    let mut failed: Vec<_> = firsts
        .iter()
        .enumerate()
        .filter(|&(n, task)| {
            let later = n.checked_add(parallelism).and_then(|n| firsts.get(n));
            let in_watch = later.is_none_or(|later| status_at(task) <= created_at(later) + watched);
            in_watch
                && match state(task) {
                    TaskState::Failed | TaskState::Rejected => true,
                    TaskState::Complete => !may_complete(task),
                    _ => false,
                }
        })
        .map(|(_, task)| *task)
        .collect();
    failed.sort_by_key(|task| std::cmp::Reverse(status_at(task)));
    failed
}
