//! Sessions whose manager sends no tasks again.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use skep_agent::{
    OnStop,
    executor::{Controller, Executor, Failure, TaskContext, null::NullExecutor},
};
use skep_proto::v1::{self, TaskState};

use crate::{
    node::Node,
    support::{shell, until},
};

#[tokio::test]
async fn a_resumed_session_keeps_the_tasks_and_receives_later_ones() {
    let node = Node::new();
    let manager = node.cluster.manager("m1").await;
    let (kept, later) = (shell("kept"), shell("later"));
    manager.put(&kept);
    manager.resume();
    let _agent = node.agent_with(&[&manager], Arc::new(NullExecutor), OnStop::Keep);
    manager.reported(&kept, TaskState::Running).await;

    // Only a complete list would tell the node of this.
    manager.forget(&kept);
    manager.end_session();
    until("the next assignments", || manager.is_assigning()).await;
    manager.put(&later);
    manager.reported(&later, TaskState::Running).await;
    manager.forget_statuses();
    manager.end_session();
    manager.reported(&kept, TaskState::Running).await;
}

/// Panics when it is first asked for a controller.
#[derive(Debug, Default)]
struct PanicsOnce(AtomicBool);

impl Executor for PanicsOnce {
    fn describe(&self, description: &mut v1::NodeDescription) {
        NullExecutor.describe(description);
    }

    fn controller(&self, context: TaskContext) -> Result<Box<dyn Controller>, Failure> {
        assert!(self.0.swap(true, Relaxed), "a bug of the executor");
        NullExecutor.controller(context)
    }
}

#[tokio::test]
async fn a_task_whose_runner_has_panicked_gets_a_new_one_in_the_next_session() {
    let node = Node::new();
    let manager = node.cluster.manager("m1").await;
    let (task, executor) = (shell("true"), Arc::<PanicsOnce>::default());
    manager.put(&task);
    manager.resume();
    let _agent = node.agent_with(&[&manager], executor.clone(), OnStop::Keep);
    until("the panic", || executor.0.load(Relaxed)).await;
    manager.end_session();
    manager.reported(&task, TaskState::Running).await;
}
