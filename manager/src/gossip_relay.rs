//! Lets Docker engines find each other when the hosts of the managers run no engine.
//!
//! Engines exchange the names of services and the addresses of containers among themselves, on port 7946. A new engine
//! first connects to this port on the hosts of all managers, because in Docker an engine runs there. Without this relay
//! it would reach nobody: its overlay networks would start, and no name would resolve.
//!
//! One connection is enough. The relay forwards it to another engine, and afterwards both know the addresses of all
//! engines. An engine that reached nobody tries again after a minute.
//!
//! An engine on this host needs the port itself. So the relay listens only while no node with an engine has an address
//! of this host.

mod mode;

use std::{
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use skep_proto::v1::Node;
use skep_store::{Kind, Route, Store};
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
    sync::watch,
    task::JoinSet,
    time::timeout,
};
use tracing::{debug, info, warn};

#[cfg(test)]
pub(crate) use self::mode::tests::node;
use self::mode::{RelayMode, mode, order};
pub(crate) use self::mode::{is_engine, joining_message};
use crate::time;

/// The interval at which the relay reads the addresses of this host again, and retries a port that was in use.
const RECHECK: Duration = Duration::from_secs(30);

/// The maximum number of connections at the same time. An exchange takes less than a second, and engines try again.
const MAX_CONNECTIONS: usize = 64;

/// The maximum number of engines that the relay tries for one connection.
const MAX_ATTEMPTS: usize = 3;

/// The time limit for connecting to an engine.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The time limit for a connection. Engines give up after ten seconds.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(20);

/// The relay of a manager.
pub(crate) struct GossipRelay {
    pub(crate) store: Store,
    /// The address on which the manager listens for nodes.
    pub(crate) listen: IpAddr,
    /// The port of the relay and of all engines: 7946, except in tests.
    pub(crate) port: u16,
    /// Returns the addresses of this host.
    pub(crate) own_addresses: fn() -> Vec<IpAddr>,
}

impl GossipRelay {
    /// Listens while the cluster needs the relay. Never returns.
    pub(crate) async fn run(self) {
        let (_, mut changes) = self.store.watch([Route::Kind(Kind::Node)]);
        let engines = watch::Sender::new(Vec::new());
        let mut relaying: Option<JoinSet<()>> = None;
        loop {
            let own_addresses = (self.own_addresses)();
            let nodes: Vec<_> = self.store.snapshot().all::<Node>().cloned().collect();
            match mode(nodes.iter().map(AsRef::as_ref), &own_addresses, time::now()) {
                RelayMode::Listen(ready) => {
                    engines.send_replace(ready);
                    if relaying.is_none() {
                        relaying = self.listen(&engines).await;
                    }
                }
                // Dropping the task closes the listener and all connections. The port is free at once.
                RelayMode::Free(reason) => {
                    if relaying.take().is_some() {
                        info!(reason, "stopped relaying the gossip of engines");
                    }
                }
            }
            time::rest_after_search(&self.store).await;
            let _ = timeout(RECHECK, changes.next()).await;
        }
    }

    async fn listen(&self, engines: &watch::Sender<Vec<IpAddr>>) -> Option<JoinSet<()>> {
        let addr = SocketAddr::new(self.listen, self.port);
        match TcpListener::bind(addr).await {
            Ok(listener) => {
                info!(%addr, "relaying the gossip of engines");
                let mut relaying = JoinSet::new();
                relaying.spawn(serve(listener, engines.subscribe(), self.port));
                Some(relaying)
            }
            Err(error) => {
                warn!(
                    %addr, %error,
                    "cannot relay the gossip of engines; without it or an engine of this cluster on this host, names \
                     of services may not resolve; free the port, or use --gossip-relay off"
                );
                None
            }
        }
    }
}

/// Accepts connections and relays each of them to one of `engines`.
async fn serve(listener: TcpListener, engines: watch::Receiver<Vec<IpAddr>>, port: u16) {
    skep_listener::serve(
        "gossip relay",
        listener,
        MAX_CONNECTIONS,
        |stream, caller| {
            let targets = order(&engines.borrow(), caller.ip().to_canonical());
            timeout(CONNECTION_TIMEOUT, relay(stream, targets, port))
        },
    )
    .await;
}

/// Connects the caller to the first engine that answers.
async fn relay(mut caller: TcpStream, targets: Vec<IpAddr>, port: u16) {
    for target in targets.into_iter().take(MAX_ATTEMPTS) {
        let connecting = timeout(CONNECT_TIMEOUT, TcpStream::connect((target, port)));
        match connecting.await {
            Ok(Ok(mut engine)) => {
                // An error means that one side has closed the connection. Engines handle that themselves.
                let _ = copy_bidirectional(&mut caller, &mut engine).await;
                return;
            }
            Ok(Err(error)) => debug!(%target, %error, "an engine does not answer to gossip"),
            Err(_) => debug!(%target, "an engine does not answer to gossip in time"),
        }
    }
}

#[cfg(test)]
mod tests;
