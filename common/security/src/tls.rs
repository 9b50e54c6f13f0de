//! The current certificate of a node, and connections that use it.

pub(crate) mod config;
mod connect;
mod hairpin;
mod trust;

use std::{fmt, net::SocketAddr, sync::Arc, time::Duration};

use bytes::Bytes;
use http::Uri;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use rustls::{ClientConfig, ServerConfig};
use tokio::sync::watch;
use tonic::transport::{Channel, Endpoint};

pub(crate) use connect::{check_address, connect};
use hairpin::Hairpin;
use trust::Trust;

use crate::{Credentials, Dial, Error, Identity, TcpDial};

/// The time limit for opening a TCP connection. After this time the host is probably unreachable.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The time limit for a TLS handshake. gRPC uses the same minimum. When a manager fails, thousands
/// of nodes connect to the next one at the same time. A node that gives up early wastes the work
/// that the manager has done for it, and must start again at the end of the queue.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(20);

/// The time without any data after which a client with open calls sends an HTTP/2 ping. By default,
/// nodes send heartbeats at least every 5.5 s. So there are no pings while heartbeats are answered.
const KEEPALIVE: Duration = Duration::from_secs(6);

/// The time limit for the answer to a ping. A manager that disappears is noticed within 16 s, and a
/// busy one is not mistaken for a dead one.
const KEEPALIVE_ANSWER: Duration = Duration::from_secs(10);

/// The HTTP/2 window of a connection in bytes, which all its calls share. A call whose reader
/// pauses holds two megabytes of it. A few agents that do not read must not stop a manager that
/// forwards the calls of many.
const CONNECTION_WINDOW: u32 = 512 * 1024 * 1024;

/// The name that the certificate of a server must contain. It names the function of the server, not
/// its address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServerName {
    /// `swarm-manager`, for managers.
    Manager,
    /// `swarm-ca`, for managers that issue certificates.
    Ca,
}

impl ServerName {
    /// Returns the DNS name in the certificate.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Manager => "swarm-manager",
            Self::Ca => "swarm-ca",
        }
    }
}

/// The current [`Credentials`] of a node, which it uses for connections in both directions. Clones
/// share them. New connections use the newest credentials, and open connections keep the old ones.
#[derive(Clone)]
pub struct Tls {
    inner: Arc<Inner>,
}

struct Inner {
    credentials: watch::Sender<Arc<Credentials>>,
    /// Trusted roots besides that of the credentials.
    trust: Mutex<Trust>,
    dialer: Arc<Hairpin>,
}

impl Tls {
    /// Opens connections with plain TCP.
    pub fn new(credentials: Credentials) -> Self {
        Self::with_dialer(credentials, Arc::new(TcpDial))
    }

    /// Opens connections with `dialer`.
    pub fn with_dialer(credentials: Credentials, dialer: Arc<dyn Dial>) -> Self {
        let (credentials, _) = watch::channel(Arc::new(credentials));
        Self {
            inner: Arc::new(Inner {
                credentials,
                trust: Mutex::default(),
                dialer: Arc::new(Hairpin::new(dialer)),
            }),
        }
    }

    /// Declares that NAT leads from `advertised` to this node's `listener`. Its own connections go there directly if they must.
    pub fn set_behind_nat(&self, advertised: String, listener: SocketAddr) {
        self.inner.dialer.set(advertised, listener);
    }

    /// Returns the current credentials.
    pub fn current(&self) -> Arc<Credentials> {
        self.inner.credentials.borrow().clone()
    }

    /// Replaces the credentials. New connections in both directions use them.
    pub fn replace(&self, credentials: Credentials) {
        self.inner.credentials.send_replace(Arc::new(credentials));
    }

    /// Returns a receiver for new credentials. It is closed when the last clone of this value is
    /// dropped.
    pub fn subscribe(&self) -> watch::Receiver<Arc<Credentials>> {
        self.inner.credentials.subscribe()
    }

