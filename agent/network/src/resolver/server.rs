//! Serves the queries of one container. Each container has its own sockets and limits, so it can only starve itself.

use std::{
    fs, io,
    net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV6},
    os::fd::OwnedFd,
    sync::Arc,
    time::Duration,
};

use parking_lot::RwLock;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpStream, UdpSocket},
    task::JoinSet,
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use super::answer::{Answer, answer, is_failure, leads_to_ingress};
use crate::{
    Sandbox, Table, Upstream,
    bridge::Protocol,
    kernel::netlink::Netlink,
    relay::{self, Sockets},
    sandbox::{FORWARDER, RESOLVER},
};

const PORT: u16 = 53;
const MAX_QUERY: usize = 4096;
/// The queries of one container that wait for other servers.
const MAX_FORWARDED: usize = 256;
const MAX_CONNECTIONS: usize = 64;
/// The number of servers that are asked, as in the C library.
const MAX_SERVERS: usize = 3;
/// How long a server has before the next one is asked too.
const STAGGER: Duration = Duration::from_secs(1);
/// How long each server may take. The C library repeats its query after five seconds.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a TCP client may take for each query and its answer.
const IDLE: Duration = Duration::from_secs(15);

pub(super) struct Server {
    pub(super) table: Arc<RwLock<Table>>,
    pub(super) sandbox: RwLock<Sandbox>,
    /// Creates sockets in the container.
    pub(super) sockets: Sockets,
}

impl Server {
    fn answer(&self, query: &[u8], protocol: Protocol) -> Answer {
        let sandbox = self.sandbox.read();
        let networks = sandbox.attachments.iter().map(|it| &*it.network_id);
        let table = self.table.read();
        // On an engine, a sandbox does not have the ID of its task.
        let own = sandbox.attachments.iter().find_map(|attachment| {
            let network = table.networks.get(&attachment.network_id)?;
            network.endpoint_at(&attachment.address.addr().to_string())
        });
        answer(
            &table,
            own.map_or("", |task| &task.id),
            networks,
            query,
            protocol,
        )
    }

    pub(super) async fn datagrams(
        self: Arc<Self>,
        socket: OwnedFd,
        retire: CancellationToken,
    ) -> io::Result<()> {
        let socket = Arc::new(UdpSocket::from_std(socket.into())?);
        let retired = async {
            retire.cancelled().await;
            // The kernel gives new queries to the successor from now on. Closing would lose those in the queue.
            socket.connect(socket.local_addr()?).await?;
            sleep(FORWARD_TIMEOUT).await;
            Ok(())
        };
        let serve = async {
            let mut forwarded = JoinSet::new();
            let mut buffer = vec![0; MAX_QUERY];
            loop {
                let (length, client) = socket.recv_from(&mut buffer).await?;
                while forwarded.try_join_next().is_some() {}
                match self.answer(&buffer[..length], Protocol::Udp) {
                    Answer::Forward(failure) if forwarded.len() < MAX_FORWARDED => {
                        let (server, socket, query) = (
                            Arc::clone(&self),
                            Arc::clone(&socket),
                            buffer[..length].to_vec(),
                        );
                        forwarded.spawn(async move {
                            let reply = server.forward(query, Protocol::Udp).await;
                            socket.send_to(&reply.unwrap_or(failure), client).await
                        });
                    }
                    Answer::Reply(reply) | Answer::Forward(reply) => {
                        drop(socket.send_to(&reply, client).await)
                    }
                    Answer::Ignore => {}
                }
            }
        };
        tokio::select! {
            ended = serve => ended,
            ended = retired => ended,
        }
    }

    pub(super) async fn streams(
        self: Arc<Self>,
        socket: OwnedFd,
        retire: CancellationToken,
    ) -> io::Result<()> {
        let serve = |mut stream: TcpStream| {
            let (server, retire) = (Arc::clone(&self), retire.clone());
            async move {
                loop {
                    timeout(IDLE, server.exchange(&mut stream)).await??;
                    if retire.is_cancelled() {
                        return Ok(());
                    }
                }
            }
        };
        relay::accept(socket, MAX_CONNECTIONS, retire.clone(), serve).await
    }

    async fn exchange(&self, stream: &mut TcpStream) -> io::Result<()> {
        let query = read(stream, MAX_QUERY).await?;
        let reply = match self.answer(&query, Protocol::Tcp) {
            Answer::Reply(reply) => reply,
            Answer::Forward(failure) => self.forward(query, Protocol::Tcp).await.unwrap_or(failure),
            Answer::Ignore => return Err(io::ErrorKind::InvalidData.into()),
        };
        write(stream, &reply).await
    }

