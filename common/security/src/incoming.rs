//! Accepts connections and does their TLS handshakes.
//!
//! Each handshake runs in its own task, so a slow one delays no other connection.
//!
//! Anyone can connect to a manager. Until a peer has shown a certificate of the cluster, its
//! connection is in one of three stages. [`slots`] limits the number of connections in each of
//! them:
//!
//! | stage | slots | keeps its slot for at least | closed after |
//! |---|---|---|---|
//! | silent: no byte has come | 1024 | 0 s | 5 s |
//! | handshake | 512 | 2 s | 5 s |
//! | anonymous: TLS without a client certificate | 1024 | the time of its calls | 30 s |
//!
//! There are fewer slots if the process may have fewer than 8192 file descriptors.
//!
//! A node with a certificate passes the first two stages within two round trips and is not limited
//! after that. A joining node is anonymous until it gets its certificate. If it loses its
//! connection in the meantime, it continues over a new one.

mod authority;
mod control;
mod descriptors;
mod peer;
mod slots;

use std::{
    future::Future,
    io,
    os::fd::AsFd,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use futures_util::future::BoxFuture;
use rustls::ServerConfig;
use tokio::{
    net::{TcpListener, TcpStream, UnixListener},
    task::JoinSet,
    time::{Sleep, sleep, timeout},
};
use tokio_rustls::{TlsAcceptor, server::TlsStream};
use tokio_stream::{
    Stream,
    wrappers::{TcpListenerStream, UnixListenerStream},
};

pub use control::ControlStream;
pub use peer::{Peer, PeerStream};
pub use slots::{Activity, Source};
use slots::{Limits, Slot, Slots};

use crate::Tls;

/// The maximum number of accepted connections of a listener that have not finished their
/// handshakes. Each of them needs little more than a file descriptor. Further connections wait in
/// the backlog of the kernel.
const MAX_PENDING: usize = 2048;

/// Pending connections may use at most `1 / PENDING_SHARE` of the file descriptors of the process.
const PENDING_SHARE: usize = 4;

/// The time limit for a handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause after an error in accepting a connection. Usually the process has no file descriptors
/// left. Without a pause the loop would use a whole processor.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The number of file descriptors that connections of nodes leave free, for the log and everything
/// else.
const RESERVED: usize = 64;

/// The number of file descriptors that connections to the control socket leave free. It is lower
/// than [`RESERVED`]. So an administrator can connect when nodes cannot.
const RESERVED_BY_CONTROL: usize = 32;

/// The stages of a connection whose peer has not proved its identity.
#[derive(Clone)]
struct Stages {
    silent: Arc<Slots>,
    /// Each handshake needs about 40 KiB, so all of them need at most 20 MiB.
    handshakes: Arc<Slots>,
    anonymous: Arc<Slots>,
}

impl Stages {
    /// Creates the stages of a listener with at most `pending` connections that are not ready.
    fn new(pending: usize) -> Self {
        Self {
            silent: Slots::new(Limits {
                slots: pending / 2,
                // The first message of an honest client follows the connection at once.
                protected: Duration::ZERO,
                lifetime: HANDSHAKE_TIMEOUT,
            }),
            handshakes: Slots::new(Limits {
                slots: pending / 4,
                // When all nodes reconnect at the same time, a handshake takes longer.
                protected: Duration::from_secs(2),
                lifetime: HANDSHAKE_TIMEOUT,
            }),
            anonymous: Slots::new(Limits {
                // Attackers may open a new connection as soon as an old one is closed. With many slots,
                // few connections are closed, so attackers cause few new handshakes.
                slots: pending / 2,
                protected: Duration::ZERO,
                // A node that waits for a slow external CA polls every few seconds, if necessary
                // over a new connection.
                lifetime: Duration::from_secs(30),
            }),
        }
    }

    /// Passes the first two stages. The connection still has its slot.
    async fn handshake(
        &self,
        stream: TcpStream,
        config: impl FnOnce() -> Arc<ServerConfig>,
    ) -> io::Result<(TlsStream<TcpStream>, Slot, Source)> {
        let source = Source::from(stream.peer_addr()?.ip());
        stream.set_nodelay(true)?;
        {
            let mut slot = self.silent.take(source).await;
            slot.run(stream.peek(&mut [0])).await?;
        }
        let mut slot = self.handshakes.take(source).await;
        let stream = slot.run(TlsAcceptor::from(config()).accept(stream)).await?;
        Ok((stream, slot, source))
    }

    async fn accept(self, stream: TcpStream, tls: Tls) -> io::Result<PeerStream> {
        let (stream, mut slot, source) = self.handshake(stream, || tls.server_config()).await?;
        if stream.get_ref().1.peer_certificates().is_some() {
            return Ok(PeerStream::new(stream, None));
        }
        let anonymous = async { Ok(self.anonymous.take(source).await) };
        let anonymous = slot.run(anonymous).await?;
        Ok(PeerStream::new(stream, Some(anonymous)))
    }
}

/// Returns the TLS connections to `listener`. A connection uses the credentials that `tls` has when
/// it arrives. Its requests have an `Arc<Peer>` in their extensions, which [`crate::authorize`]
/// reads. Failed handshakes are logged. Dropping the stream closes the listener and ends all
/// handshakes.
pub fn tls_incoming(
    listener: TcpListener,
    tls: Tls,
) -> impl Stream<Item = io::Result<PeerStream>> + Send + Unpin + 'static {
    let pending = MAX_PENDING.min(descriptors::limit() / PENDING_SHARE);
    tls_incoming_of(pending, listener, tls)
}

