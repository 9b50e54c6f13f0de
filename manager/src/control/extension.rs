//! Calls for extensions. An extension registers a kind of resource.

use skep_proto::{id, v1::*};
use skep_store::{By, Error};

use super::{ApiError, Control, stored};

/// The kinds that SwarmKit has tables for. Its managers cannot apply an extension with one of these names.
const BUILT_IN: [&str; 10] = [
    "cluster",
    "config",
    "extension",
    "network",
    "node",
    "resource",
    "secret",
    "service",
    "task",
    "volume",
];

/// The largest number of resources that an error names.
const MAX_NAMED: usize = 10;

pub(super) async fn get(
    control: &Control,
    request: GetExtensionRequest,
) -> Result<GetExtensionResponse, ApiError> {
    require(&request.extension_id)?;
    let extension = control.get::<Extension>(&request.extension_id)?;
    Ok(GetExtensionResponse {
        extension: Some(Extension::clone(&extension)),
    })
}

pub(super) async fn create(
    control: &Control,
    request: CreateExtensionRequest,
) -> Result<CreateExtensionResponse, ApiError> {
    let extension = Extension {
        id: id::random(),
        meta: None,
        annotations: request.annotations,
        description: request.description,
    };
    let name = extension.annotations().name.clone();
    if name.is_empty() {
        return Err(ApiError::invalid("extension name must be provided"));
    }
    let created = match BUILT_IN.contains(&&*name) {
        true => Err(Error::NameConflict),
        false => control.store.update(|tx| tx.create(extension)).await,
    };
    let extension = created.map_err(|error| match error {
        Error::NameConflict => ApiError::AlreadyExists(format!("extension {name} already exists")),
        error => error.into(),
    })?;
    Ok(CreateExtensionResponse {
        extension: Some(Extension::clone(&extension)),
    })
}

pub(super) async fn remove(
    control: &Control,
    request: RemoveExtensionRequest,
) -> Result<RemoveExtensionResponse, ApiError> {
    let id = request.extension_id;
    require(&id)?;
    let removed = control.store.update(|tx| {
        let extension = stored::<Extension>(tx, &id)?;
        let name = &extension.annotations().name;
        let users = tx
            .find::<Resource>(By::All)
            .filter(|it| it.kind.eq_ignore_ascii_case(name));
        let users = Vec::from_iter(
            users
                .take(MAX_NAMED)
                .map(|it| it.annotations().name.as_str()),
        );
        if !users.is_empty() {
            return Err(ApiError::invalid(format!(
                "extension '{name}' is in use by the following resource{}: {}",
                if users.len() == 1 { "" } else { "s" },
                users.join(", ")
            )));
        }
        super::remove::<Extension>(tx, &id)
    });
    removed.await.map(|()| RemoveExtensionResponse {})
}

fn require(id: &str) -> Result<(), ApiError> {
    if id.is_empty() {
        return Err(ApiError::invalid("extension ID must be provided"));
    }
    Ok(())
}
