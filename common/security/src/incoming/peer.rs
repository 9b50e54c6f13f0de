//! A TLS connection, with the identity of its peer. The identity is read from the certificate only
//! once, and not for every call.

use std::{
    io,
    os::fd::AsFd as _,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
    runtime::Handle,
};
use tokio_rustls::server::TlsStream;
use tonic::transport::server::Connected;

use super::slots::{Activity, Slot};
use crate::{Role, crypto::RAFT_ALPN, identity::Subject};

/// The other end of a connection, which the handshake has verified.
#[derive(Debug)]
pub struct Peer {
    /// The subject of its certificate. It is empty if it cannot be read, and `None` if there is no
    /// certificate.
    pub(crate) subject: Option<Subject>,
    /// The address (`host:port`). Empty if it is unknown.
    pub(crate) addr: String,
}

/// An accepted TLS connection.
#[derive(Debug)]
pub struct PeerStream {
    stream: TlsStream<TcpStream>,
    peer: Arc<Peer>,
    /// The slot of a peer without a certificate. When the slot is lost, reading and writing fail.
    slot: Option<Slot>,
}

impl PeerStream {
    pub(super) fn new(stream: TlsStream<TcpStream>, slot: Option<Slot>) -> Self {
        let (tcp, session) = stream.get_ref();
        let cert = session.peer_certificates().and_then(|certs| certs.first());
        let addr = tcp.peer_addr();
        let peer = Peer {
            subject: cert.map(|cert| Subject::from_der(cert).unwrap_or_default()),
            addr: addr.map(|addr| addr.to_string()).unwrap_or_default(),
        };
        Self {
            stream,
            peer: Arc::new(peer),
            slot,
        }
    }

    /// Returns `Some` if the peer has no certificate. The server must report the calls of such a
    /// connection. Otherwise the connection may be closed while a call is being answered.
    pub fn anonymous(&self) -> Option<Activity> {
        self.slot.as_ref().map(Slot::activity)
    }

    /// Whether a manager has opened this connection with [`Tls::raft_channel`](crate::Tls::raft_channel).
    pub fn is_for_raft(&self) -> bool {
        let is_manager = |subject: &Subject| {
            (subject.identity()).is_ok_and(|identity| identity.role == Role::Manager)
        };
        self.stream.get_ref().1.alpn_protocol() == Some(RAFT_ALPN)
            && self.peer.subject.as_ref().is_some_and(is_manager)
    }

    /// Lets another runtime watch the socket.
    ///
    /// # Errors
    /// If that runtime has ended, or no file descriptor is left. The connection is then unchanged.
    pub fn move_to(&mut self, runtime: &Handle) -> io::Result<()> {
        let (socket, _entered) = (self.stream.get_mut().0, runtime.enter());
        *socket = TcpStream::from_std(socket.as_fd().try_clone_to_owned()?.into())?;
        Ok(())
    }

    /// Returns an error if an anonymous peer has lost its slot.
    fn check(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        self.slot.as_mut().map_or(Ok(()), |slot| slot.check(cx))
    }
}

impl Connected for PeerStream {
    type ConnectInfo = Arc<Peer>;

    fn connect_info(&self) -> Arc<Peer> {
        Arc::clone(&self.peer)
    }
}

impl AsyncRead for PeerStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check(cx)?;
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for PeerStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.check(cx)?;
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check(cx)?;
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check(cx)?;
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check(cx)?;
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