/// Like `tls_incoming`, with at most `pending` connections that are not ready.
fn tls_incoming_of(
    pending: usize,
    listener: TcpListener,
    tls: Tls,
) -> impl Stream<Item = io::Result<PeerStream>> + Send + Unpin + 'static {
    let stages = Stages::new(pending);
    Incoming::new(
        TcpListenerStream::new(listener),
        (pending, RESERVED),
        move |stream| Box::pin(stages.clone().accept(stream, tls.clone())),
    )
}

/// A connection to the port for users.
pub type UserStream = TlsStream<TcpStream>;

/// Returns what `admit` makes of the connections to the port for users. Until it has returned, a connection counts as
/// anonymous. Otherwise this is like [`tls_incoming`].
pub fn user_incoming<T: Send + 'static>(
    listener: TcpListener,
    config: Arc<ServerConfig>,
    admit: impl Fn(UserStream) -> BoxFuture<'static, io::Result<T>>
    + Clone
    + Send
    + Sync
    + Unpin
    + 'static,
) -> impl Stream<Item = io::Result<T>> + Send + Unpin + 'static {
    let pending = MAX_PENDING.min(descriptors::limit() / PENDING_SHARE);
    let stages = Stages::new(pending);
    Incoming::new(
        TcpListenerStream::new(listener),
        (pending, RESERVED),
        move |stream| {
            let (stages, config, admit) = (stages.clone(), config.clone(), admit.clone());
            Box::pin(async move {
                let (stream, mut slot, source) = stages.handshake(stream, || config).await?;
                slot = slot
                    .run(async { Ok(stages.anonymous.take(source).await) })
                    .await?;
                let _answering = slot.activity().begin();
                slot.run(admit(stream)).await
            })
        },
    )
}

/// Returns the connections to the control socket, with or without TLS. Their requests have
/// `UdsConnectInfo` in their extensions. Otherwise this is like [`tls_incoming`].
pub fn control_incoming(
    listener: UnixListener,
    tls: Tls,
) -> impl Stream<Item = io::Result<ControlStream>> + Send + Unpin + 'static {
    Incoming::new(
        UnixListenerStream::new(listener),
        (MAX_PENDING, RESERVED_BY_CONTROL),
        move |stream| {
            let accepted = ControlStream::accept(stream, tls.server_config());
            Box::pin(async {
                let accepted = timeout(HANDSHAKE_TIMEOUT, accepted).await;
                accepted.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
            })
        },
    )
}

/// The connections of `listener`, after `start` has prepared them.
struct Incoming<L, F, T> {
    listener: L,
    start: F,
    max_pending: usize,
    /// The number of file descriptors that connections leave free.
    reserved: usize,
    handshakes: JoinSet<Option<T>>,
    pause: Option<Pin<Box<Sleep>>>,
}

impl<L, F, T> Incoming<L, F, T> {
    fn new<Io>(listener: L, (max_pending, reserved): (usize, usize), start: F) -> Self
    where
        L: Stream<Item = io::Result<Io>>,
        F: Fn(Io) -> BoxFuture<'static, io::Result<T>>,
    {
        Self {
            listener,
            start,
            max_pending,
            reserved,
            handshakes: JoinSet::new(),
            pause: None,
        }
    }

    /// Returns the next raw connection. After an error, waits for the end of the pause first.
    fn poll_accept<Io>(&mut self, cx: &mut Context<'_>) -> Poll<Option<io::Result<Io>>>
    where
        L: Stream<Item = io::Result<Io>> + Unpin,
    {
        if let Some(pause) = &mut self.pause {
            ready!(pause.as_mut().poll(cx));
            self.pause = None;
        }
        Pin::new(&mut self.listener).poll_next(cx)
    }
}

impl<L, F, T, Io> Stream for Incoming<L, F, T>
where
    L: Stream<Item = io::Result<Io>> + Unpin,
    F: Fn(Io) -> BoxFuture<'static, io::Result<T>> + Unpin,
    T: Send + 'static,
    Io: AsFd,
{
    type Item = io::Result<T>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = &mut *self;
        loop {
            match this.handshakes.poll_join_next(cx) {
                Poll::Ready(Some(Ok(Some(stream)))) => return Poll::Ready(Some(Ok(stream))),
                Poll::Ready(Some(Ok(None))) => continue,
                Poll::Ready(Some(Err(error))) => {
                    tracing::error!(%error, "handshake task panicked");
                    continue;
                }
                Poll::Ready(None) | Poll::Pending => {}
            }
            if this.handshakes.len() >= this.max_pending {
                return Poll::Pending;
            }
            let accepted = match ready!(this.poll_accept(cx)) {
                Some(accepted) => accepted,
                None => return Poll::Ready(None),
            };
            match accepted.and_then(|io| descriptors::leave(io, this.reserved)) {
                Ok(io) => {
                    let handshake = (this.start)(io);
                    this.handshakes.spawn(async move {
                        let failed =
                            |error: &io::Error| tracing::debug!(%error, "handshake failed");
                        handshake.await.inspect_err(failed).ok()
                    });
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection");
                    this.pause = Some(Box::pin(sleep(ACCEPT_PAUSE)));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
