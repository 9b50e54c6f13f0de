//! Requests pages through the proxy, as a visitor without a password does.

use std::{
    error::Error as _,
    io::{self, ErrorKind},
    iter,
    net::SocketAddr,
    time::Duration,
};

use http::header::{HOST, LOCATION, SET_COOKIE};
use reqwest::{Client, Response, redirect::Policy};
use skep_model::reachability::{LOADED_LABELS, NO_ROUTE, TIMEOUT, UNUSED_HOST, USER_AGENT};
use tokio::time::timeout;

use super::targets::Request;

/// The time in which the proxy must give an answer of its own.
const PROXY_TIMEOUT: Duration = Duration::from_secs(5);
/// The limits for reading a body. Only a connection with a complete answer can be used again.
const BODY_TIMEOUT: Duration = Duration::from_millis(200);
const MAX_BODY: usize = 256 << 10;

/// The answers that Traefik writes itself.
const PROXY_ERRORS: [(u16, &str); 6] = [
    (500, "Internal Server Error"),
    (500, ""),
    (502, "Bad Gateway"),
    (503, "no available server\n"),
    (503, "Service Unavailable\n"),
    (504, "Gateway Timeout"),
];

/// The result of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Visit {
    NoProxy,
    NoRoute,
    /// An error with this status, which looks like the proxy's own.
    ProxyError(u16),
    Timeout,
    /// A redirect to the same page.
    Loop,
    Answer(u16),
}

/// The way to the proxy, for one round of checks.
pub(super) enum Visitor {
    Connected {
        client: Client,
        origin: String,
        /// The digest of the labels that the proxy has loaded. The file of an older manager has none.
        labels: Option<String>,
    },
    /// No node accepts connections for the proxy.
    Refused,
    /// The port is not the proxy's yet, or a setting of an admin hides the proxy's answers.
    Absent,
}

impl Visitor {
    /// Finds the first entrance at which the proxy answers. All requests share the connections for `server_name`.
    pub async fn connect(entrances: &[SocketAddr], server_name: &str) -> Self {
        let mut outcome = if entrances.is_empty() {
            Self::Absent
        } else {
            Self::Refused
        };
        for entrance in entrances {
            let Some(client) = client(*entrance, server_name) else {
                return Self::Absent;
            };
            let origin = format!("https://{server_name}:{}", entrance.port());
            match client
                .get(&origin)
                .header(HOST, UNUSED_HOST)
                .timeout(PROXY_TIMEOUT)
                .send()
                .await
            {
                Ok(response) if response.status() == NO_ROUTE => {
                    let labels = response.headers().get(LOADED_LABELS);
                    let labels = labels.and_then(|value| Some(value.to_str().ok()?.to_owned()));
                    return Self::Connected {
                        client,
                        origin,
                        labels,
                    };
                }
                Err(error) if error.is_timeout() || is_refusal(&error) => {}
                // Another server has the port. It may well close the connection for a name that it does not know.
                _ => outcome = Self::Absent,
            }
        }
        outcome
    }

    pub fn labels(&self) -> Option<&str> {
        match self {
            Self::Connected { labels, .. } => labels.as_deref(),
            Self::Refused | Self::Absent => None,
        }
    }

    pub async fn visit(&self, request: &Request) -> Option<Visit> {
        let (client, origin) = match self {
            Self::Connected { client, origin, .. } => (client, origin),
            Self::Refused => return Some(Visit::NoProxy),
            Self::Absent => return None,
        };
        match client
            .get(format!("{origin}{}", request.path))
            .header(HOST, &request.host)
            .send()
            .await
        {
            Ok(response) => Some(read(request, response).await),
            Err(error) if error.is_timeout() => Some(Visit::Timeout),
            // The proxy is being replaced, or has closed an idle connection. The next round tells more.
            Err(_) => None,
        }
    }
}

fn is_refusal(error: &reqwest::Error) -> bool {
    let causes = iter::successors(error.source(), |cause| (*cause).source());
    let mut kinds = causes
        .filter_map(|cause| cause.downcast_ref::<io::Error>())
        .map(io::Error::kind);
    kinds.any(|kind| {
        matches!(
            kind,
            ErrorKind::ConnectionRefused
                | ErrorKind::HostUnreachable
                | ErrorKind::NetworkUnreachable
        )
    })
}

/// The client accepts any certificate, because it sends no secret. The doctor checks certificates by their records.
fn client(entrance: SocketAddr, server_name: &str) -> Option<Client> {
    let builder = Client::builder()
        .tls_backend_preconfigured(skep_security::unverified_http_client().ok()?)
        .resolve(server_name, entrance)
        .no_proxy()
        .redirect(Policy::none())
        .user_agent(USER_AGENT)
        .timeout(TIMEOUT);
    builder.build().ok()
}

async fn read(request: &Request, mut response: Response) -> Visit {
    let (status, headers) = (response.status().as_u16(), response.headers());
    // A page may redirect to itself once, to set a cookie.
    let location = headers
        .get(LOCATION)
        .filter(|_| !headers.contains_key(SET_COOKIE));
    let location = location
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default()
        .to_owned();
    let mut body = Vec::new();
    let rest = async {
        while body.len() < MAX_BODY
            && let Ok(Some(chunk)) = response.chunk().await
        {
            body.extend(chunk);
        }
    };
    let _ = timeout(BODY_TIMEOUT, rest).await;
    classify(request, status, &location, &body)
}

pub(super) fn classify(request: &Request, status: u16, location: &str, body: &[u8]) -> Visit {
    let page = format!("{}{}", request.host, request.path);
    let target = location
        .strip_prefix("https://")
        .or(location.strip_prefix("http://"));
    match status {
        NO_ROUTE if body.is_empty() => Visit::NoRoute,
        300..400 if location == request.path || target == Some(&page) => Visit::Loop,
        _ if PROXY_ERRORS
            .iter()
            .any(|(own, text)| *own == status && text.as_bytes() == body) =>
        {
            Visit::ProxyError(status)
        }
        _ => Visit::Answer(status),
    }
}
