//! Serves the HTTP/2 connections of one listener. Each connection has its own task.
//!
//! tonic's server is not used, because it always sends the header `date`. HTTP/2 keeps sent headers
//! in a table, and the date changes every second. With ten thousand sessions, these tables would
//! need 80 MB after a few minutes. No gRPC client reads this header.

use std::{convert::Infallible, pin::pin, time::Duration};

use futures_util::{Stream, StreamExt as _};
use http::{Request, Response};
use hyper::{body::Incoming, server::conn::http2, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use skep_security::Activity;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    runtime::Handle,
    task::{JoinError, JoinSet},
};
use tokio_util::sync::CancellationToken;
use tonic::{body::Body, transport::server::Connected};
use tower::{Service, ServiceExt as _};
use tracing::{debug, error};

use crate::{ca::MAX_REQUEST_BYTES, logbroker::MAX_SUBSCRIPTIONS};

/// The HTTP/2 window of a connection in bytes. A stream that is not read uses up to
/// [`STREAM_WINDOW`] of it. The heartbeats of a node share the connection with its logs, and there
/// can be up to [`MAX_SUBSCRIPTIONS`] streams of logs that nobody reads.
const CONNECTION_WINDOW: u32 = 2 * (MAX_SUBSCRIPTIONS as u32) * STREAM_WINDOW;
const STREAM_WINDOW: u32 = 1024 * 1024;

/// The time without any data after which a peer gets a ping. The peer has the same time to answer
/// it.
const KEEPALIVE: Duration = Duration::from_secs(10);

/// The maximum number of open calls of an anonymous peer. A joining node makes one call after the
/// other. The second one is for a cancelled call that has not ended yet.
const ANONYMOUS_STREAMS: u32 = 2;

/// The maximum size of the request headers from an anonymous peer in bytes. gRPC clients send about
/// 300.
const ANONYMOUS_HEADERS: u32 = 4 * 1024;

/// The number of calls that a peer may cancel before this manager has begun them. Beyond it, the connection is closed. A
/// follower forwards the calls of thousands of nodes on one connection, and many of them give up together while the
/// leader is busy. Other peers get the default of the library.
const NODE_RESETS: usize = 1 << 16;
const OTHER_RESETS: usize = 20;

/// Returns the HTTP/2 settings for peers with a certificate.
fn for_nodes() -> http2::Builder<TokioExecutor> {
    let mut http = http2::Builder::new(TokioExecutor::new());
    http.timer(TokioTimer::new())
        .auto_date_header(false)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        // A manager may forward the calls of many clients on one connection.
        .max_concurrent_streams(None)
        .max_pending_accept_reset_streams(NODE_RESETS)
        .keep_alive_interval(KEEPALIVE)
        .keep_alive_timeout(KEEPALIVE);
    http
}

/// Returns the HTTP/2 settings for peers without a certificate. Such a connection needs at most
/// about 100 KiB of memory, whatever the peer does.
fn for_anonymous() -> http2::Builder<TokioExecutor> {
    let mut http = for_nodes();
    let window = MAX_REQUEST_BYTES as u32;
    http.initial_stream_window_size(window)
        .initial_connection_window_size(ANONYMOUS_STREAMS * window)
        .max_concurrent_streams(ANONYMOUS_STREAMS)
        .max_pending_accept_reset_streams(OTHER_RESETS)
        .max_header_list_size(ANONYMOUS_HEADERS)
        .max_send_buf_size(MAX_REQUEST_BYTES)
        .max_local_error_reset_streams(16);
    http
}

/// Returns the HTTP/2 settings for users with a key. One `port-forward` carries 64 connections.
pub(crate) fn for_users() -> http2::Builder<TokioExecutor> {
    let mut http = for_nodes();
    http.initial_connection_window_size(8 * STREAM_WINDOW)
        .max_concurrent_streams(128)
        .max_pending_accept_reset_streams(OTHER_RESETS)
        .max_header_list_size(ANONYMOUS_HEADERS);
    http
}

