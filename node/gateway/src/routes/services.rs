//! Services.

pub(crate) mod cache;

use std::{collections::HashMap, sync::Arc};

use axum::{
    extract::{Path, State},
    response::Response,
};
use http::{HeaderMap, StatusCode};
use skep_client::{Client, lookup};
use skep_proto::v1::{
    CreateServiceRequest, GetServiceRequest, ListServiceStatusesRequest, ListServicesRequest,
    RemoveServiceRequest, Service, ServiceSpec, UpdateServiceRequest, Version,
    container_spec::PullOptions, list_services_request, service_spec::Mode, task_spec::Runtime,
    update_service_request::Rollback,
};
use tonic::{Code, Request, Status};

use self::cache::Cache;
use self::cache::Found;
use super::{names, networks};
use crate::{
    api, convert,
    error::Error,
    request::{ApiVersion, Json, Query},
    response::{self, empty, json},
    shared::Shared,
};

/// The first version of the API that knows the status of services and jobs.
const WITH_STATUS: ApiVersion = ApiVersion(41);

/// Answers `GET /services`.
pub async fn list(
    State(shared): State<Arc<Shared>>,
    version: ApiVersion,
    query: Query,
) -> Result<Response, Error> {
    let mut filters = query.filters(&["id", "name", "label", "mode", "runtime"])?;
    let with_status = query.strict_flag("status")? && version >= WITH_STATUS;
    let mut request = list_services_request::Filters {
        id_prefixes: filters.take("id"),
        name_prefixes: filters.take("name"),
        labels: filters.take_labels("label"),
        runtimes: filters.take("runtime"),
        ..Default::default()
    };
    let empty = Cache::default();
    let cache = match request == Default::default() {
        true => &shared.services,
        false => &empty,
    };
    if request.runtimes.is_empty() {
        request.runtimes.push("container".to_owned());
    }
    let client = shared.client().await?;
    let mut services = cache
        .read(|known| find(client, request.clone(), known))
        .await?;
    services.retain(|service| filters.pass("mode", service.mode));
    let mut statuses = HashMap::new();
    if with_status {
        let services = services.iter().map(|service| service.id.clone()).collect();
        let request = ListServiceStatusesRequest { services };
        let found = client.control().list_service_statuses(request).await?;
        let found = found.into_inner().statuses.into_iter();
        statuses.extend(found.map(|status| (status.service_id.clone(), status)));
    }
    Ok(response::written_list(services, |service, body| {
        service.write(statuses.get(&service.id), body);
        Ok(())
    }))
}

async fn find(
    client: &Client,
    filters: list_services_request::Filters,
    known: Option<u64>,
) -> Result<Found, Status> {
    let filters = Some(filters);
    let mut request = Request::new(ListServicesRequest { filters });
    if let Some(known) = known {
        request
            .metadata_mut()
            .insert(skep_proto::known::VERSION, known.into());
    }
    let found = client.control().list_services(request).await?;
    Ok(Found {
        left_out: skep_proto::known::left_out(found.metadata()),
        services: found.into_inner().services,
    })
}

/// Returns the value of the filter `mode` that matches a service.
fn mode(service: &Service) -> &'static str {
    match service.spec().mode {
        None | Some(Mode::Replicated(_)) => "replicated",
        Some(Mode::Global(_)) => "global",
        Some(Mode::ReplicatedJob(_)) => "replicated-job",
        Some(Mode::GlobalJob(_)) => "global-job",
    }
}

/// Answers `GET /services/{id}`.
pub async fn inspect(
    State(shared): State<Arc<Shared>>,
    Path(id): Path<String>,
    query: Query,
) -> Result<Response, Error> {
    let insert_defaults = query.strict_flag("insertDefaults")?;
    let client = shared.client().await?;
    let service = match get(client, &id, insert_defaults).await? {
        Some(service) => service,
        None => {
            let service = lookup::service(client, &id).await?;
            match insert_defaults {
                true => get(client, &service.id, true).await?.unwrap_or(service),
                false => service,
            }
        }
    };
    Ok(json(
        StatusCode::OK,
        &convert::service::to_json(&service, None),
    ))
}

/// Returns the service with this full ID.
async fn get(client: &Client, id: &str, insert_defaults: bool) -> Result<Option<Service>, Error> {
    let request = GetServiceRequest {
        service_id: id.to_owned(),
        insert_defaults,
    };
    match client.control().get_service(request).await {
        Ok(found) => Ok(found.into_inner().service),
        Err(status) if status.code() == Code::NotFound => Ok(None),
        Err(status) => Err(status.into()),
    }
}

