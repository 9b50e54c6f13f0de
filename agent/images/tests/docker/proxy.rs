//! A proxy in front of the stock registry. It counts requests, and behaves as other registries do.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    sync::{Arc, Mutex},
};

use bytes::Bytes;
use http::{HeaderMap, Method, Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use rustls::ServerConfig;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpListener,
    task::JoinSet,
};
use tokio_rustls::TlsAcceptor;

use crate::{
    archive::sha256,
    lab::{REGISTRY, media_type},
};

/// A request to a registry.
pub(crate) struct Call {
    pub(crate) method: Method,
    pub(crate) path: String,
    /// The query and the body.
    pub(crate) parameters: String,
    pub(crate) headers: HeaderMap,
    /// The number of earlier requests of this type.
    pub(crate) earlier: usize,
    /// Whether the client has pulled the image before.
    pub(crate) is_later: bool,
}

impl Call {
    pub(crate) fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", |it| it.to_str().unwrap())
    }

    pub(crate) fn is(&self, part: &str) -> bool {
        self.path.contains(&format!("/{part}"))
    }
}

pub(crate) type Answer = Response<Bytes>;

pub(crate) enum Reaction {
    Forward,
    /// Forwards the request and changes the answer.
    Change(fn(&mut Answer)),
    Answer(Answer),
    Silence,
}

pub(crate) type Behaviour = Arc<dyn Fn(&mut Call) -> Reaction + Send + Sync>;

pub(crate) fn reply(status: u16, headers: &[(&str, &str)], body: impl Into<Bytes>) -> Reaction {
    let answer = Response::builder().status(status);
    let answer = headers
        .iter()
        .fold(answer, |it, (name, value)| it.header(*name, *value));
    Reaction::Answer(answer.body(body.into()).unwrap())
}

/// The number of requests of each type, such as `GET manifests`.
pub(crate) type Requests = BTreeMap<String, usize>;

pub(crate) struct Proxy {
    pub(crate) behaviour: Behaviour,
    /// The manifests that the stock registry has refused, by tag or digest.
    pub(crate) manifests: BTreeMap<String, Vec<u8>>,
    pub(crate) http: reqwest::Client,
    /// For each client: its requests, and whether it has pulled the image before. A request that the engine has
    /// cancelled can arrive while the store pulls.
    pub(crate) state: Mutex<[(Requests, bool); 2]>,
}

#[derive(Clone, Copy)]
pub(crate) enum Puller {
    Engine,
    Store,
}

impl Proxy {
    /// Returns a client's requests since the last call.
    pub(crate) fn restart(&self, puller: Puller, is_later: bool) -> Requests {
        let state = &mut self.state.lock().unwrap()[puller as usize];
        std::mem::replace(state, (Requests::new(), is_later)).0
    }

    pub(crate) async fn serve(self: Arc<Self>, listener: TcpListener, tls: Option<ServerConfig>) {
        let tls = tls.map(|config| TlsAcceptor::from(Arc::new(config)));
        let mut connections = JoinSet::new();
        while let Ok((connection, _)) = listener.accept().await {
            let (proxy, tls) = (Arc::clone(&self), tls.clone());
            connections.spawn(async move {
                let Some(tls) = tls else {
                    return proxy.talk(connection).await;
                };
                if let Ok(connection) = tls.accept(connection).await {
                    proxy.talk(connection).await;
                }
            });
        }
    }

    async fn talk(&self, connection: impl AsyncRead + AsyncWrite + Unpin) {
        let service = service_fn(|request| async {
            // `map_frame` hides the length, so that a body can be shorter than its header says.
            let body = |bytes| Full::new(bytes).map_frame(|frame| frame);
            Ok::<_, Infallible>(self.answer(request).await.map(body))
        });
        let served = http1::Builder::new().serve_connection(TokioIo::new(connection), service);
        // Clients also try TLS on ports without it.
        let _ = served.await;
    }

    async fn answer(&self, request: Request<Incoming>) -> Answer {
        let (parts, body) = request.into_parts();
        let body = body.collect().await.unwrap().to_bytes();
        let query = parts.uri.query().unwrap_or_default();
        let mut call = Call {
            method: parts.method,
            path: parts.uri.path().to_owned(),
            parameters: format!("{query}{}", String::from_utf8_lossy(&body)),
            headers: parts.headers,
            earlier: 0,
            is_later: false,
        };
        let kind = ["manifests", "blobs", "token"]
            .into_iter()
            .find(|it| call.is(it));
        let kind = format!("{} {}", call.method, kind.unwrap_or("/v2/"));
        {
            let is_store = call.header("user-agent").starts_with("skep/");
            let puller = if is_store {
                Puller::Store
            } else {
                Puller::Engine
            };
            let (requests, is_later) = &mut self.state.lock().unwrap()[puller as usize];
            let count = requests.entry(kind).or_default();
            (call.earlier, call.is_later) = (*count, *is_later);
            *count += 1;
        }
        match (self.behaviour)(&mut call) {
            Reaction::Forward => self.forward(call).await,
            Reaction::Change(change) => {
                let mut answer = self.forward(call).await;
                change(&mut answer);
                answer
            }
            Reaction::Answer(answer) => answer,
            Reaction::Silence => std::future::pending().await,
        }
    }

    async fn forward(&self, call: Call) -> Answer {
        let version = call.path.split_once("/manifests/").map(|it| it.1);
        if let Some(manifest) = version.and_then(|version| self.manifests.get(version)) {
            let answer = Response::builder()
                .header("content-type", media_type(manifest))
                .header("content-length", manifest.len())
                .header("docker-content-digest", sha256(manifest));
            return answer.body(manifest.clone().into()).unwrap();
        }
        let url = format!("http://{REGISTRY}{}", call.path);
        let request = self.http.request(call.method, url).headers(call.headers);
        let received = request.send().await.unwrap();
        let (status, headers) = (received.status(), received.headers().clone());
        let mut answer = Response::new(received.bytes().await.unwrap());
        (*answer.status_mut(), *answer.headers_mut()) = (status, headers);
        answer
    }
}
