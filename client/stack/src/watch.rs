//! Judges the progress of one service of a deploy. This module does no I/O and reads no clock.

use std::{collections::BTreeMap, time::Duration};

use skep_client::{Progress, convergence::Stage};
use skep_model::service::is_job;
use skep_proto::{
    skep::stack_revision::Outcome,
    v1::{Task, TaskState},
};

use crate::{Action, State, Step, compare};

/// The number of failed tasks of one slot after which a deploy gives up.
const MAX_FAILURES: usize = 3;
/// The time for which tasks may exit before that counts. Many programs exit until their database answers.
const PATIENCE: Duration = Duration::from_secs(30);
/// The time for which a deploy waits for the missing tasks of an unchanged service.
const DEGRADED_TIMEOUT: Duration = Duration::from_secs(5);

/// Whether all tasks run, although perhaps not yet for the monitor period.
pub(crate) fn is_ready(progress: &Progress) -> bool {
    matches!(
        progress.stage,
        Stage::Stability { .. } | Stage::Update | Stage::Converged
    )
}

/// Whether an unchanged service runs with some of its tasks, and has done so for a while. Its other tasks may wait for
/// a node that is down, which must not hold up the release of another service.
pub(crate) fn stays_degraded(state: &State, step: &Step, progress: &Progress) -> bool {
    let good = state
        .history
        .iter()
        .rfind(|revision| revision.outcome() == Outcome::Done);
    let mut specs = good
        .into_iter()
        .flat_map(|revision| &revision.spec().services)
        .map(|service| service.spec());
    step.action == Action::Keep
        && !is_job(&step.spec)
        && (1..progress.wanted).contains(&progress.ready)
        && progress.unchanged_for >= DEGRADED_TIMEOUT
        && specs.any(|spec| {
            spec.annotations().name == step.name() && compare::update(spec, &step.spec).1.is_empty()
        })
}

pub(crate) fn has_failed(task: &Task) -> bool {
    matches!(
        task.status().state(),
        TaskState::Failed | TaskState::Rejected
    )
}

/// The failed tasks of a service. The managers restart tasks without end, so they never report a crash loop.
#[derive(Default)]
pub(crate) struct Failures {
    /// Each failed task that was seen, with its slot. That is `None` if it does not count.
    seen: BTreeMap<String, Option<(u64, String)>>,
    /// The time of the first one that counts.
    since: Option<Duration>,
    /// The newest failed task.
    pub last: Option<Task>,
}

impl Failures {
    /// Lets the tasks that have failed before the deploy not count.
    pub(crate) fn ignoring(tasks: &[Task]) -> Self {
        let seen = tasks
            .iter()
            .filter(|it| has_failed(it))
            .map(|it| (it.id.clone(), None));
        Self {
            seen: seen.collect(),
            ..Default::default()
        }
    }

    /// Returns whether the service should be given up. `now` is the time since the start of the deploy.
    pub(crate) fn add(&mut self, mut tasks: Vec<Task>, now: Duration, others_start: bool) -> bool {
        tasks.retain(|it| has_failed(it) && !self.seen.contains_key(&it.id));
        tasks.sort_by_key(|it| it.meta().version().index);
        for task in tasks {
            let node = if task.slot == 0 {
                task.node_id.clone()
            } else {
                String::new()
            };
            self.seen.insert(task.id.clone(), Some((task.slot, node)));
            self.since.get_or_insert(now);
            self.last = Some(task);
        }
        if others_start {
            self.since = self.since.map(|_| now);
        }
        let mut by_slot = BTreeMap::<_, usize>::new();
        self.seen
            .values()
            .flatten()
            .for_each(|slot| *by_slot.entry(slot).or_default() += 1);
        // A node rejects a task that it cannot even start, so waiting for other services does not help.
        let is_rejected = self
            .last
            .as_ref()
            .is_some_and(|it| it.status().state() == TaskState::Rejected);
        let has_waited = self.since.is_some_and(|since| now - since >= PATIENCE);
        by_slot.values().any(|it| *it >= MAX_FAILURES) && (is_rejected || has_waited)
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::v1::TaskStatus;

    use super::*;

    fn tasks(state: TaskState, slots: &[u64]) -> Vec<Task> {
        let status = Some(TaskStatus {
            state: state.into(),
            ..Default::default()
        });
        let task = |(number, slot): (usize, &u64)| Task {
            id: number.to_string(),
            slot: *slot,
            status: status.clone(),
            ..Default::default()
        };
        slots.iter().enumerate().map(task).collect()
    }

    const fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn a_crash_loop_ends_a_deploy_once_the_other_services_have_had_time() {
        let (mut failures, crashes) =
            (Failures::default(), || tasks(TaskState::Failed, &[1, 1, 1]));
        assert!(!failures.add(crashes(), at(10), false));
        assert!(!failures.add(crashes(), at(100), true));
        assert!(!failures.add(crashes(), at(129), false));
        assert!(failures.add(crashes(), at(130), false));
    }

    #[test]
    fn rejected_tasks_end_it_at_once_but_only_those_of_one_slot_and_of_this_deploy() {
        let rejected = |slots| tasks(TaskState::Rejected, slots);
        assert!(Failures::default().add(rejected(&[1, 1, 1]), at(0), true));
        assert!(!Failures::default().add(rejected(&[1, 2, 3]), at(0), false));
        assert!(!Failures::ignoring(&rejected(&[1])).add(rejected(&[1, 1, 1]), at(0), false));
    }
}
