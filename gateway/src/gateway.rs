//! What all requests share, and the way of a request to its handler.

use std::{path::PathBuf, sync::Arc, time::Duration};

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
use skep_client::Client;
use tokio::{
    sync::OnceCell,
    time::{Instant, sleep},
};
use tower::ServiceExt as _;
use tracing::debug;

use crate::{
    engine::{self, Engine},
    error::Error,
    guard::{self, Access},
    local::{Change, LocalNode, State},
    request::{MAX_VERSION, split_version},
    response::empty,
    routes,
};

/// The time that a request waits for a manager that is starting. Engines give up after the same time.
const START_TIMEOUT: Duration = Duration::from_secs(20);

/// The pause between two attempts to connect to a manager that is starting.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The answer of a node that is not a member of a cluster.
const IDLE: &str = "This node is not a swarm manager. Use \"docker swarm init\" or \"docker swarm join\" to connect \
                    this node to swarm and try again.";

/// The answer of a node that is not a manager.
const WORKER: &str = "This node is not a swarm manager. Worker nodes can't be used to view or modify cluster \
                      state. Please run this command on a manager node or promote the current node to a manager.";

/// The configuration of a gateway.
pub struct Config {
    /// The control socket of the manager on this node.
    pub control_socket: PathBuf,
    /// The socket of the Docker engine that gets all requests that do not concern the cluster. Only clients with full
    /// access reach it.
    pub engine: Option<PathBuf>,
    /// The registries that are reached without TLS if there is no engine.
    pub insecure_registries: Vec<String>,
    /// The version of the daemon, for people.
    pub version: &'static str,
    /// The node that the gateway runs on.
    pub node: Arc<dyn LocalNode>,
    /// What the clients of the gateway may do.
    pub access: Access,
    /// The origin whose web pages may use the API (CORS), or `*` for all. Without it, browsers refuse this.
    pub allowed_origin: Option<HeaderValue>,
}

/// The gateway. Clones share everything.
#[derive(Clone)]
pub struct Gateway {
    shared: Arc<Shared>,
    router: axum::Router,
}

/// What handlers need.
pub struct Shared {
    control_socket: PathBuf,
    client: OnceCell<Client>,
    node: Arc<dyn LocalNode>,
    /// What clients may do.
    pub access: Access,
    /// The engine for requests that do not concern the cluster.
    pub engine: Engine,
    /// The registries that are reached without TLS if there is no engine.
    pub insecure_registries: Vec<String>,
    /// The version of the daemon, for people.
    pub version: &'static str,
    /// The value of the header `Server`.
    server: HeaderValue,
    allowed_origin: Option<HeaderValue>,
}

impl Shared {
    /// Returns what this node is to a cluster.
    pub fn state(&self) -> State {
        self.node.state()
    }

    /// Changes the membership of this node.
    ///
    /// # Errors
    /// If nothing has changed, or if clients of this gateway may not do that.
    pub async fn change(&self, change: Change) -> Result<(), Error> {
        self.access.check_full()?;
        self.node.change(change).await
    }

    /// Returns what this node is to a cluster. Waits for a node that is starting, but not longer than `limit`.
    pub async fn started(&self, limit: Duration) -> State {
        let deadline = Instant::now() + limit;
        loop {
            let state = self.state();
            if state != State::Starting || Instant::now() >= deadline {
                return state;
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Waits until this node is not in `state` any more, but not longer than 20 seconds.
    pub async fn leaves(&self, state: &State) {
        let deadline = Instant::now() + START_TIMEOUT;
        while self.state() == *state && Instant::now() < deadline {
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Returns the client of this node's manager. Waits for a node that is starting.
    ///
    /// # Errors
    /// If the node has no manager, or if its manager does not answer.
    pub async fn client(&self) -> Result<&Client, Error> {
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            let error = match self.started(START_TIMEOUT).await {
                State::Idle => return Err(Error::new(StatusCode::SERVICE_UNAVAILABLE, IDLE)),
                State::Starting => return Err(Error::preparing()),
                State::Member(node) if !node.is_manager => {
                    return Err(Error::new(StatusCode::SERVICE_UNAVAILABLE, WORKER));
                }
                // If the connection breaks later, the client connects again by itself.
                State::Locked | State::Member(_) => {
                    match self.client.get_or_try_init(|| self.connect()).await {
                        Ok(client) => return Ok(client),
                        Err(error) => error,
                    }
                }
            };
            // A locked manager may not have opened its control socket yet.
            if Instant::now() >= deadline {
                return Err(error);
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn connect(&self) -> Result<Client, Error> {
        let client = Client::connect(&self.control_socket).await?;
        Ok(match self.access.is_full() {
            true => client,
            false => guard::client(client, self.access.clone())?,
        })
    }
}

impl Gateway {
    /// Creates a gateway. It connects to the manager when the first request comes.
    pub fn new(config: Config) -> Self {
        let server = format!("Skep/{} ({})", config.version, std::env::consts::OS);
        let engine = match config.access.is_full() {
            true => Engine::new(config.engine),
            false => Engine::forbidden(),
        };
        let shared = Arc::new(Shared {
            control_socket: config.control_socket,
            client: OnceCell::new(),
            node: config.node,
            access: config.access,
            engine,
            insecure_registries: config.insecure_registries,
            version: config.version,
            server: HeaderValue::from_str(&server)
                .unwrap_or_else(|_| HeaderValue::from_static("Skep")),
            allowed_origin: config.allowed_origin,
        });
        let router = routes::router(shared.clone());
        Self { shared, router }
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
        if let Some(origin) = &self.shared.allowed_origin {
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
        let path = match request.uri().query() {
            Some(query) => format!("{path}?{query}"),
            None => path,
        };
        // The path was valid as a part of the URI, so it is valid alone, unless there is none.
        let Ok(path) = PathAndQuery::try_from(path) else {
            return Error::no_page().into_response();
        };
        *request.uri_mut() = Uri::from(path);
        request.extensions_mut().insert(version);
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
        headers.insert(SERVER, self.shared.server.clone());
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
