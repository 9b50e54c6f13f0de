//! Passes IPv6 clients on to an IPv4 address, which the kernel cannot do.

use std::{
    collections::HashMap,
    fs::File,
    io,
    net::{IpAddr, Ipv6Addr, SocketAddr},
    os::fd::OwnedFd,
    sync::Arc,
    time::Duration,
};

use rustix::net::{self, AddressFamily, RecvFlags, SocketFlags, SocketType, sockopt};
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpSocket, TcpStream, UdpSocket},
    sync::Semaphore,
    task::JoinSet,
    time::timeout,
};
use tokio_util::sync::CancellationToken;

use crate::{kernel::namespace::inside, names::Protocol};

pub(crate) const MAX_DATAGRAM: usize = 65535;
/// The connections or UDP flows that one port relays at a time.
const MAX_CLIENTS: usize = 1024;
/// A UDP flow ends after this time without a reply.
const IDLE: Duration = Duration::from_secs(60);

/// Creates sockets in a network namespace. The default is that of the host.
#[derive(Clone, Default)]
pub(crate) struct Sockets {
    pub(crate) namespace: Option<Arc<File>>,
    /// The source address of connections.
    pub(crate) source: Option<IpAddr>,
}

impl Sockets {
    fn create(&self, protocol: Protocol, like: SocketAddr) -> io::Result<OwnedFd> {
        let family = if like.is_ipv4() {
            AddressFamily::INET
        } else {
            AddressFamily::INET6
        };
        let kind = match protocol {
            Protocol::Tcp => SocketType::STREAM,
            Protocol::Udp => SocketType::DGRAM,
        };
        let create = || {
            Ok(net::socket_with(
                family,
                kind,
                SocketFlags::CLOEXEC | SocketFlags::NONBLOCK,
                None,
            )?)
        };
        let socket = self
            .namespace
            .as_ref()
            .map_or_else(create, |it| inside(it, create))?;
        if let Some(source) = self.source {
            net::bind(&socket, &SocketAddr::new(source, 0))?;
        }
        Ok(socket)
    }

    /// Opens a port. In a container, it is shared with the resolver of the previous daemon until that one ends.
    pub(crate) fn listen(&self, protocol: Protocol, address: SocketAddr) -> io::Result<OwnedFd> {
        let socket = self.create(protocol, address)?;
        if address.is_ipv6() {
            sockopt::set_ipv6_v6only(&socket, false)?;
        }
        self.bind(socket, protocol, address)
    }

    /// Opens a port on all IPv6 addresses, and on no IPv4 address.
    pub(crate) fn listen_on_ipv6(&self, protocol: Protocol, port: u16) -> io::Result<OwnedFd> {
        let address = (Ipv6Addr::UNSPECIFIED, port).into();
        let socket = self.create(protocol, address)?;
        sockopt::set_ipv6_v6only(&socket, true)?;
        self.bind(socket, protocol, address)
    }

    fn bind(
        &self,
        socket: OwnedFd,
        protocol: Protocol,
        address: SocketAddr,
    ) -> io::Result<OwnedFd> {
        sockopt::set_socket_reuseport(&socket, self.namespace.is_some())?;
        sockopt::set_socket_reuseaddr(&socket, protocol == Protocol::Tcp)?;
        net::bind(&socket, &address)?;
        if protocol == Protocol::Tcp {
            // Connections inherit these.
            sockopt::set_socket_keepalive(&socket, true)?;
            sockopt::set_tcp_nodelay(&socket, true)?;
            net::listen(&socket, 1024)?;
        }
        Ok(socket)
    }

    pub(crate) async fn tcp(&self, to: SocketAddr) -> io::Result<TcpStream> {
        let socket = TcpSocket::from_std_stream(self.create(Protocol::Tcp, to)?.into());
        socket.set_nodelay(true)?;
        socket.connect(to).await
    }

    pub(crate) fn udp(&self, to: SocketAddr) -> io::Result<UdpSocket> {
        let socket = self.create(Protocol::Udp, to)?;
        net::connect(&socket, &to)?;
        UdpSocket::from_std(socket.into())
    }
}

