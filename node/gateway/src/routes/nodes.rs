//! Nodes.

use std::sync::Arc;

use axum::{
    extract::{Path, State},
    response::Response,
};
use http::StatusCode;
use skep_client::machines::{self, Machine};
use skep_model::machine;
use skep_proto::v1::{ListNodesRequest, NodeRole, UpdateNodeRequest, Version, list_nodes_request};

use crate::{
    api, convert,
    error::Error,
    request::{Json, Query},
    response::{empty, json},
    shared::Shared,
};

/// Answers `GET /nodes`.
pub async fn list(State(shared): State<Arc<Shared>>, query: Query) -> Result<Response, Error> {
    let known = ["id", "name", "label", "node.label", "role", "membership"];
    let mut filters = query.filters(&known)?;
    let mut roles = Vec::new();
    for role in filters.values("role") {
        let unknown = || Error::untyped(format!("Invalid role filter: '{role}'"));
        roles.push(convert::node::role(role).ok_or_else(unknown)?);
    }
    let mut memberships = Vec::new();
    for membership in filters.values("membership") {
        let unknown = || Error::untyped(format!("Invalid membership filter: '{membership}'"));
        let found = convert::node::membership(membership).ok_or_else(unknown)?;
        memberships.push(found.into());
    }
    let filters = list_nodes_request::Filters {
        id_prefixes: filters.take("id"),
        name_prefixes: filters.take("name"),
        labels: filters.take_labels("label"),
        node_labels: filters.take_labels("node.label"),
        memberships,
        ..Default::default()
    };
    let filters = Some(filters);
    let client = shared.client().await?;
    let found = client
        .control()
        .list_nodes(ListNodesRequest { filters })
        .await?;
    let mut nodes = machines::pairs(client)
        .await?
        .merge(found.into_inner().nodes);
    nodes.retain(|it| roles.is_empty() || roles.contains(&it.role()));
    let nodes: Vec<_> = nodes.iter().map(convert::node::to_json).collect();
    Ok(json(StatusCode::OK, &nodes))
}

/// Answers `GET /nodes/{id}`.
pub async fn inspect(
    State(shared): State<Arc<Shared>>,
    Path(id): Path<String>,
) -> Result<Response, Error> {
    let node = Machine::find(shared.client().await?, &id).await?.merged;
    Ok(json(StatusCode::OK, &convert::node::to_json(&node)))
}

/// Answers `POST /nodes/{id}/update`.
pub async fn update(
    State(shared): State<Arc<Shared>>,
    Path(id): Path<String>,
    query: Query,
    Json(spec): Json<api::NodeSpec>,
) -> Result<Response, Error> {
    let version = query.version();
    let version = version.map_err(|why| Error::invalid(format!("invalid node version {why}")))?;
    let client = shared.client().await?;
    let mut found = Machine::find(client, &id).await?;
    let mut spec = convert::node::spec_from_json(spec, found.node.spec())?;
    let (role, own, shown) = (spec.desired_role(), found.node.spec(), found.merged.spec());
    let is_new_role = found.swarmd.is_some() && role != shown.desired_role();
    let of_engine = own.desired_role() == NodeRole::Manager;
    if found.swarmd.is_some() {
        // The client has read the machine. Only its changes apply to the engine.
        spec.desired_role = own.desired_role;
        let labels = &mut spec.annotations_mut().labels;
        labels.retain(|name, value| {
            !name.starts_with(machine::PREFIX)
                || shown.annotations().labels.get(name) != Some(value)
        });
    }
    let request = UpdateNodeRequest {
        node_version: Some(Version { index: version }),
        spec: Some(spec),
        node_id: found.node.id.clone(),
    };
    let updated = client.control().update_node(request).await?;
    found.node = updated.into_inner().node.unwrap_or_default();
    if is_new_role {
        found.set_role(client, role, of_engine).await?;
    }
    Ok(empty(StatusCode::OK))
}

/// Answers `DELETE /nodes/{id}`.
pub async fn remove(
    State(shared): State<Arc<Shared>>,
    Path(id): Path<String>,
    query: Query,
) -> Result<Response, Error> {
    let client = shared.client().await?;
    let machine = Machine::find(client, &id).await?;
    machine.remove(client, query.flag("force")).await?;
    Ok(empty(StatusCode::OK))
}
