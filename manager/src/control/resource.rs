//! Calls for resources.

use skep_model::validate;
use skep_proto::{id, v1::*};
use skep_store::{By, Error};

use super::{ApiError, Control, filter, stored, users};

pub(super) async fn get(
    control: &Control,
    request: GetResourceRequest,
) -> Result<GetResourceResponse, ApiError> {
    require(&request.resource_id)?;
    let resource = control.get::<Resource>(&request.resource_id)?;
    Ok(GetResourceResponse {
        resource: Some(Resource::clone(&resource)),
    })
}

pub(super) async fn list(
    control: &Control,
    request: ListResourcesRequest,
) -> Result<ListResourcesResponse, ApiError> {
    let snapshot = control.store.snapshot();
    let filters = request.filters.unwrap_or_default();
    let resources = filter::select::<Resource>(&snapshot, filter::Common::from(&filters).named())
        .into_iter()
        .filter(|resource| {
            filter::has_labels(&resource.annotations().labels, &filters.labels)
                && (filters.kind.is_empty() || resource.kind == filters.kind)
        })
        .map(|resource| Resource::clone(resource))
        .collect();
    Ok(ListResourcesResponse { resources })
}

pub(super) async fn create(
    control: &Control,
    request: CreateResourceRequest,
) -> Result<CreateResourceResponse, ApiError> {
    let resource = Resource {
        id: id::random(),
        meta: None,
        annotations: request.annotations,
        kind: request.kind,
        payload: request.payload,
    };
    validate::resource(&resource)?;
    let (name, kind) = (resource.annotations().name.clone(), resource.kind.clone());
    let created = control.store.update(|tx| {
        // SwarmKit's managers cannot apply a resource without its extension.
        if !tx
            .find::<Extension>(By::name(&kind))
            .any(|it| it.annotations().name == kind)
        {
            return Err(ApiError::invalid(format!("Kind {kind} is not registered")));
        }
        tx.create(resource).map_err(|error| match error {
            Error::NameConflict => {
                ApiError::AlreadyExists(format!("A resource with name {name} already exists"))
            }
            error => error.into(),
        })
    });
    Ok(CreateResourceResponse {
        resource: Some(Resource::clone(&*created.await?)),
    })
}

/// Replaces the annotations and the payload, as far as the request has them.
pub(super) async fn update(
    control: &Control,
    request: UpdateResourceRequest,
) -> Result<UpdateResourceResponse, ApiError> {
    if request.resource_id.is_empty() || request.resource_version.is_none() {
        return Err(ApiError::invalid("must include ID and version"));
    }
    let updated = control.store.update(|tx| {
        let mut resource = stored::<Resource>(tx, &request.resource_id)?;
        if request
            .annotations
            .as_ref()
            .is_some_and(|it| it.name != resource.annotations().name)
        {
            return Err(ApiError::invalid("cannot change resource name"));
        }
        resource.meta_mut().version = request.resource_version;
        resource.annotations = request.annotations.or(resource.annotations);
        resource.payload = request.payload.or(resource.payload);
        if let Some(stored) = tx.get::<Resource>(&resource.id) {
            users::keep_issuer(stored, &mut resource);
        }
        tx.update(resource).map_err(|error| match error {
            Error::OutOfSequence => ApiError::invalid(error.to_string()),
            error => error.into(),
        })
    });
    Ok(UpdateResourceResponse {
        resource: Some(Resource::clone(&*updated.await?)),
    })
}

pub(super) async fn remove(
    control: &Control,
    request: RemoveResourceRequest,
) -> Result<RemoveResourceResponse, ApiError> {
    require(&request.resource_id)?;
    let removed = control.store.update(|tx| {
        users::reattribute(tx, &request.resource_id)?;
        super::remove::<Resource>(tx, &request.resource_id)
    });
    removed.await.map(|()| RemoveResourceResponse {})
}

fn require(id: &str) -> Result<(), ApiError> {
    if id.is_empty() {
        return Err(ApiError::invalid("resource ID must be present"));
    }
    Ok(())
}
