//! Tests the paths to other nodes with small and with full packets.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::{Ipv4Addr, SocketAddr},
    time::Duration,
};

use rand::seq::IteratorRandom as _;
use skep_proto::skep::NetworkProblem;
use tokio::{net::UdpSocket, task::JoinSet};

use super::{Networks, balancers};
use crate::{
    driver::{Driver, report::MAX_PROBLEMS},
    peers, tunnel,
};

/// The number of paths that a round tests, besides those that have failed.
const SAMPLE: usize = 8;
const TIMEOUT: Duration = Duration::from_secs(1);
/// A path has a problem after this many failures in a row. Fewer can be lost packets, or the restart of a daemon.
const FAILURES: u32 = 3;

/// The paths whose last test has failed, with the number of failures.
#[derive(Default)]
pub(super) struct Paths(BTreeMap<Path, (u32, NetworkProblem)>);

/// The ID of the other node, and whether the path is encrypted.
type Path = (String, bool);

struct Probe {
    path: Path,
    peer: SocketAddr,
    is_engine: bool,
    socket: UdpSocket,
    balancer: Ipv4Addr,
    mtu: u32,
    overhead: u32,
}

impl Paths {
    pub(super) fn problems(&self) -> impl Iterator<Item = NetworkProblem> {
        self.0
            .values()
            .filter(|it| it.0 >= FAILURES)
            .map(|it| it.1.clone())
            .take(MAX_PROBLEMS)
    }

    /// Runs one round of tests.
    pub(super) async fn probe(&mut self, networks: &Networks) {
        let failed = self.0.keys().take(MAX_PROBLEMS).cloned().collect();
        let probes = networks
            .with(|driver| choose(driver, failed))
            .await
            .unwrap_or_default();
        let results = JoinSet::from_iter(probes.into_iter().map(Probe::run))
            .join_all()
            .await;
        let counted = results.into_iter().flatten().map(|(path, problem)| {
            let before = self.0.get(&path).filter(|it| it.1 == problem);
            (
                path,
                (before.map_or(1, |it| it.0.saturating_add(1)), problem),
            )
        });
        self.0 = counted.collect();
    }
}

fn choose(driver: &Driver, mut chosen: BTreeSet<Path>) -> io::Result<Vec<Probe>> {
    let others = driver
        .table
        .nodes
        .keys()
        .filter(|id| **id != driver.node_id);
    let others = others.sample(&mut rand::rng(), SAMPLE).into_iter();
    chosen.extend(others.flat_map(|id| [(id.clone(), false), (id.clone(), true)]));
    // Each path is tested in the shared network with the largest packets.
    let mut overlays: Vec<_> = driver
        .overlays
        .iter()
        .filter(|it| it.1.is_applied())
        .collect();
    overlays.sort_by_key(|it| std::cmp::Reverse(it.1.mtu));
    let mut probes = Vec::new();
    for (id, overlay) in overlays {
        for (balancer, node) in balancers(driver, id) {
            if let Some(peer) = driver.table.address(&node.id)
                && let Some(path) = chosen.take(&(node.id, overlay.layout.encrypted))
            {
                let socket = peers::bind(&overlay.namespace, overlay.layout.balancer, 0)?;
                probes.push(Probe {
                    peer: if path.1 { tunnel::endpoint(peer) } else { peer },
                    path,
                    is_engine: node.engine,
                    overhead: overlay.layout.overhead(),
                    socket,
                    balancer,
                    mtu: overlay.mtu,
                });
            }
        }
    }
    Ok(probes)
}

impl Probe {
    async fn passes(&self, size: u32) -> bool {
        if self.is_engine {
            return peers::is_refused(&self.socket, self.balancer, size, TIMEOUT).await;
        }
        let mut silent = BTreeSet::from([self.balancer]);
        peers::ask(
            &self.socket,
            &mut silent,
            Ipv4Addr::UNSPECIFIED,
            size,
            TIMEOUT,
        )
        .await;
        silent.is_empty()
    }

    async fn run(self) -> Option<(Path, NetworkProblem)> {
        let (ip, port) = (self.peer.ip(), self.peer.port());
        let (text, remedy) = if self.passes(self.mtu).await {
            return None;
        } else if self.passes(0).await {
            let size = self.mtu + self.overhead;
            (
                format!("the MTU of the path is too small: packets of {size} bytes are lost, and small ones arrive"),
                "set the real MTU on the interfaces or routes of both nodes; networks adapt automatically".to_owned(),
            )
        } else {
            (
                format!("overlay traffic to UDP port {port} of {ip} gets no answer"),
                format!(
                    "open UDP port {port} in both directions, in the firewalls of both nodes and between them"
                ),
            )
        };
        let peer_id = self.path.0.clone();
        Some((
            self.path,
            NetworkProblem {
                peer_id,
                text,
                remedy,
            },
        ))
    }
}
