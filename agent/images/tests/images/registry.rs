//! A registry on the loopback address, with the faults that real ones have.

use std::{
    collections::HashMap,
    convert::Infallible,
    sync::{Arc, Mutex},
};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt as _, Full};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
};

use crate::archive::{TestImage, hex, sha256};

/// The authentication that the registry requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Login {
    None,
    Basic,
    /// A token from the path `/token`, for a password or a refresh token.
    Token,
}

#[derive(Default)]
struct State {
    blobs: HashMap<String, Vec<u8>>,
    manifests: HashMap<String, Vec<u8>>,
    requests: Vec<String>,
    /// Connections end after this number of bytes of a layer.
    breaks_after: Option<usize>,
    ignores_ranges: bool,
    /// The number of requests that are answered before tokens expire.
    expires_after: Option<usize>,
    token: usize,
    /// The address that requests for blobs are redirected to.
    storage: Option<String>,
    /// The number of requests with credentials.
    logins: usize,
}

pub(crate) struct Registry {
    pub(crate) host: String,
    state: Arc<Mutex<State>>,
    server: tokio::task::JoinHandle<()>,
}

impl Drop for Registry {
    fn drop(&mut self) {
        self.server.abort();
    }
}

impl Registry {
    pub(crate) async fn start(login: Login) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let host = listener.local_addr().unwrap().to_string();
        let state = Arc::new(Mutex::new(State::default()));
        let (shared, address) = (Arc::clone(&state), host.clone());
        let server = tokio::spawn(async move {
            // Dropping this ends all connections.
            let mut connections = tokio::task::JoinSet::new();
            while let Ok((connection, _)) = listener.accept().await {
                let (state, address) = (Arc::clone(&shared), address.clone());
                connections.spawn(async move {
                    let answer = service_fn(|request| answer(request, &state, &address, login));
                    let limit = state.lock().unwrap().breaks_after;
                    match limit {
                        None => drop(
                            http1::Builder::new()
                                .serve_connection(TokioIo::new(connection), answer)
                                .await,
                        ),
                        Some(limit) => {
                            // The answers go through a pipe that breaks.
                            let (ours, theirs) = tokio::io::duplex(1 << 16);
                            let cut = cut(connection, theirs, limit);
                            let serve =
                                http1::Builder::new().serve_connection(TokioIo::new(ours), answer);
                            tokio::select! { _ = cut => {}, _ = serve => {} }
                        }
                    }
                });
            }
        });
        Self {
            host,
            state,
            server,
        }
    }

    /// Stores an image under a tag. Returns its reference.
    pub(crate) fn push(&self, name: &str, image: &TestImage) -> String {
        let mut state = self.state.lock().unwrap();
        for blob in image.layers.iter().chain([&image.config]) {
            state.blobs.insert(sha256(blob), blob.clone());
        }
        state
            .manifests
            .insert(sha256(&image.manifest), image.manifest.clone());
        let tag = name
            .rsplit_once(':')
            .map_or("latest", |(_, tag)| tag)
            .to_owned();
        state.manifests.insert(tag, image.manifest.clone());
        format!("{}/{name}", self.host)
    }

    /// Redirects requests for blobs to another server, which redirects them once more within itself.
    pub(crate) fn store_blobs_in(&self, storage: &Self) {
        self.state.lock().unwrap().storage = Some(format!("http://{}/again", storage.host));
    }

    /// Returns the number of requests that had credentials.
    pub(crate) fn logins(&self) -> usize {
        self.state.lock().unwrap().logins
    }

    pub(crate) fn set_manifest(&self, version: &str, manifest: &[u8]) {
        let manifests = &mut self.state.lock().unwrap().manifests;
        for version in [sha256(manifest), version.to_owned()] {
            manifests.insert(version, manifest.to_vec());
        }
    }

    pub(crate) fn set_blob(&self, digest: &str, content: &[u8]) {
        self.state
            .lock()
            .unwrap()
            .blobs
            .insert(digest.to_owned(), content.to_vec());
    }

    pub(crate) fn break_after(&self, bytes: Option<usize>) {
        self.state.lock().unwrap().breaks_after = bytes;
    }

    pub(crate) fn ignore_ranges(&self) {
        self.state.lock().unwrap().ignores_ranges = true;
    }

    pub(crate) fn expire_tokens_after(&self, requests: usize) {
        self.state.lock().unwrap().expires_after = Some(requests);
    }

    /// Returns the number of downloads of manifests.
    pub(crate) fn manifest_downloads(&self) -> usize {
        let requests = &self.state.lock().unwrap().requests;
        requests
            .iter()
            .filter(|it| it.starts_with("GET") && it.contains("/manifests/"))
            .count()
    }

    /// Returns the number of requests for this content, and forgets all requests.
    pub(crate) fn take_requests(&self, content: &[u8]) -> usize {
        let requests = std::mem::take(&mut self.state.lock().unwrap().requests);
        requests
            .iter()
            .filter(|path| path.contains(&hex(content)))
            .count()
    }
}

