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
    host, peers,
};

/// The number of paths that a round tests, besides those that have failed.
const SAMPLE: usize = 8;
const TIMEOUT: Duration = Duration::from_secs(1);
/// A path has a problem after this many failures in a row. Fewer can be lost packets, or the restart of a daemon.
const FAILURES: u32 = 3;

/// The paths whose last test has failed, by the ID of the other node, with the number of failures.
#[derive(Default)]
pub(super) struct Paths(BTreeMap<String, (u32, NetworkProblem)>);

struct Probe {
    peer_id: String,
    peer: SocketAddr,
    socket: UdpSocket,
    balancer: Ipv4Addr,
    mtu: u32,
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
        let counted = results.into_iter().flatten().map(|problem| {
            let before = self.0.get(&problem.peer_id).filter(|it| it.1 == problem);
            (
                problem.peer_id.clone(),
                (before.map_or(1, |it| it.0.saturating_add(1)), problem),
            )
        });
        self.0 = counted.collect();
    }
}

fn choose(driver: &Driver, mut chosen: BTreeSet<String>) -> io::Result<Vec<Probe>> {
    let others = driver
        .table
        .nodes
        .keys()
        .filter(|id| **id != driver.node_id);
    chosen.extend(others.cloned().choose_multiple(&mut rand::rng(), SAMPLE));
    // Each node is tested in the shared network with the largest packets.
    let mut overlays: Vec<_> = driver
        .overlays
        .iter()
        .filter(|it| it.1.is_applied())
        .collect();
    overlays.sort_by_key(|it| std::cmp::Reverse(it.1.mtu));
    let mut probes = Vec::new();
    for (id, overlay) in overlays {
        for (balancer, peer_id) in balancers(driver, id) {
            if chosen.remove(&peer_id)
                && let Some(peer) = driver.table.address(&peer_id)
            {
                let socket = peers::bind(&overlay.namespace, overlay.layout.balancer, 0)?;
                probes.push(Probe {
                    peer_id,
                    peer,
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

    async fn run(self) -> Option<NetworkProblem> {
        let (ip, port) = (self.peer.ip(), self.peer.port());
        let (text, remedy) = if self.passes(self.mtu).await {
            return None;
        } else if self.passes(0).await {
            let size = self.mtu + host::overhead(self.peer);
            (
                format!("the MTU of the path is too small: packets of {size} bytes are lost, and small ones arrive"),
                "set the real MTU on the interfaces or routes of both nodes; the networks follow by themselves".to_owned(),
            )
        } else {
            (
                format!("overlay traffic to UDP port {port} of {ip} gets no answer"),
                format!(
                    "open UDP port {port} in both directions, in the firewalls of both nodes and between them"
                ),
            )
        };
        Some(NetworkProblem {
            peer_id: self.peer_id,
            text,
            remedy,
        })
    }
}
