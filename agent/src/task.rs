//! The state machine of a task: which step comes next, and which state its result leads to.
//!
//! These functions are pure, and the [`runner`] performs the steps. The state of a task never decreases, and neither
//! does its desired state.

pub(crate) mod desired;
pub(crate) mod errors;
mod hooks;
mod network_owner;
pub(crate) mod orders;
pub(crate) mod runner;

use skep_proto::v1::{self, TaskState};

use crate::executor::{Exit, Failure};

/// The next step of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Nothing to do until the desired state changes.
    Hold,
    /// Enter a state without any work.
    Enter(TaskState),
    Prepare,
    Start,
    Wait,
    Shutdown,
}

/// Returns the step that brings a task from `state` towards `desired`.
pub(crate) fn next(state: TaskState, desired: TaskState) -> Step {
    if state >= TaskState::Complete {
        return Step::Hold;
    }
    if desired >= TaskState::Shutdown {
        return Step::Shutdown;
    }
    match state {
        TaskState::Accepted if desired > TaskState::Accepted => Step::Enter(TaskState::Preparing),
        TaskState::Ready if desired > TaskState::Ready => Step::Enter(TaskState::Starting),
        TaskState::Accepted | TaskState::Ready => Step::Hold,
        TaskState::Preparing => Step::Prepare,
        TaskState::Starting => Step::Start,
        TaskState::Running => Step::Wait,
        // `New`, `Pending` and `Assigned`.
        _ => Step::Enter(TaskState::Accepted),
    }
}

/// Returns the state that a task in `state` reaches without any work. The states in between are neither stored nor
/// reported.
fn pass(mut state: TaskState, desired: TaskState) -> TaskState {
    while let Step::Enter(later) = next(state, desired) {
        state = later;
    }
    state
}

/// The result of a step: the new state, and the texts for users.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Outcome {
    pub(crate) state: TaskState,
    pub(crate) message: String,
    pub(crate) err: String,
}

impl Outcome {
    /// The outcome of a step that succeeded and led to `state`.
    pub(crate) fn entered(state: TaskState) -> Self {
        let message = match state {
            TaskState::Accepted => "accepted",
            TaskState::Preparing => "preparing",
            TaskState::Ready => "prepared",
            TaskState::Starting => "starting",
            TaskState::Running => "started",
            TaskState::Complete => "finished",
            TaskState::Shutdown => "shutdown",
            _ => "",
        };
        Self {
            state,
            message: message.to_owned(),
            err: String::new(),
        }
    }

    /// Skips all following states in which the task has nothing to do.
    pub(crate) fn pass(self, desired: TaskState) -> Self {
        match pass(self.state, desired) {
            state if state == self.state => self,
            state => Self::entered(state),
        }
    }

    /// The outcome of a step that failed permanently for a task in `state`.
    pub(crate) fn failed(state: TaskState, err: String) -> Self {
        let (state, message) = if state < TaskState::Starting {
            (TaskState::Rejected, "rejected")
        } else {
            (TaskState::Failed, "failed")
        };
        Self {
            state,
            message: message.to_owned(),
            err,
        }
    }

    /// The outcome of a running task that has exited.
    pub(crate) fn exited(exit: &Exit) -> Self {
        if exit.is_success() {
            Self::entered(TaskState::Complete)
        } else {
            Self::failed(TaskState::Running, exit.reason.clone())
        }
    }

    /// The outcome of a step of a task in `state`. After a success, the task is in the state `done`.
    ///
    /// # Errors
    /// The reason of a temporary failure. The task stays in its state.
    pub(crate) fn of(
        state: TaskState,
        done: TaskState,
        result: Result<(), Failure>,
    ) -> Result<Self, String> {
        match result {
            Ok(()) => Ok(Self::entered(done)),
            Err(Failure::Fatal(err)) => Ok(Self::failed(state, err)),
            Err(Failure::Temporary(why)) => Err(why),
        }
    }
}

