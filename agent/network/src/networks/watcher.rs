//! Probes the other nodes of each network, withdraws those that do not answer, and resets connections to lost tasks.
//!
//! A probe is an ICMP echo request to the node's load balancer, inside the network. It takes the path of the tasks'
//! packets, and the kernel answers it. So a node answers while it is busy, or while its daemon does not run.

use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    convert::Infallible,
    fs::File,
    io,
    net::{Ipv4Addr, UdpSocket},
    sync::Arc,
    time::Duration,
};

use rustix::net::{AddressFamily, SocketFlags, SocketType, ipproto, socket_with};
use tokio::{task::spawn_blocking, time::sleep};

use super::{
    Networks,
    reachability::{Balancers, Reachability, relevant},
};
use crate::{
    driver::Driver,
    kernel::{
        namespace::inside,
        netfilter::{Family, connections},
        sysctl,
    },
    plan::ipv4,
    rules::BROKEN_MARK,
    table::Unreachable,
};

/// The time between two probes of a node.
const ROUND: Duration = Duration::from_millis(400);
/// The largest number of answers that a round reads, so that forged ones cannot keep it busy.
const MAX_ANSWERS: usize = 1024;
/// An echo request. The kernel fills in the checksum and the identifier.
const ECHO: [u8; 8] = [8, 0, 0, 0, 0, 0, 0, 0];

/// The state of a network in the driver.
struct Facts {
    namespace: Arc<File>,
    has_ipv6: bool,
    balancers: Balancers,
    /// The nodes that are withdrawn at present.
    unreachable: BTreeSet<String>,
    /// The addresses of the tasks on these nodes.
    silent: HashSet<Ipv4Addr>,
    /// The addresses of the tasks whose connections must be reset.
    gone: BTreeSet<Ipv4Addr>,
}

/// One network.
struct Watcher {
    facts: Facts,
    socket: UdpSocket,
    nodes: Reachability,
    asked: HashSet<Ipv4Addr>,
}

pub(super) async fn run(networks: &Networks) -> Infallible {
    let mut watchers = BTreeMap::<String, Watcher>::new();
    let mut changes = networks.known();
    changes.mark_changed();
    loop {
        if changes.borrow_and_update().has_changed() {
            let all = networks.with(|driver| Ok(facts(driver))).await;
            watchers = refresh(watchers, all.unwrap_or_default()).await;
        }
        watchers.values_mut().for_each(Watcher::ask);
        if watchers.values().all(|watcher| watcher.nodes.is_empty()) {
            let _ = changes.clone().changed().await;
        } else {
            sleep(ROUND).await;
        }
        for (network_id, watcher) in &mut watchers {
            watcher.listen();
            let unreachable = watcher.nodes.unreachable();
            if unreachable != watcher.facts.unreachable {
                tracing::warn!(network_id, nodes = ?unreachable, "the set of unreachable nodes has changed");
                let nodes = Unreachable {
                    network_id: network_id.clone(),
                    node_ids: Vec::from_iter(unreachable),
                };
                let _ = networks
                    .change(|driver| driver.set_unreachable(nodes))
                    .await;
            }
        }
    }
}

fn facts(driver: &mut Driver) -> BTreeMap<String, Facts> {
    let overlays = driver.overlays.iter_mut();
    let all = overlays.filter_map(|(id, overlay)| {
        let network = driver.table.networks.get(id)?;
        let tasks = network.endpoints.values();
        let silent = tasks.filter(|task| network.unreachable.contains(&task.node_id));
        let facts = Facts {
            namespace: Arc::clone(&overlay.namespace),
            has_ipv6: overlay.has_ipv6(),
            balancers: relevant(&driver.table, network, &driver.node_id),
            unreachable: network.unreachable.clone(),
            silent: silent.flat_map(|task| task.address.parse()).collect(),
            gone: std::mem::take(&mut overlay.gone),
        };
        Some((id.clone(), facts))
    });
    all.collect()
}

/// Returns the watchers for new facts, after it has ended the connections that these facts make hopeless.
async fn refresh(
    mut old: BTreeMap<String, Watcher>,
    all: BTreeMap<String, Facts>,
) -> BTreeMap<String, Watcher> {
    let refreshed = spawn_blocking(move || {
        let watchers = all.into_iter().filter_map(|(network_id, facts)| {
            let watcher = Watcher::update(old.remove(&network_id), facts);
            let watcher = watcher.inspect_err(
                |error| tracing::warn!(network_id, %error, "cannot probe other nodes"),
            );
            Some((network_id, watcher.ok()?))
        });
        watchers.collect()
    });
    refreshed.await.unwrap_or_default()
}

impl Watcher {
    /// Continues an old watcher, or creates one. Blocks.
    fn update(old: Option<Self>, facts: Facts) -> io::Result<Self> {
        let old = old.filter(|old| Arc::ptr_eq(&old.facts.namespace, &facts.namespace));
        let was_silent = |task| {
            old.as_ref()
                .is_some_and(|old| old.facts.silent.contains(task))
        };
        let has_more_silent = !facts.silent.iter().all(was_silent);
        if let Err(error) = inside(&facts.namespace, || facts.end_connections(has_more_silent)) {
            tracing::warn!(%error, "cannot reset connections; load the kernel module nf_conntrack_netlink");
        }
        let (socket, mut nodes) = match old {
            Some(old) => (old.socket, old.nodes),
            None => (inside(&facts.namespace, open)?, Reachability::default()),
        };
        nodes.watch(facts.balancers.clone());
        Ok(Self {
            facts,
            socket,
            nodes,
            asked: HashSet::new(),
        })
    }

    fn ask(&mut self) {
        // A full buffer on this node says nothing about the other one.
        let is_sent = |balancer: &Ipv4Addr| {
            let sent = self.socket.send_to(&ECHO, (*balancer, 0));
            !sent.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
        };
        self.asked = self.nodes.due().into_iter().filter(is_sent).collect();
    }

    fn listen(&mut self) {
        let answers = std::iter::from_fn(|| self.socket.recv_from(&mut [0; ECHO.len()]).ok());
        let answers = answers.take(MAX_ANSWERS);
        let answered = answers.map(|(_, from)| ipv4(from.ip())).collect();
        self.nodes.record(&self.asked, &answered);
    }
}

impl Facts {
    fn end_connections(&self, has_more_silent: bool) -> io::Result<()> {
        for family in &[Family::Ip, Family::Ip6][..=usize::from(self.has_ipv6)] {
            if has_more_silent {
                connections::retry(*family, |task| self.silent.contains(&ipv4(task)))?;
            }
            if !self.gone.is_empty() {
                connections::reset(*family, BROKEN_MARK, |task| self.gone.contains(&ipv4(task)))?;
            }
        }
        Ok(())
    }
}

/// Opens a socket that receives only the answers to its own echo requests.
fn open() -> io::Result<UdpSocket> {
    let group = rustix::process::getegid().as_raw();
    sysctl("ipv4/ping_group_range", &format!("{group} {group}"))?;
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let (family, protocol) = (AddressFamily::INET, Some(ipproto::ICMP));
    Ok(socket_with(family, SocketType::DGRAM, flags, protocol)?.into())
}
