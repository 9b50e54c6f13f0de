//! Routes requests to their handlers, and holds the state that they share.

use std::{net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};

use axum::{
    body::Body,
    extract::Request,
    response::{IntoResponse as _, Response},
};
use http::{
    HeaderMap, HeaderName, HeaderValue, Method, StatusCode,
    header::{CACHE_CONTROL, CONTENT_TYPE, COOKIE, SET_COOKIE},
};
use http_body_util::{BodyExt as _, Limited};
use percent_encoding::percent_decode_str;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use skep_client::Client;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::timeout,
};
use tracing::debug;

use crate::{
    applications::Applications,
    assets, change,
    connection::{self, Connection},
    details,
    doctor::Doctor,
    error::{Error, text},
    guard, last_hour,
    logins::{Keys, Logins, Rights},
    logs,
    mirror::Mirror,
    operations::Operations,
    outage, revisions, stack_change, stream,
    usage::Usage,
    volumes::Volumes,
};

/// The maximum number of connected browsers, and the maximum number of log streams.
const MAX_STREAMS: usize = 64;

/// The maximum size of a request's body in bytes. It contains a change of a service.
const MAX_BODY_BYTES: usize = 64 * 1024;

/// The time limit for a request until its response begins.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The header with the key of a session. Other web sites cannot set it.
const KEY: HeaderName = HeaderName::from_static("skep-key");

/// The answer to a request without a session.
const NO_SESSION: &str =
    "You are not logged in. Run `swarmctl web` and open the link that it prints.";

/// Headers of every response. Scripts, styles and data come only from this server, and no other site can show the page
/// in a frame.
const HEADERS: [(&str, &str); 5] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; base-uri \
         'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "no-referrer"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
];

/// The configuration of the page that a manager serves.
#[derive(Clone, Debug)]
pub struct Config {
    /// The control socket of the manager on this node.
    pub control_socket: PathBuf,
    /// The address that the page is served at.
    pub addr: SocketAddr,
}

/// The web page. Clones share everything.
#[derive(Clone)]
pub struct Web {
    shared: Arc<Shared>,
}

struct Shared {
    addr: SocketAddr,
    reading: Sessions,
    changing: Sessions,
    logins: Arc<Logins>,
    mirror: Arc<Mirror>,
    operations: Operations,
    /// The name in the locks and histories of stacks.
    user: String,
    streams: Arc<Semaphore>,
}

/// The connection and the answers that all sessions with the same rights share.
struct Sessions {
    connection: Connection,
    applications: Applications,
    doctor: Doctor,
    usage: Usage,
    volumes: Volumes,
}

impl Sessions {
    fn new(connection: Connection) -> Self {
        Self {
            connection,
            applications: Applications::default(),
            doctor: Doctor::default(),
            usage: Usage::default(),
            volumes: Volumes::default(),
        }
    }
}

#[derive(Deserialize)]
struct Login {
    token: String,
}

#[derive(Serialize)]
struct Session {
    key: String,
}

#[derive(Serialize)]
struct Whoami {
    may_change: bool,
}

impl Web {
    /// Creates the page. It connects to the manager when the first browser comes.
    pub fn new(config: Config) -> Self {
        let reading = Connection::local(config.control_socket.clone(), true);
        let changing = Connection::local(config.control_socket, false);
        Self::with(config.addr, connection::NAME.to_owned(), reading, changing)
    }

    /// Creates a page that is served at `addr`, and reaches the cluster through the `client` of `user`.
    pub fn carried(addr: SocketAddr, client: &Client, user: &str) -> Self {
        let connection = || Connection::Carried(client.clone());
        let user = format!("{user} ({})", connection::NAME);
        Self::with(addr, user, connection(), connection())
    }

    fn with(addr: SocketAddr, user: String, reading: Connection, changing: Connection) -> Self {
        let shared = Shared {
            addr,
            reading: Sessions::new(reading),
            changing: Sessions::new(changing),
            logins: Arc::default(),
            mirror: Mirror::new(),
            operations: Operations::default(),
            user,
            streams: Arc::new(Semaphore::new(MAX_STREAMS)),
        };
        Self {
            shared: Arc::new(shared),
        }
    }

    /// Creates a link that opens the page. It is good for one login within five minutes.
    pub fn login_url(&self, is_read_only: bool) -> String {
        let rights = match is_read_only {
            true => Rights::Read,
            false => Rights::Change,
        };
        let mut addr = self.shared.addr;
        if addr.ip().is_unspecified() {
            addr.set_ip(match addr {
                SocketAddr::V4(_) => std::net::Ipv4Addr::LOCALHOST.into(),
                SocketAddr::V6(_) => std::net::Ipv6Addr::LOCALHOST.into(),
            });
        }
        // Browsers do not send the part after `#`, so the token gets into no log.
        let token = self.shared.logins.create_login(rights);
        format!("http://{addr}/#login={token}")
    }

