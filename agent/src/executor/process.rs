//! The executor that runs tasks as processes of this host.
//!
//! Each task is a process group. It continues to run when the daemon ends. The next daemon finds it by a stored process
//! ID, or by marks in the environment of the process. Child processes inherit these marks, so all of them can be ended
//! together with the task.
//!
//! Tasks are not isolated from the host. If a task has a setting that needs a container, it is refused with a reason.

mod adopt;
mod backend;
mod exec;
mod files;
mod host;
mod launch;
mod leftovers;
mod marks;
mod spawn;
mod spec;
mod task;

pub use self::launch::launch;
pub(crate) use self::leftovers::end_leftovers;
pub use super::local::launcher::Launcher;

use std::path::Path;

use futures_util::stream::BoxStream;
use skep_model::{
    ability::{self, Ability},
    executor,
};
use skep_proto::v1;

use self::{host::Host, spec::ProcessSpec, task::ProcessTask};
use super::{
    Controller, Executor, Failure, LogLine, TaskContext,
    local::{LocalController, logs, signal},
};

/// Runs tasks as processes of this host.
#[derive(Clone, Debug, Default)]
pub struct ProcessExecutor {
    host: Host,
}

impl ProcessExecutor {
    /// Creates an executor that also supports limits and additional groups. Without a launcher, tasks with these
    /// settings are refused.
    pub fn with_launcher(launcher: Launcher) -> Self {
        Self {
            host: Host {
                launcher: Some(launcher),
                ..Host::default()
            },
        }
    }
}

impl Executor for ProcessExecutor {
    fn describe(&self, description: &mut v1::NodeDescription) {
        let plugin = |kind: &str, name: &str| v1::PluginDescription {
            r#type: kind.to_owned(),
            name: name.to_owned(),
        };
        if let Some(engine) = &mut description.engine {
            engine.plugins = vec![
                plugin(executor::PLUGIN, executor::PROCESS),
                // Processes use the network of their host. They cannot join any other.
                plugin("Network", "host"),
            ];
            let drivers = logs::DRIVERS.map(|name| plugin("Log", name));
            engine.plugins.extend(drivers);
        }
        ability::report(description, [Ability::LogOptions]);
    }

    fn resume(&self, _node_id: &str, state_dir: &Path, tasks: &[String]) {
        signal::catch_ignored();
        if let Err(error) = marks::end_unknown(state_dir, tasks) {
            tracing::error!(%error, "cannot end the processes of removed tasks");
        }
    }

    fn controller(&self, context: TaskContext) -> Result<Box<dyn Controller>, Failure> {
        context.create_dir()?;
        let backend = ProcessTask::new(self.host.clone(), &context);
        let spec = ProcessSpec::new(&context.task);
        Ok(Box::new(LocalController::new(backend, context, spec)))
    }

    fn logs(
        &self,
        context: &TaskContext,
        options: v1::LogSubscriptionOptions,
    ) -> Option<BoxStream<'static, Result<LogLine, Failure>>> {
        match logs::Options::of(&context.task) {
            Ok(Some(_)) => Some(logs::read(context.dir.clone(), options)),
            Ok(None) | Err(_) => None,
        }
    }
}
