//! Decides from the answers to probes which nodes of a network are unreachable. Nothing here does I/O.
//!
//! It counts rounds of probes and not seconds. So a pause of this process makes no other node unreachable.

use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    net::Ipv4Addr,
};

use crate::table::{Network, Table};

/// The number of unanswered probes in a row after which a node is unreachable.
const MISSES: u32 = 4;
/// The number of answers in a row after which it is reachable again. After a boot, a node needs this time to report
/// that its tasks have ended.
const ANSWERS: u32 = 5;
/// The largest number of probes in one round. Their answers must fit into the buffer of a socket.
const MAX_PROBES: usize = 128;

/// The addresses of the load balancers of other nodes, by the ID of the node.
pub(super) type Balancers = BTreeMap<String, Ipv4Addr>;

/// The nodes that are probed in one network, by ID.
#[derive(Default)]
pub(super) struct Reachability {
    peers: BTreeMap<String, Peer>,
    round: u64,
}

struct Peer {
    balancer: Ipv4Addr,
    is_unreachable: bool,
    /// The number of results in a row that contradict `is_unreachable`.
    doubts: u32,
    last_round: u64,
}

/// Returns the other nodes whose tasks get new connections, or may have open ones that must be reset.
pub(super) fn relevant(table: &Table, network: &Network, node_id: &str) -> Balancers {
    let tasks = network.endpoints.values();
    let tasks = tasks.filter(|task| task.id != task.node_id && task.node_id != node_id);
    let tasks = tasks.filter(|task| task.serving || table.is_down(&task.node_id));
    let nodes = HashSet::<&String>::from_iter(tasks.map(|task| &task.node_id)).into_iter();
    nodes
        .filter_map(|node| Some((node.clone(), network.balancer(node)?)))
        .collect()
}

impl Reachability {
    /// Replaces the probed nodes. A new one counts as reachable.
    pub(super) fn watch(&mut self, balancers: Balancers) {
        self.peers
            .retain(|id, peer| balancers.get(id) == Some(&peer.balancer));
        for (id, balancer) in balancers {
            self.peers.entry(id).or_insert(Peer {
                balancer,
                is_unreachable: false,
                doubts: 0,
                last_round: 0,
            });
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.peers.is_empty()
    }

    /// Returns the addresses to probe next: those that have just missed a probe, and the others in turn.
    pub(super) fn due(&self) -> Vec<Ipv4Addr> {
        let mut peers = Vec::from_iter(self.peers.values());
        peers.sort_by_key(|peer| (peer.doubts == 0, peer.last_round));
        let due = peers.into_iter().take(MAX_PROBES);
        due.map(|peer| peer.balancer).collect()
    }

    /// Records the result of a round.
    pub(super) fn record(&mut self, asked: &HashSet<Ipv4Addr>, answered: &HashSet<Ipv4Addr>) {
        self.round += 1;
        let peers = self.peers.values_mut();
        for peer in peers.filter(|peer| asked.contains(&peer.balancer)) {
            peer.last_round = self.round;
            let contradicts = answered.contains(&peer.balancer) == peer.is_unreachable;
            peer.doubts = if contradicts { peer.doubts + 1 } else { 0 };
            if peer.doubts == if peer.is_unreachable { ANSWERS } else { MISSES } {
                (peer.is_unreachable, peer.doubts) = (!peer.is_unreachable, 0);
            }
        }
    }

    /// Returns the IDs of the unreachable nodes.
    pub(super) fn unreachable(&self) -> BTreeSet<String> {
        let peers = self.peers.iter().filter(|(_, peer)| peer.is_unreachable);
        peers.map(|(id, _)| id.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::skep::OverlayEndpoint;

    use super::*;
    use crate::table::tests::{sample, task};

    fn watching(count: u32) -> Reachability {
        let mut nodes = Reachability::default();
        nodes.watch((0..count).map(|n| (n.to_string(), n.into())).collect());
        nodes
    }

    fn round(nodes: &mut Reachability, answers: impl Fn(&Ipv4Addr) -> bool) {
        let asked = HashSet::from_iter(nodes.due());
        nodes.record(&asked, &asked.iter().copied().filter(answers).collect());
    }

    #[test]
    fn only_results_in_a_row_change_the_verdict() {
        let (results, verdicts) = ("+---+----++++-+++++-", "........UUUUUUUUUU..");
        let mut nodes = watching(1);
        for (index, (result, verdict)) in results.chars().zip(verdicts.chars()).enumerate() {
            round(&mut nodes, |_| result == '+');
            assert_eq!(nodes.unreachable().is_empty(), verdict == '.', "{index}");
        }
    }

    #[test]
    fn a_dead_node_among_a_thousand_is_found_in_one_turn() {
        let mut nodes = watching(1000);
        for _ in 0..1000 / MAX_PROBES as u32 + MISSES {
            assert_eq!(nodes.due().len(), MAX_PROBES);
            round(&mut nodes, |address| address.to_bits() != 999);
        }
        assert_eq!(nodes.unreachable(), ["999".to_owned()].into());
        nodes.watch(Balancers::new());
        assert!(nodes.unreachable().is_empty());
    }

    #[test]
    fn a_node_is_probed_while_it_serves_or_is_down_with_tasks() {
        let is_probed = |tasks: &[OverlayEndpoint], down| {
            let balancer = OverlayEndpoint {
                id: "there".into(),
                ..task(9, false)
            };
            let mut changes = sample([tasks, &[balancer, task(2, true)]].concat());
            changes.nodes[1].down = down;
            let table = Table::from(changes);
            !relevant(&table, &table.networks["n"], "here").is_empty()
        };
        assert!(is_probed(&[task(1, true)], false));
        assert!(is_probed(&[task(1, false)], true));
        assert!(!is_probed(&[task(1, false)], false));
        assert!(!is_probed(&[], true));
    }
}
