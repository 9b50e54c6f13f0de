//! Passes each request to its handler, and adds the headers that all answers have.

use std::sync::Arc;

use axum::{
    body::Body,
    extract::Request,
    response::{IntoResponse as _, Response},
};
use http::{
    HeaderMap, HeaderValue, Method, StatusCode, Uri,
    header::{
        ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
        SERVER,
    },
    uri::PathAndQuery,
};
use skep_model::caller::Visitor;
use tokio::time::Instant;
use tower::ServiceExt as _;
use tracing::debug;

use crate::{
    engine,
    error::Error,
    relay::Relay,
    request::{MAX_VERSION, split_version},
    response::empty,
    routes,
    shared::{Config, Shared},
};

/// The gateway. Clones share everything.
#[derive(Clone)]
pub struct Gateway {
    router: axum::Router,
    /// The value of the header `Server`.
    server: HeaderValue,
    allowed_origin: Option<HeaderValue>,
    /// Answers `swarmctl`, if the clients have limits.
    pub(crate) relay: Option<Relay>,
}

impl Gateway {
    /// Creates a gateway. It connects to the manager when the first request comes.
    pub fn new(config: Config) -> Self {
        Self::create(Shared::new(config.clone(), false), config)
    }

    /// Creates a gateway that changes nothing. Unlike other limited ones, it also shows the containers of its node.
    pub fn for_monitoring(mut config: Config) -> Self {
        config.access.is_read_only = true;
        Self::create(Shared::new(config.clone(), true), config)
    }

    /// Creates a gateway for a user with a key. The manager knows the rights. Even an admin gets neither the engine nor the
    /// node, because any manager may answer, and none would record it.
    pub fn for_user(mut config: Config, visitor: Visitor) -> Self {
        (config.access.is_read_only, config.allowed_origin) = (true, None);
        let mut shared = Shared::new(config.clone(), false);
        shared.visitor = Some(visitor);
        Self::create(shared, config)
    }

    fn create(shared: Shared, config: Config) -> Self {
        let server = format!("Skep/{} ({})", config.version, std::env::consts::OS);
        let allowed_origin = config.allowed_origin;
        let shared = Arc::new(shared);
        Self {
            server: HeaderValue::from_str(&server)
                .unwrap_or_else(|_| HeaderValue::from_static("Skep")),
            allowed_origin,
            relay: shared
                .check_full()
                .is_err()
                .then(|| Relay::new(shared.clone())),
            router: routes::router(shared),
        }
    }

    /// Answers a request.
    pub async fn answer(&self, request: Request) -> Response {
        let (method, uri) = (request.method().clone(), request.uri().clone());
        let start = Instant::now();
        let mut response = self.route(request).await;
        let status = response.status().as_u16();
        debug!(%method, path = uri.path(), status, elapsed = ?start.elapsed(), "request answered");
        if !response.headers().contains_key("api-version") {
            self.add_headers(&mut response);
        }
        if let Some(origin) = &self.allowed_origin {
            allow(response.headers_mut(), origin.clone());
        }
        response
    }

    async fn route(&self, mut request: Request) -> Response {
        let (version, path) = match split_version(request.uri().path()) {
            Ok((version, path)) => (version, path.to_owned()),
            Err(error) => return error.into_response(),
        };
        if engine::is_forwarded(request.headers()) {
            return Error::unimplemented(engine::OWN_SOCKET).into_response();
        }
        if request.method() == Method::OPTIONS {
            return empty(StatusCode::OK);
        }
        if path.len() < request.uri().path().len() {
            request.extensions_mut().insert(version);
        }
        let path = match request.uri().query() {
            Some(query) => format!("{path}?{query}"),
            None => path,
        };
        // The path comes from a valid URI, so parsing fails only if it is empty.
        let Ok(path) = PathAndQuery::try_from(path) else {
            return Error::no_page().into_response();
        };
        *request.uri_mut() = Uri::from(path);
        match self.router.clone().oneshot(request).await {
            Ok(response) => response,
            Err(never) => match never {},
        }
    }

    fn add_headers(&self, response: &mut Response<Body>) {
        let headers = response.headers_mut();
        let version = format!("1.{MAX_VERSION}");
        if let Ok(version) = HeaderValue::from_str(&version) {
            headers.insert("api-version", version);
        }
        headers.insert("docker-experimental", HeaderValue::from_static("false"));
        headers.insert("ostype", HeaderValue::from_static("linux"));
        headers.insert(SERVER, self.server.clone());
    }
}

/// Lets the web pages of an origin use the API, with the headers and methods that an engine allows.
fn allow(headers: &mut HeaderMap, origin: HeaderValue) {
    headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    headers.insert(
        ACCESS_CONTROL_ALLOW_HEADERS,
        HeaderValue::from_static("Origin, X-Requested-With, Content-Type, Accept, X-Registry-Auth"),
    );
    headers.insert(
        ACCESS_CONTROL_ALLOW_METHODS,
        HeaderValue::from_static("HEAD, GET, POST, DELETE, PUT, OPTIONS"),
    );
}
