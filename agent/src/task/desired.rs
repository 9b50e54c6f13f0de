//! The desired state of a task on this node.

use std::sync::Arc;

use skep_proto::v1::{self, TaskState};
use tokio::sync::watch;

/// A task as a manager wants it, and whether this agent has to stop or remove it.
#[derive(Clone, Debug)]
pub(crate) struct DesiredTask {
    pub(crate) task: Arc<v1::Task>,
    pub(crate) teardown: Teardown,
}

/// Whether an agent ends a task, whatever state the manager wants. The value never decreases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Teardown {
    /// The desired state of the task applies.
    No,
    /// The node is isolated, and the service requires its tasks to stop in that case.
    Isolated,
    /// The agent stops all its tasks.
    Stop,
    /// The task is removed from this node.
    Remove,
}

impl DesiredTask {
    pub(super) fn state(&self) -> TaskState {
        let desired = self.task.desired_state();
        if self.teardown == Teardown::No {
            desired
        } else {
            desired.max(TaskState::Shutdown)
        }
    }

    pub(crate) fn stops(&self) -> bool {
        self.state() >= TaskState::Shutdown
    }
}

/// Returns the result of `work`, or `None` if the task must stop before `work` is done.
pub(super) async fn unless_stopped<T>(
    desired: &mut watch::Receiver<DesiredTask>,
    work: impl Future<Output = T>,
) -> Option<T> {
    let stopped = async {
        if desired.wait_for(DesiredTask::stops).await.is_err() {
            // The worker has ended and is about to drop this future.
            std::future::pending::<()>().await;
        }
    };
    tokio::select! {
        biased;
        done = work => Some(done),
        () = stopped => None,
    }
}
