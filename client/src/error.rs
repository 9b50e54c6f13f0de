//! The errors of a client.

use std::{error::Error as StdError, io, path::PathBuf};

use tonic::{Code, Status};

/// The reason why a call failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    /// No manager answers.
    #[error("cannot reach a manager at {}: {reason}", list(.sockets))]
    Unreachable {
        /// All control sockets that were tried, or the URL of a manager on another machine.
        sockets: Vec<PathBuf>,
        /// The error of the last socket.
        reason: String,
        /// Whether this user has no permission to open the last socket.
        is_forbidden: bool,
    },
    /// A certificate or private key of this client cannot be used.
    #[error("cannot use the {name}: {reason}")]
    Certificate {
        /// The purpose of the file, such as "private key of this client".
        name: &'static str,
        /// The reason why the file cannot be used.
        reason: String,
    },
    /// The connection broke during the call. The manager may or may not have executed it.
    #[error("lost the connection to the manager: {0}")]
    Disconnected(String),
    /// The manager answered with an error.
    #[error("{}", message(.0))]
    Refused(Box<Status>),
    /// The answer of the manager lacks something or cannot be read.
    #[error("the server sent an unusable answer: {0}")]
    Answer(String),
    /// No object has this ID, name or ID prefix.
    #[error("{kind} {name} not found")]
    NotFound {
        /// `service`, `node`, `task`, `secret`, `config` or `cluster`.
        kind: &'static str,
        /// The ID, name or ID prefix that was searched for.
        name: String,
    },
    /// Several objects have this name or ID prefix.
    #[error("{kind} {name} is ambiguous: {count} match, use a full ID")]
    Ambiguous {
        /// `service`, `node`, `task`, `secret`, `config` or `cluster`.
        kind: &'static str,
        /// The name or ID prefix that was searched for.
        name: String,
        /// The number of objects that match.
        count: usize,
    },
}

impl From<Status> for Error {
    fn from(status: Status) -> Self {
        // A status that a manager has sent has no source. A connection can break before an answer, or within a stream.
        if let Some(Self::Refused(refusal)) = innermost(&status).downcast_ref() {
            // A manager has refused the key of a new connection.
            Self::Refused(refusal.clone())
        } else if status.source().is_some() {
            Self::Disconnected(innermost(&status).to_string())
        } else {
            Self::Refused(Box::new(status))
        }
    }
}

impl Error {
    pub(crate) fn unreachable(sockets: &[PathBuf], error: &tonic::transport::Error) -> Self {
        // The outer errors only say that a transport failed.
        let cause = innermost(error);
        Self::Unreachable {
            sockets: sockets.to_owned(),
            reason: cause.to_string(),
            is_forbidden: cause
                .downcast_ref::<io::Error>()
                .is_some_and(|error| error.kind() == io::ErrorKind::PermissionDenied),
        }
    }

    /// Whether the connection to the manager failed, rather than the call.
    pub fn is_connection(&self) -> bool {
        matches!(self, Self::Unreachable { .. } | Self::Disconnected(_))
    }

    /// Whether the same call may succeed a few seconds later. This is so while the cluster elects a leader
    /// and while a manager restarts.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Unreachable { .. } | Self::Disconnected(_) => true,
            Self::Refused(status) => match status.code() {
                Code::Unavailable | Code::DeadlineExceeded | Code::Aborted => true,
                // SwarmKit has no code of its own for a missing or lost leader.
                Code::Unknown | Code::Internal | Code::FailedPrecondition => {
                    status.message().to_lowercase().contains("leader")
                }
                _ => false,
            },
            Self::Certificate { .. }
            | Self::Answer(_)
            | Self::NotFound { .. }
            | Self::Ambiguous { .. } => false,
        }
    }
}

fn list(sockets: &[PathBuf]) -> String {
    let sockets = sockets.iter().map(|socket| socket.display().to_string());
    sockets.collect::<Vec<_>>().join(", ")
}

/// Returns the message of `status`, or its code if it has no message.
fn message(status: &Status) -> String {
    match status.message() {
        "" => format!("the server failed without a message ({:?})", status.code()),
        message => message.to_owned(),
    }
}

/// Returns the last error in the chain of sources. It is the one that names the cause.
fn innermost<'a>(error: &'a (dyn StdError + 'static)) -> &'a (dyn StdError + 'static) {
    let mut last = error;
    while let Some(source) = last.source() {
        last = source;
    }
    last
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_leader_is_transient_and_a_refusal_is_not() {
        let is_transient = |status: Status| Error::from(status).is_transient();
        assert!(is_transient(Status::unavailable("")));
        let no_leader = "The swarm does not have a leader";
        assert!(is_transient(Status::unknown(no_leader)));
        assert!(!is_transient(Status::unknown("boom")));
        assert!(!is_transient(Status::permission_denied("leader")));
    }

    #[test]
    fn an_error_without_a_message_shows_its_code() {
        let error = Error::from(Status::new(Code::DataLoss, ""));
        assert!(error.to_string().contains("DataLoss"), "{error}");
    }
}
