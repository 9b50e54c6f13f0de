//! The progress of an update in each slot. It follows from the stored tasks.
//!
//! In a replaced slot, tasks with an old spec are followed by tasks with the current one. The first of
//! these is the one that the update created. While an update is in progress, the reaper keeps it, the
//! task before it, and the first one that has failed.

use skep_proto::v1::TaskState;
use skep_store::Task;

use super::{context::Context, restart, slots::Slot};
use crate::{
    facts::{created_at, has_failed, is_live, is_of_update, may_complete, state, status_at},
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
        /// For a task that completed as intended, this is the earliest possible time.
        up_since: Option<Time>,
        /// When a task with the current spec first failed, or was lost without a prompt restart. An update that
        /// tolerates this waits for one more monitor period at most. Otherwise it could wait for ever.
        failed_at: Option<Time>,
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
        let tasks: Vec<_> = clean
            .into_iter()
            .filter(|task| is_of_update(context.service, task) || holds(task))
            .collect();
        let Some(first) = tasks.first().copied() else {
            return Self::Outdated;
        };
        if dirty.is_empty() {
            return Self::Unconcerned;
        }
        // The new tasks were lost with their nodes, and the old one is still there. No restart policy may prevent the
        // update then.
        let is_lost = |task: &&Task| {
            !is_live(task) && !has_failed(task) && state(task) != TaskState::Complete
        };
        if tasks.iter().all(is_lost) && dirty.iter().any(|task| is_live(task)) {
            return Self::Outdated;
        }
        let failed = tasks.iter().filter(|task| has_failed(task));
        let failed = failed.map(|task| status_at(task));
        let failed_at = failed.chain(given_up(context, &tasks, slot)).min();
        let settled = tasks
            .iter()
            .filter(|task| state(task) >= TaskState::Running);
        match settled.map(|task| status_at(task)).min().or(failed_at) {
            Some(at) => Self::Settled {
                first,
                at,
                up_since: up_since(&tasks),
                failed_at,
            },
            None if tasks.iter().any(|task| holds(task)) => Self::InFlight,
            // The new task was lost before it started.
            None => Self::Outdated,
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

/// Returns since when the slot has been down, if no task will start in it soon.
fn given_up(context: &Context<'_>, tasks: &[&Task], slot: &Slot<'_>) -> Option<Time> {
    let last = tasks.last()?;
    if !is_live(last) {
        return (!slot.may_restart(last)).then(|| status_at(last));
    }
    restart::is_long_delayed(context, slot, last).then(|| created_at(last))
}

/// Returns the tasks of the update that ended although they should run. The last one comes first.
///
/// The start time of a task is not stored, so this function uses an upper bound. The update proceeds only after a task
/// has started and `delay` has passed. So task `n` was running when task `n + parallelism` was created. If that later
/// task does not exist, task `n` is still being monitored.
pub(super) fn failures<'a>(
    context: &Context<'_>,
    parallelism: usize,
    progress: impl Iterator<Item = Progress<'a>>,
) -> Vec<&'a Task> {
    let mut firsts: Vec<_> = progress
        .filter_map(|progress| match progress {
            Progress::Settled { first, .. } if is_of_update(context.service, first) => Some(first),
            _ => None,
        })
        .collect();
    firsts.sort_by_key(|task| (created_at(task), task.slot, &task.node_id));
    let watched = context.update_delay().max(context.update_monitor());
    let mut failed: Vec<_> = firsts
        .iter()
        .enumerate()
        .filter(|&(n, task)| {
            let later = n.checked_add(parallelism).and_then(|n| firsts.get(n));
            let in_watch = later.is_none_or(|later| status_at(task) <= created_at(later) + watched);
            in_watch && has_failed(task)
        })
        .map(|(_, task)| *task)
        .collect();
    failed.sort_by_key(|task| std::cmp::Reverse(status_at(task)));
    failed
}