    /// Returns the stacks whose rollback or restart has not ended.
    pub fn changing_stacks(&self) -> Vec<String> {
        self.shared.operations.running()
    }

    /// Keeps the page up to date while there are browsers. Never returns.
    pub(crate) async fn follow(&self) {
        self.shared
            .mirror
            .run(&self.shared.reading.connection)
            .await;
    }

    /// Answers a request.
    pub async fn answer(&self, request: Request) -> Response {
        let (method, path) = (request.method().clone(), request.uri().path().to_owned());
        let answer = match guard::check(&method, request.headers()) {
            Ok(()) => timeout(TIMEOUT, Box::pin(self.route(&path, request))).await,
            Err(refusal) => Ok(Err(Error::new(StatusCode::FORBIDDEN, refusal))),
        };
        let late = || Error::new(StatusCode::GATEWAY_TIMEOUT, "The managers did not answer.");
        let mut response = answer
            .unwrap_or_else(|_| Err(late()))
            .unwrap_or_else(Error::into_response);
        debug!(%method, path, status = response.status().as_u16(), "request of the web page answered");
        let headers = response.headers_mut();
        for (name, value) in HEADERS {
            headers.insert(name, HeaderValue::from_static(value));
        }
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        response
    }

    async fn route(&self, path: &str, request: Request) -> Result<Response, Error> {
        let Some(call) = path.strip_prefix("/api/") else {
            let file = assets::find(path).filter(|_| request.method() == Method::GET);
            return file.ok_or_else(|| Error::new(StatusCode::NOT_FOUND, "There is no such page."));
        };
        if (request.method(), call) == (&Method::POST, "login") {
            return self.log_in(read(request).await?);
        }
        let shared = &self.shared;
        let keys = self.keys(request.headers());
        let session = keys.and_then(|keys| Some((shared.logins.rights(&keys)?, keys)));
        let (rights, keys) =
            session.ok_or_else(|| Error::new(StatusCode::UNAUTHORIZED, NO_SESSION))?;
        let sessions = match rights {
            Rights::Change => &shared.changing,
            Rights::Read if is_for_readers(request.method(), call) => &shared.reading,
            Rights::Read => {
                let refusal = "This login is read-only.";
                return Err(Error::new(StatusCode::FORBIDDEN, refusal));
            }
        };
        let connection = &sessions.connection;
        match (request.method(), call) {
            (&Method::GET, "whoami") => json(&Whoami {
                may_change: rights == Rights::Change,
            }),
            (&Method::GET, "events") => {
                let logins = shared.logins.clone();
                Ok(stream::events(&shared.mirror, logins, keys, self.slot()?))
            }
            (&Method::GET, call) if call.starts_with("services/") => {
                let id = call.trim_start_matches("services/").to_owned();
                json(&details::read(connection.client().await?, id).await?)
            }
            (method @ (&Method::GET | &Method::POST), "doctor") => {
                let is_new = method == Method::POST;
                json(&*sessions.doctor.report(connection, is_new).await?)
            }
            (method @ (&Method::GET | &Method::POST), "volumes") => {
                let is_new = method == Method::POST;
                json(&*sessions.volumes.list(connection, is_new).await?)
            }
            (&Method::GET, call) if call.starts_with("usage/services/") => {
                let ids = call.trim_start_matches("usage/services/");
                json(&sessions.usage.services(connection, ids).await?)
            }
            (&Method::GET, call) if call.starts_with("usage/nodes/") => {
                let id = call.trim_start_matches("usage/nodes/");
                json(&sessions.usage.node(connection, id).await?)
            }
            (&Method::GET, "usage/nodes") => json(&sessions.usage.machines(connection).await?),
            (&Method::GET, call) if call.starts_with("last-hour/") => {
                let path = call.trim_start_matches("last-hour/");
                json(&last_hour::read(connection.client().await?, path).await?)
            }
            (&Method::GET, "applications") => json(&*sessions.applications.list(connection).await?),
            (&Method::GET, call) if call.starts_with("revisions/") => {
                let stack =
                    percent_decode_str(call.trim_start_matches("revisions/")).decode_utf8_lossy();
                json(&revisions::read(connection.client().await?, &stack).await?)
            }
            (&Method::GET, call) if call.starts_with("outage/") => {
                let stack =
                    percent_decode_str(call.trim_start_matches("outage/")).decode_utf8_lossy();
                json(&outage::read(connection.client().await?, &stack).await?)
            }
            (&Method::GET, "operations") => json(&shared.operations.all()),
            (&Method::POST, "stack/plan") => {
                let change: stack_change::Request = read(request).await?;
                json(&change.plan(connection.client().await?).await?)
            }
            (&Method::POST, "stack/apply") => {
                let change: stack_change::Request = read(request).await?;
                let client = connection.client().await?;
                change.check(client).await?;
                shared
                    .operations
                    .start(client.clone(), change, shared.user.clone())?;
                Ok(text(StatusCode::OK, ""))
            }
            (&Method::POST, "logs") => {
                let wanted = read(request).await?;
                logs::follow(connection.client().await?, wanted, self.slot()?).await
            }
            (&Method::POST, "plan") => {
                let change = read(request).await?;
                json(&change::plan(connection.client().await?, change).await?)
            }
            (&Method::POST, "apply") => {
                let change = read(request).await?;
                change::apply(connection.client().await?, change).await?;
                Ok(text(StatusCode::OK, ""))
            }
            (&Method::POST, "logout") => {
                shared.logins.log_out(&keys);
                Ok(text(StatusCode::OK, ""))
            }
            _ => Err(Error::unknown_call()),
        }
    }