/// Returns the spec for the control API.
async fn accept(
    client: &Client,
    mut spec: api::ServiceSpec,
    version: ApiVersion,
) -> Result<ServiceSpec, Error> {
    convert::drop_newer_fields(&mut spec, version.0);
    let mut spec = convert::service::spec_from_json(spec)?;
    networks::resolve(client, &mut spec).await?;
    Ok(spec)
}

/// Answers `POST /services/create`.
pub async fn create(
    State(shared): State<Arc<Shared>>,
    version: ApiVersion,
    headers: HeaderMap,
    Json(mut spec): Json<api::ServiceSpec>,
) -> Result<Response, Error> {
    if spec.name.is_empty() {
        spec.name = names::random();
    }
    let client = shared.client().await?;
    let mut spec = accept(client, spec, version).await?;
    if let Some(credentials) = registry_auth(&headers) {
        set_registry_auth(&mut spec, credentials);
    }
    let spec = Some(spec);
    let created = client
        .control()
        .create_service(CreateServiceRequest { spec })
        .await?;
    let warnings = warnings(&created);
    let id = created.into_inner().service.unwrap_or_default().id;
    let created = serde_json::json!({ "ID": id, "Warnings": warnings });
    Ok(json(StatusCode::CREATED, &created))
}

/// Answers `POST /services/{id}/update`.
pub async fn update(
    State(shared): State<Arc<Shared>>,
    Path(id): Path<String>,
    api_version: ApiVersion,
    query: Query,
    headers: HeaderMap,
    Json(spec): Json<api::ServiceSpec>,
) -> Result<Response, Error> {
    let version = query.version();
    let version =
        version.map_err(|why| Error::invalid(format!("invalid service version {why}")))?;
    let client = shared.client().await?;
    let spec = accept(client, spec, api_version).await?;
    let service = lookup::service(client, &id).await?;
    let mut spec = convert::keep_unseen(spec, service.spec(), api_version.0);
    let credentials = match (registry_auth(&headers), query.get("registryAuthFrom")) {
        (Some(credentials), _) => Some(credentials),
        // The client cannot read the credentials, so it cannot send them back.
        (None, "" | "spec") => stored_registry_auth(service.spec()),
        (None, "previous-spec") => match &service.previous_spec {
            Some(previous) => stored_registry_auth(previous),
            None => return Err(Error::invalid("service does not have a previous spec")),
        },
        (None, _) => return Err(Error::untyped("unsupported registryAuthFrom value")),
    };
    if credentials != stored_registry_auth(&spec) {
        set_registry_auth(&mut spec, credentials.unwrap_or_default());
    }
    let rollback = match query.get("rollback") {
        "" | "none" => Rollback::None,
        "previous" => Rollback::Previous,
        other => {
            return Err(Error::untyped(format!(
                "unrecognized rollback option {other}"
            )));
        }
    };
    let request = UpdateServiceRequest {
        service_id: service.id,
        service_version: Some(Version { index: version }),
        spec: Some(spec),
        rollback: rollback.into(),
    };
    let updated = client.control().update_service(request).await?;
    let updated = serde_json::json!({ "Warnings": warnings(&updated) });
    Ok(json(StatusCode::OK, &updated))
}

/// Returns the manager's warnings about a service. An engine writes `null` instead of an empty list.
fn warnings<T>(response: &tonic::Response<T>) -> Option<Vec<String>> {
    Some(skep_proto::warnings::read(response.metadata())).filter(|texts| !texts.is_empty())
}

/// Answers `DELETE /services/{id}`.
pub async fn remove(
    State(shared): State<Arc<Shared>>,
    Path(id): Path<String>,
) -> Result<Response, Error> {
    let client = shared.client().await?;
    let service_id = lookup::service(client, &id).await?.id;
    client
        .control()
        .remove_service(RemoveServiceRequest { service_id })
        .await?;
    Ok(empty(StatusCode::OK))
}

/// Returns the credentials for the registry that the client sends.
pub(super) fn registry_auth(headers: &HeaderMap) -> Option<String> {
    let value = headers.get("x-registry-auth")?.to_str().ok()?;
    (!value.is_empty()).then(|| value.to_owned())
}

fn stored_registry_auth(spec: &ServiceSpec) -> Option<String> {
    let Some(Runtime::Container(container)) = &spec.task().runtime else {
        return None;
    };
    let stored = &container.pull_options.as_ref()?.registry_auth;
    (!stored.is_empty()).then(|| stored.clone())
}

fn set_registry_auth(spec: &mut ServiceSpec, registry_auth: String) {
    if let Some(Runtime::Container(container)) = &mut spec.task_mut().runtime {
        container.pull_options = Some(PullOptions { registry_auth });
    }
}
