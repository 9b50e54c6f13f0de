//! The slots of a service. The tasks of a slot follow one another.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use skep_proto::v1::{RestartPolicy, TaskState, restart_policy::RestartCondition};
use skep_store::{By, Snapshot, Task};

use crate::{
    facts::{created_at, is_live, state, status_at},
    ids::ServiceId,
    slot_id::SlotId,
    time::duration_or,
};

/// The tasks of one slot.
#[derive(Debug)]
pub(super) struct Slot<'a> {
    pub id: SlotId,
    /// The tasks, oldest first. Never empty. Tasks with the desired state REMOVE are not included.
    pub tasks: Vec<&'a Arc<Task>>,
}

impl<'a> Slot<'a> {
    /// Returns the tasks that are supposed to run.
    pub fn live(&self) -> impl Iterator<Item = &'a Arc<Task>> {
        self.tasks.iter().copied().filter(|task| is_live(task))
    }

    /// Returns the tasks that occupy the slot: the live ones, or the last one if it has ended and
    /// is not restarted. A slot without any is dead.
    pub fn holders(&self) -> Vec<&'a Arc<Task>> {
        let live: Vec<_> = self.live().collect();
        // If the clock of a new leader is behind, a task seems older than its predecessor.
        match self.completed().or(self.tasks.last().copied()) {
            Some(newest) if live.is_empty() && !self.may_restart(newest) => vec![newest],
            _ => live,
        }
    }

    /// Returns the task of a job that has succeeded in this slot.
    pub fn completed(&self) -> Option<&'a Arc<Task>> {
        let mut tasks = self.tasks.iter().copied();
        tasks.rfind(|task| task.job_iteration.is_some() && state(task) == TaskState::Complete)
    }

    /// Whether the task's restart policy allows a successor.
    pub fn may_restart(&self, task: &Task) -> bool {
        let policy = task.spec().restart.unwrap_or(RestartPolicy {
            condition: RestartCondition::Any.into(),
            ..RestartPolicy::default()
        });
        // A job task that succeeded is never restarted.
        let may_repeat = state(task) != TaskState::Complete || task.job_iteration.is_none();
        let wanted = match policy.condition() {
            RestartCondition::None => false,
            RestartCondition::OnFailure => state(task) != TaskState::Complete,
            RestartCondition::Any => may_repeat,
        };
        // A task that was stopped, for example at a shutdown of its server, has not used up an attempt.
        let was_stopped = |task: &Task| state(task) == TaskState::Shutdown;
        if !wanted || policy.max_attempts == 0 || was_stopped(task) {
            return wanted;
        }
        let window = duration_or(policy.window, Duration::ZERO);
        let ended = status_at(task);
        // The first task of a spec version is not a restart. All later ones are.
        let restarts = self
            .tasks
            .iter()
            .filter(|other| other.spec_version == task.spec_version && !was_stopped(other))
            .skip(1)
            .filter(|other| window.is_zero() || created_at(other) + window > ended)
            .count();
        (restarts as u64) < policy.max_attempts
    }

    /// Whether one of its live tasks is running.
    pub fn is_running(&self) -> bool {
        self.live().any(|task| state(task) == TaskState::Running)
    }
}

/// Returns all tasks that a service has in one slot, including removed ones that have not stopped yet.
pub(super) fn tasks_in<'a>(
    snapshot: &'a Snapshot,
    service: &'a ServiceId,
    id: &'a SlotId,
) -> Vec<&'a Arc<Task>> {
    match id {
        SlotId::Number(number) => snapshot
            .find::<Task>(By::slot(service.as_str(), *number))
            .collect(),
        SlotId::Node(node) => {
            let tasks = snapshot.find::<Task>(By::node(node.as_str()));
            tasks
                .filter(|task| ServiceId::of_task(task) == service)
                .collect()
        }
    }
}

/// Groups the tasks of one service by slot. `per_node` tells whether the service has one slot per node.
pub(super) fn group<'a>(
    tasks: impl Iterator<Item = &'a Arc<Task>>,
    per_node: bool,
) -> Vec<Slot<'a>> {
    let mut slots = BTreeMap::<SlotId, Vec<_>>::new();
    for task in tasks.filter(|task| task.desired_state() < TaskState::Remove) {
        slots
            .entry(SlotId::in_service(task, per_node))
            .or_default()
            .push(task);
    }
    let slots = slots.into_iter().map(|(id, mut tasks)| {
        tasks.sort_by_key(|task| (created_at(task), &task.id));
        Slot { id, tasks }
    });
    slots.collect()
}