/// Returns the new version of a task that a manager has sent. Its desired state is never lower than in the old
/// version.
pub(crate) fn updated(old: &v1::Task, mut new: v1::Task) -> v1::Task {
    if new.desired_state < old.desired_state {
        tracing::warn!(
            task_id = new.id,
            "a manager has lowered the desired state of a task; ignored"
        );
        new.desired_state = old.desired_state;
    }
    new
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const STATES: [TaskState; 14] = [
        TaskState::New,
        TaskState::Pending,
        TaskState::Assigned,
        TaskState::Accepted,
        TaskState::Preparing,
        TaskState::Ready,
        TaskState::Starting,
        TaskState::Running,
        TaskState::Complete,
        TaskState::Shutdown,
        TaskState::Failed,
        TaskState::Rejected,
        TaskState::Remove,
        TaskState::Orphaned,
    ];

    #[test]
    fn the_way_to_running_holds_where_it_must() {
        assert_eq!(
            next(TaskState::Assigned, TaskState::Running),
            Step::Enter(TaskState::Accepted)
        );
        assert_eq!(next(TaskState::Accepted, TaskState::Accepted), Step::Hold);
        assert_eq!(next(TaskState::Preparing, TaskState::Ready), Step::Prepare);
        assert_eq!(next(TaskState::Ready, TaskState::Ready), Step::Hold);
        assert_eq!(
            next(TaskState::Ready, TaskState::Running),
            Step::Enter(TaskState::Starting)
        );
        assert_eq!(
            next(TaskState::Ready, TaskState::Complete),
            Step::Enter(TaskState::Starting)
        );
        assert_eq!(
            next(TaskState::Running, TaskState::Complete),
            Step::Wait,
            "a job"
        );
        assert_eq!(next(TaskState::Running, TaskState::Remove), Step::Shutdown);
        assert_eq!(
            next(TaskState::Assigned, TaskState::Shutdown),
            Step::Shutdown
        );
        assert_eq!(next(TaskState::Failed, TaskState::Shutdown), Step::Hold);
    }

    #[test]
    fn failures_before_the_start_reject() {
        let fatal = || Err(Failure::Fatal("no".to_owned()));
        let state = |from| Outcome::of(from, TaskState::Ready, fatal()).unwrap().state;
        assert_eq!(state(TaskState::Preparing), TaskState::Rejected);
        assert_eq!(state(TaskState::Starting), TaskState::Failed);
        let temporary = Err(Failure::Temporary("later".to_owned()));
        assert_eq!(
            Outcome::of(TaskState::Starting, TaskState::Running, temporary),
            Err("later".to_owned())
        );
        let exit = |code| {
            Outcome::exited(&Exit {
                code,
                reason: "why".to_owned(),
            })
        };
        assert_eq!(exit(Some(0)).state, TaskState::Complete);
        assert_eq!(
            (exit(Some(3)).state, exit(Some(3)).err.as_str()),
            (TaskState::Failed, "why")
        );
        assert_eq!(exit(None).state, TaskState::Failed);
    }

    #[test]
    fn a_task_stops_only_where_there_is_something_to_do() {
        let passed = |state, desired| Outcome::entered(state).pass(desired).state;
        let running = TaskState::Running;
        assert_eq!(passed(TaskState::Accepted, running), TaskState::Preparing);
        assert_eq!(passed(TaskState::Ready, running), TaskState::Starting);
        assert_eq!(passed(TaskState::Ready, TaskState::Ready), TaskState::Ready);
        assert_eq!(
            passed(TaskState::Ready, TaskState::Shutdown),
            TaskState::Ready
        );
        let failed = Outcome::failed(TaskState::Preparing, "why".to_owned());
        assert_eq!(failed.clone().pass(running), failed);
    }

    #[test]
    fn the_desired_state_never_shrinks() {
        let task = |desired: TaskState, slot| v1::Task {
            desired_state: desired as i32,
            slot,
            ..Default::default()
        };
        let old = task(TaskState::Shutdown, 1);
        let new = updated(&old, task(TaskState::Running, 2));
        assert_eq!((new.desired_state(), new.slot), (TaskState::Shutdown, 2));
    }

    proptest! {
        /// For every desired state, the task reaches an end after some steps, and its state never decreases.
        #[test]
        fn every_task_comes_to_rest(
            state in prop::sample::select(&STATES[..]),
            desired in prop::sample::select(&STATES[..]),
        ) {
            let mut state = state;
            for _ in 0..STATES.len() {
                let reached = match next(state, desired) {
                    Step::Hold => return Ok(()),
                    Step::Enter(state) => state,
                    Step::Prepare => TaskState::Ready,
                    Step::Start => TaskState::Running,
                    Step::Wait => TaskState::Complete,
                    Step::Shutdown => TaskState::Shutdown,
                };
                prop_assert!(reached > state);
                state = reached;
            }
            prop_assert!(false, "the task never settles");
        }
    }
}
