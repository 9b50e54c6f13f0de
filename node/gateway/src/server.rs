//! The HTTP server: listeners and connections, all with limits.

use std::{
    convert::Infallible,
    pin::pin,
    sync::{Arc, Once},
    time::Duration,
};

use axum::{body::Body, extract::Request};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use skep_listener::serve_until;
use skep_security::UserStream;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite, BufReader},
    net::{TcpListener, TcpStream, UnixListener, UnixStream},
    sync::{OwnedSemaphorePermit, Semaphore},
    task::JoinSet,
    time::timeout,
};
use tokio_rustls::{TlsAcceptor, rustls::ServerConfig};
use tokio_util::sync::CancellationToken;
use tracing::{debug, error, warn};

use crate::{
    Gateway, departure::Departure, drained::Drained, peer::Peer, raw_targets::RawTargets, relay,
};

/// The maximum number of concurrent connections. Others wait in the kernel's backlog. Clients that follow logs or
/// events keep their connections open.
const MAX_CONNECTIONS: usize = 1024;

/// The time limit for the next request of a connection. Clients keep idle connections for 30 seconds. If the server
/// closed them first, it could lose a request that is on its way.
const HEAD_TIMEOUT: Duration = Duration::from_secs(120);

/// The maximum size of a request's head in bytes. Lists can have many filters.
const MAX_HEAD_BYTES: usize = 128 * 1024;

/// The timeout for a TLS handshake, and the maximum number of concurrent handshakes per port. Without this separate
/// limit, unauthenticated clients could use up the connections of all listeners.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_HANDSHAKES: usize = 64;

/// The certificates of a TLS server.
pub type TlsConfig = Arc<ServerConfig>;

/// An open socket that clients connect to.
pub enum Listener {
    /// A Unix socket. Its permissions decide who may use the cluster.
    Unix(UnixListener),
    /// A TCP port. Everybody who reaches it may use the cluster.
    Tcp(TcpListener),
    /// A TCP port with TLS. The configuration decides whether clients need a certificate.
    Tls(TcpListener, TlsConfig),
}

/// Serves the gateway on all listeners. Dropping the future closes all connections.
///
/// After `stop` is cancelled, the server closes its listeners and answers the requests that it has received. Then it
/// returns. Clients that follow logs or events can delay that for ever.
pub async fn serve(gateway: Gateway, listeners: Vec<Listener>, stop: CancellationToken) {
    let slots = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    let mut accepting = JoinSet::new();
    for listener in listeners {
        let server = Server {
            gateway: gateway.clone(),
            slots: slots.clone(),
            stop: stop.clone(),
        };
        accepting.spawn(server.accept(listener));
    }
    while let Some(ended) = accepting.join_next().await {
        if let Err(error) = ended {
            error!(%error, "a listener of the docker API has ended");
        }
    }
    stop.cancelled().await;
}

/// Serves one connection of a user, until its client closes it.
pub async fn serve_user(gateway: Gateway, stream: UserStream) {
    let (slots, stop) = (Arc::new(Semaphore::new(1)), CancellationToken::new());
    if let Ok(slot) = slots.clone().try_acquire_owned() {
        let departure = Departure::of(stream.get_ref().0);
        Server {
            gateway,
            slots,
            stop,
        }
        .connection(stream, departure, Peer(None), slot)
        .await;
    }
}

/// The state that all connections of a listener share.
#[derive(Clone)]
struct Server {
    gateway: Gateway,
    /// One permit for each connection of all listeners.
    slots: Arc<Semaphore>,
    stop: CancellationToken,
}