/// Serves at most `limit` connections at a time. After `retire`, it closes the port and waits for their end.
pub(crate) async fn accept<F: Future<Output = io::Result<()>> + Send + 'static>(
    socket: OwnedFd,
    limit: usize,
    retire: CancellationToken,
    serve: impl Fn(TcpStream) -> F,
) -> io::Result<()> {
    let listener = TcpListener::from_std(socket.into())?;
    let slots = Arc::new(Semaphore::new(limit));
    skep_listener::serve_until(
        "relay",
        listener,
        slots,
        retire.cancelled(),
        |stream, _, slot| {
            let served = serve(stream);
            async { (served.await, slot) }
        },
    )
    .await;
    Ok(())
}

/// Turns away the clients that wait at a listening socket. They have arrived before the firewall could check them.
pub(crate) fn turn_away(protocol: Protocol, socket: &OwnedFd) {
    let take = || match protocol {
        Protocol::Tcp => net::accept_with(socket, SocketFlags::CLOEXEC).map(drop),
        Protocol::Udp => net::recv(socket, &mut [0; 1], RecvFlags::empty()).map(drop),
    };
    // No queue is this long, and later clients must not keep the loop busy.
    (0..1 << 16).map_while(|_| take().ok()).for_each(drop);
}

/// Relays the IPv6 clients of a listening socket. IPv4 clients arrive only if rules are missing, and would loop.
///
/// `to` returns the destination of a new client.
pub(crate) async fn serve(
    protocol: Protocol,
    socket: OwnedFd,
    sockets: Sockets,
    to: impl Fn() -> SocketAddr,
    retire: CancellationToken,
) -> io::Result<()> {
    if protocol == Protocol::Udp {
        return retire
            .run_until_cancelled(datagrams(socket, sockets, to))
            .await
            .unwrap_or(Ok(()));
    }
    let relay = |mut client: TcpStream| {
        let (sockets, to) = (sockets.clone(), to());
        async move {
            if client.peer_addr()?.ip().to_canonical().is_ipv6() {
                copy_bidirectional(&mut client, &mut sockets.tcp(to).await?).await?;
            }
            Ok(())
        }
    };
    accept(socket, MAX_CLIENTS, retire, relay).await
}

async fn datagrams(
    socket: OwnedFd,
    sockets: Sockets,
    to: impl Fn() -> SocketAddr,
) -> io::Result<()> {
    let socket = Arc::new(UdpSocket::from_std(socket.into())?);
    let mut flows = HashMap::<SocketAddr, Arc<UdpSocket>>::new();
    let mut replies = JoinSet::new();
    let mut buffer = vec![0; MAX_DATAGRAM];
    loop {
        let (length, client) = tokio::select! {
            received = socket.recv_from(&mut buffer) => received?,
            Some(Ok(ended)) = replies.join_next() => {
                flows.remove(&ended);
                continue;
            }
        };
        if !flows.contains_key(&client)
            && flows.len() < MAX_CLIENTS
            && client.ip().to_canonical().is_ipv6()
            && let Ok(flow) = sockets.udp(to()).map(Arc::new)
        {
            flows.insert(client, Arc::clone(&flow));
            let socket = Arc::clone(&socket);
            replies.spawn(async move {
                let mut buffer = vec![0; MAX_DATAGRAM];
                while let Ok(Ok(length)) = timeout(IDLE, flow.recv(&mut buffer)).await {
                    let _ = socket.send_to(&buffer[..length], client).await;
                }
                client
            });
        }
        if let Some(flow) = flows.get(&client) {
            let _ = flow.send(&buffer[..length]).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clients_that_wait_are_turned_away() {
        let listen = |protocol| Sockets::default().listen(protocol, ([127, 0, 0, 1], 0).into());
        let stream = std::net::TcpListener::from(listen(Protocol::Tcp).unwrap());
        let datagrams = std::net::UdpSocket::from(listen(Protocol::Udp).unwrap());
        let mut client = std::net::TcpStream::connect(stream.local_addr().unwrap()).unwrap();
        datagrams
            .send_to(b"early", datagrams.local_addr().unwrap())
            .unwrap();
        turn_away(Protocol::Tcp, &stream.try_clone().unwrap().into());
        turn_away(Protocol::Udp, &datagrams.try_clone().unwrap().into());
        assert!(stream.accept().is_err() && datagrams.recv(&mut [0]).is_err());
        assert_eq!(io::Read::read(&mut client, &mut [0]).unwrap(), 0);
    }
}
