//! The entries of tables that follow from single objects of the store.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use skep_model::{compose, executor, labels, overlay, volume::is_single};
use skep_orchestrator::networks::{
    is_ingress, load_balancers,
    native::{self, Side},
    policy::Policy,
    requested,
};
use skep_proto::{
    skep::{OverlayEndpoint, OverlayNetwork, OverlayNode, OverlayService},
    v1::{
        Cluster, Network, Node, Service, TaskState, endpoint_spec::ResolutionMode,
        node_status::State, task_spec::Runtime, task_status::RuntimeStatus,
    },
};
use skep_store::{Snapshot, Task};

const MTU_OPTION: &str = "com.docker.network.driver.mtu";

/// The number of characters of a container's ID that an engine uses as its host name.
const SHORT_ID: usize = 12;

/// The length of a key for WireGuard.
const KEY_BYTES: usize = 32;

/// The addresses of the managers, by node ID. The store does not have them. None is a loopback address.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Managers {
    pub advertised: BTreeMap<String, IpAddr>,
    /// For the managers that advertise a name.
    pub resolved: BTreeMap<String, IpAddr>,
    pub ports: BTreeSet<u32>,
}

pub(super) fn cluster_port(snapshot: &Snapshot) -> u32 {
    let cluster = snapshot.all::<Cluster>().next();
    cluster.map_or(0, |cluster| cluster.vxlanudp_port)
}

pub(super) fn node(snapshot: &Snapshot, managers: &Managers, id: &str) -> Option<OverlayNode> {
    let node = snapshot.get::<Node>(id)?;
    let chosen = labels::ADDRESS.get(&node.spec().annotations().labels);
    let key = skep_model::node::label(node, overlay::PUBLIC_KEY)
        .and_then(|it| BASE64_STANDARD.decode(it).ok());
    let usual = address(node, managers);
    let address = chosen.or(usual);
    let other = usual.filter(|_| usual != address);
    Some(OverlayNode {
        id: id.to_owned(),
        removed: false,
        address: address.map_or_else(|| node.status().addr.clone(), |address| address.to_string()),
        other_address: other.map(|it| it.to_string()).unwrap_or_default(),
        port: native::port(node, cluster_port(snapshot)),
        down: node.status().state() == State::Down,
        engine: Side::of(node) == Side::Engines,
        public_key: key
            .filter(|it| it.len() == KEY_BYTES)
            .unwrap_or_default()
            .into(),
    })
}

/// Returns the address with which a node takes part in the cluster, unless that is a loopback address.
pub(super) fn address(node: &Node, managers: &Managers) -> Option<IpAddr> {
    // The status has the source of the node's last session. The session of a manager may not have left its host.
    (managers.advertised.get(&node.id).copied())
        .or_else(|| node.status().addr.parse().ok().filter(is_remote))
        .or_else(|| managers.resolved.get(&node.id).copied())
}

/// Whether the address can be used from another host.
pub(super) fn is_remote(address: &IpAddr) -> bool {
    !address.is_loopback() && !address.is_unspecified()
}

pub(super) fn network(
    snapshot: &Snapshot,
    managers: &Managers,
    id: &str,
) -> Option<OverlayNetwork> {
    let network = snapshot.get::<Network>(id)?;
    let (vni, subnets) = native::allocation(network)?;
    let (spec, ingress) = (network.spec(), is_ingress(network));
    let mut drivers = network.driver_state.iter().chain(&spec.driver_config);
    let mtu = drivers.find_map(|driver| driver.options.get(MTU_OPTION)?.parse().ok());
    Some(OverlayNetwork {
        id: id.to_owned(),
        removed: false,
        name: spec.annotations().name.clone(),
        vni,
        subnets,
        ingress,
        internal: spec.internal,
        attachable: spec.attachable,
        mtu: mtu.unwrap_or(0),
        reserved_ports: managers.ports.iter().copied().filter(|_| ingress).collect(),
        encrypted: Policy::of(snapshot).encrypts(network),
    })
}

/// Returns the entries of a service. `is_native` tells whether native nodes publish its ports.
pub(super) fn service(snapshot: &Snapshot, id: &str, is_native: bool) -> Vec<OverlayService> {
    let Some(service) = snapshot.get::<Service>(id) else {
        return Vec::new();
    };
    let spec = service.spec();
    let ips = || service.endpoint.iter().flat_map(|it| &it.virtual_ips);
    let is_dnsrr = spec.endpoint.as_ref().map(|it| it.mode()) == Some(ResolutionMode::Dnsrr);
    let entry = |network_id: &str| {
        Some(OverlayService {
            id: id.to_owned(),
            network_id: network_id.to_owned(),
            virtual_ip: match is_dnsrr {
                true => String::new(),
                false => ipv4(&ips().find(|ip| ip.network_id == network_id)?.addr)?,
            },
            ..Default::default()
        })
    };
    let stack = spec
        .annotations()
        .labels
        .get(labels::STACK)
        .filter(|_| compose::follows(spec.task()));
    let named = requested(spec.task(), Some(service)).iter();
    let named = named.filter_map(|config| {
        let name = &spec.annotations().name;
        let aliases = config.aliases.iter().filter(|alias| *alias != name);
        Some(OverlayService {
            names: [name].into_iter().chain(aliases).cloned().collect(),
            stack: stack.cloned().unwrap_or_default(),
            single: stack.is_some() && is_single(spec),
            ..entry(&config.target)?
        })
    });
    let published = ips()
        .filter_map(|ip| snapshot.get::<Network>(&ip.network_id))
        .filter(|network| is_native && is_ingress(network))
        .filter_map(|network| {
            let ports = native::mesh_ports(service.endpoint.as_ref()).into_iter();
            let (ports, limited_ports) =
                ports.partition(|port| compose::port_addresses(port).is_none());
            Some(OverlayService {
                ports,
                limited_ports,
                ..entry(&network.id)?
            })
        });
    named.chain(published).collect()
}

