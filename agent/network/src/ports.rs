//! The ports of the host that the routing mesh may capture.
//!
//! The daemon binds each port first. That proves that no program uses it, and keeps other programs from trying. The
//! socket also receives the clients that the kernel cannot forward, such as those of `::1`.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    path::PathBuf,
    time::{Duration, Instant},
};

use rustix::io::Errno;
use tokio::sync::oneshot;
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

use crate::{
    bridge::Protocol,
    files,
    kernel::socket_table,
    relay::{self, Sockets},
};

/// How long a port of another program must be free before it is taken. The program may be restarting.
const RESTART: Duration = Duration::from_secs(10);
/// The same after the start of the daemon. The machine may be booting, and its SSH server may start later.
const BOOT: Duration = Duration::from_secs(120);

pub(crate) type HostPort = (Protocol, u16);

/// The only addresses on which some ports are open.
pub(crate) type Limits = BTreeMap<HostPort, BTreeSet<IpAddr>>;

type Relay = AbortOnDropHandle<io::Result<()>>;

pub(crate) struct Ports {
    /// The file with the keys of `taken`.
    path: PathBuf,
    pub(crate) held: BTreeMap<HostPort, Vec<Relay>>,
    /// The limits with which the ports are held.
    pub(crate) limits: Limits,
    /// The wanted ports that other programs use, with the earliest time at which each may be tried again.
    pub(crate) taken: BTreeMap<HostPort, Instant>,
    /// Starts the relays that wait for [`Self::serve`].
    waiting: Vec<oneshot::Sender<()>>,
}

impl Ports {
    pub(crate) fn open(path: PathBuf) -> Self {
        let taken: Vec<HostPort> = files::load(&path).unwrap_or_default();
        Self {
            path,
            held: BTreeMap::new(),
            limits: Limits::new(),
            waiting: Vec::new(),
            taken: taken
                .into_iter()
                .map(|port| (port, Instant::now() + BOOT))
                .collect(),
        }
    }

    /// Notes which of the taken ports are still in use.
    pub(crate) fn inspect(&mut self) {
        if !self.taken.is_empty() {
            // Another program can have the same port on another address.
            for port in listening()
                .into_iter()
                .filter(|port| !self.limits.contains_key(port))
            {
                self.taken
                    .entry(port)
                    .and_modify(|it| *it = Instant::now() + RESTART);
            }
        }
    }

    /// Holds those of the ports that are free, and releases all others.
    pub(crate) fn hold(&mut self, wanted: &BTreeSet<HostPort>, limits: Limits) {
        let before: Vec<_> = self.taken.keys().copied().collect();
        self.held
            .retain(|port, _| wanted.contains(port) && limits.get(port) == self.limits.get(port));
        self.limits = limits;
        self.taken
            .retain(|port, until| wanted.contains(port) && *until > Instant::now());
        for port in wanted {
            if !self.held.contains_key(port) && !self.taken.contains_key(port) {
                let addresses = match self.limits.get(port) {
                    Some(addresses) => Vec::from_iter(addresses.iter().copied().map(Some)),
                    None => vec![None],
                };
                let relays = addresses.into_iter().map(|address| {
                    let (start, started) = oneshot::channel();
                    self.waiting.push(start);
                    bind(*port, address, started)
                });
                match relays.collect() {
                    Ok(relays) => drop(self.held.insert(*port, relays)),
                    Err(error) => {
                        tracing::warn!(port = port.1, %error, "cannot publish a port");
                        self.taken.insert(*port, Instant::now() + RESTART);
                    }
                }
            }
        }
        self.waiting.retain(|start| !start.is_closed());
        if !self.taken.keys().eq(&before)
            && let Err(error) = files::save(&self.path, &Vec::from_iter(self.taken.keys()))
        {
            tracing::warn!(%error, "cannot store the ports that the host uses");
        }
    }

    /// Relays the clients of the held ports from now on. The firewall must already check them.
    pub(crate) fn serve(&mut self) {
        for start in std::mem::take(&mut self.waiting) {
            let _ = start.send(());
        }
    }
}

fn bind(
    (protocol, port): HostPort,
    address: Option<IpAddr>,
    started: oneshot::Receiver<()>,
) -> io::Result<Relay> {
    let host = Sockets::default();
    let own = address.unwrap_or(Ipv6Addr::UNSPECIFIED.into());
    let socket = match host.listen(protocol, (own, port).into()) {
        Err(error)
            if address.is_none() && Errno::from_io_error(&error) == Some(Errno::AFNOSUPPORT) =>
        {
            host.listen(protocol, (Ipv4Addr::UNSPECIFIED, port).into())
        }
        other => other,
    }?;
    let to = (
        address
            .filter(|address| address.is_ipv4() && !address.is_unspecified())
            .unwrap_or(Ipv4Addr::LOCALHOST.into()),
        port,
    )
        .into();
    Ok(AbortOnDropHandle::new(tokio::spawn(async move {
        started.await.map_err(io::Error::other)?;
        relay::turn_away(protocol, &socket);
        relay::serve(protocol, socket, host, move || to, CancellationToken::new()).await
    })))
}

/// Returns the ports on which any program of the host listens.
pub(crate) fn listening() -> BTreeSet<HostPort> {
    let mut ports = BTreeSet::new();
    for protocol in [Protocol::Tcp, Protocol::Udp] {
        let sockets = socket_table::listeners(protocol).into_iter().flatten();
        ports.extend(sockets.map(|socket| (protocol, socket.port())));
    }
    ports
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_port_of_the_host_is_left_free_while_its_program_or_the_machine_restarts() {
        let dir = tempfile::tempdir().unwrap();
        let program = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let wanted = BTreeSet::from([(Protocol::Tcp, program.local_addr().unwrap().port())]);
        let mut ports = Ports::open(dir.path().join("ports"));
        ports.hold(&wanted, Limits::new());
        drop(program);
        for mut ports in [ports, Ports::open(dir.path().join("ports"))] {
            ports.inspect();
            ports.hold(&wanted, Limits::new());
            assert!(ports.held.is_empty() && ports.taken.keys().eq(&wanted));
        }
    }
}
