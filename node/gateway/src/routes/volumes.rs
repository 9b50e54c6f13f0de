//! Volumes of the cluster. Those of a single machine belong to its engine, or else to [its node](node_volumes).

use std::sync::Arc;

use axum::{
    body::Body,
    extract::{Path, Request, State},
    response::Response,
};
use http::StatusCode;
use serde_json::{Value, json as object};
use skep_proto::v1::{
    CreateVolumeRequest, ListVolumesRequest, RemoveVolumeRequest, UpdateVolumeRequest, Version,
    Volume, list_volumes_request,
};

use super::{networks::or_engine, node_volumes};
use crate::{
    api, convert,
    error::Error,
    json as go,
    request::{ApiVersion, Json, Query, is_clean, read},
    response::{empty, json},
    shared::Shared,
};

/// The first version of the API that knows volumes of the cluster.
const WITH_CLUSTER: ApiVersion = ApiVersion(42);

/// Answers `GET /volumes`: the volumes of the cluster, and those of the engine if there is one.
pub async fn list(
    State(shared): State<Arc<Shared>>,
    version: ApiVersion,
    query: Query,
    request: Request,
) -> Result<Response, Error> {
    let mut filters = query.filters(&["dangling", "driver", "label", "name"])?;
    let own = node_volumes::list(&shared, filters.clone()).await?;
    let wanted = list_volumes_request::Filters {
        drivers: filters.take("driver"),
        labels: filters.take_labels("label"),
        ..Default::default()
    };
    let mut volumes = Vec::new();
    // Only an engine knows which volumes no container uses.
    if version >= WITH_CLUSTER && filters.values("dangling").is_empty() {
        let names = filters.values("name");
        for volume in all(&shared, wanted).await.unwrap_or_default() {
            let volume = convert::volume::to_json(&volume);
            if names.is_empty() || names.iter().any(|name| volume.name.contains(&**name)) {
                volumes.push(object!(volume));
            }
        }
    }
    let path = request.uri().path_and_query();
    let path = path.map_or("/volumes", |path| path.as_str());
    let mut warnings = Value::Null;
    if let Some(Value::Object(mut local)) = shared.engine.get(path).await {
        warnings = local.remove("Warnings").unwrap_or_default();
        if let Some(Value::Array(local)) = local.remove("Volumes") {
            volumes.extend(local);
        }
    }
    volumes.extend(own);
    let found = object!({ "Volumes": volumes, "Warnings": warnings });
    Ok(json(StatusCode::OK, &found))
}

async fn all(
    shared: &Shared,
    filters: list_volumes_request::Filters,
) -> Result<Vec<Volume>, Error> {
    let filters = Some(filters);
    let mut control = shared.client().await?.control();
    let found = control.list_volumes(ListVolumesRequest { filters }).await?;
    Ok(found.into_inner().volumes)
}

/// Finds a volume of the cluster by its full ID or its name. A prefix of the ID is not enough: it could be the name of
/// a volume of the engine.
async fn find(shared: &Shared, wanted: &str) -> Result<Volume, Error> {
    let volumes = all(shared, list_volumes_request::Filters::default()).await?;
    let mut volumes = volumes.into_iter();
    let found =
        volumes.find(|volume| volume.id == wanted || volume.spec().annotations().name == wanted);
    let unknown = || {
        let message = format!("volume {wanted} not found");
        Error::new(StatusCode::NOT_FOUND, message)
    };
    found.ok_or_else(unknown)
}

/// Whether the engine has a volume with the name in `path`. Engines look at their own volumes first, so a volume of the
/// cluster with the same name must not be removed in its place.
async fn is_local(shared: &Shared, path: &str) -> bool {
    let found = match is_clean(path) {
        true => shared.engine.get(path).await,
        false => None,
    };
    // An engine that is a swarm member also returns the volumes of its swarm.
    found.is_some_and(|volume| volume["ClusterVolume"].is_null())
}

