//! The conditions under which an overlay network can get another subnet while it is in use.

use skep_proto::v1::{Network, Node};
use skep_proto_internal::growth::NetworkGrowth;

use crate::{features::GROWTH, https, node, overlay::OVERLAY, resource::Kind};

/// A network with this many subnets gets no more. Each subnet is a route in each of its containers.
pub const MAX_SUBNETS: usize = 16;

impl Kind for NetworkGrowth {
    const NAME: &'static str = "skep.network-growth";
    const VERSION: u32 = 1;
}

/// A node that would not route a new subnet, with its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Blocker<'a> {
    /// An engine reads the subnets of a network only when it creates that network.
    #[error("the Docker engine {0} cannot add a subnet to a network")]
    Engine(&'a str),
    /// An older `swarmd` would interrupt the network, and give its running containers no route.
    #[error("{0} has an older swarmd, which cannot add a subnet to a network")]
    Outdated(&'a str),
}

/// Returns the first node that keeps a network from growing.
pub fn blocker<'a>(
    network: &Network,
    nodes: impl IntoIterator<Item = &'a Node>,
) -> Option<Blocker<'a>> {
    // Engines never join the network of the proxy.
    let admits_engines = !https::is_proxy(network.spec().annotations());
    nodes.into_iter().find_map(|node| {
        if GROWTH.needs_upgrade(node) {
            return Some(Blocker::Outdated(node::name(node)));
        }
        let is_engine = node::has_plugin(node, "Network", OVERLAY);
        (is_engine && admits_engines).then(|| Blocker::Engine(node::name(node)))
    })
}
