//! The tasks on this node, for those that depend on each other: through their data, or through a shared network.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::{Mutex, MutexGuard};
use skep_proto::v1::{Task, TaskState};
use skep_volumes::{TaskUse, Tasks};
use tokio::sync::watch;

use crate::task::desired::DesiredTask;

/// The tasks by their IDs. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct LocalTasks(Arc<Mutex<BTreeMap<String, LocalTask>>>);

#[derive(Clone)]
pub(crate) struct LocalTask {
    /// With its templates expanded.
    pub task: Arc<Task>,
    pub desired: watch::Receiver<DesiredTask>,
    pub state: watch::Receiver<TaskState>,
    /// Whether its process may have been started.
    pub has_begun: bool,
}

impl LocalTask {
    pub fn has_ended(&self) -> bool {
        *self.state.borrow() > TaskState::Running
    }

    pub fn is_stopping(&self) -> bool {
        !self.has_ended() && self.desired.borrow().stops()
    }

    pub fn is_active(&self) -> bool {
        self.has_begun && !self.has_ended()
    }

    /// Whether this is another task of the same slot. The service may have been removed and created in between.
    pub fn shares_slot(&self, task: &Task) -> bool {
        let own = &self.task;
        own.id != task.id
            && own.slot == task.slot
            && own.service_annotations().name == task.service_annotations().name
    }

    /// Waits until the task has ended or was removed.
    pub async fn ended(mut self) {
        let _ = self
            .state
            .wait_for(|state| *state > TaskState::Running)
            .await;
    }
}

/// Returns the key that sorts tasks by their age.
pub(crate) fn created(task: &Task) -> Option<(i64, i32)> {
    task.meta()
        .created_at
        .map(|time| (time.seconds, time.nanos))
}

impl LocalTasks {
    pub fn lock(&self) -> MutexGuard<'_, BTreeMap<String, LocalTask>> {
        self.0.lock()
    }

    /// Returns the newest task that meets a condition.
    pub fn newest(&self, is_wanted: impl Fn(&LocalTask) -> bool) -> Option<LocalTask> {
        let tasks = self.lock();
        let found = tasks.values().filter(|local| is_wanted(local));
        found.max_by_key(|local| created(&local.task)).cloned()
    }
}

impl Tasks for LocalTasks {
    fn all(&self) -> Vec<TaskUse> {
        let describe = |local: &LocalTask| TaskUse {
            task: Arc::clone(&local.task),
            has_begun: local.has_begun,
            has_ended: local.has_ended(),
        };
        self.lock().values().map(describe).collect()
    }
}
