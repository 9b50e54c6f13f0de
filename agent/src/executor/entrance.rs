//! The way into a running task. It does not need the controller, which is busy with the task itself.

use std::{fmt, fs, io, path::PathBuf, pin::Pin, sync::Arc};

use bytes::Bytes;
use futures_util::{future::BoxFuture, stream::BoxStream};
use rustix::process::Pid;
use skep_proto::skep::{ExecRequest, TerminalSize};
use tokio::io::AsyncWrite;

use super::local::record::ProcessIdentity;

/// Lets users run commands in a task, copy its files and see its use. Only the executors of this crate have one.
#[derive(Clone)]
pub struct Entrance(pub(crate) Arc<dyn Inside>);

impl fmt::Debug for Entrance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Entrance").finish_non_exhaustive()
    }
}

/// The error for a task without a process.
pub(crate) const NOT_RUNNING: &str = "the task does not run";

/// The part of an entrance that differs between executors. Errors are texts for users.
pub(crate) trait Inside: Send + Sync {
    /// Returns the first process of the task. Its files, network and counters are those of the task.
    fn process(&self) -> BoxFuture<'_, Result<MainProcess, String>>;

    /// Returns the ID of the prepared container, if it differs from that of its task.
    fn container_id(&self) -> BoxFuture<'_, Result<Option<String>, String>> {
        Box::pin(async { Ok(None) })
    }

    /// Starts a command with the user, the environment and the limits of the task. The future must not be dropped.
    fn exec(&self, request: ExecRequest) -> BoxFuture<'_, Result<RunningCommand, String>>;
}

/// The first process of a task.
#[derive(Clone, Debug)]
pub(crate) struct MainProcess {
    pub(crate) identity: ProcessIdentity,
    /// The ID of its container, which is in the names of its control groups. `None` for a process of the host.
    pub(crate) container: Option<String>,
}

impl MainProcess {
    /// Returns the path of one of its files in `/proc`.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        format!("/proc/{}/{name}", self.identity.pid).into()
    }

    /// Whether it has begun to exit. The kernel then kills the other processes of its container.
    pub(crate) fn is_ending(&self) -> bool {
        const PF_EXITING: u32 = 4;
        self.identity
            .pid()
            .and_then(super::local::procfs::stat)
            .is_none_or(|it| it.flags & PF_EXITING != 0)
    }

    /// Opens one of its files in `/proc`, and checks that the ID still belongs to this process.
    pub(crate) fn open(&self, name: &str) -> io::Result<fs::File> {
        let file = fs::File::open(self.path(name));
        let alive = self
            .identity
            .open()
            .ok_or_else(|| io::Error::other(NOT_RUNNING));
        alive.and(file)
    }
}

/// A part of the output of a command, and whether it is from the standard error.
pub(crate) type Output = (Bytes, bool);

/// A command that a user has started in a task.
pub(crate) struct RunningCommand {
    /// The leader of its session. `None` if it has ended already, or if this daemon cannot see the processes of the task.
    pub(crate) pid: Option<Pid>,
    pub(crate) input: Pin<Box<dyn AsyncWrite + Send>>,
    /// Ends soon after the command, even if a process in the background keeps it open.
    pub(crate) output: BoxStream<'static, Output>,
    pub(crate) resize: Box<dyn Fn(TerminalSize) -> BoxFuture<'static, ()> + Send + Sync>,
    /// The exit code. It is awaited after the end of the output.
    pub(crate) exit: BoxFuture<'static, Result<i32, String>>,
}
