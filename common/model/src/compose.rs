//! The settings with which a service follows the rules of Compose instead of those of Swarm.

use std::net::IpAddr;

use skep_proto::v1::{PortConfig, TaskSpec};

use crate::{
    labels::{COMPOSE, NETWORK_OF},
    service::container,
};

/// The label of a network with the addresses that only the tasks get which ask for them, separated by commas.
pub const FIXED_ADDRESSES: &str = "skep.fixed-addresses";

/// The start of the name of a port that is open only on some addresses. They follow, separated by commas.
const ONLY_ON: &str = "skep.only-on=";

/// The length of the longest name of a service.
const MAX_NAME: usize = 63;

/// Returns the name that a service of a file has in the cluster, where names are short and have no dots.
pub fn service_name(stack: &str, service: &str) -> String {
    shortened(format!("{stack}_{}", service.replace('.', "-")))
}

/// Returns a name that is short enough for a service. Different names stay different.
pub fn shortened(name: String) -> String {
    match name.len() > MAX_NAME {
        true => format!("{name:.54}-{:08x}", checksum(&name)),
        false => name,
    }
}

/// Returns FNV-1a of a text. Stored names depend on it.
pub(crate) fn checksum(text: &str) -> u32 {
    let step = |hash: u32, byte: u8| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
    text.bytes().fold(0x811c_9dc5, step)
}

/// Whether the tasks of a spec follow the rules of Compose.
pub fn follows(task: &TaskSpec) -> bool {
    container(task).is_some_and(|container| COMPOSE.get(&container.labels) == Some(true))
}

/// Returns the name of the service whose network namespace a task shares.
pub fn network_owner(task: &TaskSpec) -> Option<String> {
    NETWORK_OF
        .get(&container(task)?.labels)
        .filter(|_| follows(task))
}

/// Whether a task has an address that no other one can have at the same time.
pub fn has_fixed_address(task: &TaskSpec) -> bool {
    let mut addresses = task.networks.iter().flat_map(|network| &network.addresses);
    addresses.any(|address| !address.is_empty())
}

/// Returns the only addresses on which a port of the routing mesh is open. `None` stands for all.
pub fn port_addresses(port: &PortConfig) -> Option<Vec<IpAddr>> {
    let list = port.name.strip_prefix(ONLY_ON)?.split(',');
    Some(list.filter_map(|address| address.parse().ok()).collect())
}

/// Opens a port of the routing mesh only on these addresses.
pub fn limit_port(port: &mut PortConfig, addresses: impl IntoIterator<Item = IpAddr>) {
    let list = Vec::from_iter(addresses.into_iter().map(|address| address.to_string()));
    port.name = format!("{ONLY_ON}{}", list.join(","));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_name_is_shortened_and_stays_unique() {
        assert_eq!(service_name("shop", "db.main"), "shop_db-main");
        let [one, other] = ["1", "2"].map(|end| service_name("shop", &("a".repeat(58) + end)));
        assert!(one.len() == MAX_NAME && one != other);
    }
}
