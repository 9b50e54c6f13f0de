//! Logins at registries, and the digests of images. Clients add those to services, so that all nodes run the same image even if its tag moves.

use std::sync::Arc;

use axum::{
    extract::{Path, Request, State},
    response::Response,
};
use http::StatusCode;
use skep_images::{Credentials, check_login, look_up};
use skep_model::executor::PROCESS_IMAGE;

use super::services::registry_auth;
use crate::{error::Error, response::json, shared::Shared};

/// Answers `GET /distribution/{name}/json`. The name can contain slashes.
pub async fn inspect(
    State(shared): State<Arc<Shared>>,
    Path(path): Path<String>,
    request: Request,
) -> Result<Response, Error> {
    // The client chooses the address of the registry, so it could reach private services of this host.
    shared.check_full()?;
    if shared.engine.open("/_ping").await.is_some() {
        // An engine has its own mirrors and certificates for registries.
        return shared.engine.forward(request).await;
    }
    let name = path.strip_suffix("/json").ok_or_else(Error::no_page)?;
    if name.trim_end_matches(":latest") == PROCESS_IMAGE {
        return Err(Error::new(
            StatusCode::NOT_FOUND,
            "processes of the host have no image",
        ));
    }
    let credentials = registry_auth(request.headers()).unwrap_or_default();
    let credentials = Credentials::from_registry_auth(&credentials).map_err(refusal)?;
    let found = look_up(name, &credentials, &shared.registries).await;
    let found = found.map_err(refusal)?;
    let answer = serde_json::json!({
        "Descriptor": { "mediaType": found.media_type, "digest": found.digest, "size": found.size },
        "Platforms": found.platforms,
    });
    Ok(json(StatusCode::OK, &answer))
}

/// Answers `POST /auth`. It only checks a login; the client stores it.
pub async fn log_in(
    State(shared): State<Arc<Shared>>,
    request: Request,
) -> Result<Response, Error> {
    if shared.check_full().is_err() || shared.engine.open("/_ping").await.is_some() {
        return shared.engine.forward(request).await;
    }
    let (parts, body) = request.into_parts();
    let login = crate::request::read(&parts.headers, body).await?;
    check_login(&login, &shared.registries)
        .await
        .map_err(refusal)?;
    Ok(json(
        StatusCode::OK,
        &serde_json::json!({"Status": "Login Succeeded", "IdentityToken": ""}),
    ))
}

fn refusal(error: skep_images::Error) -> Error {
    let status = match error {
        skep_images::Error::NotFound(_) => StatusCode::NOT_FOUND,
        skep_images::Error::Denied(_) => StatusCode::UNAUTHORIZED,
        skep_images::Error::Invalid(_) => StatusCode::BAD_REQUEST,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    };
    Error::new(status, error.to_string())
}
