//! The settings that a new cluster gets from setup, and an existing one only if its admin asks for them.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::Ipv4Net;
use skep_client::Client;
use skep_model::{
    features::RESERVES,
    labels::{BLOCK_LINK_LOCAL, RESERVE},
    link_local::Block,
};
use skep_proto::v1::KeyRotation;

use super::super::change;
use crate::{
    Error,
    servers::{Facts, View},
};

/// The setting of swarmd with the address pool.
pub(super) const POOL: &str = "SWARM_DEFAULT_ADDR_POOL";

/// The address pools, the best first. The networks of a provider often have no route of their own on a server, so
/// these avoid the usual ones: 10.0 to 10.48, 10.96 and up, 172.16 and 172.31, and 192.168.
const POOLS: [Ipv4Net; 4] = [
    Ipv4Net::new_assert(Ipv4Addr::new(10, 72, 0, 0), 14),
    Ipv4Net::new_assert(Ipv4Addr::new(10, 56, 0, 0), 14),
    Ipv4Net::new_assert(Ipv4Addr::new(10, 80, 0, 0), 14),
    Ipv4Net::new_assert(Ipv4Addr::new(198, 18, 0, 0), 15),
];

/// Returns the first pool that overlaps no address or route of the servers.
pub(super) fn address_pool(servers: &[&Facts]) -> Option<Ipv4Net> {
    let overlaps = |pool: &Ipv4Net, facts: &Facts| {
        let own = facts.addresses.iter().filter_map(|address| match address {
            IpAddr::V4(address) => Some(Ipv4Net::from(*address)),
            IpAddr::V6(_) => None,
        });
        // Two routes for the halves of all addresses are the default route of a VPN.
        let routes = facts
            .routes
            .iter()
            .copied()
            .filter(|route| route.prefix_len() > 1);
        routes
            .chain(own)
            .any(|used| used.contains(pool) || pool.contains(&used))
    };
    POOLS
        .into_iter()
        .find(|pool| !servers.iter().any(|facts| overlaps(pool, facts)))
}

/// Turns on the reserves and the block of link-local addresses, unless the binaries are older than those.
pub(super) async fn protect(client: &Client, view: View) -> Result<(), Error> {
    if view.nodes.iter().all(|node| RESERVES.is_on(node)) {
        Box::pin(change(
            client,
            view.cluster,
            KeyRotation::default(),
            |spec| {
                let labels = &mut spec.annotations_mut().labels;
                labels.insert(RESERVE.name.to_owned(), true.to_string());
                labels.insert(
                    BLOCK_LINK_LOCAL.name.to_owned(),
                    Block::Deployers.word().to_owned(),
                );
            },
        ))
        .await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pool_avoids_the_routes_and_addresses_of_all_servers() {
        for (routes, address, expected) in [
            ("10.0.2.0/24 0.0.0.0/1", "10.0.2.5", Some("10.72.0.0/14")),
            ("", "10.73.0.5", Some("10.56.0.0/14")),
            ("10.0.0.0/8", "10.0.0.2", Some("198.18.0.0/15")),
            ("10.0.0.0/8 198.18.0.0/16", "10.0.0.2", None),
        ] {
            let routes = routes
                .split_whitespace()
                .map(|route| route.parse().unwrap())
                .collect();
            let second = Facts {
                routes,
                addresses: vec![address.parse().unwrap()],
                ..Facts::bare(2)
            };
            assert_eq!(
                address_pool(&[&Facts::bare(1), &second]),
                expected.map(|pool| pool.parse().unwrap())
            );
        }
    }
}
