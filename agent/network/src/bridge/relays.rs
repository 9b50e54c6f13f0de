//! Serves the IPv6 clients of a container's published ports. Containers have only IPv4 addresses on the host's side.
//!
//! An IPv4 client reaches a port's socket only while the kernel does not forward the port, such as during the start. Its
//! connection is closed, because it would otherwise wait until its own timeout.

use std::{
    io,
    net::Ipv4Addr,
    os::fd::OwnedFd,
    thread::{self, JoinHandle},
    time::Duration,
};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::{runtime, task::JoinSet, time::timeout};
use tokio_util::sync::CancellationToken;

use super::Port;
use crate::relay::{self, Sockets};

/// The time in which the last answers of an ended container can reach their clients.
const DRAIN: Duration = Duration::from_secs(1);

/// A thread that relays clients until this value is dropped.
pub(super) struct Relays {
    retire: CancellationToken,
    thread: Option<JoinHandle<()>>,
}

/// Opens ports for IPv6. If a program of the host has one of them, it keeps those clients.
pub(super) fn listen(ports: &[Port]) -> (Vec<Port>, Vec<OwnedFd>) {
    let open = |port: &Port| {
        let socket = Sockets::default().listen_on_ipv6(port.protocol, port.published);
        Some((port.clone(), socket.ok()?))
    };
    ports.iter().filter_map(open).unzip()
}

impl Relays {
    /// Serves the listening sockets of these ports. The firewall must already check those of [`listen`].
    pub(super) fn start<'a>(
        sockets: impl Iterator<Item = (&'a Port, OwnedFd)>,
        container: Ipv4Addr,
    ) -> io::Result<Self> {
        // Otherwise, clients could use up the files that this process needs to store the exit code.
        let maximum = getrlimit(Resource::Nofile).maximum;
        setrlimit(
            Resource::Nofile,
            Rlimit {
                current: maximum,
                maximum,
            },
        )?;
        let runtime = runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let (retire, mut relays) = (CancellationToken::new(), JoinSet::new());
        for (port, socket) in sockets {
            relay::turn_away(port.protocol, &socket);
            let to = (container, port.target).into();
            let relay = relay::serve(
                port.protocol,
                socket,
                Sockets::default(),
                move || to,
                retire.clone(),
            );
            relays.spawn_on(relay, runtime.handle());
        }
        let retired = retire.clone().cancelled_owned();
        let thread = thread::Builder::new().spawn(move || {
            runtime.block_on(async {
                retired.await;
                let _ = timeout(DRAIN, relays.join_all()).await;
            });
        })?;
        Ok(Self {
            retire,
            thread: Some(thread),
        })
    }
}

impl Drop for Relays {
    fn drop(&mut self) {
        self.retire.cancel();
        // The next container can have the ports only when the sockets are closed.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}
