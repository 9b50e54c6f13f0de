//! The events that a running deploy reports.

/// A step of a deploy. Its texts can come from tasks, so a client must treat them as untrusted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// This user has the lock. The deploy waits to see whether that command still runs.
    Locked(String),
    /// The standby of this volume takes a point.
    Point(String),
    /// A step begins that concerns the whole stack.
    Note(String),
    /// The deploy goes on, with this warning.
    Warning(String),
    /// The state of a service has changed.
    Progress {
        /// The name of the service.
        service: String,
        /// Its state, such as `2 out of 3 tasks` or `done`.
        text: String,
    },
    /// The end of the log of a task that has made the deploy fail.
    Log {
        /// The name of the service.
        service: String,
        /// The ID of the task.
        task_id: String,
        /// At least one line.
        lines: Vec<String>,
    },
}
