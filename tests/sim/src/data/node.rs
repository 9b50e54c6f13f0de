//! The state of a server that outlives its daemon.

use std::{collections::BTreeMap, fs::File, sync::Arc};

use parking_lot::Mutex;
use skep_proto::v1::{Task, TaskState};
use skep_volumes::{TaskUse, Tasks};
use tokio::{
    sync::{Notify, watch},
    time::Instant,
};

use super::{disk::Disk, managers::Managers, oracle};
use crate::Mutation;

/// The connection of a server to the world.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Presence {
    Online,
    /// Its tasks run, but its packets to the managers are dropped.
    CutOff,
    PoweredOff,
}

/// The container of a task.
pub(super) struct Container {
    pub task: Arc<Task>,
    /// Whether the node's assignments still have the task.
    pub is_assigned: bool,
    pub state: TaskState,
    pub error: String,
    /// Its writable volumes by name. Like a mount, an open directory follows a rename.
    pub mounts: BTreeMap<String, File>,
    pub lease_end: Option<Instant>,
}

impl Container {
    pub fn is_stopping(&self) -> bool {
        !self.is_assigned || self.task.desired_state() > TaskState::Running
    }

    pub fn is_frozen(&self) -> bool {
        self.lease_end.is_some_and(|end| end <= Instant::now())
    }
}

pub(super) struct Node {
    pub disk: Disk,
    /// It changes when the server joins again.
    pub id: Mutex<String>,
    pub presence: watch::Sender<Presence>,
    /// Notified to kill the daemon, which starts again.
    pub crash: Notify,
    pub is_full: Mutex<bool>,
    /// By task ID.
    pub containers: Mutex<BTreeMap<String, Container>>,
    /// Held from a request for leases until its answer is applied.
    pub lease_turn: tokio::sync::Mutex<()>,
    pub managers: Arc<Managers>,
    pub oracle: oracle::Shared,
    pub mutation: Option<Mutation>,
}

impl Node {
    pub fn presence(&self) -> Presence {
        *self.presence.borrow()
    }

    pub fn kill_containers(&self) {
        for container in self
            .containers
            .lock()
            .values_mut()
            .filter(|container| container.state == TaskState::Running)
        {
            (container.state, container.lease_end) = (TaskState::Failed, None);
        }
    }

    pub fn set_presence(&self, presence: Presence) {
        match (self.presence(), presence) {
            (Presence::PoweredOff, Presence::CutOff) | (Presence::Online, Presence::Online) => {
                return;
            }
            (_, Presence::PoweredOff) => self.kill_containers(),
            (Presence::PoweredOff, Presence::Online) => self.crash.notify_one(),
            _ => {}
        }
        self.presence.send_replace(presence);
    }
}

impl Tasks for Node {
    fn all(&self) -> Vec<TaskUse> {
        let describe = |container: &Container| TaskUse {
            task: container.task.clone(),
            has_begun: !container.mounts.is_empty(),
            has_ended: container.state > TaskState::Running,
        };
        self.containers.lock().values().map(describe).collect()
    }
}
