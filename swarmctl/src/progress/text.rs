//! The texts that show the progress of a service. They are those of the `docker` command line.

use std::time::Duration;

use skep_client::{
    Progress,
    convergence::{Slot, Stage},
};
use skep_proto::v1::TaskState;

use crate::output::one_line;

/// The maximum number of tasks that are shown one by one.
const MAX_ROWS: u64 = 20;

/// The states of a task until it runs, in order.
const STATES: [TaskState; 8] = [
    TaskState::New,
    TaskState::Pending,
    TaskState::Assigned,
    TaskState::Accepted,
    TaskState::Preparing,
    TaskState::Ready,
    TaskState::Starting,
    TaskState::Running,
];

/// The position of a running task. See [`position`].
pub(super) const RUNNING: u64 = STATES.len() as u64;

/// Returns the line above the tasks.
pub(super) fn overall(progress: &Progress) -> String {
    let label = match progress.is_job() {
        true => "job progress",
        false => "overall progress",
    };
    match progress.rollback {
        Some(_) => format!("{label}: rolling back update: {progress}"),
        None => format!("{label}: {progress}"),
    }
}

/// Returns the slots that are shown one by one: none if there are too many.
pub(super) fn rows(progress: &Progress) -> &[Slot] {
    match (1..=MAX_ROWS).contains(&progress.wanted) {
        true => &progress.slots,
        false => &[],
    }
}

/// Returns the line below the tasks. With `countdown`, it contains the time that is left. Without, it only
/// changes when the stage does.
pub(super) fn stage(progress: &Progress, countdown: bool) -> Option<String> {
    Some(match progress.stage {
        Stage::Tasks => return None,
        Stage::OldTasks(1) => "verify: Waiting for 1 old task to stop...".to_owned(),
        Stage::OldTasks(count) => format!("verify: Waiting for {count} old tasks to stop..."),
        Stage::Stability { left, .. } if countdown => stability(left),
        Stage::Stability { period, .. } => stability(period),
        Stage::Update => "verify: Waiting for the update to complete...".to_owned(),
        Stage::Converged if skep_model::schedule::is_scheduled(progress.service.spec()) => {
            return None;
        }
        Stage::Converged if progress.is_job() => "job complete".to_owned(),
        Stage::Converged => format!("verify: Service {} converged", progress.service.id),
    })
}

fn stability(time: Duration) -> String {
    let seconds = time.as_secs_f64().ceil();
    let unit = if seconds == 1.0 { "second" } else { "seconds" };
    format!("verify: Waiting {seconds} {unit} to verify that tasks are stable...")
}

/// Returns the name of a state: `running`.
pub(super) fn state(slot: &Slot) -> String {
    slot.state.as_str_name().to_ascii_lowercase()
}

/// Returns the error of a task on one line. A terminal wraps it, so nothing is cut off.
pub(super) fn error(slot: &Slot) -> Option<String> {
    slot.error.as_deref().map(one_line)
}

/// Returns how many states the task has reached. The maximum is [`RUNNING`].
pub(super) fn position(slot: &Slot) -> u64 {
    let reached = STATES.iter().filter(|&&state| state <= slot.state);
    reached.count() as u64
}

/// Returns a task as a line.
pub(super) fn row(slot: &Slot) -> String {
    match error(slot) {
        Some(error) => format!("{}: {}: {error}", slot.name, state(slot)),
        None => format!("{}: {}", slot.name, state(slot)),
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::v1::{Service, service_spec::Mode};

    use super::*;

    #[test]
    fn the_words_are_dockers() {
        let mut progress = Progress {
            ready: 2,
            wanted: 3,
            ..Default::default()
        };
        assert_eq!(overall(&progress), "overall progress: 2 out of 3 tasks");
        progress.rollback = Some(String::new());
        assert_eq!(
            overall(&progress),
            "overall progress: rolling back update: 2 out of 3 tasks"
        );
        progress.rollback = None;
        progress.stage = Stage::Stability {
            period: Duration::from_secs(5),
            left: Duration::from_millis(900),
        };
        let shown = |progress: &Progress, countdown| stage(progress, countdown).unwrap();
        assert_eq!(
            shown(&progress, false),
            "verify: Waiting 5 seconds to verify that tasks are stable..."
        );
        assert_eq!(
            shown(&progress, true),
            "verify: Waiting 1 second to verify that tasks are stable..."
        );
        progress.stage = Stage::Converged;
        progress.service.id = "x".to_owned();
        assert_eq!(shown(&progress, false), "verify: Service x converged");
        progress.service.spec_mut().mode = Some(Mode::GlobalJob(Default::default()));
        assert_eq!(overall(&progress), "job progress: 2 out of 3 complete");
        assert_eq!(shown(&progress, false), "job complete");
    }

    fn slot(state: TaskState, error: &str) -> Slot {
        Slot {
            name: "1/3".to_owned(),
            state,
            error: Some(error.to_owned()).filter(|error| !error.is_empty()),
        }
    }

    #[test]
    fn errors_are_whole_and_on_one_line() {
        let long = "é".repeat(300);
        let failed = slot(TaskState::Failed, &format!("a\n\u{1b}{long}"));
        assert_eq!(row(&failed), format!("1/3: failed: a  {long}"));
        assert_eq!(row(&slot(TaskState::Running, "")), "1/3: running");
    }

    #[test]
    fn a_running_task_has_reached_all_states() {
        assert_eq!(position(&slot(TaskState::New, "")), 1);
        assert_eq!(position(&slot(TaskState::Running, "")), RUNNING);
        assert_eq!(position(&slot(TaskState::Complete, "")), RUNNING);
    }

    #[test]
    fn many_tasks_are_not_shown_one_by_one() {
        let mut progress = Progress {
            service: Service::default(),
            wanted: MAX_ROWS,
            slots: vec![slot(TaskState::Running, "")],
            ..Default::default()
        };
        assert_eq!(rows(&progress).len(), 1);
        progress.wanted += 1;
        assert!(rows(&progress).is_empty());
    }
}
