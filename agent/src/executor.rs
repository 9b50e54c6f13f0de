//! The interface of executors, which run the tasks of a node.
//!
//! An [`Executor`] creates one [`Controller`] for each task. The agent calls the methods of a controller one at a time:
//! first `prepare`, then `start`, then `wait`. It can call `shutdown` and `remove` at any time.
//!
//! A process or container must outlive the controller that has started it, because the daemon can be killed at any
//! time. After a restart, [`Controller::adopt`] finds it again.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::SystemTime,
};

use bytes::Bytes;
use futures_util::{
    future::{BoxFuture, FutureExt as _},
    stream::BoxStream,
};
use skep_network::Networks;
use skep_proto::{Timestamp, v1};
use skep_volumes::VolumeDriver;
use tonic::transport::Channel;

pub use self::entrance::Entrance;
use crate::{
    checkpoint::{CheckpointError, Description, Draft, Held, Saved},
    dependencies::Dependencies,
    disk,
};
pub use crate::{
    failure::Failure,
    image_cache::ImageCache,
    overlays::Withdrawal,
    task_store::{RecordWriter, TaskRecord},
};

mod conditions;
pub(crate) mod container;
mod descriptors;
pub mod docker;
pub(crate) mod entrance;
pub(crate) mod local;
pub(crate) mod memory_dir;
pub mod null;
pub mod oci;
pub mod process;
pub(crate) mod space;

const NO_CHECKPOINTS: &str =
    "the executor of this task does not support checkpoints; only containers do";

/// A task, and the parts of the agent that its controller can use.
#[derive(Clone, Debug)]
pub struct TaskContext {
    /// The task. For a controller, the templates in it are expanded.
    pub task: Arc<v1::Task>,
    /// The directory for files of this task. Only the daemon can access it. [`Self::create_dir`] creates it, and it is
    /// removed with the task.
    pub dir: PathBuf,
    /// Data about the task that the executor needs after a restart.
    pub record: TaskRecord,
    /// The state directory of the daemon. Several daemons can run on one host. An executor can mark its processes or
    /// containers with this path to distinguish them from those of other daemons.
    pub state_dir: PathBuf,
    /// The secrets and configs of this node.
    pub dependencies: Dependencies,
}

impl TaskContext {
    /// Creates the task's directory if it does not exist.
    pub fn create_dir(&self) -> Result<(), Failure> {
        disk::create_dir(&self.dir).map_err(|error| {
            let dir = self.dir.display();
            Failure::Fatal(format!("cannot create the task's directory {dir}: {error}"))
        })
    }
}

/// Runs the tasks of a node.
pub trait Executor: Send + Sync + 'static {
    /// Adds facts about the executor to the description of the node, such as plugins and the version of its engine.
    /// While the executor cannot run tasks, it sets the engine label [`skep_model::executor::UNAVAILABLE`] to the
    /// reason.
    fn describe(&self, description: &mut v1::NodeDescription) {
        let _ = description;
    }

    /// Waits until the result of [`Executor::describe`] may have changed. The agent also checks the description every
    /// 20 seconds.
    fn changed(&self) -> BoxFuture<'static, ()> {
        std::future::pending().boxed()
    }

    /// Returns the overlay networks of this node, if the executor has them. The agent runs them and gives them their
    /// table.
    fn networks(&self) -> Option<&Networks> {
        None
    }

    /// Returns the named volumes of this node, if the executor has them.
    fn volumes(&self, state_dir: &Path) -> Option<Arc<dyn VolumeDriver>> {
        let _ = state_dir;
        None
    }

    /// Returns the directory with the images and the containers' own files, if the executor runs containers.
    #[doc(hidden)]
    fn containers_dir(&self, state_dir: &Path) -> Option<PathBuf> {
        let _ = state_dir;
        None
    }

    /// Returns the directory with the named volumes, if the executor has them.
    #[doc(hidden)]
    fn volumes_dir(&self, state_dir: &Path) -> Option<PathBuf> {
        let _ = state_dir;
        None
    }

    /// Returns the images of this node, if the executor runs containers without an engine.
    #[doc(hidden)]
    fn images(&self) -> Option<skep_images::Store> {
        None
    }

    /// Returns the images of this node, if the executor runs containers.
    #[doc(hidden)]
    fn image_cache(&self, state_dir: &Path) -> Option<ImageCache> {
        let _ = state_dir;
        None
    }

    /// Returns the address of this host's Docker engine, which need not exist or run the tasks.
    #[doc(hidden)]
    fn docker_host(&self) -> Option<&str> {
        None
    }

    /// Receives the connection of each new session, for the executor's own calls to managers.
    fn connected(&self, channel: &Channel) {
        let _ = channel;
    }

    /// Removes what belongs to the cluster when the node leaves it. All tasks have ended.
    fn leave(&self) -> BoxFuture<'_, ()> {
        std::future::ready(()).boxed()
    }

    /// Ends processes or containers of tasks that are no longer on this node. `tasks` contains the IDs of all tasks
    /// that are on the node.
    ///
    /// The agent calls this once at its start, before it creates controllers. It must return quickly, because it runs
    /// inside the tokio runtime. Longer work must happen in the background.
    fn resume(&self, node_id: &str, state_dir: &Path, tasks: &[String]) {
        let _ = (node_id, state_dir, tasks);
    }

    /// Creates the controller of a task. This must not start anything.
    ///
    /// For an invalid task, let [`Controller::prepare`] fail instead of this method. Only a task with a controller
    /// can be cleaned up by [`Controller::remove`].
    ///
    /// # Errors
    /// The task fails, and its status shows the reason.
    fn controller(&self, context: TaskContext) -> Result<Box<dyn Controller>, Failure>;

    /// Returns the log of a task, oldest line first. Returns `None` if the executor keeps no logs.
    ///
    /// `options` select the lines. With `tail`, 0 means all lines, and `-(n + 1)` means the last n lines. With
    /// `follow`, the stream continues until the task has ended. Several streams of the same task can be open at the
    /// same time.
    fn logs(
        &self,
        context: &TaskContext,
        options: v1::LogSubscriptionOptions,
    ) -> Option<BoxStream<'static, Result<LogLine, Failure>>> {
        let _ = (context, options);
        None
    }
}