/// Forwards bytes. Closes the connection after sending `limit` bytes to the client.
async fn cut(connection: TcpStream, pipe: tokio::io::DuplexStream, mut limit: usize) {
    let (mut from_client, mut to_client) = connection.into_split();
    let (mut from_server, mut to_server) = tokio::io::split(pipe);
    let requests = tokio::io::copy(&mut from_client, &mut to_server);
    let answers = async {
        let mut buffer = [0; 1024];
        while let Ok(count @ 1..) = from_server.read(&mut buffer).await {
            let passed = count.min(limit);
            if to_client.write_all(&buffer[..passed]).await.is_err() || passed < count {
                break;
            }
            limit -= passed;
        }
    };
    tokio::select! { _ = requests => {}, () = answers => {} }
}

type Answer = Response<Full<Bytes>>;

fn reply(status: StatusCode, body: impl Into<Bytes>) -> Answer {
    let mut answer = Response::new(Full::new(body.into()));
    *answer.status_mut() = status;
    answer
}

async fn answer(
    request: Request<Incoming>,
    state: &Mutex<State>,
    host: &str,
    login: Login,
) -> Result<Answer, Infallible> {
    let (parts, body) = request.into_parts();
    let path = parts.uri.path().to_owned();
    let authorization = parts.headers.get(header::AUTHORIZATION);
    let authorization = authorization.map_or("", |value| value.to_str().unwrap());
    let password = format!("Basic {}", BASE64_STANDARD.encode("user:secret"));
    state.lock().unwrap().logins += usize::from(!authorization.is_empty());
    if path == "/token" {
        let form = body.collect().await.unwrap().to_bytes();
        let form = String::from_utf8_lossy(&form);
        let is_known = match parts.method {
            Method::POST => {
                form.contains("refresh_token=refresh") && form.contains("repository%3Aapp%3Apull")
            }
            _ => {
                authorization == password
                    && parts
                        .uri
                        .query()
                        .unwrap()
                        .contains("repository%3Aapp%3Apull")
            }
        };
        if !is_known {
            return Ok(reply(StatusCode::UNAUTHORIZED, "{}"));
        }
        let mut state = state.lock().unwrap();
        state.token += 1;
        return Ok(reply(
            StatusCode::OK,
            format!(r#"{{"token":"t{}"}}"#, state.token),
        ));
    }
    let mut state = state.lock().unwrap();
    state.requests.push(format!("{} {path}", parts.method));
    if let Some(left) = &mut state.expires_after {
        if *left == 0 {
            state.token += 1;
            state.expires_after = None;
        } else {
            *left -= 1;
        }
    }
    let (is_allowed, challenge) = match login {
        Login::None => (true, String::new()),
        Login::Basic => (authorization == password, "Basic realm=\"test\"".to_owned()),
        Login::Token => (
            authorization == format!("Bearer t{}", state.token),
            format!(
                "Bearer realm=\"http://{host}/token\",service=\"test\",scope=\"repository:app:pull\""
            ),
        ),
    };
    if !is_allowed {
        let body = r#"{"errors":[{"code":"UNAUTHORIZED","message":"authentication required"}]}"#;
        let mut answer = reply(StatusCode::UNAUTHORIZED, body);
        let challenge = HeaderValue::from_str(&challenge).unwrap();
        answer
            .headers_mut()
            .insert(header::WWW_AUTHENTICATE, challenge);
        return Ok(answer);
    }
    let storage = state.storage.as_ref().filter(|_| path.contains("/blobs/"));
    let elsewhere = storage.map(|storage| format!("{storage}{path}"));
    if let Some(location) = elsewhere.as_deref().or(path.strip_prefix("/again")) {
        let mut answer = reply(StatusCode::TEMPORARY_REDIRECT, "");
        answer
            .headers_mut()
            .insert(header::LOCATION, location.parse().unwrap());
        return Ok(answer);
    }
    let (kind, version) = path.rsplit_once('/').unwrap();
    let found = match kind.ends_with("/manifests") {
        true => state.manifests.get(version),
        false => state.blobs.get(version),
    };
    let Some(content) = found else {
        let body = r#"{"errors":[{"code":"MANIFEST_UNKNOWN","message":"manifest unknown"}]}"#;
        return Ok(reply(StatusCode::NOT_FOUND, body));
    };
    let range = parts
        .headers
        .get(header::RANGE)
        .filter(|_| !state.ignores_ranges);
    let Some(range) = range else {
        let mut answer = reply(StatusCode::OK, content.clone());
        let digest = sha256(content).parse().unwrap();
        answer.headers_mut().insert("docker-content-digest", digest);
        return Ok(answer);
    };
    let start = range.to_str().unwrap().strip_prefix("bytes=").unwrap();
    let start: usize = start.trim_end_matches('-').parse().unwrap();
    let mut answer = reply(StatusCode::PARTIAL_CONTENT, content[start..].to_vec());
    let range = format!("bytes {start}-{}/{}", content.len() - 1, content.len());
    answer.headers_mut().insert(
        header::CONTENT_RANGE,
        HeaderValue::from_str(&range).unwrap(),
    );
    Ok(answer)
}