    fn log_in(&self, login: Login) -> Result<Response, Error> {
        let refused = || {
            Error::new(
                StatusCode::UNAUTHORIZED,
                "This link was used before, or is too old. Run `swarmctl web` for a new one.",
            )
        };
        let keys = self
            .shared
            .logins
            .log_in(&login.token)
            .ok_or_else(refused)?;
        let mut response = json(&Session { key: keys.key })?;
        let cookie = format!(
            "{}={}; Path=/; HttpOnly; SameSite=Strict",
            self.cookie(),
            keys.cookie
        );
        if let Ok(cookie) = HeaderValue::from_str(&cookie) {
            response.headers_mut().insert(SET_COOKIE, cookie);
        }
        Ok(response)
    }

    /// Returns the name of the cookie. The name contains the port, because browsers share cookies between all ports of
    /// a host.
    fn cookie(&self) -> String {
        format!("skep-{}", self.shared.addr.port())
    }

    fn keys(&self, headers: &HeaderMap) -> Option<Keys> {
        let name = self.cookie();
        let cookies = headers.get_all(COOKIE).iter();
        let cookies = cookies.filter_map(|cookies| cookies.to_str().ok());
        let mut pairs = cookies.flat_map(|cookies| cookies.split(';'));
        let cookie = pairs.find_map(|pair| {
            let (found, value) = pair.trim().split_once('=')?;
            (found == name).then_some(value)
        })?;
        Some(Keys {
            cookie: cookie.to_owned(),
            key: headers.get(KEY)?.to_str().ok()?.to_owned(),
        })
    }

    fn slot(&self) -> Result<OwnedSemaphorePermit, Error> {
        let slot = self.shared.streams.clone().try_acquire_owned();
        let full = "Too many dashboard tabs are open. Close some of them.";
        slot.map_err(|_| Error::new(StatusCode::SERVICE_UNAVAILABLE, full))
    }
}

/// Whether a read-only session may make a call. With a carried connection, nothing else limits such a session.
fn is_for_readers(method: &Method, call: &str) -> bool {
    match call {
        // The doctor reads the settings of the cluster, and connects to nodes.
        "doctor" => false,
        "logs" | "logout" | "plan" | "stack/plan" | "volumes" => true,
        _ => method == Method::GET,
    }
}

async fn read<T: DeserializeOwned>(request: Request) -> Result<T, Error> {
    let refused = |error: String| Error::new(StatusCode::BAD_REQUEST, error);
    let body = Limited::new(request.into_body(), MAX_BODY_BYTES);
    let body = body
        .collect()
        .await
        .map_err(|error| refused(error.to_string()))?;
    serde_json::from_slice(&body.to_bytes()).map_err(|error| refused(error.to_string()))
}

fn json(value: &impl Serialize) -> Result<Response, Error> {
    let body = serde_json::to_vec(value)
        .map_err(|error| Error::new(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
    let mut response = Response::new(Body::from(body));
    let kind = HeaderValue::from_static("application/json");
    response.headers_mut().insert(CONTENT_TYPE, kind);
    Ok(response)
}

#[cfg(test)]
mod tests;