/// Answers `GET /volumes/{name}`.
pub async fn inspect(
    State(shared): State<Arc<Shared>>,
    Path(name): Path<String>,
    request: Request,
) -> Result<Response, Error> {
    if is_local(&shared, request.uri().path()).await {
        return shared.engine.forward(request).await;
    }
    if let Some(volumes) = shared.volumes().await {
        match node_volumes::inspect(&*volumes, &name).await {
            Err(_) if find(&shared, &name).await.is_ok() => {}
            answer => return answer,
        }
    }
    match find(&shared, &name).await {
        Ok(volume) => Ok(json(StatusCode::OK, &convert::volume::to_json(&volume))),
        Err(error) => or_engine(&shared, request, error).await,
    }
}

/// Answers `POST /volumes/create`. The engine creates volumes that only one machine has.
pub async fn create(
    State(shared): State<Arc<Shared>>,
    version: ApiVersion,
    request: Request,
) -> Result<Response, Error> {
    let (parts, body) = request.into_parts();
    let body = read(&parts.headers, body).await?;
    let volume: api::VolumeCreate = go::from_slice(&body)?;
    if volume.cluster_volume_spec.is_none() || version < WITH_CLUSTER {
        if let Some(volumes) = shared.volumes().await {
            return node_volumes::create(&shared, &*volumes, volume).await;
        }
        let request = Request::from_parts(parts, Body::from(body));
        return shared.engine.forward(request).await;
    }
    let spec = Some(convert::volume::spec_from_json(volume)?);
    let mut control = shared.client().await?.control();
    let created = control.create_volume(CreateVolumeRequest { spec }).await?;
    let created = created.into_inner().volume.unwrap_or_default();
    Ok(json(
        StatusCode::CREATED,
        &convert::volume::to_json(&created),
    ))
}

/// Answers `PUT /volumes/{id}`, which engines have for volumes of the cluster only.
pub async fn update(
    State(shared): State<Arc<Shared>>,
    Path(id): Path<String>,
    query: Query,
    Json(update): Json<api::VolumeUpdate>,
) -> Result<Response, Error> {
    let version = query.version();
    let version = version.map_err(|why| Error::invalid(format!("invalid volume version {why}")))?;
    let volume = find(&shared, &id).await?;
    let spec = volume.spec.unwrap_or_default();
    let request = UpdateVolumeRequest {
        volume_id: volume.id,
        volume_version: Some(Version { index: version }),
        spec: Some(convert::volume::update_from_json(update, spec)?),
    };
    let mut control = shared.client().await?.control();
    control.update_volume(request).await?;
    Ok(empty(StatusCode::OK))
}

/// Answers `DELETE /volumes/{name}`.
pub async fn remove(
    State(shared): State<Arc<Shared>>,
    Path(name): Path<String>,
    query: Query,
    request: Request,
) -> Result<Response, Error> {
    if is_local(&shared, request.uri().path()).await {
        return shared.engine.forward(request).await;
    }
    if let Some(volumes) = shared.volumes().await {
        match node_volumes::remove(&shared, &*volumes, &name).await {
            Err(error)
                if error.status() == StatusCode::NOT_FOUND
                    && find(&shared, &name).await.is_ok() => {}
            Err(error) if error.status() != StatusCode::NOT_FOUND || !query.flag("force") => {
                return Err(error);
            }
            _ => return Ok(empty(StatusCode::NO_CONTENT)),
        }
    }
    let volume = match find(&shared, &name).await {
        Ok(volume) => volume,
        Err(error) => return or_engine(&shared, request, error).await,
    };
    let request = RemoveVolumeRequest {
        volume_id: volume.id,
        force: query.flag("force"),
    };
    let mut control = shared.client().await?.control();
    control.remove_volume(request).await?;
    Ok(empty(StatusCode::NO_CONTENT))
}
