//! The number of addresses that are in use.

use ipnet::IpNet;
use skep_proto::v1::{Network, Node, Service};
use skep_store::{Snapshot, Task};

use crate::allocator::{holdings, pool::Pool};

/// How much of a subnet is in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SubnetUsage {
    /// The subnet.
    pub subnet: IpNet,
    /// The number of addresses for tasks, services and the load balancers of nodes. It does not include the gateway
    /// and reserved addresses. If the network has a range, only addresses in the range count.
    pub total: u64,
    /// The number of these addresses that are in use.
    pub used: u64,
}

/// Counts the addresses of a network that are in use, for each of its subnets.
///
/// The result is empty if the network exists separately on each node, or if it has no subnet yet. The function looks at
/// all tasks, so it is meant for requests of users.
pub fn usage(snapshot: &Snapshot, network: &Network) -> Vec<SubnetUsage> {
    let mut pool = Pool::of(network);
    let tasks = snapshot.all::<Task>().flat_map(|it| holdings::of_task(it));
    let nodes = snapshot.all::<Node>().flat_map(|it| holdings::of_node(it));
    let attached = tasks.chain(nodes).map(|(network, ip)| (&*network.id, ip));
    let services = snapshot.all::<Service>();
    let services = services.flat_map(|it| holdings::of_service(it));
    for (id, address) in attached.chain(services) {
        if id == network.id {
            pool.hold(address);
        }
    }
    pool.usage().collect()
}
