//! Code that the executors without an engine share. They start programs on this host themselves.
//!
//! [`LocalController`] runs a task. A [`Backend`] starts and stops it as a process or as a container.

pub(crate) mod cgroup;
mod controller;
mod early_probe;
pub(crate) mod exec;
pub(crate) mod handle;
pub(crate) mod health;
pub(crate) mod health_check;
pub(crate) mod limits;
pub(crate) mod logs;
pub(crate) mod probe;
pub(crate) mod procfs;
pub(crate) mod record;
pub(crate) mod resources;
pub(crate) mod signal;
pub(crate) mod user;

use std::{io, os::fd::BorrowedFd, time::Duration};

use futures_util::future::BoxFuture;
use rustix::process::{Pid, Signal};
pub(crate) use skep_host::launcher;
use skep_proto::{
    skep::ExecRequest,
    v1::{self, TaskState},
};

pub(crate) use self::controller::{LocalController, blocking, watch};
use self::{
    handle::ProcessHandle,
    health_check::HealthCheck,
    logs::{Options, Pipes},
    probe::Probe,
};
use super::{Adopted, Exit, Failure, NO_CHECKPOINTS, entrance::MainProcess};
use crate::checkpoint::{CheckpointError, Description, Draft, Held, Saved};

/// The grace period of a task that has none in its spec.
const DEFAULT_GRACE: Duration = Duration::from_secs(10);

/// Starts and stops a task. Clones control the same task.
///
/// All synchronous methods may block.
pub(crate) trait Backend: Clone + Send + Sync + 'static {
    /// The program or container to run. It is derived from the spec of the task.
    type Spec: Clone + Send + Sync + 'static;

    /// Returns how the task is stopped, checked and logged. This can change with the first start, because an image can
    /// have settings of its own.
    fn settings(&self, spec: &Self::Spec) -> Settings;

    /// Checks that the task can run on this host, and prepares its start.
    fn prepare(&self, spec: Self::Spec) -> BoxFuture<'static, Result<(), Failure>>;

    /// See [`Controller::check_start`](super::Controller::check_start). Blocks.
    fn check_start(&self, covered: &[std::path::PathBuf]) -> Result<(), Failure> {
        let _ = covered;
        Ok(())
    }

    /// See [`Controller::share_network`](super::Controller::share_network).
    fn share_network(&mut self, task_id: &str) {
        let _ = task_id;
    }

    /// Starts the task. Returns its process, and the pipes with its output if the task has a log.
    fn start(&self, spec: &Self::Spec) -> Result<(ProcessHandle, Option<Pipes>), String>;

    /// Finds the process that an earlier daemon has started. `last` is the stored state of the task.
    fn find(&self, last: TaskState) -> io::Result<SearchResult>;

    /// Starts the command of a health check. Must be called inside a tokio runtime.
    fn probe(&self, spec: &Self::Spec, command: Vec<String>) -> Result<Probe, String>;

    /// Returns the first process of the task, or `None` if it does not run.
    fn main_process(&self) -> Option<MainProcess>;

    /// Starts the command of a user. Must be called inside a tokio runtime.
    fn exec(&self, spec: &Self::Spec, request: ExecRequest) -> Result<exec::Started, String>;

    /// Sends a signal to the running task.
    fn signal(&self, pid: Pid, signal: Signal);

    /// Returns how the task has ended, or `None` if it still runs.
    fn exit(&self, pid: Pid, pidfd: BorrowedFd<'_>) -> Result<Option<Exit>, Failure>;

    /// Ends all processes that the ended task has left behind. Can be cancelled and called again.
    fn sweep(&self) -> BoxFuture<'_, io::Result<()>>;

    /// Writes a checkpoint of the running task. With `hold`, its processes are killed after that. Otherwise they run
    /// when this returns, also after an error.
    fn checkpoint(
        &self,
        _draft: Draft,
        _hold: Option<&Held>,
    ) -> Result<Description, CheckpointError> {
        Err(CheckpointError::refused(NO_CHECKPOINTS))
    }

    /// Starts the task from a checkpoint. All its old processes have ended.
    fn restore(
        &self,
        _spec: &Self::Spec,
        _saved: &Saved,
    ) -> Result<(ProcessHandle, Option<Pipes>), String> {
        Err(NO_CHECKPOINTS.to_owned())
    }

    /// Whether [`Self::clear`] has anything to do after the end of a task.
    fn needs_clear(&self, spec: &Self::Spec) -> bool;

    /// Removes everything else that belongs to the ended task outside its directory.
    fn clear(&self) -> BoxFuture<'static, Result<(), Failure>>;
}

/// How a task is stopped, checked and logged.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Settings {
    pub(crate) stop_signal: Signal,
    /// The time between the stop signal and SIGKILL.
    pub(crate) grace: Duration,
    /// The limits of the log. `None` means no log.
    pub(crate) logs: Option<Options>,
    pub(crate) health_check: Option<HealthCheck>,
    /// The published ports.
    pub(crate) ports: Vec<v1::PortConfig>,
}

impl Default for Settings {
    /// The settings of a task whose spec is invalid. It may run all the same, for example if an earlier version has
    /// started it.
    fn default() -> Self {
        Self {
            stop_signal: Signal::KILL,
            grace: Duration::ZERO,
            logs: None,
            health_check: None,
            ports: Vec::new(),
        }
    }
}

/// The result of [`Backend::find`].
pub(crate) enum SearchResult {
    /// The process runs. The pipes are `None` if the task has no log.
    Process(ProcessHandle, Option<Pipes>),
    /// The process has ended, and its exit code is known.
    Ended(Exit),
    /// The task continues from a checkpoint later.
    Held,
    /// The process ran when the machine stopped. The text is the error of its task.
    Rebooted(&'static str),
    Nothing(Adopted),
}

/// Returns the time between the stop signal and SIGKILL.
pub(crate) fn grace(spec: &v1::ContainerSpec) -> Duration {
    match &spec.stop_grace_period {
        // A negative period counts as zero.
        Some(period) => Duration::try_from(*period).unwrap_or_default(),
        None => DEFAULT_GRACE,
    }
}
