//! Lets the clients of a socket with limits use `swarmctl exec`, `cp`, `port-forward` and `stats`. Docker's API has no
//! such calls for tasks on other nodes, so the socket relays these few calls of the control API in the name of its clients.

use std::{convert::Infallible, sync::Arc, time::Duration};

use http::{
    HeaderValue, Method, Request, Response,
    header::{CONTENT_TYPE, TE},
};
use http_body_util::BodyExt as _;
use hyper::{body::Incoming, server::conn::http2, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use skep_client::Client;
use skep_security::{Limited, Rpc};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::Semaphore,
    time::timeout,
};
use tonic::{Status, body::Body};
use tower::ServiceExt as _;

use crate::shared::Shared;

/// The first bytes of a connection with HTTP/2.
pub const PREFACE: &[u8] = b"PRI ";

/// The number of calls of a connection at a time. One `port-forward` carries 64 connections.
const MAX_CALLS: u32 = 80;
/// The bytes that a client can send before the manager has received them.
const WINDOW_BYTES: u32 = 256 << 10;
/// The number of other answers than streams at a time. Each is in memory until its client has read it.
const MAX_LOOKUPS: usize = 32;
/// The time that a further call waits for one of them to end.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(30);
/// The size of the largest request in bytes. It names objects, and contains none.
const MAX_REQUEST_BYTES: usize = 64 << 10;

const OTHER_CALL: &str = "this socket serves swarmctl only for exec, cp, port-forward and stats; use the docker command line for the rest, or a key from `swarmctl user add`";

/// The state that all clients of a socket share.
#[derive(Clone)]
pub struct Relay {
    shared: Arc<Shared>,
    lookups: Arc<Semaphore>,
}

impl Relay {
    pub fn new(shared: Arc<Shared>) -> Self {
        let lookups = Arc::new(Semaphore::new(MAX_LOOKUPS));
        Self { shared, lookups }
    }

    /// Serves a connection until its client closes it.
    pub async fn serve(
        self,
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    ) -> hyper::Result<()> {
        let service = service_fn(move |call: Request<Incoming>| {
            let answer = Box::pin(self.clone().answer(call.map(Body::new)));
            async move { Ok::<_, Infallible>(answer.await.unwrap_or_else(Status::into_http)) }
        });
        http2::Builder::new(TokioExecutor::new())
            .max_concurrent_streams(MAX_CALLS)
            .initial_connection_window_size(WINDOW_BYTES)
            .serve_connection(TokioIo::new(stream), service)
            .await
    }

    async fn answer(self, call: Request<Body>) -> Result<Response<Body>, Status> {
        let client = self.shared.client().await;
        let client = client.map_err(|error| Status::unavailable(error.to_string()))?;
        let rpc = Rpc::find(call.uri().path()).filter(|rpc| rpc.limited == Limited::Relayed);
        let rpc = rpc.ok_or_else(|| Status::permission_denied(OTHER_CALL))?;
        // The manager limits the streams.
        if rpc.is_stream() {
            return forward(client, call).await;
        }
        let Ok(Ok(permit)) = timeout(QUEUE_TIMEOUT, self.lookups.acquire_owned()).await else {
            return Err(Status::resource_exhausted(
                "too many clients of this socket read their answers slowly; try again later",
            ));
        };
        // The body keeps the permit until the client has read it.
        let keep = move |frame| {
            let _ = &permit;
            frame
        };
        let answer = forward(
            client,
            call.map(|body| Body::new(http_body_util::Limited::new(body, MAX_REQUEST_BYTES))),
        )
        .await?;
        Ok(answer.map(|body| Body::new(body.map_frame(keep))))
    }
}

/// Forwards a call without its headers. The limits of the caller are in a header, so the client must not set any.
async fn forward(client: &Client, call: Request<Body>) -> Result<Response<Body>, Status> {
    let request = Request::builder()
        .method(Method::POST)
        .uri(call.uri().path())
        .header(CONTENT_TYPE, HeaderValue::from_static("application/grpc"))
        .header(TE, HeaderValue::from_static("trailers"))
        .body(call.into_body())
        .map_err(|error| Status::internal(error.to_string()))?;
    let answer = client.channel().oneshot(request).await;
    answer.map_err(|error| Status::unavailable(format!("the manager does not answer: {error}")))
}
