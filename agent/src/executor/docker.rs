//! The executor that runs tasks as containers of a Docker engine on this host.
//!
//! The engine stores all state of a container. This module only stores the files with secrets and configs.
//!
//! A container is found by its labels. So it is neither lost nor created twice if the daemon is killed during a call to
//! the engine.

mod checkpoint;
mod controller;
mod engine;
mod engine_info;
mod image;
mod leftovers;
mod logs;
mod membership;
mod monitor;
mod ports;
mod request;
mod watch;

use std::path::Path;

use futures_util::{
    future::{BoxFuture, FutureExt as _},
    stream::BoxStream,
};
use skep_proto::v1;

use self::{controller::DockerController, leftovers::Leftovers, monitor::Monitor};
pub use self::{engine::Engine, membership::Membership};
use super::{Controller, Executor, Failure, LogLine, TaskContext};

/// The default address of a Docker engine.
pub const DEFAULT_HOST: &str = "unix:///var/run/docker.sock";

/// Runs tasks as containers of a Docker engine. Dropping it stops no container.
pub struct DockerExecutor {
    engine: Engine,
    monitor: Monitor,
    leftovers: Leftovers,
}

impl DockerExecutor {
    /// Creates an executor for an engine. Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// When the engine does not describe itself.
    pub async fn new(engine: Engine) -> Result<Self, Failure> {
        Ok(Self {
            monitor: Monitor::start(&engine).await?,
            engine,
            leftovers: Leftovers::default(),
        })
    }
}

impl Executor for DockerExecutor {
    fn describe(&self, description: &mut v1::NodeDescription) {
        self.monitor.describe(description);
    }

    fn changed(&self) -> BoxFuture<'static, ()> {
        self.monitor.changed().boxed()
    }

    fn resume(&self, node_id: &str, _state_dir: &Path, tasks: &[String]) {
        self.leftovers.remove(&self.engine, node_id, tasks);
    }

    fn controller(&self, context: TaskContext) -> Result<Box<dyn Controller>, Failure> {
        self.leftovers.spare(&context.task.id);
        context.create_dir()?;
        Ok(Box::new(DockerController::new(
            self.engine.clone(),
            context,
        )))
    }

    fn logs(
        &self,
        context: &TaskContext,
        options: v1::LogSubscriptionOptions,
    ) -> Option<BoxStream<'static, Result<LogLine, Failure>>> {
        Some(logs::logs(&self.engine, context, options))
    }
}