/// A line in the log of a task. A very long line is split into several of these.
#[derive(Clone, Debug, PartialEq)]
pub struct LogLine {
    /// The time at which the task has written the line.
    pub timestamp: Timestamp,
    /// Standard output or standard error.
    pub stream: v1::LogStream,
    /// The text, including the newline if there was one.
    pub data: Bytes,
}

/// Runs one task.
///
/// The agent can drop the futures of `prepare`, `start` and `wait` at any await point, in order to call `shutdown` or
/// `remove`. These must then still find everything that was started. Each method can be called again after it failed.
pub trait Controller: Send + 'static {
    /// Checks that the task can run on this node, and prepares its start.
    fn prepare(&mut self) -> BoxFuture<'_, Result<(), Failure>>;

    /// Looks after [`Self::prepare`] for a reason why the start would fail. The real task has mounts at `covered`.
    #[doc(hidden)]
    fn check_start(&mut self, covered: Vec<PathBuf>) -> BoxFuture<'_, Result<(), Failure>> {
        let _ = covered;
        std::future::ready(Ok(())).boxed()
    }

    /// Starts the task and waits until it runs. If the task has a health check, this also waits until it is healthy.
    ///
    /// The agent can call this for a task that runs already, for example after [`Controller::adopt`].
    fn start(&mut self) -> BoxFuture<'_, Result<(), Failure>>;

    /// Whether [`Self::start`] has returned because the task ended before it passed its health check.
    fn has_ended_before_health(&self) -> bool {
        false
    }

    /// Waits until the task exits. Later calls return the same result.
    fn wait(&mut self) -> BoxFuture<'_, Result<Exit, Failure>>;

    /// Stops the task: sends its stop signal, and kills it after its grace period. No process of the task runs when
    /// this returns. Does nothing if the task does not run.
    fn shutdown(&mut self) -> BoxFuture<'_, Result<(), Failure>>;

    /// Kills the task if it still runs, and removes everything that belongs to it outside its directory.
    fn remove(&mut self) -> BoxFuture<'_, Result<(), Failure>>;

    /// Deletes the files that an ended container has written outside its mounts, unless its end has done that.
    #[doc(hidden)]
    fn discard_files(&mut self) -> BoxFuture<'_, ()> {
        std::future::ready(()).boxed()
    }

    /// Finds the process or container that an earlier controller of this task has started. `last` is the stored state
    /// of the task. After a restart of the daemon, this is the first call.
    fn adopt(&mut self, last: v1::TaskState) -> BoxFuture<'_, Result<Adopted, Failure>>;

    /// Receives the withdrawal of a task with overlay networks. The controller must run it before it stops the task by
    /// its own decision, for example because the task is unhealthy.
    fn set_withdrawal(&mut self, withdrawal: Withdrawal) {
        let _ = withdrawal;
    }

    /// Receives the rule for a task that is unhealthy before it has ever been healthy.
    fn set_patience(&mut self, patience: Patience) {
        let _ = patience;
    }

    /// Receives the times at which the agent has frozen the task. The agent calls this once, before the other methods.
    fn set_rest(&mut self, rest: Rest) {
        let _ = rest;
    }

    /// Lets the task share the network namespace of the task with this ID. The agent calls this before `prepare`.
    fn share_network(&mut self, task_id: &str) {
        let _ = task_id;
    }

    /// Returns the way into the task, if it has one. The agent calls this once, before the other methods.
    fn entrance(&self) -> Option<Entrance> {
        None
    }

    /// Returns the status of the container, or `None` if it was never started.
    fn container(&self) -> Option<v1::ContainerStatus>;

    /// Writes a checkpoint of the running task to `draft`.
    ///
    /// With `hold`, the task is stopped and held after that: [`Self::wait`] does not return before [`Self::restore`]
    /// was called. Otherwise the task runs when this returns, also after an error. The future must not be dropped.
    fn checkpoint(
        &mut self,
        draft: Draft,
        hold: Option<Held>,
    ) -> BoxFuture<'_, Result<Description, CheckpointError>> {
        let _ = (draft, hold);
        std::future::ready(Err(CheckpointError::refused(NO_CHECKPOINTS))).boxed()
    }

    /// Restores the task from a checkpoint. A running task is killed first. After an error, the task is held. The
    /// future must not be dropped.
    fn restore(&mut self, saved: Saved) -> BoxFuture<'_, Result<(), CheckpointError>> {
        let _ = saved;
        std::future::ready(Err(CheckpointError::refused(NO_CHECKPOINTS))).boxed()
    }

    /// Removes the parts of a checkpoint that are stored outside the directory of the task.
    fn remove_checkpoint(&mut self, name: String) -> BoxFuture<'_, Result<(), Failure>> {
        let _ = name;
        std::future::ready(Ok(())).boxed()
    }

    /// Returns the published ports of the task, or `None` if it has none.
    fn ports(&self) -> Option<v1::PortStatus> {
        None
    }
}

