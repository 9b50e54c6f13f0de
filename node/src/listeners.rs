//! The two listeners of a manager.

use std::{io, net::SocketAddr, path::PathBuf};

use tokio::net::{TcpListener, TcpSocket, UnixListener, lookup_host};

use crate::{address, config::Config, control_socket, error::Error};

/// The maximum number of connections that wait to be accepted. The kernel's own limit,
/// `net.core.somaxconn`, may be lower.
///
/// When a manager fails, all its nodes connect to the other managers within a tenth of a second. The kernel
/// drops connections over this limit, and their nodes try again after one, three and seven seconds. The
/// default of the libraries is 128.
const BACKLOG: u32 = 16_384;

/// The addresses on which a manager listens, as the user has configured them.
#[derive(Debug)]
pub(crate) struct ListenAddrs {
    remote_api: String,
    advertised: Option<String>,
    pub(crate) control_socket: PathBuf,
}

/// The open listeners of a manager. A node opens them before it contacts the cluster, so that a port in use
/// is reported first.
pub(crate) struct Listeners {
    pub(crate) remote_api: TcpListener,
    pub(crate) control_socket: UnixListener,
    addr: SocketAddr,
    advertised: Option<String>,
}

impl ListenAddrs {
    pub(crate) fn new(config: &Config) -> Self {
        Self {
            remote_api: config.listen_remote_api.clone(),
            advertised: config.advertise_addr.clone(),
            control_socket: config.listen_control_api.clone(),
        }
    }

    pub(crate) async fn open(&self) -> Result<Listeners, Error> {
        let failed = |source| Error::Listen {
            addr: self.remote_api.clone(),
            source,
        };
        let addr = address::listening(&self.remote_api).map_err(Error::Address)?;
        let remote_api = listen(&addr).await.map_err(failed)?;
        let addr = remote_api.local_addr().map_err(failed)?;
        let advertised = match &self.advertised {
            Some(given) => Some(address::advertised(given, addr).await),
            None => None,
        };
        Ok(Listeners {
            remote_api,
            addr,
            advertised: advertised.transpose().map_err(Error::Address)?,
            control_socket: control_socket::bind(&self.control_socket)?,
        })
    }
}

impl Listeners {
    /// Returns the address at which others reach this manager. `peer` is the address of another manager, if
    /// there is one. It helps to choose the right network interface.
    pub(crate) fn advertised(&self, peer: Option<&str>) -> Result<String, Error> {
        match &self.advertised {
            Some(addr) => Ok(addr.clone()),
            None => address::default(self.addr, peer).map_err(Error::Address),
        }
    }

    /// Returns the address at which this machine reaches the listener, if the advertised IP address is that of a router.
    pub(crate) fn behind_nat(&self) -> Option<SocketAddr> {
        let advertised = self.advertised.as_ref()?.parse::<SocketAddr>().ok()?.ip();
        let is_own = advertised.is_loopback() || address::own_ips().contains(&advertised);
        // Linux treats a connection to the unspecified address as one to the loopback address.
        (!is_own).then_some(self.addr)
    }
}

/// Listens on the first usable address of the host in `addr`.
async fn listen(addr: &str) -> io::Result<TcpListener> {
    let mut failed = io::Error::new(io::ErrorKind::InvalidInput, "the host has no address");
    for addr in lookup_host(addr).await? {
        let socket = match addr {
            SocketAddr::V4(_) => TcpSocket::new_v4(),
            SocketAddr::V6(_) => TcpSocket::new_v6(),
        };
        let listening = socket.and_then(|socket| {
            // Without this option the port of a manager that has just stopped stays in use for a minute.
            // tokio's own listeners set it, too.
            socket.set_reuseaddr(true)?;
            socket.bind(addr)?;
            socket.listen(BACKLOG)
        });
        match listening {
            Ok(listener) => return Ok(listener),
            Err(error) => failed = error,
        }
    }
    Err(failed)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::{net::TcpStream, time::timeout};

    use super::*;

    #[tokio::test]
    async fn many_connections_may_wait_to_be_accepted() {
        let listener = listen("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let mut waiting = Vec::new();
        for _ in 0..300 {
            // A dropped connection is retried after a second. The retry fails too, because this test accepts no
            // connections.
            let connected = timeout(Duration::from_secs(10), TcpStream::connect(addr)).await;
            waiting.push(connected.expect("the queue is full").unwrap());
        }
    }

    #[tokio::test]
    async fn a_port_in_use_is_reported() {
        let first = listen("127.0.0.1:0").await.unwrap();
        let addr = first.local_addr().unwrap();
        let error = listen(&addr.to_string()).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
        listen("localhost:0").await.unwrap();
    }
}