    /// Also trusts these roots, for new connections in both directions. They are the roots of the
    /// cluster that the credentials do not contain. They replace the list of the last call.
    ///
    /// # Errors
    /// If one of them is not a root certificate.
    pub fn also_trust(&self, roots_pem: &[Bytes]) -> Result<(), Error> {
        let roots = trust::roots(roots_pem)?;
        *self.inner.trust.lock() = Trust::new(roots);
        Ok(())
    }

    /// Returns the configuration for accepting connections.
    pub(crate) fn server_config(&self) -> Arc<ServerConfig> {
        self.inner.trust.lock().configs(&self.current()).0
    }

    /// Returns the configuration for opening connections.
    pub(crate) fn client_config(&self) -> Arc<ClientConfig> {
        self.inner.trust.lock().configs(&self.current()).1
    }

    /// Returns what opens the TCP connections.
    pub fn dialer(&self) -> Arc<dyn Dial> {
        self.inner.dialer.clone()
    }

    /// Returns a channel to `addr` (`host:port`). It connects when it is first used, and again
    /// after failures, with the credentials of that moment. The certificate of the server must
    /// contain `name`. The clients of the channel set the limits for messages.
    ///
    /// Call this within a tokio runtime.
    ///
    /// # Errors
    /// [`Error::InvalidAddress`]
    pub fn channel(&self, addr: &str, name: ServerName) -> Result<Channel, Error> {
        self.channel_with(addr, name, |config| config)
    }

    /// Like [`Self::channel`], for Raft's messages to another manager, which serves them apart from other calls.
    ///
    /// # Errors
    /// [`Error::InvalidAddress`]
    pub fn raft_channel(&self, addr: &str) -> Result<Channel, Error> {
        self.channel_with(addr, ServerName::Manager, config::for_raft)
    }

    fn channel_with(
        &self,
        addr: &str,
        name: ServerName,
        adapt: fn(Arc<ClientConfig>) -> Arc<ClientConfig>,
    ) -> Result<Channel, Error> {
        check_address(addr)?;
        let (tls, addr) = (self.clone(), addr.to_owned());
        let connector = tower::service_fn(move |_: Uri| {
            let (tls, addr) = (tls.clone(), addr.clone());
            async move {
                let config = adapt(tls.client_config());
                connect(&*tls.inner.dialer, config, &addr, name, HANDSHAKE_TIMEOUT)
                    .await
                    .map(TokioIo::new)
            }
        });
        // The TCP connection and the handshake have time limits of their own, with better errors.
        let endpoint = endpoint(name).connect_timeout(CONNECT_TIMEOUT + HANDSHAKE_TIMEOUT);
        Ok(endpoint.connect_with_connector_lazy(connector))
    }
}

impl Tls {
    /// Connects to the manager at `addr` (`host:port`), and returns the identity in its
    /// certificate.
    ///
    /// # Errors
    /// [`Error::InvalidAddress`], [`Error::Unreachable`], or [`Error::NotAManager`].
    pub async fn identify(&self, addr: &str) -> Result<Identity, Error> {
        check_address(addr)?;
        let (config, name) = (self.client_config(), ServerName::Manager);
        let stream = connect(&*self.inner.dialer, config, addr, name, HANDSHAKE_TIMEOUT).await?;
        let certs = stream.get_ref().1.peer_certificates();
        // A handshake without a certificate does not succeed.
        let cert = certs.and_then(|certs| certs.first());
        Identity::from_der(cert.map_or(&[], |cert| cert))
    }
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tls")
            .field("credentials", &self.current())
            .finish_non_exhaustive()
    }
}

/// Returns the settings of a channel. Requests have the name of the server as their authority, like
/// those of SwarmKit. The scheme is `http` because the connector does the TLS handshake.
pub(crate) fn endpoint(name: ServerName) -> Endpoint {
    let (uri, origin) = match name {
        ServerName::Manager => ("http://swarm-manager", "https://swarm-manager"),
        ServerName::Ca => ("http://swarm-ca", "https://swarm-ca"),
    };
    Endpoint::from_static(uri)
        .origin(Uri::from_static(origin))
        .initial_connection_window_size(CONNECTION_WINDOW)
        .http2_keep_alive_interval(KEEPALIVE)
        .keep_alive_timeout(KEEPALIVE_ANSWER)
}

#[cfg(test)]
mod tests;
