//! The errors of commands, and the exit code of each.

mod advice;

use std::{io, process::ExitCode, time::Duration};

use skep_client::convergence::NotConverged;
use tonic::Status;

/// The reason why a command failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The manager cannot be reached or refused the request.
    #[error("{}", advice::with_advice(.0))]
    Client(#[from] skep_client::Error),
    /// The values of the flags are valid, but they do not fit the object.
    #[error("{0}")]
    Usage(String),
    /// The file with the contexts of the user cannot be used.
    #[error("cannot use the contexts: {0}")]
    Contexts(String),
    /// A key, an invitation or a user cannot be used.
    #[error("{0}")]
    Key(String),
    /// Servers have failed the checks of a setup or an upgrade, or one of its steps.
    #[error("{0}")]
    Servers(String),
    /// The object cannot be written as JSON.
    #[error("cannot write this object as JSON: {0}")]
    Json(String),
    /// The output stream cannot be written to.
    #[error("cannot write the output: {0}")]
    Output(#[from] io::Error),
    /// The standard input cannot be read.
    #[error("cannot read the input: {0}")]
    Input(String),
    /// The manager accepted the service, but the service did not converge.
    #[error("{reason}{}", advice::for_tasks(.reason, .service))]
    NotConverged {
        /// The name of the service.
        service: String,
        /// The reason why the service did not converge.
        reason: NotConverged,
    },
    /// The service did not converge within the time limit of the user.
    #[error(
        "service {service} did not converge within {} ({seen}); `swarmctl service ps {service}` shows its tasks",
        humantime::format_duration(*.after)
    )]
    Timeout {
        /// The name of the service.
        service: String,
        /// The time limit.
        after: Duration,
        /// The last known progress.
        seen: String,
    },
    /// The files or the cluster do not allow a change of a stack.
    #[error("{0}")]
    Stack(String),
    /// An image cannot be built, read or stored.
    #[error("{0}")]
    Image(String),
    /// The cluster does not allow a change of its proxy or of its certificates.
    #[error("{0}")]
    Https(String),
    /// A service of a stack did not start. The text says why, and what has not been changed.
    #[error("{0}")]
    Rollout(String),
    /// The run of a job that this command waits for has not succeeded.
    #[error("{0}")]
    Run(String),
    /// An archive cannot be restored.
    #[error("{0}")]
    Restore(String),
    /// Another client changed the root CA during the rotation that this command waits for.
    #[error("the root CA was changed again, or the rotation was aborted, by somebody else")]
    RotationReplaced,
    /// The cluster has settings that Skep would not honour. The command has already printed them.
    #[error("Skep does not support {0} of the settings")]
    NotHonoured(usize),
    /// Several objects failed. Their errors were printed before.
    #[error("{count} failures")]
    Several {
        /// The number of failures.
        count: usize,
        /// The exit code that they have in common.
        exit: Exit,
    },
    /// The cluster has problems. They were printed before.
    #[error("the cluster has problems")]
    Unhealthy {
        /// Whether one of them is critical.
        is_critical: bool,
    },
    /// A command in a task has failed, with this exit code.
    #[error("the command has exited with {0}")]
    Command(u8),
    /// A deploy would change the cluster. The plan was printed before.
    #[error("a deploy would change the stack")]
    Differs,
    /// The user stopped waiting with Ctrl-C.
    #[error("interrupted")]
    Interrupted,
}

impl From<Status> for Error {
    fn from(status: Status) -> Self {
        skep_client::Error::from(status).into()
    }
}

impl From<skep_stack::Error> for Error {
    fn from(error: skep_stack::Error) -> Self {
        use skep_stack::Error as Stack;
        match error {
            Stack::Client(error) => error.into(),
            Stack::Object(object, error) => Self::Stack(format!("{object}: {}", Self::from(error))),
            Stack::Refused(text) => Self::Stack(text),
            Stack::Rollout(_) | Stack::Failed { .. } => Self::Rollout(error.to_string()),
            Stack::Unknown(service, reason) => Self::NotConverged { service, reason },
        }
    }
}

impl Error {
    /// Creates the error for an incomplete or unreadable answer from a manager.
    pub(crate) fn answer(problem: impl Into<String>) -> Self {
        skep_client::Error::Answer(problem.into()).into()
    }

    /// The exit code of a command that ends with this error.
    pub fn exit(&self) -> Exit {
        match self {
            Self::Client(error)
            | Self::NotConverged {
                reason: NotConverged::Unknown(error),
                ..
            } => {
                if error.is_connection() {
                    Exit::Unreachable
                } else {
                    Exit::Failed
                }
            }
            Self::NotConverged { .. }
            | Self::Timeout { .. }
            | Self::Rollout(_)
            | Self::Run(_)
            | Self::RotationReplaced => Exit::NotConverged,
            Self::Usage(_) => Exit::Usage,
            Self::Several { exit, .. } => *exit,
            Self::Unhealthy { is_critical: false } => Exit::Warnings,
            Self::Unhealthy { is_critical: true } => Exit::Critical,
            Self::Differs => Exit::Differs,
            Self::Interrupted => Exit::Interrupted,
            Self::Command(code) => Exit::Command(*code),
            // The reader stopped reading, as in `swarmctl ... | head`.
            Self::Output(error) if error.kind() == io::ErrorKind::BrokenPipe => Exit::Ok,
            Self::Contexts(_)
            | Self::Key(_)
            | Self::Stack(_)
            | Self::Image(_)
            | Self::Https(_)
            | Self::Restore(_)
            | Self::Servers(_)
            | Self::Json(_)
            | Self::Output(_)
            | Self::Input(_)
            | Self::NotHonoured(_) => Exit::Failed,
        }
    }
}

/// The result of a command for the shell. The help of `swarmctl` documents the codes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    /// 0: success.
    Ok,
    /// 1: the manager refused the request or failed.
    Failed,
    /// 2: the command line is wrong.
    Usage,
    /// 3: no manager answers on the control socket.
    Unreachable,
    /// 4: the service did not converge.
    NotConverged,
    /// 5: `swarmctl deploy --check` has found a change.
    Differs,
    /// 1: `swarmctl doctor` has found only warnings.
    Warnings,
    /// 2: `swarmctl doctor` has found critical problems.
    Critical,
    /// 130: Ctrl-C while waiting. Shells use 128 + SIGINT.
    Interrupted,
    /// The exit code of a command in a task.
    Command(u8),
}

impl Exit {
    /// The exit code of the process.
    pub fn code(self) -> u8 {
        match self {
            Self::Ok => 0,
            Self::Failed | Self::Warnings => 1,
            Self::Usage | Self::Critical => 2,
            Self::Unreachable => 3,
            Self::NotConverged => 4,
            Self::Differs => 5,
            Self::Interrupted => 130,
            Self::Command(code) => code,
        }
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit.code())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_ends_with_the_documented_codes() {
        let lost = skep_client::Error::Disconnected(String::new());
        let refused = Status::permission_denied("").into();
        for (error, code) in [
            (NotConverged::Unknown(lost), 3),
            (NotConverged::Unknown(refused), 1),
            (NotConverged::Paused(String::new()), 4),
            (NotConverged::Removed(String::new()), 4),
        ] {
            let service = String::new();
            let error = Error::NotConverged {
                service,
                reason: error,
            };
            assert_eq!(error.exit().code(), code);
        }
    }
}
