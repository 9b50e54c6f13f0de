//! The behaviour of simulated agents. Forecasts, the scenario tests and the simulator of whole clusters use
//! it.

use std::{collections::BTreeMap, time::Duration};

use skep_proto::v1::{TaskState, task_spec::Runtime};
use skep_store::Task;

use crate::{
    facts::{is_parked, state, status_at},
    time::Time,
};

/// The behaviour of simulated tasks, by image. Tasks with other images run until they are stopped.
#[derive(Clone, Debug, Default)]
pub struct Agents {
    /// Images that cannot run, with the state in which their tasks end.
    pub broken: BTreeMap<String, TaskState>,
    /// Images whose tasks fail this long after they have started.
    pub crashes: BTreeMap<String, Duration>,
}

impl Agents {
    /// Returns the next state of a task that is on a working node and has not ended. `None` if the task
    /// stays in its state.
    pub fn next(&self, task: &Task, now: Time) -> Option<TaskState> {
        let next = match (state_on_node(task), task.desired_state()) {
            (_, desired) if desired > TaskState::Complete => TaskState::Shutdown,
            (TaskState::Ready, TaskState::Ready) => return None,
            (TaskState::Running, _) if self.crashes_at(task).is_some_and(|at| at <= now) => {
                TaskState::Failed
            }
            (TaskState::Running, TaskState::Complete) => TaskState::Complete,
            (TaskState::Running, _) => return None,
            (TaskState::Assigned, _) => TaskState::Preparing,
            (TaskState::Preparing, _) => match self.broken.get(image(task)) {
                Some(&end) => end,
                None => TaskState::Ready,
            },
            (TaskState::Ready, _) => TaskState::Starting,
            _ => TaskState::Running,
        };
        Some(next)
    }

    /// Returns when a running task will fail. `None` if it will not.
    pub fn crashes_at(&self, task: &Task) -> Option<Time> {
        let delay = self.crashes.get(image(task))?;
        Some(status_at(task) + *delay)
    }
}

/// Returns the state that a task has on its node.
pub(crate) fn state_on_node(task: &Task) -> TaskState {
    match is_parked(task) {
        true => TaskState::Running,
        false => state(task),
    }
}

/// Returns the image of a task. Empty if it runs no container.
pub fn image(task: &Task) -> &str {
    match &task.spec().runtime {
        Some(Runtime::Container(container)) => &container.image,
        _ => "",
    }
}

/// Checks a change of a stored task, and returns the violated rule, if any. The states of a task must never decrease,
/// and the task must stay on its node.
pub fn regression(old: &Task, new: &Task) -> Option<&'static str> {
    if old.desired_state() > new.desired_state() {
        Some("the desired state of a task never goes back")
    } else if state(old) > state(new) {
        Some("the state of a task never goes back")
    } else if !old.node_id.is_empty() && old.node_id != new.node_id {
        Some("a task never moves to another node")
    } else {
        None
    }
}
