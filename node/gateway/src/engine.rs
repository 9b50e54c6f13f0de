//! The Docker engine behind the gateway. It gets everything that does not concern the cluster.

use std::{
    path::PathBuf,
    sync::atomic::{AtomicU32, Ordering},
    time::Duration,
};

use axum::{body::Body, extract::Request, response::Response};
use bytes::Bytes;
use http::{
    HeaderMap, HeaderValue, Method, StatusCode, Uri,
    header::{
        CONNECTION, CONTENT_LENGTH, HOST, HeaderName, TE, TRAILER, TRANSFER_ENCODING, UPGRADE,
    },
    uri::PathAndQuery,
};
use http_body_util::{BodyExt as _, Limited};
use hyper::{body::Incoming, client::conn::http1, upgrade::OnUpgrade};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::{io::copy_bidirectional, net::UnixStream, time::timeout};
use tracing::debug;

use crate::{
    error::Error,
    request::{ApiVersion, is_clean},
};

/// The first segments of the paths that may be forwarded to the engine.
const ENGINE_PATHS: [&str; 17] = [
    "auth",
    "build",
    "commit",
    "containers",
    "distribution",
    "events",
    "exec",
    "grpc",
    "images",
    "info",
    "networks",
    "plugins",
    "session",
    "system",
    "version",
    "volumes",
    "_ping",
];

/// The answer if there is no engine.
const NO_ENGINE: &str = "this is a cluster without a Docker engine behind it: swarmd serves nodes, services, tasks, \
                         secrets, configs, the swarm itself, and networks with the driver overlay, which is the one \
                         for the networks of a stack; for other networks, containers and images start an engine \
                         and give its socket to swarmd with --docker-host";

/// The answer if this socket must not reach the engine.
const FORBIDDEN: &str = "this socket only serves services, tasks, secrets, configs and networks of the cluster, and not \
                         the containers, images and volumes of this machine";

/// The error message if the configured engine socket leads back to a gateway.
pub const OWN_SOCKET: &str = "the socket that --docker-host names is not a Docker engine, but the one that swarmd itself \
                              serves";

/// Marks requests that a gateway has forwarded. A gateway uses this header to detect a forwarding loop.
const FORWARDED: HeaderName = HeaderName::from_static("skep-forwarded");

/// The version with which a path without one is forwarded. Scripts rely on fields that later versions have removed.
const UNVERSIONED: ApiVersion = ApiVersion(50);

/// The timeout for the gateway's own requests to the engine.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum size in bytes of an answer that the gateway reads itself.
const MAX_ANSWER_BYTES: usize = 16 * 1024 * 1024;

/// A Docker engine on this machine. It need not be running.
pub struct Engine {
    socket: Option<PathBuf>,
    /// The answer if there is no engine.
    absence: &'static str,
    /// Whether clients may only look at containers and images.
    pub is_read_only: bool,
    /// The newest version of the API that the engine supports, or 0 while that is not known.
    version: AtomicU32,
}

/// The reason why a request to the engine failed.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("{0}")]
    Absent(&'static str),
    #[error("the Docker engine does not answer: {0}")]
    Broken(#[from] hyper::Error),
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Absent(answer) => Self::unimplemented(answer),
            Failure::Broken(_) => Self::new(StatusCode::BAD_GATEWAY, failure.to_string()),
        }
    }
}

impl Engine {
    /// Creates a handle for the engine at this socket.
    pub fn new(socket: Option<PathBuf>) -> Self {
        Self {
            socket,
            absence: NO_ENGINE,
            is_read_only: false,
            version: AtomicU32::new(0),
        }
    }

    /// Creates a handle that refuses all requests, for clients that must not reach an engine.
    pub fn forbidden() -> Self {
        Self {
            absence: FORBIDDEN,
            ..Self::new(None)
        }
    }

