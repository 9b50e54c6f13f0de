//! Reads the logs that nodes keep.

use std::collections::BTreeSet;

use skep_client::Client;
use skep_model::features::HISTORY;
use skep_proto::{
    skep::{LogPage, LogQuery},
    v1::{ListNodesRequest, ListTasksRequest, LogSelector, TaskState, list_tasks_request::Filters},
};
use tonic::{Code, Status, Streaming};

/// Starts a query. Returns `None` if the leader is a Docker engine or has an older swarmd.
pub(super) async fn open(
    client: &Client,
    query: LogQuery,
) -> Result<Option<Streaming<LogPage>>, Status> {
    match client.kept_logs().read_kept_logs(query).await {
        // An older manager refuses an unknown call to a team.
        Err(status) if matches!(status.code(), Code::Unimplemented | Code::PermissionDenied) => {
            Ok(None)
        }
        pages => Ok(Some(pages?.into_inner())),
    }
}

/// Returns the tasks of some services that a query leaves out, because their nodes keep no logs.
pub(super) async fn left_out(
    client: &Client,
    service_ids: &[String],
) -> Result<Option<LogSelector>, Status> {
    let nodes = client
        .control()
        .list_nodes(ListNodesRequest::default())
        .await?
        .into_inner()
        .nodes;
    let others = nodes.iter().filter(|node| !HISTORY.is_on(node));
    let others = BTreeSet::from_iter(others.map(|node| &node.id));
    if others.is_empty() || service_ids.is_empty() {
        return Ok(None);
    }
    let filters = Some(Filters {
        service_ids: service_ids.to_vec(),
        ..Default::default()
    });
    let mut tasks = client
        .control()
        .list_tasks(ListTasksRequest { filters })
        .await?
        .into_inner()
        .tasks;
    tasks.retain(|task| {
        others.contains(&task.node_id) && task.status().state() >= TaskState::Starting
    });
    Ok((!tasks.is_empty()).then(|| LogSelector {
        task_ids: tasks.into_iter().map(|task| task.id).collect(),
        ..Default::default()
    }))
}
