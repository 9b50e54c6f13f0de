//! TCP ports for servers that start later, or that restart at the same address.

use std::{
    fmt, io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
};

use tokio::net::TcpSocket;

/// A TCP port that the kernel assigns to no other socket while this value exists. Displays as `IP:PORT`.
///
/// A port that is probed and then closed can go to any other socket before its server starts. This type keeps a socket
/// bound to the port, but does not listen. On Linux, a server that sets `SO_REUSEADDR` can still listen there, in any
/// process. The listeners of std, tokio and Go set that option. Without a server, connections are refused.
#[derive(Debug)]
pub struct ReservedPort {
    addr: SocketAddr,
    _socket: TcpSocket,
}

impl ReservedPort {
    /// Reserves a free port of 127.0.0.1.
    pub fn on_loopback() -> io::Result<Self> {
        Self::on(Ipv4Addr::LOCALHOST.into())
    }

    /// Reserves a free port of an address of this host.
    pub fn on(ip: IpAddr) -> io::Result<Self> {
        Self::at(SocketAddr::new(ip, 0))
    }

    /// Reserves the port of `addr`. Fails if a server listens there.
    pub fn at(addr: SocketAddr) -> io::Result<Self> {
        let socket = match addr {
            SocketAddr::V4(_) => TcpSocket::new_v4()?,
            SocketAddr::V6(_) => TcpSocket::new_v6()?,
        };
        socket.set_reuseaddr(true)?;
        socket.bind(addr)?;
        Ok(Self {
            addr: socket.local_addr()?,
            _socket: socket,
        })
    }

    /// Returns the address with the port.
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Returns the number of the port.
    pub fn port(&self) -> u16 {
        self.addr.port()
    }
}

impl fmt::Display for ReservedPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.addr.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn the_kernel_assigns_a_reserved_port_to_nobody_else() {
        // Only this test uses this address. Without the reservations, about 140 of the listeners would get one of these
        // ports.
        let ip = Ipv4Addr::new(127, 42, 25, 1).into();
        let reserved: Vec<_> = (0..100).map(|_| ReservedPort::on(ip).unwrap()).collect();
        for _ in 0..10_000 {
            let other = TcpListener::bind((ip, 0)).unwrap().local_addr().unwrap();
            assert!(reserved.iter().all(|port| port.addr() != other));
        }
    }

    #[test]
    fn connections_are_refused_until_a_server_listens() {
        let port = ReservedPort::on_loopback().unwrap();
        let refused = TcpStream::connect(port.addr()).unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);
        let _server = TcpListener::bind(port.addr()).unwrap();
        TcpStream::connect(port.addr()).unwrap();
        assert!(ReservedPort::at(port.addr()).is_err());
    }
}
