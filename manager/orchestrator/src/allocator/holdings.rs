//! The addresses and ports that an object uses. The allocator derives all usage from these functions.

use std::{collections::BTreeMap, net::IpAddr};

use skep_model::overlay::OVERLAY;
use skep_proto::v1::{
    Network, NetworkAttachment, Node, PortConfig, Service, TaskState, port_config::PublishMode,
};
use skep_store::Task;

use crate::{
    facts::{is_on_node, is_over},
    scheduler::has_network_driver,
};

/// The protocol and number of a published port.
pub(crate) type Port = (i32, u32);

/// Whether the task uses its addresses.
///
/// A task on a node uses them until it has ended, whatever its desired state is: its container still answers. A task
/// that is not needed any more and has no node will never start.
pub(crate) fn is_using(task: &Task) -> bool {
    is_on_node(task) || (!is_over(task) && task.desired_state() < TaskState::Shutdown)
}

/// Returns the addresses that a task uses, with their networks.
pub(crate) fn of_task(task: &Task) -> impl Iterator<Item = (&Network, IpAddr)> {
    let attachments = is_using(task).then_some(&task.networks);
    let attachments = attachments.into_iter().flatten();
    attachments.flat_map(|it| addresses(it.network.as_deref(), &it.addresses))
}

/// Returns the load balancers on a node. Old managers stored the ingress load balancer in a separate field.
#[allow(deprecated)]
pub fn load_balancers(node: &Node) -> impl Iterator<Item = &NetworkAttachment> {
    let attachments = node.attachments.iter();
    let old = node.attachment.iter();
    let old = old.filter(|old| node.attachments.iter().all(|it| id(it) != id(old)));
    attachments.chain(old)
}

/// Returns the addresses of the load balancers on a node, with their networks.
pub(crate) fn of_node(node: &Node) -> impl Iterator<Item = (&Network, IpAddr)> {
    load_balancers(node).flat_map(|it| addresses(it.network.as_ref(), &it.addresses))
}

/// Returns the ID of the network of an attachment.
pub(crate) fn id(attachment: &NetworkAttachment) -> &str {
    let network = attachment.network.as_ref();
    network.map_or("", |network| &network.id)
}

/// Returns the virtual IP addresses of a service, with the IDs of their networks.
pub(crate) fn of_service(service: &Service) -> impl Iterator<Item = (&str, IpAddr)> {
    let endpoint = service.endpoint.iter();
    let virtual_ips = endpoint.flat_map(|endpoint| &endpoint.virtual_ips);
    virtual_ips.filter_map(|ip| Some((&*ip.network_id, parse(&ip.addr)?)))
}

/// Returns the published ports that no other service may receive.
///
/// The value is `true` if the port is already allocated in the routing mesh. It is `false` if the port is only
/// requested, or is published in host mode.
pub(crate) fn ports_of(service: &Service) -> BTreeMap<Port, bool> {
    let requested = service.spec().endpoint.iter().flat_map(|spec| &spec.ports);
    let allocated = service.endpoint.iter().flat_map(|endpoint| &endpoint.ports);
    let mut ports: BTreeMap<Port, bool> = requested.map(|port| (number(port), false)).collect();
    for port in allocated {
        let is_ingress = port.publish_mode() == PublishMode::Ingress;
        *ports.entry(number(port)).or_default() |= is_ingress;
    }
    ports.retain(|port, _| port.1 != 0);
    ports
}

/// Returns the protocol and the published number of a port.
pub(crate) fn number(port: &PortConfig) -> Port {
    (port.protocol, port.published_port)
}

fn addresses<'a>(
    network: Option<&'a Network>,
    addresses: &'a [String],
) -> impl Iterator<Item = (&'a Network, IpAddr)> {
    network.into_iter().flat_map(|network| {
        let addresses = addresses.iter();
        addresses.filter_map(move |address| Some((network, parse(address)?)))
    })
}

/// Reads an address with or without a prefix length.
pub(crate) fn parse(address: &str) -> Option<IpAddr> {
    let address = address
        .split_once('/')
        .map_or(address, |(address, _)| address);
    address.parse().ok()
}

/// Whether the network has everything that it needs.
pub(super) fn is_allocated(network: &Network) -> bool {
    network.driver_state.is_some() && network.ipam.is_some()
}

/// Whether the node can join overlay networks. Docker engines and native nodes can. Nodes that run processes of their host cannot.
///
/// A node without a description has never been connected.
pub(super) fn can_join(node: &Node) -> bool {
    node.description.is_some() && has_network_driver(node, OVERLAY)
}
