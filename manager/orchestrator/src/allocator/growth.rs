//! Adds subnets to networks that are in use. Existing addresses stay, so no task restarts.

use std::{collections::HashSet, sync::Arc};

use ipnet::{IpNet, Ipv4Net};
use skep_model::{
    growth::{MAX_SUBNETS, blocker},
    labels::STACK,
    resource,
};
use skep_proto::{
    skep::SharedNetwork,
    v1::{IpamConfig, Network, Node, Resource, ipam_config::AddressFamily},
};
use skep_proto_internal::growth::NetworkGrowth;
use skep_store::{AnyObject, By, Snapshot};

use super::{
    context::Context,
    ledger::Ledger,
    networks::{first_address, ids},
    subnets::Pools,
};
use crate::{
    facts,
    networks::{ipam, is_node_local, vni},
    reconciler::Plan,
};

/// A network with more addresses does not grow by itself. It may have doubled just before.
const MAX_ADDRESSES: u64 = 32768;

/// Adds the subnets that admins have requested, and doubles the shared networks that are crowded.
///
/// This must be the last step of a plan, so that no address comes from a subnet whose write can still fail.
pub(super) fn plan(ledger: &mut Ledger, context: &Context<'_>, plan: &mut Plan) {
    let snapshot = context.snapshot;
    let prefix = resource::name::<NetworkGrowth>("");
    let requests = snapshot.find::<Resource>(By::name_prefix(&prefix));
    let requested = requests.filter_map(|request| {
        let id = request.annotations().name.strip_prefix(&prefix)?;
        let growth = resource::read::<NetworkGrowth>(request).ok()?;
        Some((id, Wish::Subnet(growth.subnet.parse().ok()?)))
    });
    let crowded = ledger.crowded();
    let crowded = crowded
        .iter()
        .map(|(id, size)| (&**id, Wish::Double(*size)));
    let mut grown = HashSet::new();
    for (id, wish) in requested.chain(crowded) {
        let network = snapshot.get::<Network>(id).filter(|_| !grown.contains(id));
        if let Some(network) = network.and_then(|network| grow(network, wish, ledger, context)) {
            let network = Arc::new(network);
            ledger.set_network(id, Some(&network));
            plan.update(AnyObject::Network(network));
            grown.insert(id);
        }
    }
}

/// The way in which a network should grow.
#[derive(Clone, Copy)]
enum Wish {
    Subnet(Ipv4Net),
    /// The network has this many addresses now.
    Double(u64),
}

fn grow(
    network: &Network,
    wish: Wish,
    ledger: &mut Ledger,
    context: &Context<'_>,
) -> Option<Network> {
    let snapshot = context.snapshot;
    let is_wanted = match wish {
        Wish::Subnet(_) => true,
        Wish::Double(size) => size <= MAX_ADDRESSES && grows_by_itself(network, snapshot),
    };
    if !is_wanted
        || is_node_local(network)
        || network.ipam.as_ref()?.configs.len() >= MAX_SUBNETS
        || blocker(network, snapshot.all::<Node>().map(|node| &**node)).is_some()
    {
        return None;
    }
    let networks = Vec::from_iter(ledger.networks(true).chain(snapshot.all::<Network>()));
    // Running containers would lose the hosts behind a route that overlaps the new subnet.
    let mut taken = context.routes.read();
    taken.extend(networks.iter().flat_map(|other| ipam::subnets(other)));
    let subnet = match wish {
        Wish::Subnet(subnet) => Some(subnet.trunc()).filter(|subnet| {
            let overlaps = |other: &IpNet| ipam::overlap(*other, IpNet::V4(*subnet));
            !subnet.addr().is_unspecified() && !taken.iter().any(overlaps)
        })?,
        Wish::Double(size) => from_pools(size, taken, snapshot)?,
    };
    let drivers = networks
        .iter()
        .flat_map(|other| [&other.driver_state, &other.spec().driver_config]);
    let used: HashSet<u32> = drivers.flat_map(ids).collect();
    let mut config = IpamConfig {
        family: AddressFamily::Ipv4.into(),
        subnet: subnet.to_string(),
        ..IpamConfig::default()
    };
    config.gateway = first_address(&config)?;
    // An engine that joins later needs a VXLAN ID for each subnet.
    let mut vnis = ids(&network.driver_state);
    vnis.push(ledger.next_vni(&used)?);
    let mut grown = network.clone();
    grown.ipam.as_mut()?.configs.push(config);
    let options = &mut grown.driver_state.as_mut()?.options;
    options.insert(vni::OPTION.to_owned(), vni::to_option(&vnis));
    Some(grown)
}

/// Whether several stacks can use the network, and its creator has left its addresses to the cluster.
fn grows_by_itself(network: &Network, snapshot: &Snapshot) -> bool {
    let spec = network.spec();
    let sharing = By::name(&resource::name::<SharedNetwork>(&network.id));
    spec.ipam.iter().all(|ipam| ipam.configs.is_empty())
        && (!spec.annotations().labels.contains_key(STACK)
            || snapshot.find::<Resource>(sharing).next().is_some())
}

/// Returns a free subnet with about `size` addresses, if another one of that size stays for new networks.
fn from_pools(size: u64, mut taken: Vec<IpNet>, snapshot: &Snapshot) -> Option<Ipv4Net> {
    let pools = Pools::of(facts::cluster(snapshot));
    let prefix_len = 32 - u8::try_from(size.next_power_of_two().ilog2()).ok()?;
    let subnet = pools.first_free(prefix_len, taken.iter().copied())?;
    taken.push(subnet.into());
    pools.first_free(prefix_len, taken.into_iter())?;
    Some(subnet)
}
