//! Nodes.

use std::sync::Arc;

use axum::{
    extract::{Path, State},
    response::Response,
};
use http::StatusCode;
use skep_client::lookup;
use skep_proto::v1::{
    ListNodesRequest, RemoveNodeRequest, UpdateNodeRequest, Version, list_nodes_request,
};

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
        roles.push(convert::node::role(role).ok_or_else(unknown)?.into());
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
        roles,
        memberships,
        ..Default::default()
    };
    let filters = Some(filters);
    let mut control = shared.client().await?.control();
    let found = control.list_nodes(ListNodesRequest { filters }).await?;
    let nodes = found.into_inner().nodes;
    let nodes: Vec<_> = nodes.iter().map(convert::node::to_json).collect();
    Ok(json(StatusCode::OK, &nodes))
}

/// Answers `GET /nodes/{id}`.
pub async fn inspect(
    State(shared): State<Arc<Shared>>,
    Path(id): Path<String>,
) -> Result<Response, Error> {
    let node = lookup::node(shared.client().await?, &id).await?;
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
    let node = lookup::node(client, &id).await?;
    let request = UpdateNodeRequest {
        node_version: Some(Version { index: version }),
        spec: Some(convert::node::spec_from_json(spec, node.spec())?),
        node_id: node.id,
    };
    client.control().update_node(request).await?;
    Ok(empty(StatusCode::OK))
}

/// Answers `DELETE /nodes/{id}`.
pub async fn remove(
    State(shared): State<Arc<Shared>>,
    Path(id): Path<String>,
    query: Query,
) -> Result<Response, Error> {
    let client = shared.client().await?;
    let request = RemoveNodeRequest {
        node_id: lookup::node(client, &id).await?.id,
        force: query.flag("force"),
    };
    client.control().remove_node(request).await?;
    Ok(empty(StatusCode::OK))
}
