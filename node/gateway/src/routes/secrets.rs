//! Secrets.

use std::sync::Arc;

use axum::{
    extract::{Path, State},
    response::Response,
};
use http::StatusCode;
use skep_client::lookup;
use skep_proto::v1::{
    CreateSecretRequest, ListSecretsRequest, RemoveSecretRequest, UpdateSecretRequest, Version,
    list_secrets_request,
};

use crate::{
    api, convert,
    error::Error,
    request::{Json, Query},
    response::{empty, json},
    shared::Shared,
};

/// Answers `GET /secrets`.
pub async fn list(State(shared): State<Arc<Shared>>, query: Query) -> Result<Response, Error> {
    let mut filters = query.filters(&["id", "label", "name", "names"])?;
    let filters = list_secrets_request::Filters {
        id_prefixes: filters.take("id"),
        names: filters.take("names"),
        name_prefixes: filters.take("name"),
        labels: filters.take_labels("label"),
    };
    let filters = Some(filters);
    let mut control = shared.client().await?.control();
    let found = control.list_secrets(ListSecretsRequest { filters }).await?;
    let secrets = found.into_inner().secrets;
    let secrets: Vec<_> = secrets.iter().map(convert::secret::to_json).collect();
    Ok(json(StatusCode::OK, &secrets))
}

/// Answers `POST /secrets/create`.
pub async fn create(
    State(shared): State<Arc<Shared>>,
    Json(spec): Json<api::SecretSpec>,
) -> Result<Response, Error> {
    let spec = Some(convert::secret::spec_from_json(spec));
    let mut control = shared.client().await?.control();
    let created = control.create_secret(CreateSecretRequest { spec }).await?;
    let id = created.into_inner().secret.unwrap_or_default().id;
    let warnings = Vec::new();
    Ok(json(StatusCode::CREATED, &api::Created { id, warnings }))
}

/// Answers `GET /secrets/{id}`.
pub async fn inspect(
    State(shared): State<Arc<Shared>>,
    Path(id): Path<String>,
) -> Result<Response, Error> {
    let secret = lookup::secret(shared.client().await?, &id).await?;
    Ok(json(StatusCode::OK, &convert::secret::to_json(&secret)))
}

/// Answers `POST /secrets/{id}/update`. Only labels can change.
pub async fn update(
    State(shared): State<Arc<Shared>>,
    Path(id): Path<String>,
    query: Query,
    Json(spec): Json<api::SecretSpec>,
) -> Result<Response, Error> {
    let version = query.version();
    let version = version.map_err(|_| Error::invalid("invalid secret version"))?;
    let client = shared.client().await?;
    let request = UpdateSecretRequest {
        secret_id: lookup::secret(client, &id).await?.id,
        secret_version: Some(Version { index: version }),
        spec: Some(convert::secret::spec_from_json(spec)),
    };
    client.control().update_secret(request).await?;
    Ok(empty(StatusCode::OK))
}

/// Answers `DELETE /secrets/{id}`.
pub async fn remove(
    State(shared): State<Arc<Shared>>,
    Path(id): Path<String>,
) -> Result<Response, Error> {
    let client = shared.client().await?;
    let request = RemoveSecretRequest {
        secret_id: lookup::secret(client, &id).await?.id,
    };
    client.control().remove_secret(request).await?;
    Ok(empty(StatusCode::NO_CONTENT))
}