/// Decides whether a task that has never been healthy keeps running. A database that is killed during its first start can
/// return without its password.
#[derive(Clone, Default)]
pub struct Patience(Option<Arc<dyn Fn() -> bool + Send + Sync>>);

impl Patience {
    pub(crate) fn new(has_data: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        Self(Some(Arc::new(has_data)))
    }

    /// Returns the result of [`Controller::start`] for a task that must keep running, although it is unhealthy.
    pub fn spares(&self, why: &str) -> Option<Failure> {
        let has_data = self.0.as_ref().is_some_and(|has_data| has_data());
        has_data.then(|| {
            Failure::Temporary(format!(
                "{why}; it keeps running, because it may be setting up its data"
            ))
        })
    }
}

impl std::fmt::Debug for Patience {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Patience").finish_non_exhaustive()
    }
}

/// Tells when a task was frozen, or held up by its node's disk. A health check that has failed meanwhile does not count.
#[derive(Clone, Default)]
pub struct Rest(Option<Arc<dyn Fn(SystemTime) -> bool + Send + Sync>>);

impl Rest {
    pub(crate) fn new(since: impl Fn(SystemTime) -> bool + Send + Sync + 'static) -> Self {
        Self(Some(Arc::new(since)))
    }

    /// Whether the task is frozen, or was at any time since this one.
    pub fn since(&self, time: SystemTime) -> bool {
        self.0.as_ref().is_some_and(|since| since(time))
    }
}

impl std::fmt::Debug for Rest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Rest").finish_non_exhaustive()
    }
}

/// The result of [`Controller::adopt`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Adopted {
    /// The task runs, and this controller controls it now.
    Running,
    /// The task was never started.
    Absent,
    /// The task was started and has ended. The text is the reason, as far as it is known.
    Gone(String),
}

/// The exit status of a task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exit {
    /// The exit code, or 128 + n after signal n. `None` if it is unknown.
    pub code: Option<i32>,
    /// The text for users if the code is not 0.
    pub reason: String,
}

impl Exit {
    /// Whether the exit code is 0.
    pub fn is_success(&self) -> bool {
        self.code == Some(0)
    }
}

impl From<Failure> for CheckpointError {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Temporary(why) => Self::new(tonic::Code::Unavailable, why),
            Failure::Fatal(why) => Self::failed(why),
        }
    }
}
