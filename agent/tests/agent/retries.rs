//! Steps that fail temporarily.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use futures_util::future::{BoxFuture, FutureExt as _, ready};
use skep_agent::{
    OnStop,
    executor::{Adopted, Controller, Executor, Exit, Failure, TaskContext, null::NullExecutor},
};
use skep_proto::v1::{self, TaskState};

use crate::{
    node::Node,
    support::{command, until},
};

/// An executor that cannot prepare tasks while its registry is unreachable.
#[derive(Clone, Default)]
struct Pulling {
    has_registry: Arc<AtomicBool>,
}

struct PullingController {
    executor: Pulling,
    inner: Box<dyn Controller>,
}

impl Executor for Pulling {
    fn describe(&self, description: &mut v1::NodeDescription) {
        NullExecutor.describe(description);
    }

    fn controller(&self, context: TaskContext) -> Result<Box<dyn Controller>, Failure> {
        Ok(Box::new(PullingController {
            executor: self.clone(),
            inner: NullExecutor.controller(context)?,
        }))
    }
}

impl Controller for PullingController {
    fn prepare(&mut self) -> BoxFuture<'_, Result<(), Failure>> {
        if self.executor.has_registry.load(Ordering::Relaxed) {
            return self.inner.prepare();
        }
        ready(Err(Failure::Temporary("no registry".to_owned()))).boxed()
    }

    fn start(&mut self) -> BoxFuture<'_, Result<(), Failure>> {
        self.inner.start()
    }

    fn wait(&mut self) -> BoxFuture<'_, Result<Exit, Failure>> {
        self.inner.wait()
    }

    fn shutdown(&mut self) -> BoxFuture<'_, Result<(), Failure>> {
        self.inner.shutdown()
    }

    fn remove(&mut self) -> BoxFuture<'_, Result<(), Failure>> {
        self.inner.remove()
    }

    fn adopt(&mut self, last: TaskState) -> BoxFuture<'_, Result<Adopted, Failure>> {
        self.inner.adopt(last)
    }

    fn container(&self) -> Option<v1::ContainerStatus> {
        self.inner.container()
    }
}

#[tokio::test]
async fn the_reason_of_a_retry_is_reported_until_the_step_succeeds() {
    let node = Node::new();
    let manager = node.cluster.manager("m1").await;
    let executor = Pulling::default();
    let _agent = node.agent_with(&[&manager], Arc::new(executor.clone()), OnStop::Keep);
    manager.sessions(1).await;
    let task = command(&["true"]);
    manager.put(&task);
    let is_explained = || {
        let statuses = manager.statuses(&task);
        let last = statuses.last();
        last.is_some_and(|it| it.state() == TaskState::Preparing && it.err == "no registry")
    };
    until("the reason is reported", is_explained).await;
    executor.has_registry.store(true, Ordering::Relaxed);
    assert_eq!(manager.reported(&task, TaskState::Running).await.err, "");
}