impl Server {
    async fn accept(self, listener: Listener) {
        const NAME: &str = "docker API";
        let (slots, stop) = (self.slots.clone(), self.stop.cancelled());
        match listener {
            Listener::Unix(listener) => {
                let connection = |stream, _, slot| self.clone().local(stream, slot);
                serve_until(NAME, listener, slots, stop, connection).await;
            }
            Listener::Tcp(listener) => {
                let connection = |stream, _, slot| {
                    let departure = Departure::of(&stream);
                    self.clone()
                        .connection(prompt(stream), departure, Peer(None), slot)
                };
                serve_until(NAME, listener, slots, stop, connection).await;
            }
            // A TLS client takes a connection slot only after its handshake.
            Listener::Tls(listener, tls) => {
                let handshakes = Arc::new(Semaphore::new(MAX_HANDSHAKES));
                let handshake = |stream, _, slot| {
                    self.clone()
                        .handshake(prompt(stream), tls.clone().into(), slot)
                };
                serve_until(NAME, listener, handshakes, stop, handshake).await;
            }
        }
    }

    /// Serves a client of a Unix socket. On one with limits, that can also be `swarmctl`.
    async fn local(self, stream: UnixStream, slot: OwnedSemaphorePermit) {
        let peer = Peer(stream.peer_cred().ok().and_then(|it| it.pid()));
        let departure = Departure::of(&stream);
        let Some(relay) = self.gateway.relay.clone() else {
            return self.connection(stream, departure, peer, slot).await;
        };
        let mut stream = BufReader::new(stream);
        let first = self
            .stop
            .run_until_cancelled(timeout(HEAD_TIMEOUT, stream.fill_buf()))
            .await;
        match first {
            Some(Ok(Ok(first))) if first.starts_with(relay::PREFACE) => {
                let served = self.stop.run_until_cancelled(relay.serve(stream));
                if let Some(Err(error)) = Box::pin(served).await {
                    debug!(%error, "a connection of swarmctl to the docker API ended");
                }
            }
            Some(Ok(Ok(_))) => self.connection(stream, departure, peer, slot).await,
            _ => {}
        }
    }

    async fn handshake(self, stream: TcpStream, tls: TlsAcceptor, handshake: OwnedSemaphorePermit) {
        let stream = match timeout(HANDSHAKE_TIMEOUT, tls.accept(stream)).await {
            Ok(Ok(stream)) => stream,
            Ok(Err(error)) => {
                // Strangers must not fill the log.
                static TOLD: Once = Once::new();
                if let Some(cause) = skep_client::pem::explain(&error.to_string()) {
                    TOLD.call_once(|| {
                        warn!(
                            cause,
                            "the certificate of a client of the docker API was refused"
                        )
                    });
                }
                return debug!(%error, "a client of the docker API failed the TLS handshake");
            }
            Err(_) => {
                return debug!("a client of the docker API was too slow in its TLS handshake");
            }
        };
        drop(handshake);
        if let Ok(slot) = self.slots.clone().acquire_owned().await {
            let departure = Departure::of(stream.get_ref().0);
            self.connection(stream, departure, Peer(None), slot).await;
        }
    }

    async fn connection(
        self,
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        departure: Departure,
        peer: Peer,
        _slot: OwnedSemaphorePermit,
    ) {
        let gateway = self.gateway;
        let service = service_fn(move |mut request: Request<Incoming>| {
            request.extensions_mut().insert(peer);
            let gateway = gateway.clone();
            let request = request.map(|body| Body::new(Drained(Body::new(body))));
            async move { Ok::<_, Infallible>(gateway.answer(request).await) }
        });
        let mut served = pin!(
            http1::Builder::new()
                .timer(TokioTimer::new())
                .header_read_timeout(HEAD_TIMEOUT)
                .max_buf_size(MAX_HEAD_BYTES)
                .half_close(true)
                .serve_connection(TokioIo::new(RawTargets::new(stream)), service)
                .with_upgrades()
        );
        let ended = tokio::select! {
            ended = served.as_mut() => ended,
            () = departure.wait() => return,
            () = self.stop.cancelled() => {
                served.as_mut().graceful_shutdown();
                served.await
            }
        };
        if let Err(error) = ended {
            debug!(%error, "a connection of the docker API ended");
        }
    }
}

/// Makes a stream send small answers at once. If that fails, they only arrive later.
fn prompt(stream: TcpStream) -> TcpStream {
    let _ = stream.set_nodelay(true);
    stream
}
