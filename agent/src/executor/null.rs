//! An executor for tests and load generators. Its tasks have the state RUNNING but do nothing.

use std::time::SystemTime;

use futures_util::{
    future::{BoxFuture, FutureExt as _, pending, ready},
    stream::{self, BoxStream, StreamExt as _},
};
use skep_model::executor;
use skep_proto::v1;
use tokio::sync::watch;

use super::{Adopted, Controller, Executor, Exit, Failure, LogLine, TaskContext};

/// An executor whose tasks do nothing.
#[derive(Clone, Copy, Debug, Default)]
pub struct NullExecutor;

impl Executor for NullExecutor {
    fn describe(&self, description: &mut v1::NodeDescription) {
        let plugin = |kind: &str, name: &str| v1::PluginDescription {
            r#type: kind.to_owned(),
            name: name.to_owned(),
        };
        if let Some(engine) = &mut description.engine {
            // Like a Docker engine, it accepts tasks on any network.
            let networks = ["bridge", "host", "ipvlan", "macvlan", "null", "overlay"];
            let networks = networks.map(|name| plugin("Network", name));
            engine.plugins = vec![plugin(executor::PLUGIN, "null")];
            engine.plugins.extend(networks);
        }
    }

    fn controller(&self, context: TaskContext) -> Result<Box<dyn Controller>, Failure> {
        Ok(Box::new(NullController {
            task_id: context.task.id.clone(),
            stage: Stage::Created,
        }))
    }

    /// Returns one line with the ID of the task and the current time.
    fn logs(
        &self,
        context: &TaskContext,
        options: v1::LogSubscriptionOptions,
    ) -> Option<BoxStream<'static, Result<LogLine, Failure>>> {
        let line = LogLine {
            timestamp: SystemTime::now().into(),
            stream: v1::LogStream::Stdout,
            data: format!("task {} runs nothing\n", context.task.id).into(),
        };
        // -1 means the last 0 lines.
        let lines = stream::iter((options.tail != -1).then_some(Ok(line)));
        Some(match options.follow {
            true => lines.chain(stream::pending()).boxed(),
            false => lines.boxed(),
        })
    }
}

/// A [`NullExecutor`] that a test can make unavailable. Clones share this state.
#[derive(Clone, Debug, Default)]
pub struct UnreliableExecutor {
    unavailable: watch::Sender<Option<String>>,
}

impl UnreliableExecutor {
    /// Makes the executor unavailable, for this reason.
    pub fn fail(&self, reason: &str) {
        self.unavailable.send_replace(Some(reason.to_owned()));
    }

    /// Makes the executor available again.
    pub fn recover(&self) {
        self.unavailable.send_replace(None);
    }
}

impl Executor for UnreliableExecutor {
    fn describe(&self, description: &mut v1::NodeDescription) {
        NullExecutor.describe(description);
        if let (Some(engine), Some(reason)) = (&mut description.engine, &*self.unavailable.borrow())
        {
            let label = executor::UNAVAILABLE.to_owned();
            engine.labels.insert(label, reason.clone());
        }
    }

    fn changed(&self) -> BoxFuture<'static, ()> {
        let mut unavailable = self.unavailable.subscribe();
        async move {
            if unavailable.changed().await.is_err() {
                pending().await
            }
        }
        .boxed()
    }

    fn controller(&self, context: TaskContext) -> Result<Box<dyn Controller>, Failure> {
        NullExecutor.controller(context)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Created,
    Running,
    Stopped,
}

struct NullController {
    task_id: String,
    stage: Stage,
}

impl NullController {
    fn stop(&mut self) -> BoxFuture<'_, Result<(), Failure>> {
        if self.stage == Stage::Running {
            self.stage = Stage::Stopped;
        }
        ready(Ok(())).boxed()
    }
}

impl Controller for NullController {
    fn prepare(&mut self) -> BoxFuture<'_, Result<(), Failure>> {
        ready(Ok(())).boxed()
    }

    fn start(&mut self) -> BoxFuture<'_, Result<(), Failure>> {
        self.stage = Stage::Running;
        ready(Ok(())).boxed()
    }

    fn wait(&mut self) -> BoxFuture<'_, Result<Exit, Failure>> {
        match self.stage {
            Stage::Created => {
                ready(Err(Failure::Fatal("the task was not started".to_owned()))).boxed()
            }
            Stage::Running => pending().boxed(),
            Stage::Stopped => ready(Ok(Exit {
                code: Some(0),
                reason: String::new(),
            }))
            .boxed(),
        }
    }

    fn shutdown(&mut self) -> BoxFuture<'_, Result<(), Failure>> {
        self.stop()
    }

    fn remove(&mut self) -> BoxFuture<'_, Result<(), Failure>> {
        self.stop()
    }

    fn adopt(&mut self, last: v1::TaskState) -> BoxFuture<'_, Result<Adopted, Failure>> {
        let adopted = if last >= v1::TaskState::Starting {
            self.stage = Stage::Running;
            Adopted::Running
        } else {
            Adopted::Absent
        };
        ready(Ok(adopted)).boxed()
    }

    fn container(&self) -> Option<v1::ContainerStatus> {
        (self.stage != Stage::Created).then(|| v1::ContainerStatus {
            container_id: self.task_id.clone(),
            pid: 0,
            exit_code: 0,
        })
    }
}
