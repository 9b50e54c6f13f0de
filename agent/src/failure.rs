//! The error of executors and of the steps that prepare a task.

/// The reason why a step of a task has failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// The agent retries the step.
    #[error("{0}")]
    Temporary(String),
    /// The task ends.
    #[error("{0}")]
    Fatal(String),
}