    async fn forward(&self, query: Vec<u8>, protocol: Protocol) -> Option<Vec<u8>> {
        let upstream = self.sandbox.read().upstream.clone();
        let reply = self.ask_all(&upstream, &query, protocol).await?;
        // An engine takes the ingress network for an ordinary one. The host name of any container in it would hide the
        // public name.
        if upstream == Upstream::Engine && leads_to_ingress(&self.table.read(), &reply) {
            return self.ask_all(&Upstream::Host, &query, protocol).await;
        }
        Some(reply)
    }

    /// Returns the first usable answer of the upstream servers.
    async fn ask_all(
        &self,
        upstream: &Upstream,
        query: &[u8],
        protocol: Protocol,
    ) -> Option<Vec<u8>> {
        let (sockets, servers) = match upstream {
            Upstream::Host => (Sockets::default(), host_servers()),
            Upstream::Servers(servers) => (
                self.sockets.clone(),
                servers
                    .iter()
                    .copied()
                    .filter(|it| *it != RESOLVER)
                    .map(|server| (server, PORT).into())
                    .collect(),
            ),
            Upstream::Engine => (
                Sockets {
                    source: Some(FORWARDER.into()),
                    ..self.sockets.clone()
                },
                vec![(RESOLVER, PORT).into()],
            ),
        };
        let mut servers = servers.into_iter().take(MAX_SERVERS);
        let (mut asked, mut failure) = (JoinSet::new(), None);
        loop {
            if let Some(server) = servers.next() {
                asked.spawn(timeout(
                    FORWARD_TIMEOUT,
                    ask(sockets.clone(), server, query.to_vec(), protocol),
                ));
            }
            match timeout(STAGGER, asked.join_next()).await {
                Ok(Some(Ok(Ok(Ok(reply))))) if is_failure(&reply) => failure = Some(reply),
                Ok(Some(Ok(Ok(Ok(reply))))) => return Some(reply),
                Ok(None) => return failure,
                _ => {}
            }
        }
    }
}

/// Reads the name servers of the host. They can change at any time, for example on a laptop.
fn host_servers() -> Vec<SocketAddr> {
    let bytes = fs::read("/etc/resolv.conf").unwrap_or_default();
    let index = |interface: &str| Netlink::open().ok()?.index(interface).ok();
    servers(&String::from_utf8_lossy(&bytes), index)
}

/// Returns the servers that the C library takes from a `resolv.conf`. `index` looks up an interface.
fn servers(resolv: &str, index: impl Fn(&str) -> Option<u32>) -> Vec<SocketAddr> {
    let server = |line: &str| {
        let word = line.strip_prefix("nameserver")?.split_whitespace().next()?;
        let Some((address, zone)) = word.split_once('%') else {
            return Some(SocketAddr::new(word.parse::<IpAddr>().ok()?, PORT));
        };
        let scope = index(zone).or_else(|| zone.parse().ok()).unwrap_or(0);
        Some(SocketAddrV6::new(address.parse().ok()?, PORT, 0, scope).into())
    };
    let listed: Vec<_> = resolv.lines().filter_map(server).collect();
    match listed.is_empty() {
        true => vec![(Ipv4Addr::LOCALHOST, PORT).into()],
        false => listed,
    }
}

async fn ask(
    sockets: Sockets,
    server: SocketAddr,
    query: Vec<u8>,
    protocol: Protocol,
) -> io::Result<Vec<u8>> {
    if protocol == Protocol::Tcp {
        let mut stream = sockets.tcp(server).await?;
        write(&mut stream, &query).await?;
        return read(&mut stream, usize::MAX).await;
    }
    let socket = sockets.udp(server)?;
    socket.send(&query).await?;
    let mut reply = Vec::with_capacity(relay::MAX_DATAGRAM);
    // A reply begins with the ID of its query.
    while reply.get(..2) != query.get(..2) {
        reply.clear();
        socket.recv_buf(&mut reply).await?;
    }
    Ok(reply)
}

async fn read(stream: &mut TcpStream, limit: usize) -> io::Result<Vec<u8>> {
    let length = stream.read_u16().await?.into();
    if length > limit {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut message = vec![0; length];
    stream.read_exact(&mut message).await?;
    Ok(message)
}

async fn write(stream: &mut TcpStream, message: &[u8]) -> io::Result<()> {
    let length = u16::try_from(message.len()).map_err(io::Error::other)?;
    stream
        .write_all(&[&length.to_be_bytes(), message].concat())
        .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_servers_are_those_of_the_c_library() {
        let found = |resolv| {
            let servers = servers(resolv, |interface| (interface == "eth0").then_some(7));
            Vec::from_iter(servers.iter().map(SocketAddr::to_string))
        };
        assert_eq!(
            found("nameserver fe80::53%eth0\nnameserver\tfe80::53%3 # a\nnameserver 192.0.2.1"),
            ["[fe80::53%7]:53", "[fe80::53%3]:53", "192.0.2.1:53"]
        );
        for without in ["", "search a\n# nameserver 192.0.2.1", "nameserver broken"] {
            assert_eq!(found(without), ["127.0.0.1:53"]);
        }
    }
}
