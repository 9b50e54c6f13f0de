//! The choice of a subnet from the pools of the cluster.

use std::{fmt, sync::Arc};

use ipnet::{IpNet, Ipv4Net};
use skep_proto::v1::Cluster;

/// The pool of a cluster that has none of its own. SwarmKit uses the same one.
const DEFAULT_POOL: &str = "10.0.0.0/8";

/// The default prefix length of a network's subnet.
const DEFAULT_SIZE: u8 = 24;

/// The source of the routes that the hosts of nodes have. It is asked only when a network needs a subnet.
#[derive(Clone, Default)]
pub struct Routes(Option<Arc<dyn Fn() -> Vec<IpNet> + Send + Sync>>);

impl Routes {
    /// Creates a source that calls `read`.
    pub fn new(read: impl Fn() -> Vec<IpNet> + Send + Sync + 'static) -> Self {
        Self(Some(Arc::new(read)))
    }

    pub(super) fn read(&self) -> Vec<IpNet> {
        self.0.as_ref().map_or_else(Vec::new, |read| read())
    }

    /// Returns the subnet that `choose` finds beside the routes. The widest routes are given up until there is one,
    /// because a VPN may have a route to the whole pool.
    pub(super) fn avoid(&self, choose: impl Fn(&[IpNet]) -> Option<Ipv4Net>) -> Option<Ipv4Net> {
        let mut routes = self.read();
        loop {
            if let Some(found) = choose(&routes) {
                return Some(found);
            }
            let widest = routes.iter().map(IpNet::prefix_len).min()?;
            routes.retain(|route| route.prefix_len() > widest);
        }
    }
}

impl fmt::Debug for Routes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Routes").finish_non_exhaustive()
    }
}

/// The address pools of a cluster, from which networks receive their subnets.
#[derive(Debug)]
pub(super) struct Pools {
    pools: Vec<Ipv4Net>,
    /// The prefix length of a subnet.
    pub size: u8,
}

impl Pools {
    pub fn of(cluster: Option<&Cluster>) -> Self {
        let configured = cluster.map_or(&[][..], |cluster| &cluster.default_address_pool);
        let mut pools: Vec<Ipv4Net> = configured
            .iter()
            .filter_map(|pool| pool.parse().ok())
            .collect();
        if pools.is_empty() {
            pools.extend(DEFAULT_POOL.parse::<Ipv4Net>());
        }
        let size = cluster.map_or(0, |cluster| cluster.subnet_size);
        Self {
            pools,
            size: u8::try_from(size)
                .ok()
                .filter(|size| (1..=29).contains(size))
                .unwrap_or(DEFAULT_SIZE),
        }
    }

    /// Finds the first subnet with this prefix length that does not overlap with those that are taken.
    pub fn first_free(&self, size: u8, taken: impl Iterator<Item = IpNet>) -> Option<Ipv4Net> {
        let mut taken: Vec<(u32, u32)> = taken
            .filter_map(|net| match net {
                IpNet::V4(net) => Some((net.network().to_bits(), net.broadcast().to_bits())),
                IpNet::V6(_) => None,
            })
            .collect();
        taken.sort_unstable();
        let pools = self.pools.iter();
        pools
            .filter(|pool| pool.prefix_len() <= size)
            .find_map(|pool| first_free_in(*pool, size, &taken))
    }
}

impl fmt::Display for Pools {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let pools: Vec<_> = self.pools.iter().map(Ipv4Net::to_string).collect();
        f.write_str(&pools.join(", "))
    }
}

/// `taken` has the first and the last address of each subnet in use, in ascending order.
fn first_free_in(pool: Ipv4Net, size: u8, taken: &[(u32, u32)]) -> Option<Ipv4Net> {
    let end = u64::from(pool.broadcast().to_bits());
    let length = 1_u64 << (32 - size);
    let mut start = u64::from(pool.network().to_bits());
    for &(first, last) in taken {
        if u64::from(last) < start {
            continue;
        }
        if u64::from(first) >= start + length {
            break;
        }
        // The next subnet begins at a multiple of its length.
        start = (u64::from(last) + 1).next_multiple_of(length);
    }
    if start + length - 1 > end {
        return None;
    }
    let start = u32::try_from(start).ok()?;
    Ipv4Net::new(start.into(), size).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn first_free(pools: &[&str], size: u32, taken: &[&str]) -> Option<String> {
        let cluster = Cluster {
            default_address_pool: pools.iter().map(|&pool| pool.to_owned()).collect(),
            subnet_size: size,
            ..Cluster::default()
        };
        let pools = Pools::of(Some(&cluster));
        let taken = taken.iter().map(|net| net.parse().unwrap());
        let found = pools.first_free(pools.size, taken)?;
        Some(found.to_string())
    }

    #[test]
    fn the_first_subnet_without_an_overlap_is_chosen() {
        let free = |taken: &[&str]| first_free(&[], 0, taken).unwrap();
        assert_eq!(free(&[]), "10.0.0.0/24");
        assert_eq!(free(&["10.0.1.0/24", "10.0.0.0/24"]), "10.0.2.0/24");
        assert_eq!(free(&["10.0.1.0/24", "fd00::/8"]), "10.0.0.0/24");
        assert_eq!(free(&["10.0.0.128/28", "10.0.1.0/25"]), "10.0.2.0/24");
        assert_eq!(free(&["10.0.0.0/16", "10.0.3.0/24"]), "10.1.0.0/24");
        assert_eq!(free(&["0.0.0.0/5", "192.168.0.0/16"]), "10.0.0.0/24");
    }

    #[test]
    fn pools_are_used_in_turn_until_they_are_full() {
        let pools = ["10.9.0.0/23", "172.16.0.0/24"];
        let free = |taken: &[&str]| first_free(&pools, 24, taken);
        assert_eq!(free(&["10.9.0.0/24"]).unwrap(), "10.9.1.0/24");
        let taken = ["10.9.0.0/24", "10.9.1.0/24"];
        assert_eq!(free(&taken).unwrap(), "172.16.0.0/24");
        assert_eq!(free(&["10.0.0.0/8", "172.16.0.7/32"]), None);
        assert_eq!(first_free(&pools, 22, &[]), None, "larger than any pool");
        let end = first_free(&["255.255.255.0/24"], 25, &["255.255.255.0/25"]);
        assert_eq!(end.unwrap(), "255.255.255.128/25");
        assert_eq!(
            first_free(&["255.255.255.0/24"], 24, &["255.255.255.0/25"]),
            None
        );
    }
}
