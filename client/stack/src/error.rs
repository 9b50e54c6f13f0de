//! The errors of a deploy.

use std::fmt::Display;

use skep_client::convergence::NotConverged;
use tonic::Status;

/// The reason why a stack was not changed, or only in part.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A call has failed.
    #[error(transparent)]
    Client(#[from] skep_client::Error),
    /// The managers have refused one object, such as "the network shop_default".
    #[error("{0}: {1}")]
    Object(String, skep_client::Error),
    /// The files or the cluster do not allow the change.
    #[error("{0}")]
    Refused(String),
    /// A service did not start. The text says why, and what has not been changed.
    #[error("{0}")]
    Rollout(String),
    /// Some services have changed, and at least one did not start.
    #[error("{cause}\n{advice}")]
    Failed {
        /// The services that did not start, and why.
        cause: String,
        /// The remedy, and what runs now.
        advice: String,
    },
    /// The progress of the service with this name cannot be read.
    #[error("{1}")]
    Unknown(String, NotConverged),
}

impl From<Status> for Error {
    fn from(status: Status) -> Self {
        Self::Client(status.into())
    }
}

impl Error {
    /// Creates the error for the mistakes that were found before any change.
    pub fn mistakes(reasons: Vec<impl ToString>) -> Self {
        let reasons: Vec<_> = reasons.iter().map(ToString::to_string).collect();
        Self::Refused(format!(
            "{}\nNothing was changed.",
            reasons.join("\nError: ")
        ))
    }

    /// Names the object in an error of the manager.
    pub(crate) fn about(
        kind: impl Display,
        name: &str,
        error: impl Into<skep_client::Error>,
    ) -> Self {
        match error.into() {
            error if error.is_transient() => error.into(),
            error => Self::Object(format!("the {kind} {name}"), error),
        }
    }

    /// Returns the text without the advice and the summary that follow a failed rollout.
    pub(crate) fn cause(&self) -> String {
        match self {
            Self::Failed { cause, .. } => cause.clone(),
            other => other.to_string(),
        }
    }

    pub(crate) fn answer(problem: &str) -> Self {
        skep_client::Error::Answer(problem.to_owned()).into()
    }
}