    /// Creates a handle for clients that may only look.
    pub fn read_only(socket: Option<PathBuf>) -> Self {
        Self {
            is_read_only: true,
            ..Self::new(socket)
        }
    }

    /// Refuses a request that a read-only client may not make. Some GET requests read the files of a container, with
    /// its secrets, or write to its input.
    pub fn check(&self, request: &Request) -> Result<(), Error> {
        let parts: Vec<_> = request.uri().path().split('/').skip(1).collect();
        let only_looks = matches!(
            parts[..],
            ["containers" | "images", "json"]
                | ["containers", _, "json" | "logs" | "stats"]
                | ["images", .., "json"]
        );
        // An engine decodes a path before it chooses its route.
        let is_plain = !request.uri().path().contains('%');
        match !self.is_read_only || (request.method() == Method::GET && only_looks && is_plain) {
            true => Ok(()),
            false => Err(Error::new(
                StatusCode::FORBIDDEN,
                "this socket is read-only",
            )),
        }
    }

    /// Sends a request and returns the head of the response.
    async fn send(&self, request: Request) -> Result<http::Response<Incoming>, Failure> {
        let socket = self.socket.as_ref().ok_or(Failure::Absent(self.absence))?;
        let stream = UnixStream::connect(socket).await.map_err(|error| {
            debug!(%error, socket = %socket.display(), "no docker engine");
            Failure::Absent(self.absence)
        })?;
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        tokio::spawn(async move {
            if let Err(error) = connection.with_upgrades().await {
                debug!(%error, "a connection to the docker engine ended");
            }
        });
        let response = sender.send_request(request).await?;
        let version = response
            .headers()
            .get("api-version")
            .and_then(minor_version);
        if let Some(version) = version {
            self.version.store(version, Ordering::Relaxed);
        }
        Ok(response)
    }

    /// Limits `version` to the newest API version that the engine supports. The engine would refuse a newer one.
    async fn version(&self, version: ApiVersion) -> Result<ApiVersion, Failure> {
        if self.version.load(Ordering::Relaxed) == 0 {
            self.send(request("/_ping")).await?;
        }
        match self.version.load(Ordering::Relaxed) {
            0 => Ok(version),
            newest => Ok(version.min(ApiVersion(newest))),
        }
    }

    /// Sends a GET request and returns the response body. Returns `None` if there is no engine or the request fails.
    pub async fn open(&self, path: &str) -> Option<Incoming> {
        let response = timeout(CALL_TIMEOUT, self.send(request(path))).await;
        let response = response.ok()?.ok()?;
        (response.status() == StatusCode::OK).then(|| response.into_body())
    }

    /// Sends a GET request and parses the JSON response. Returns `None` if there is no engine or the request fails.
    pub async fn get(&self, path: &str) -> Option<Value> {
        let body = Limited::new(self.open(path).await?, MAX_ANSWER_BYTES);
        let body = timeout(CALL_TIMEOUT, body.collect()).await.ok()?.ok()?;
        serde_json::from_slice(&body.to_bytes()).ok()
    }