/// Returns the endpoints of a node's load balancers.
pub(super) fn balancers(snapshot: &Snapshot, id: &str) -> Vec<OverlayEndpoint> {
    let Some(node) = snapshot.get::<Node>(id) else {
        return Vec::new();
    };
    let attachments = load_balancers(node);
    let endpoints =
        attachments.map(|it| endpoint(snapshot, id, node, it.network.as_ref()?, &it.addresses));
    endpoints.flatten().collect()
}

/// Whether native nodes can exchange packets with this network on this node.
fn is_reachable(snapshot: &Snapshot, node: &Node, network: &Network) -> bool {
    native::is_native(node)
        || Side::of(node) == Side::Engines && Policy::of(snapshot).shares(network)
}

/// Returns the endpoints of a task.
pub(super) fn task(snapshot: &Snapshot, task: &Arc<Task>) -> Vec<OverlayEndpoint> {
    let status = task.status();
    let is_on_node = (TaskState::Assigned..=TaskState::Running).contains(&status.state());
    let node = snapshot.get::<Node>(&task.node_id);
    let Some(node) = node.filter(|_| is_on_node) else {
        return Vec::new();
    };
    let endpoints = task.networks.iter().filter_map(|attachment| {
        let network = attachment.network.as_deref()?;
        let mut entry = endpoint(snapshot, &task.id, node, network, &attachment.addresses)?;
        entry.service_id.clone_from(&task.service_id);
        // The desired state of a job's task is COMPLETE.
        let stays =
            task.desired_state() <= TaskState::Complete && status.message != overlay::STOPPING;
        entry.serving = stays && status.state() == TaskState::Running;
        entry.starting =
            stays && status.state() == TaskState::Starting && compose::follows(task.spec());
        match is_ingress(network) {
            true => entry.ports = native::mesh_ports(task.endpoint.as_deref()),
            false => entry.names = names(task, node),
        }
        Some(entry)
    });
    endpoints.collect()
}

fn endpoint(
    snapshot: &Snapshot,
    id: &str,
    node: &Node,
    network: &Network,
    addresses: &[String],
) -> Option<OverlayEndpoint> {
    is_reachable(snapshot, node, network).then_some(())?;
    Some(OverlayEndpoint {
        id: id.to_owned(),
        network_id: network.id.clone(),
        node_id: node.id.clone(),
        address: addresses.iter().find_map(|it| ipv4(it))?,
        ..Default::default()
    })
}

fn ipv4(cidr: &str) -> Option<String> {
    let address = cidr.split('/').next()?;
    let is_valid = address.parse::<Ipv4Addr>().is_ok();
    is_valid.then(|| address.to_owned())
}

fn names(task: &Arc<Task>, node: &Node) -> Vec<String> {
    let container_id = match &task.status().runtime_status {
        Some(RuntimeStatus::Container(container)) => &*container.container_id,
        None => "",
    };
    let mut names = match &task.spec().runtime {
        Some(Runtime::Container(spec)) => {
            let hostname = match &*spec.hostname {
                "" if skep_model::node::has_plugin(node, executor::PLUGIN, executor::OCI) => {
                    task.id.clone()
                }
                "" => container_id.chars().take(SHORT_ID).collect(),
                name if name.contains("{{") => expanded_hostname(task, node).unwrap_or_default(),
                name => name.to_owned(),
            };
            vec![task.names().full(), hostname]
        }
        // The node reports the name of an attached container in place of its ID.
        _ => vec![container_id.to_owned()],
    };
    // DNS has no longer names, and one node must not inflate the tables of all others.
    names.retain(|name| (1..=253).contains(&name.len()));
    names
}

fn expanded_hostname(task: &Arc<Task>, node: &Node) -> Option<String> {
    let description = node.description.as_ref()?;
    let platform = description.platform.clone().unwrap_or_default();
    let node = skep_model::template::Node {
        id: node.id.clone(),
        hostname: description.hostname.clone(),
        os: platform.os,
        architecture: platform.architecture,
    };
    match &skep_model::template::expand_task(&Arc::new(task.to_wire()), &node)
        .ok()?
        .spec()
        .runtime
    {
        Some(Runtime::Container(spec)) => Some(spec.hostname.clone()),
        _ => None,
    }
}
