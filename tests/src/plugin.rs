//! A secret driver for tests. It speaks Docker's plugin protocol on a Unix socket.

use std::{fs, path::Path, sync::Arc};

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::{net::UnixListener, task::AbortHandle};

/// A running driver. When it is dropped, its socket remains, as after a crash.
#[derive(Debug)]
pub struct SecretPlugin {
    serving: AbortHandle,
}

impl SecretPlugin {
    /// Starts a driver on a socket. Replaces the socket file if it exists. `answer` returns the answer to each request.
    pub fn start(socket: &Path, answer: impl Fn(Value) -> Value + Send + Sync + 'static) -> Self {
        fs::create_dir_all(socket.parent().unwrap()).unwrap();
        let _ = fs::remove_file(socket);
        let listener = UnixListener::bind(socket).unwrap();
        let serving = tokio::spawn(serve(listener, Arc::new(answer)));
        Self {
            serving: serving.abort_handle(),
        }
    }
}

impl Drop for SecretPlugin {
    fn drop(&mut self) {
        self.serving.abort();
    }
}

async fn serve(listener: UnixListener, answer: Arc<dyn Fn(Value) -> Value + Send + Sync>) {
    loop {
        let (io, _) = listener.accept().await.unwrap();
        let answer = Arc::clone(&answer);
        let service = service_fn(move |request: Request<Incoming>| {
            let answer = Arc::clone(&answer);
            async move {
                let path = request.uri().path().to_owned();
                let body = request.into_body().collect().await?.to_bytes();
                let answer = match &*path {
                    "/Plugin.Activate" => json!({ "Implements": ["secretprovider"] }),
                    "/SecretProvider.GetSecret" => answer(serde_json::from_slice(&body).unwrap()),
                    other => panic!("secret drivers have no method {other}"),
                };
                let body = Full::new(Bytes::from(answer.to_string()));
                Ok::<_, hyper::Error>(Response::new(body))
            }
        });
        tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(io), service));
    }
}
