//! The overlay networks of Skep's own ("native") nodes: which nodes have them, and what they cannot do.

use skep_model::{
    features::NETWORKS,
    node::{has_plugin, label},
    overlay::{self, OVERLAY},
};
use skep_proto::v1::{
    Endpoint, Network, Node, PortConfig, Service,
    port_config::{Protocol, PublishMode},
};
use skep_store::{By, Object, Snapshot, Task};

use super::{ipam, is_ingress, is_node_local, requested, vni};
use crate::facts::is_drained;

/// The UDP port for VXLAN if the cluster names none (RFC 7348).
const DEFAULT_PORT: u32 = 4789;

/// The length at which a text from a node is cut. It is copied into each task that waits.
const MAX_REASON_CHARS: usize = 400;

/// A kind of node with overlay networks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Side {
    /// Skep's own nodes.
    Native,
    /// Docker engines that are members of the swarm.
    Engines,
}

impl Side {
    /// Returns the side of a node, even if it has lost its overlay networks.
    pub fn of(node: &Node) -> Self {
        match has_plugin(node, "Network", OVERLAY) {
            true => Self::Engines,
            false => Self::Native,
        }
    }

    /// Returns the nodes of this side that are not drained.
    pub fn nodes(self, snapshot: &Snapshot) -> impl Iterator<Item = &Node> {
        let driver = match self {
            Self::Native => overlay::PLUGIN,
            Self::Engines => OVERLAY,
        };
        let nodes = snapshot.find::<Node>(By::overlay_driver(driver));
        nodes.map(|it| &**it).filter(|it| !is_drained(Some(it)))
    }
}

/// Whether the node has Skep's overlay networks.
pub fn is_native(node: &Node) -> bool {
    has_plugin(node, "Network", overlay::PLUGIN)
}

/// Tells why some of the nodes have no overlay networks although they run containers, with the remedy.
pub(crate) fn unavailable<'a>(nodes: impl Iterator<Item = &'a Node> + Clone) -> Option<String> {
    let reason = |node| {
        // Every executor of the earlier releases has this driver for logs.
        let is_old = has_plugin(node, "Log", "local") && NETWORKS.needs_upgrade(node);
        label(node, overlay::UNAVAILABLE).or(is_old.then_some("swarmd is too old; upgrade it"))
    };
    let first = nodes.clone().filter_map(reason).min()?;
    let nodes = names(nodes.filter(|node| reason(node) == Some(first)))?;
    Some(format!("no overlay networks on {nodes}: {}", shown(first)))
}

/// Returns a text from a node as a short line.
pub(crate) fn shown(text: &str) -> String {
    let shown = text.chars().filter(|it| !it.is_control());
    shown.take(MAX_REASON_CHARS).collect()
}

/// Returns the host names of a few of the nodes. `None` if there are no nodes.
pub(crate) fn names<'a>(nodes: impl Iterator<Item = &'a Node>) -> Option<String> {
    let mut names: Vec<_> = nodes.map(Object::name).collect();
    names.sort_unstable();
    match names.len() {
        0 => None,
        1..=3 => Some(names.join(", ")),
        all => Some(format!(
            "{} and {} other nodes",
            names[..2].join(", "),
            all - 2
        )),
    }
}

/// Returns the node's UDP port for VXLAN. `of_cluster` is 0 if the cluster names none.
pub fn port(node: &Node, of_cluster: u32) -> u32 {
    let own = label(node, overlay::PORT).and_then(|port| port.parse::<u16>().ok());
    let mut ports = own.map(u32::from).into_iter().chain([of_cluster]);
    ports.find(|port| *port != 0).unwrap_or(DEFAULT_PORT)
}

/// Returns the VNI and the IPv4 subnets of an allocated network that native nodes can have.
pub fn allocation(network: &Network) -> Option<(u32, Vec<String>)> {
    let vni = *vni::of(network.driver_state.as_ref()).ok()?.first()?;
    let subnets = ipam::subnets(network).filter(|subnet| subnet.addr().is_ipv4());
    (!is_node_local(network)).then(|| (vni, subnets.map(|subnet| subnet.to_string()).collect()))
}

/// Returns the allocated ports that native nodes publish in the routing mesh.
pub fn mesh_ports(endpoint: Option<&Endpoint>) -> Vec<PortConfig> {
    let ports = endpoint.into_iter().flat_map(|endpoint| &endpoint.ports);
    let ports = ports.filter(|port| is_in_mesh(port) && port.protocol() != Protocol::Sctp);
    ports.cloned().collect()
}

pub(crate) fn is_in_mesh(port: &PortConfig) -> bool {
    port.publish_mode() == PublishMode::Ingress
}

/// Returns the overlay networks of an allocated task.
pub(crate) fn of_task(task: &Task) -> impl Iterator<Item = &Network> {
    let networks = task.networks.iter().filter_map(|it| it.network.as_deref());
    networks.filter(|network| !is_node_local(network))
}

/// Returns the overlay networks that new tasks of the service get.
pub(crate) fn of_service<'a>(snapshot: &'a Snapshot, service: &Service) -> Vec<&'a Network> {
    let spec = service.spec();
    let mut ports = spec.endpoint.iter().flat_map(|endpoint| &endpoint.ports);
    let ingress = ports.any(is_in_mesh).then(|| {
        // The usual name spares a search through all networks.
        let likely = snapshot.find::<Network>(By::name("ingress"));
        likely.chain(snapshot.all()).find(|it| is_ingress(it))
    });
    let named = requested(spec.task(), Some(service)).iter();
    let named = named.filter_map(|it| snapshot.get::<Network>(&it.target));
    let all = named.chain(ingress.flatten()).map(|network| &**network);
    all.filter(|network| !is_node_local(network)).collect()
}
