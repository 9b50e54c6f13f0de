//! The HTTP server: connections with limits for their number, size and time.

use std::{convert::Infallible, time::Duration};

use axum::{body::Body, extract::Request};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::{TcpListener, TcpStream};
use tracing::debug;

use crate::Web;

/// The maximum number of connections at a time. A browser has at most six. Others wait in the queue of the kernel.
const MAX_CONNECTIONS: usize = 256;

/// The time limit for the next request of a connection.
const HEAD_TIMEOUT: Duration = Duration::from_secs(60);

/// The maximum size of a request's head in bytes. It contains the cookies of all programs on this host.
const MAX_HEAD_BYTES: usize = 64 * 1024;

/// Serves the page. Never returns. Dropping the future closes all connections.
pub async fn serve(web: Web, listener: TcpListener) {
    let connection = |stream, _| connection(stream, web.clone());
    tokio::select! {
        () = web.follow() => {}
        _ = skep_listener::serve("web page", listener, MAX_CONNECTIONS, connection) => {}
    }
}

async fn connection(stream: TcpStream, web: Web) {
    // Changes are small and must arrive at once. If this fails, they only arrive later.
    let _ = stream.set_nodelay(true);
    let service = service_fn(move |request: Request<Incoming>| {
        let web = web.clone();
        async move { Ok::<_, Infallible>(web.answer(request.map(Body::new)).await) }
    });
    let served = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT)
        .max_buf_size(MAX_HEAD_BYTES)
        .serve_connection(TokioIo::new(stream), service);
    if let Err(error) = served.await {
        debug!(%error, "a connection of the web page ended");
    }
}