    /// Forwards the client's request to the engine and returns the response. The engine may upgrade the connection, for
    /// example for the terminal of a container. The gateway then copies bytes in both directions.
    ///
    /// # Errors
    /// Fails if the engine does not serve such a path, if there is no engine, or if it does not answer.
    pub async fn forward(&self, mut request: Request) -> Result<Response, Error> {
        self.check(&request)?;
        let path = request.uri().path();
        let first = path.split('/').nth(1).unwrap_or_default();
        if !ENGINE_PATHS.contains(&first) || !is_clean(path) {
            return Err(Error::no_page());
        }
        let version = request.extensions().get().copied().unwrap_or(UNVERSIONED);
        let version = self.version(version).await?;
        let query = request
            .uri()
            .path_and_query()
            .map_or("", PathAndQuery::as_str);
        *request.uri_mut() = format!("/v{version}{query}")
            .parse()
            .map_err(|_| Error::no_page())?;
        let upgrade = request.headers().get(UPGRADE).cloned();
        let client = request.extensions_mut().remove::<OnUpgrade>();
        remove_hop_by_hop(request.headers_mut());
        // The length is derived from the body. A conflicting `Content-Length` header would allow request smuggling.
        request.headers_mut().remove(CONTENT_LENGTH);
        request
            .headers_mut()
            .insert(HOST, HeaderValue::from_static("docker"));
        request
            .headers_mut()
            .insert(FORWARDED, HeaderValue::from_static("1"));
        if let Some(upgrade) = &upgrade {
            switch_to(request.headers_mut(), upgrade.clone());
        }
        let mut response = self.send(request).await?;
        let upgrade = response.headers().get(UPGRADE).cloned().or(upgrade);
        remove_hop_by_hop(response.headers_mut());
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            let Some((client, upgrade)) = client.zip(upgrade) else {
                let message = "the Docker engine changed the protocol without being asked";
                return Err(Error::new(StatusCode::BAD_GATEWAY, message));
            };
            switch_to(response.headers_mut(), upgrade);
            tokio::spawn(connect(client, hyper::upgrade::on(&mut response)));
        }
        Ok(response.map(Body::new))
    }
}

/// Whether a gateway has sent this request.
pub fn is_forwarded(headers: &HeaderMap) -> bool {
    headers.contains_key(&FORWARDED)
}

/// Copies bytes between the client and the engine until both have finished.
async fn connect(client: OnUpgrade, engine: OnUpgrade) {
    let (client, engine) = match tokio::try_join!(client, engine) {
        Ok(both) => both,
        Err(error) => return debug!(%error, "a connection could not change its protocol"),
    };
    let copied = copy_bidirectional(&mut TokioIo::new(client), &mut TokioIo::new(engine)).await;
    if let Err(error) = copied {
        debug!(%error, "a connection to a container broke");
    }
}

/// Creates a GET request of the gateway itself.
fn request(path: &str) -> Request {
    let mut request = Request::new(Body::from(Bytes::new()));
    *request.method_mut() = Method::GET;
    *request.uri_mut() = path.parse().unwrap_or_else(|_| Uri::from_static("/_ping"));
    request
        .headers_mut()
        .insert(HOST, HeaderValue::from_static("docker"));
    request
        .headers_mut()
        .insert(FORWARDED, HeaderValue::from_static("1"));
    request
}

/// Returns 41 for `1.41`.
fn minor_version(version: &HeaderValue) -> Option<u32> {
    version.to_str().ok()?.strip_prefix("1.")?.parse().ok()
}

/// Sets the headers that request or confirm a protocol upgrade.
fn switch_to(headers: &mut HeaderMap, protocol: HeaderValue) {
    headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(UPGRADE, protocol);
}

/// Removes the hop-by-hop headers (RFC 9110, section 7.6.1).
fn remove_hop_by_hop(headers: &mut HeaderMap) {
    let named: Vec<_> = headers
        .get_all(CONNECTION)
        .iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','))
        .filter_map(|name| name.trim().parse::<HeaderName>().ok())
        .collect();
    let fixed = [CONNECTION, TE, TRAILER, TRANSFER_ENCODING, UPGRADE];
    let legacy = ["keep-alive", "proxy-connection"].map(HeaderName::from_static);
    for name in named.into_iter().chain(fixed).chain(legacy) {
        headers.remove(name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_of_the_connection_are_not_forwarded() {
        let mut headers = HeaderMap::new();
        for (name, value) in [
            ("connection", "close, X-Secret"),
            ("x-secret", "1"),
            ("transfer-encoding", "chunked"),
            ("x-registry-auth", "abc"),
        ] {
            headers.insert(name, HeaderValue::from_static(value));
        }
        remove_hop_by_hop(&mut headers);
        assert_eq!(headers.len(), 1);
        assert!(headers.contains_key("x-registry-auth"));
    }
}
