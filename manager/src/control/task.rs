//! Calls for tasks. Clients cannot create or change tasks. Only reconcilers do.

use skep_orchestrator::dirty::is_dirty;
use skep_proto::v1::{
    GetTaskRequest, GetTaskResponse, ListTasksRequest, ListTasksResponse, Node, RemoveTaskRequest,
    RemoveTaskResponse, Service, list_tasks_request::Filters,
};
use skep_store::{By, Snapshot, Task};

use super::{ApiError, Control, filter, require, service::runtime};

pub(super) async fn get(
    control: &Control,
    request: GetTaskRequest,
) -> Result<GetTaskResponse, ApiError> {
    let task = control.get::<Task>(&request.task_id)?;
    Ok(GetTaskResponse {
        task: Some(task.to_wire()),
    })
}

pub(super) async fn list(
    control: &Control,
    request: ListTasksRequest,
) -> Result<ListTasksResponse, ApiError> {
    let snapshot = control.store.snapshot();
    let filters = request.filters.unwrap_or_default();
    let tasks = filter::select::<Task>(&snapshot, candidates(&filters))
        .into_iter()
        .filter(|task| passes(&snapshot, &filters, task))
        .map(|task| task.to_wire())
        .collect();
    Ok(ListTasksResponse { tasks })
}

/// Deletes the task without stopping it.
pub(super) async fn remove(
    control: &Control,
    request: RemoveTaskRequest,
) -> Result<RemoveTaskResponse, ApiError> {
    require(&request.task_id)?;
    control
        .store
        .update(|tx| super::remove::<Task>(tx, &request.task_id))
        .await?;
    Ok(RemoveTaskResponse {})
}

/// Returns selections that contain at least all matching tasks, and few others.
fn candidates(filters: &Filters) -> Vec<By<'_>> {
    if !filters.id_prefixes.is_empty() {
        filters
            .id_prefixes
            .iter()
            .map(|id| By::IdPrefix(id))
            .collect()
    } else if !filters.service_ids.is_empty() {
        filters
            .service_ids
            .iter()
            .map(|id| By::service(id))
            .collect()
    } else if !filters.node_ids.is_empty() {
        filters.node_ids.iter().map(|id| By::node(id)).collect()
    } else {
        filters.desired_states().map(By::desired_state).collect()
    }
}

fn passes(snapshot: &Snapshot, filters: &Filters, task: &Task) -> bool {
    let labels = &task.service_annotations().labels;
    filter::Common::from(filters).pass_as(&task.id, &task.names().full(), labels)
        && filter::any(&filters.service_ids, |id| *id == task.service_id)
        && filter::any(&filters.node_ids, |id| *id == task.node_id)
        && filter::any(&filters.desired_states, |&state| {
            state == task.desired_state
        })
        && filter::any(&filters.runtimes, |wanted| {
            runtime(task.spec()).as_ref() == Some(wanted)
        })
        && (!filters.up_to_date || is_up_to_date(snapshot, task))
}

/// Whether the task matches the current spec of its service. Updates use the same rule.
fn is_up_to_date(snapshot: &Snapshot, task: &Task) -> bool {
    snapshot
        .get::<Service>(&task.service_id)
        .is_some_and(|service| {
            let node = snapshot.get::<Node>(&task.node_id);
            !is_dirty(service, task, node.map(|node| &**node))
        })
}

#[cfg(test)]
mod tests;
