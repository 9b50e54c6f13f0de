//! Configs.

use std::sync::Arc;

use axum::{
    extract::{Path, State},
    response::Response,
};
use http::StatusCode;
use skep_client::lookup;
use skep_proto::v1::{
    CreateConfigRequest, ListConfigsRequest, RemoveConfigRequest, UpdateConfigRequest, Version,
    list_configs_request,
};

use crate::{
    api, convert,
    error::Error,
    request::{Json, Query},
    response::{empty, json},
    shared::Shared,
};

/// Answers `GET /configs`.
pub async fn list(State(shared): State<Arc<Shared>>, query: Query) -> Result<Response, Error> {
    let mut filters = query.filters(&["id", "label", "name", "names"])?;
    let filters = list_configs_request::Filters {
        id_prefixes: filters.take("id"),
        names: filters.take("names"),
        name_prefixes: filters.take("name"),
        labels: filters.take_labels("label"),
    };
    let filters = Some(filters);
    let mut control = shared.client().await?.control();
    let found = control.list_configs(ListConfigsRequest { filters }).await?;
    let configs = found.into_inner().configs;
    let configs: Vec<_> = configs.iter().map(convert::config::to_json).collect();
    Ok(json(StatusCode::OK, &configs))
}

/// Answers `POST /configs/create`.
pub async fn create(
    State(shared): State<Arc<Shared>>,
    Json(spec): Json<api::ConfigSpec>,
) -> Result<Response, Error> {
    let spec = Some(convert::config::spec_from_json(spec));
    let mut control = shared.client().await?.control();
    let created = control.create_config(CreateConfigRequest { spec }).await?;
    let id = created.into_inner().config.unwrap_or_default().id;
    let warnings = Vec::new();
    Ok(json(StatusCode::CREATED, &api::Created { id, warnings }))
}

/// Answers `GET /configs/{id}`.
pub async fn inspect(
    State(shared): State<Arc<Shared>>,
    Path(id): Path<String>,
) -> Result<Response, Error> {
    let config = lookup::config(shared.client().await?, &id).await?;
    Ok(json(StatusCode::OK, &convert::config::to_json(&config)))
}

/// Answers `POST /configs/{id}/update`. Only labels can change.
pub async fn update(
    State(shared): State<Arc<Shared>>,
    Path(id): Path<String>,
    query: Query,
    Json(spec): Json<api::ConfigSpec>,
) -> Result<Response, Error> {
    let version = query.version();
    let version = version.map_err(|_| Error::invalid("invalid config version"))?;
    let client = shared.client().await?;
    let request = UpdateConfigRequest {
        config_id: lookup::config(client, &id).await?.id,
        config_version: Some(Version { index: version }),
        spec: Some(convert::config::spec_from_json(spec)),
    };
    client.control().update_config(request).await?;
    Ok(empty(StatusCode::OK))
}

/// Answers `DELETE /configs/{id}`.
pub async fn remove(
    State(shared): State<Arc<Shared>>,
    Path(id): Path<String>,
) -> Result<Response, Error> {
    let client = shared.client().await?;
    let request = RemoveConfigRequest {
        config_id: lookup::config(client, &id).await?.id,
    };
    client.control().remove_config(request).await?;
    Ok(empty(StatusCode::NO_CONTENT))
}
