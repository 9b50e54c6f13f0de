//! Allocation of nodes: the address of a load balancer in each overlay network that a node takes part in.

use std::{collections::BTreeMap, sync::Arc};

use skep_proto::v1::{Network, NetworkAttachment, Node};
use skep_store::{By, Snapshot, Task};

use super::{
    context::Context,
    holdings::{self, can_join, id, is_using, load_balancers},
    ledger::{Ledger, User},
    obstacle::Obstacle,
};
use crate::networks::is_node_local;

/// The load balancers that a node needs.
struct Needs<'a> {
    present: Vec<&'a NetworkAttachment>,
    missing: BTreeMap<&'a str, &'a Network>,
}

/// A node needs a load balancer in each network of its tasks. It also needs one in the ingress network, which accepts
/// connections on every node.
fn needs<'a>(
    node: &'a Node,
    snapshot: &'a Snapshot,
    ingress: Option<&'a Arc<Network>>,
) -> Needs<'a> {
    let ingress = ingress.filter(|ingress| holdings::is_allocated(ingress));
    let ingress = ingress.filter(|_| can_join(node));
    let mut needed = BTreeMap::new();
    let tasks = snapshot.find::<Task>(By::node(&node.id));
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
    let present = load_balancers(node)
        .filter(|present| !present.addresses.is_empty() && needed.remove(id(present)).is_some());
    Needs {
        present: present.collect(),
        missing: needed,
    }
}

/// Whether [`allocate`] would change nothing.
pub(super) fn is_allocated(
    node: &Node,
    snapshot: &Snapshot,
    ingress: Option<&Arc<Network>>,
) -> bool {
    let Needs { present, missing } = needs(node, snapshot, ingress);
    missing.is_empty() && present.into_iter().eq(&node.attachments)
}

/// Returns the load balancers that the node needs, and the obstacle if one has no address.
pub(super) fn allocate(
    node: &Node,
    ledger: &mut Ledger,
    context: &Context<'_>,
) -> (Vec<NetworkAttachment>, Option<Obstacle>) {
    let Needs { present, missing } = needs(node, context.snapshot, context.ingress());
    let mut attachments = Vec::from_iter(present.into_iter().cloned());
    let mut obstacle = None;
    for network in missing.into_values() {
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

/// Whether two versions of a node have and need the same load balancers, if their tasks are the same.
pub(super) fn are_alike(old: &Node, new: &Node) -> bool {
    can_join(old) == can_join(new)
        && old.attachments.len() == new.attachments.len()
        && load_balancers(old).eq(load_balancers(new))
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
