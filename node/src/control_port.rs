//! The control API for other machines: a TCP port in front of the control socket.
//!
//! The port demands a certificate from each client, and then copies the bytes between the client and the control
//! socket. So a client has the rights of a user who may open the socket. The certificates have nothing to do with those
//! of nodes. The certificate of a node is refused, even if an administrator chose the CA of the cluster by mistake.
//! Otherwise, every worker could control the cluster.

use std::{
    future::pending,
    io,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use anyhow::Context as _;
use rustix::net::sockopt::set_tcp_user_timeout;
use skep_listener::serve_until;
use skep_security::{Identity, Protocol};
use tokio::{
    io::{AsyncWriteExt as _, copy_bidirectional},
    net::{TcpListener, TcpStream, UnixStream},
    sync::{OwnedSemaphorePermit, Semaphore},
    task::JoinSet,
    time::timeout,
};
use tokio_rustls::{TlsAcceptor, rustls::pki_types::CertificateDer};
use tracing::{debug, info, warn};

use crate::{args::DockerApi, tls_files};

/// The time limit for a TLS handshake, and the maximum number of handshakes at a time. Further connections wait in the
/// queue of the kernel.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_HANDSHAKES: usize = 64;

/// The maximum number of clients with a certificate. Each of them needs two file descriptors.
const MAX_CLIENTS: usize = 256;

/// The time in milliseconds after which a client that does not acknowledge data is disconnected. The manager sends
/// pings to idle clients. Without this limit, a dead client would occupy a connection slot for 15 minutes.
const ACKNOWLEDGE_TIMEOUT: u32 = 20_000;

/// The open port. Dropping it closes the port and all its connections.
#[derive(Debug)]
pub(crate) struct ControlPort {
    /// Holds one task, which runs the server.
    _serving: JoinSet<()>,
}

impl ControlPort {
    /// Listens at `addr` for clients of the control socket at `socket`.
    ///
    /// # Errors
    /// Fails if `addr` is not an address of this machine or is in use, or a certificate is missing or cannot be used.
    pub(crate) async fn open(
        addr: &str,
        socket: &Path,
        options: &DockerApi,
    ) -> anyhow::Result<Self> {
        let tls = tls_files::server(options, Protocol::Http2, true)?;
        let addr: SocketAddr = addr
            .parse()
            .context("it is not an IP address with a port, such as 0.0.0.0:4243")?;
        let listener = TcpListener::bind(addr).await?;
        info!(addr = %listener.local_addr()?, "serving the control API with TLS");
        let server = Server {
            tls: tls.into(),
            socket: socket.to_owned(),
            clients: Arc::new(Semaphore::new(MAX_CLIENTS)),
        };
        let mut serving = JoinSet::new();
        serving.spawn(server.accept(listener));
        Ok(Self { _serving: serving })
    }
}

/// The state that all connections share.
#[derive(Clone)]
struct Server {
    tls: TlsAcceptor,
    socket: PathBuf,
    /// One permit for each authenticated connection.
    clients: Arc<Semaphore>,
}

impl Server {
    async fn accept(self, listener: TcpListener) {
        // A permit is for a connection without a verified certificate.
        let handshakes = Arc::new(Semaphore::new(MAX_HANDSHAKES));
        let connection = |stream, peer: SocketAddr, handshake| {
            let server = self.clone();
            async move {
                if let Err(error) = server.serve(stream, handshake).await {
                    debug!(%peer, %error, "a connection to the control API ended");
                }
            }
        };
        serve_until("control API", listener, handshakes, pending(), connection).await;
    }

    async fn serve(self, stream: TcpStream, handshake: OwnedSemaphorePermit) -> io::Result<()> {
        stream.set_nodelay(true)?;
        set_tcp_user_timeout(&stream, ACKNOWLEDGE_TIMEOUT)?;
        let mut client = timeout(HANDSHAKE_TIMEOUT, self.tls.accept(stream)).await??;
        let certificates = client.get_ref().1.peer_certificates().unwrap_or_default();
        let admitted = self.admit(certificates).await;
        drop(handshake);
        let (mut manager, _place) = match admitted {
            Ok(admitted) => admitted,
            Err(reason) => {
                warn!(reason, "a client of the control API was refused");
                return client.shutdown().await;
            }
        };
        copy_bidirectional(&mut client, &mut manager).await?;
        Ok(())
    }

    /// Connects a client with these certificates to the manager. An error says why the client is refused.
    async fn admit(
        &self,
        certificates: &[CertificateDer<'_>],
    ) -> Result<(UnixStream, OwnedSemaphorePermit), String> {
        let is_node = |certificate: &CertificateDer<'_>| Identity::from_der(certificate).is_ok();
        if certificates.first().is_none_or(is_node) {
            return Err("it has the certificate of a node".to_owned());
        }
        let place = self.clients.clone().try_acquire_owned();
        let place = place.map_err(|_| format!("{MAX_CLIENTS} clients are connected"))?;
        let manager = UnixStream::connect(&self.socket).await;
        let manager = manager.map_err(|error| format!("this node is not a manager: {error}"))?;
        Ok((manager, place))
    }
}
