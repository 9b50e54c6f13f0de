//! The errors of the agent.

use std::{io, path::PathBuf};

use tonic::Code;

/// An error of the agent.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Local state cannot be read or written.
    #[error("cannot use {path}: {source}")]
    State {
        /// The file or directory.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The agent has no address of a manager.
    #[error("no manager is known: name one in the configuration")]
    NoManager,
    /// The address or the TLS configuration for a connection is invalid.
    #[error("cannot dial manager {addr}: {source}")]
    Dial {
        /// The manager's address.
        addr: String,
        /// The reason.
        source: skep_security::Error,
    },
    /// A call was answered with an error.
    #[error("{call}: {} ({:?})", .status.message(), .status.code())]
    Call {
        /// The RPC.
        call: &'static str,
        /// The status that the manager sent, or that describes the connection error.
        status: Box<tonic::Status>,
    },
    /// A call was not answered in time.
    #[error("{call}: no answer within {seconds} s")]
    Timeout {
        /// The RPC.
        call: &'static str,
        /// The timeout.
        seconds: u64,
    },
    /// The manager ended a stream that should last as long as the session.
    #[error("{call}: the manager ended the stream")]
    Ended {
        /// The RPC.
        call: &'static str,
    },
    /// An assignments message does not follow the previous one.
    #[error(
        "assignments: a message applies to {applies_to:?}, but the last one led to {expected:?}"
    )]
    Chain {
        /// The version that the message applies to.
        applies_to: String,
        /// The version that the previous message resulted in.
        expected: String,
    },
    /// There is no Docker engine to run tasks with.
    #[error("no docker engine at {host}: {reason}")]
    Engine {
        /// The address of the engine.
        host: String,
        /// The reason.
        reason: String,
    },
    /// A part of the agent ended because of a bug.
    #[error("a part of the agent ended unexpectedly: {0}")]
    Broken(String),
}

impl Error {
    /// Whether the manager itself has answered that there is no session. Either it has no leader at the moment,
    /// or the leader does not know the node. A connection error does not count.
    pub(crate) fn is_no_session(&self) -> bool {
        use std::error::Error as _;
        let Self::Call { status, .. } = self else {
            return false;
        };
        let codes = [Code::Aborted, Code::Unavailable, Code::NotFound];
        // Only a status that was created from a connection error has a source.
        status.source().is_none() && codes.contains(&status.code())
    }

    /// Whether the leader has answered that it does not know the session.
    pub(crate) fn is_unknown_session(&self) -> bool {
        let codes = [Code::NotFound, Code::InvalidArgument];
        matches!(self, Self::Call { status, .. } if codes.contains(&status.code()))
    }

    /// Whether the manager has refused this machine because another one uses the same certificate.
    pub(crate) fn is_duplicate(&self) -> bool {
        matches!(self, Self::Call { status, .. } if status.code() == Code::AlreadyExists)
    }

    pub(crate) fn call(call: &'static str) -> impl FnOnce(tonic::Status) -> Self {
        move |status| Self::Call {
            call,
            status: Box::new(status),
        }
    }
}