/// The way in which a connection is served.
pub(crate) enum Treatment {
    Usual,
    /// With the settings for anonymous peers. Each request has the activity in its extensions.
    Anonymous(Activity),
    /// On another runtime, whose end closes the connection.
    On(Handle),
}

/// Serves connections until `cancel` is cancelled, and then waits until all open calls have ended.
/// Dropping the future closes all connections.
///
/// The server ignores `grpc-timeout`. When that time is over, the client resets its stream, which
/// ends the call.
pub(crate) async fn serve<I, IO, S>(
    incoming: I,
    treatment: impl Fn(&mut IO) -> Treatment,
    service: S,
    cancel: CancellationToken,
) where
    I: Stream<Item = std::io::Result<IO>> + Send,
    IO: AsyncRead + AsyncWrite + Connected + Unpin + Send + 'static,
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>,
    S: Clone + Send + 'static,
    S::Future: Send,
{
    let (for_nodes, for_anonymous) = (for_nodes(), for_anonymous());
    let mut connections = JoinSet::new();
    {
        // This is dropped before the calls have ended, which closes the listener.
        let mut incoming = pin!(incoming);
        loop {
            tokio::select! {
                () = cancel.cancelled() => break,
                Some(ended) = connections.join_next() => note(ended),
                accepted = incoming.next() => match accepted {
                    Some(Ok(mut io)) => {
                        let (http, activity, runtime) = match treatment(&mut io) {
                            Treatment::Usual => (&for_nodes, None, Handle::current()),
                            Treatment::Anonymous(activity) => (&for_anonymous, Some(activity), Handle::current()),
                            Treatment::On(runtime) => (&for_nodes, None, runtime),
                        };
                        let (service, cancel) = (service.clone(), cancel.clone());
                        let connection = connection(http, io, activity, service, cancel);
                        connections.spawn_on(connection, &runtime);
                    }
                    Some(Err(error)) => debug!(%error, "cannot accept a connection"),
                    None => break,
                },
            }
        }
    }
    while let Some(ended) = connections.join_next().await {
        note(ended);
    }
}

fn note(ended: Result<(), JoinError>) {
    if let Some(error) = ended.err().filter(JoinError::is_panic) {
        error!(%error, "the task of a connection panicked");
    }
}

