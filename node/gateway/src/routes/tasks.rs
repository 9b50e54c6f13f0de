//! Tasks.

use std::sync::Arc;

use axum::{
    extract::{Path, State},
    response::Response,
};
use http::StatusCode;
use skep_client::{lookup, machines};
use skep_proto::v1::{ListTasksRequest, list_tasks_request};

use crate::{convert, error::Error, local, request::Query, response::json, shared::Shared};

/// Answers `GET /tasks`. With the filter `_up-to-date`, it lists only tasks that an update of their service would not
/// replace. Clients use it while they wait for an update.
pub async fn list(State(shared): State<Arc<Shared>>, query: Query) -> Result<Response, Error> {
    let known = [
        "id",
        "name",
        "label",
        "service",
        "node",
        "desired-state",
        "runtime",
        "_up-to-date",
    ];
    let mut filters = query.filters(&known)?;
    let mut desired_states = Vec::new();
    for state in filters.values("desired-state") {
        let unknown = || Error::untyped(format!("Invalid desired-state filter: '{state}'"));
        desired_states.push(convert::task_state(state).ok_or_else(unknown)?.into());
    }
    let client = shared.client().await?;
    let mut service_ids = Vec::new();
    for service in filters.values("service") {
        service_ids.push(lookup::service(client, service).await?.id);
    }
    let pairs = machines::pairs(client).await?;
    let mut node_ids = Vec::new();
    for node in filters.values("node") {
        // `self` means the local node.
        let id = match (&**node, shared.state()) {
            ("self", local::State::Member(local)) => local.id,
            _ => lookup::node(client, node).await?.id,
        };
        match pairs.of(&id) {
            Some(pair) => node_ids.extend([pair.engine.id.clone(), pair.swarmd.id.clone()]),
            None => node_ids.push(id),
        }
    }
    let mut runtimes = filters.take("runtime");
    if runtimes.is_empty() {
        runtimes.push("container".to_owned());
    }
    let filters = list_tasks_request::Filters {
        id_prefixes: filters.take("id"),
        name_prefixes: filters.take("name"),
        labels: filters.take_labels("label"),
        up_to_date: filters
            .take("_up-to-date")
            .iter()
            .any(|wanted| wanted == "true"),
        service_ids,
        node_ids,
        desired_states,
        runtimes,
        ..Default::default()
    };
    let filters = Some(filters);
    let found = client
        .control()
        .list_tasks(ListTasksRequest { filters })
        .await?;
    let tasks = found.into_inner().tasks.into_iter();
    // Clients skip the tasks whose node is not listed.
    let tasks = tasks.map(move |mut task| {
        pairs.rename(&mut task.node_id);
        convert::task::to_json(&task)
    });
    Ok(crate::response::list(tasks))
}

/// Answers `GET /tasks/{id}`.
pub async fn inspect(
    State(shared): State<Arc<Shared>>,
    Path(id): Path<String>,
) -> Result<Response, Error> {
    let client = shared.client().await?;
    let mut task = lookup::task(client, &id).await?;
    machines::pairs(client).await?.rename(&mut task.node_id);
    Ok(json(StatusCode::OK, &convert::task::to_json(&task)))
}
