//! Allocation of nodes: the address of a load balancer in each overlay network that a node takes part in.

use std::collections::BTreeMap;

use skep_proto::v1::{NetworkAttachment, Node};
use skep_store::{By, Snapshot, Task};

use super::{
    context::Context,
    holdings::{can_join, id, is_allocated, is_using, load_balancers},
    ledger::{Ledger, User},
    obstacle::Obstacle,
};
use crate::networks::is_node_local;

/// Returns the load balancers that the node needs, and the obstacle if one has no address.
///
/// The node needs one in each network of its tasks. It also needs one in the ingress network, which accepts connections
/// on every node.
pub(super) fn allocate(
    node: &Node,
    ledger: &mut Ledger,
    context: &Context<'_>,
) -> (Vec<NetworkAttachment>, Option<Obstacle>) {
    let ingress = context.ingress().filter(|ingress| is_allocated(ingress));
    let ingress = ingress.filter(|_| can_join(node));
    let mut needed = BTreeMap::new();
    let tasks = context.snapshot.find::<Task>(By::node(&node.id));
    for attachment in tasks
        .filter(|task| is_using(task))
        .flat_map(|task| &task.networks)
    {
        if let Some(network) = attachment
            .network
            .as_deref()
            .filter(|it| !is_node_local(it))
        {
            needed.insert(&*network.id, network);
        }
    }
    needed.extend(ingress.map(|network| (&*network.id, &**network)));

    let mut attachments = Vec::new();
    for present in load_balancers(node) {
        if !present.addresses.is_empty() && needed.remove(id(present)).is_some() {
            attachments.push(present.clone());
        }
    }
    let mut obstacle = None;
    for network in needed.into_values() {
        match ledger.take(&node.id, network, User::Node, context.now) {
            Ok(address) => attachments.push(NetworkAttachment {
                network: Some(network.clone()),
                addresses: vec![address.to_string()],
                ..NetworkAttachment::default()
            }),
            Err(full) => obstacle = Some(full),
        }
    }
    (attachments, obstacle)
}

/// Whether a node has an address in each network of a task.
pub(super) fn has_networks(snapshot: &Snapshot, node_id: &str, task: &Task) -> bool {
    let Some(node) = snapshot.get::<Node>(node_id) else {
        return false;
    };
    let present = || {
        node.attachments
            .iter()
            .filter(|it| !it.addresses.is_empty())
    };
    let mut needed = task.networks.iter();
    needed.all(|needed| present().any(|it| id(it) == needed.network_id()))
}
