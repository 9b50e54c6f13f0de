//! Finds the tasks that a selector includes, and their nodes.

use std::collections::BTreeSet;

use skep_proto::v1::{LogSelector, TaskState};
use skep_store::{By, Change, Commit, Route, Snapshot, Task};

/// The locations of the selected logs.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Selection {
    pub nodes: BTreeSet<String>,
    /// The selected tasks that have no node yet.
    pub unscheduled: BTreeSet<String>,
}

impl Selection {
    fn add(&mut self, task: &Task) {
        if task.node_id.is_empty() {
            self.unscheduled.insert(task.id.clone());
        } else {
            self.nodes.insert(task.node_id.clone());
        }
    }
}

/// Evaluates a selector. Without `follow`, the tasks of services count only once they are starting.
/// A task is in that state until its health check passes, and its log tells why it does not.
pub(super) fn select(snapshot: &Snapshot, selector: &LogSelector, follow: bool) -> Selection {
    let mut selection = Selection {
        nodes: selector.node_ids.iter().cloned().collect(),
        ..Default::default()
    };
    for task_id in &selector.task_ids {
        if let Some(task) = snapshot.get::<Task>(task_id) {
            selection.add(task);
        }
    }
    for service_id in &selector.service_ids {
        for task in snapshot.find::<Task>(By::service(service_id)) {
            if follow || task.status().state() >= TaskState::Starting {
                selection.add(task);
            }
        }
    }
    selection
}

/// Returns the nodes that have received selected tasks in these commits.
pub(super) fn arrived<'a>(
    commits: impl IntoIterator<Item = &'a Commit>,
    selector: &LogSelector,
) -> BTreeSet<String> {
    let changes = commits.into_iter().flat_map(|commit| &commit.changes);
    changes
        .filter_map(Change::current::<Task>)
        .filter(|task| !task.node_id.is_empty())
        .filter(|task| names(selector, task))
        .map(|task| task.node_id.clone())
        .collect()
}

/// Whether `selector` contains the ID of the task or of its service.
fn names(selector: &LogSelector, task: &Task) -> bool {
    selector.service_ids.contains(&task.service_id) || selector.task_ids.contains(&task.id)
}

/// Whether `selector` includes the task, by its own ID or that of its service or node.
pub(super) fn selects(selector: &LogSelector, task: &Task) -> bool {
    names(selector, task) || selector.node_ids.contains(&task.node_id)
}

/// Returns the store routes to watch for newly selected tasks. A task that is selected by ID uses the route of its
/// service. Without routes, every commit would have to be checked.
pub(super) fn routes(snapshot: &Snapshot, selector: &LogSelector) -> Vec<Route> {
    let of_tasks = selector.task_ids.iter().filter_map(|task_id| {
        let task = snapshot.get::<Task>(task_id)?;
        Some(task.service_id.clone())
    });
    let mut services: BTreeSet<_> = selector
        .service_ids
        .iter()
        .cloned()
        .chain(of_tasks)
        .collect();
    services.remove("");
    services.into_iter().map(Route::Service).collect()
}