/// Serves one connection until it ends.
fn connection<IO, S>(
    http: &http2::Builder<TokioExecutor>,
    io: IO,
    activity: Option<Activity>,
    service: S,
    cancel: CancellationToken,
) -> impl Future<Output = ()> + Send + 'static
where
    IO: AsyncRead + AsyncWrite + Connected + Unpin + Send + 'static,
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>,
    S: Clone + Send + 'static,
    S::Future: Send,
{
    let caller = io.connect_info();
    let service = service_fn(move |request: Request<Incoming>| {
        let mut request = request.map(Body::new);
        request.extensions_mut().insert(caller.clone());
        if let Some(activity) = &activity {
            request.extensions_mut().insert(activity.clone());
        }
        service.clone().oneshot(request)
    });
    let connection = http.serve_connection(TokioIo::new(io), service);
    async move {
        let mut connection = pin!(connection);
        let ended = tokio::select! {
            ended = connection.as_mut() => ended,
            () = cancel.cancelled() => {
                connection.as_mut().graceful_shutdown();
                connection.await
            }
        };
        if let Err(error) = ended {
            debug!(
                error = &error as &dyn std::error::Error,
                "a connection ended"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::stream;
    use hyper::client::conn::http2 as client;
    use tokio::{
        net::UnixStream,
        sync::{Notify, mpsc},
        task::JoinHandle,
    };

    use super::*;

    /// Serves one connection. Each of its calls reports its beginning, and then waits for
    /// permission to continue. The returned sender is closed when no more connections are accepted.
    async fn serving(
        calls: &'static Calls,
        cancel: &CancellationToken,
    ) -> (
        client::SendRequest<Body>,
        JoinHandle<()>,
        mpsc::Sender<UnixStream>,
    ) {
        let (ours, theirs) = UnixStream::pair().unwrap();
        let (door, accepted) = mpsc::channel(1);
        door.send(ours).await.unwrap();
        let incoming = stream::unfold(accepted, async |mut accepted| {
            Some((Ok(accepted.recv().await?), accepted))
        });
        let service = tower::service_fn(async |_: Request<Body>| {
            calls.begun.notify_one();
            calls.go_on.notified().await;
            Ok(Response::new(Body::empty()))
        });
        let served = tokio::spawn(serve(
            incoming,
            |_| Treatment::Usual,
            service,
            cancel.clone(),
        ));
        let io = TokioIo::new(theirs);
        let (caller, connection) = client::handshake(TokioExecutor::new(), io).await.unwrap();
        tokio::spawn(connection);
        (caller, served, door)
    }

    struct Calls {
        begun: Notify,
        go_on: Notify,
    }

    impl Calls {
        const fn new() -> Self {
            Self {
                begun: Notify::const_new(),
                go_on: Notify::const_new(),
            }
        }
    }

    #[tokio::test]
    async fn answers_have_no_date() {
        static CALLS: Calls = Calls::new();
        CALLS.go_on.notify_one();
        let (mut caller, _served, _door) = serving(&CALLS, &CancellationToken::new()).await;
        let answer = caller.send_request(Request::new(Body::empty())).await;
        let answer = answer.unwrap();
        assert!(answer.headers().is_empty(), "{:?}", answer.headers());
    }

    #[tokio::test]
    async fn the_door_closes_at_once_and_a_call_that_is_under_way_ends() {
        static CALLS: Calls = Calls::new();
        let cancel = CancellationToken::new();
        let (mut caller, served, door) = serving(&CALLS, &cancel).await;
        let call = tokio::spawn(caller.send_request(Request::new(Body::empty())));
        CALLS.begun.notified().await;
        cancel.cancel();
        door.closed().await;
        assert!(!served.is_finished(), "a call is under way");
        CALLS.go_on.notify_one();
        call.await.unwrap().unwrap();
        served.await.unwrap();
    }

    /// Whether a connection answers a ping after 100 calls that were cancelled before the server has read them.
    async fn outlasts_cancelled_calls(http: http2::Builder<TokioExecutor>) -> bool {
        use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
        let [headers, reset, settings, ping, go_away] = [1, 3, 4, 6, 7];
        let frame = |kind, flags, stream: u32, payload: &[u8]| {
            let head = [0, 0, payload.len() as u8, kind, flags];
            [&head[..], &stream.to_be_bytes(), payload].concat()
        };
        let mut sent = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
        sent.extend(frame(settings, 0, 0, &[]));
        for stream in (1..200).step_by(2) {
            // The three bytes stand for `POST`, `http` and `/`.
            sent.extend(frame(headers, 4, stream, &[0x83, 0x86, 0x84]));
            sent.extend(frame(reset, 0, stream, &[0, 0, 0, 8]));
        }
        sent.extend(frame(ping, 0, 0, &[0; 8]));
        let (mut client, server) = tokio::io::duplex(1 << 20);
        client.write_all(&sent).await.unwrap();
        let service = service_fn(|_| std::future::pending::<Result<Response<Body>, Infallible>>());
        tokio::spawn(http.serve_connection(TokioIo::new(server), service));
        loop {
            let mut head = [0; 9];
            client.read_exact(&mut head).await.unwrap();
            if [ping, go_away].contains(&head[3]) {
                return head[3] == ping;
            }
            client
                .read_exact(&mut vec![0; head[2].into()])
                .await
                .unwrap();
        }
    }

    #[tokio::test]
    async fn cancelled_calls_of_some_nodes_do_not_close_the_connection_of_their_follower() {
        assert!(outlasts_cancelled_calls(for_nodes()).await);
        assert!(!outlasts_cancelled_calls(for_users()).await);
    }
}
