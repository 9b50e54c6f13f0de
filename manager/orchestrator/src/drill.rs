//! Decides which tasks a [drill] can run, and marks them for their nodes.

use skep_model::{
    drill::{self, DRILL},
    executor::{OCI, PLUGIN},
    features::DRILLS,
    labels::SCHEDULE,
    node::has_plugin,
};
use skep_proto::v1::Node;
use skep_store::{Snapshot, Task};

use crate::{facts::cluster, networks::native};

/// The isolation that a task needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Isolation {
    /// The cluster is no drill.
    Unneeded,
    /// Its node must keep it from everything outside.
    Needed,
    /// No node could do that, or the task belongs to a cron job.
    Impossible,
}

/// Whether the cluster is a drill.
pub fn is_drill(snapshot: &Snapshot) -> bool {
    cluster(snapshot).and_then(drill::original).is_some()
}

impl Isolation {
    pub fn of(snapshot: &Snapshot, task: &Task) -> Self {
        if !is_drill(snapshot) {
            return Self::Unneeded;
        }
        let all = task
            .networks
            .iter()
            .filter_map(|one| one.network.as_deref());
        let bridges = all.filter(|network| network.spec().annotations().name == "bridge");
        let has_own_networks =
            native::of_task(task).count() + bridges.count() == task.networks.len();
        let is_cron_job = task
            .service_annotations()
            .labels
            .contains_key(SCHEDULE.name);
        match has_own_networks && !is_cron_job && drill::obstacle(task.spec()).is_none() {
            true => Self::Needed,
            false => Self::Impossible,
        }
    }

    pub fn is_given_by(self, node: &Node) -> bool {
        match self {
            Self::Unneeded => true,
            Self::Needed => DRILLS.is_on(node) && has_plugin(node, PLUGIN, OCI),
            Self::Impossible => false,
        }
    }
}

/// Labels a task that is being assigned in a drill.
pub(crate) fn mark(snapshot: &Snapshot, task: &mut Task) {
    let service = &task.service_annotations().labels;
    if let Some(value) = cluster(snapshot).and_then(|cluster| drill::task_label(cluster, service)) {
        task.annotations_mut()
            .labels
            .insert(DRILL.to_owned(), value);
    }
}
