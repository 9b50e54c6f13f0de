//! The addresses of one network.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use ipnet::IpNet;
use skep_proto::v1::{IpamConfig, Network};

use super::holdings;
use crate::{networks::SubnetUsage, time::Time};

/// The addresses of a network, and which of them are in use.
///
/// It gives out addresses in ascending order, and continues with the lowest one after the highest. So an address that
/// was freed recently is reused last: other containers may still have it in their caches.
#[derive(Debug, Default)]
pub(crate) struct Pool(Vec<Subnet>);

#[derive(Debug)]
struct Subnet {
    net: IpNet,
    /// Whether addresses are chosen from this subnet. Users can request an address of any subnet.
    is_automatic: bool,
    /// The lowest and the highest address that can be chosen, as numbers.
    range: (u128, u128),
    /// The number of users of each address. The gateway and reserved addresses belong to the network itself.
    users: BTreeMap<u128, u32>,
    /// The number of addresses in the range that belong to the network itself.
    own: u64,
    /// The number of addresses in the range that are in use, including those of the network itself.
    used: u64,
    /// The address that was given out last, and when.
    last: (Time, u128),
}

impl Pool {
    /// Creates the pool of a network. It is empty if the cluster allocates no addresses for the network.
    pub fn of(network: &Network) -> Self {
        let configs = network.ipam.iter().flat_map(|ipam| &ipam.configs);
        let mut subnets: Vec<_> = configs.filter_map(Subnet::of).collect();
        // The overlay driver needs an IPv4 address for each container.
        let has_ipv4 = subnets.iter().any(|subnet| subnet.net.addr().is_ipv4());
        for subnet in &mut subnets {
            subnet.is_automatic = !has_ipv4 || subnet.net.addr().is_ipv4();
        }
        Self(subnets)
    }

    /// Returns the usage of each subnet.
    pub fn usage(&self) -> impl Iterator<Item = SubnetUsage> {
        self.0.iter().map(|subnet| SubnetUsage {
            subnet: subnet.net,
            total: subnet.size() - subnet.own,
            used: subnet.used - subnet.own,
        })
    }

    /// Formats the subnets for a message.
    pub fn subnets(&self) -> String {
        let subnets: Vec<_> = self.0.iter().map(|subnet| subnet.net.to_string()).collect();
        subnets.join(", ")
    }

    /// Formats the sizes of the subnets for a message.
    pub fn size(&self) -> String {
        let sizes = self.usage().map(|usage| {
            let SubnetUsage { subnet, total, .. } = usage;
            format!("{subnet} has {total} addresses")
        });
        sizes.collect::<Vec<_>>().join(", ")
    }

    /// Returns the number of free addresses.
    pub fn free(&self) -> u64 {
        let subnets = self.0.iter().filter(|subnet| subnet.is_automatic);
        subnets.fold(0, |sum, subnet| sum.saturating_add(subnet.free()))
    }

    /// Returns the number of addresses that can be chosen, whether they are free or not.
    pub fn total(&self) -> u64 {
        let subnets = self.0.iter().filter(|subnet| subnet.is_automatic);
        subnets.fold(0, |sum, subnet| {
            sum.saturating_add(subnet.size() - subnet.own)
        })
    }

    /// Continues after the addresses that an older pool of the same network gave out last.
    pub fn continue_after(&mut self, old: &Self) {
        for subnet in &old.0 {
            self.note(address(subnet.net, subnet.last.1), subnet.last.0);
        }
    }

    /// Finds the next free address. The caller records its use with [`Self::hold`].
    pub fn next(&mut self, now: Time) -> Option<IpNet> {
        // A subnet that is nearly full would reuse a freed address at once, so it comes last.
        let subnets = self.0.iter_mut();
        let subnet = subnets
            .filter(|subnet| subnet.is_automatic && subnet.free() > 0)
            .min_by_key(|subnet| subnet.free() <= subnet.size() / 8)?;
        let after_last = subnet.last.1.saturating_add(1).max(subnet.range.0);
        let found = subnet
            .free_from(after_last)
            .or_else(|| subnet.free_from(subnet.range.0))?;
        subnet.last = (now, found);
        subnet.with_prefix(address(subnet.net, found))
    }

    /// Returns a requested address with the prefix length of its subnet. `None` if no container can have it.
    pub fn find(&self, address: IpAddr) -> Option<IpNet> {
        let subnet = self.0.iter().find(|subnet| subnet.net.contains(&address));
        let subnet = subnet
            .filter(|subnet| address != subnet.net.network() && address != subnet.net.broadcast());
        subnet?.with_prefix(address)
    }

    /// Whether an object or the network itself uses the address.
    pub fn is_used(&self, address: IpAddr) -> bool {
        let subnet = self.0.iter().find(|subnet| subnet.net.contains(&address));
        subnet.is_some_and(|subnet| subnet.users.contains_key(&bits(address)))
    }

    /// Records another user of an address.
    pub fn hold(&mut self, address: IpAddr) {
        if let Some(subnet) = self.subnet_mut(address) {
            subnet.hold(bits(address));
        }
    }

    /// Records that an address has one user less.
    pub fn release(&mut self, address: IpAddr) {
        if let Some(subnet) = self.subnet_mut(address) {
            subnet.release(bits(address));
        }
    }

    /// Records that an address was given out at this time. A new leader continues after the last one.
    pub fn note(&mut self, address: IpAddr, at: Time) {
        if let Some(subnet) = self.subnet_mut(address) {
            subnet.last = subnet.last.max((at, bits(address)));
        }
    }

    fn subnet_mut(&mut self, address: IpAddr) -> Option<&mut Subnet> {
        let mut subnets = self.0.iter_mut();
        subnets.find(|subnet| subnet.net.contains(&address))
    }
}

impl Subnet {
    fn of(config: &IpamConfig) -> Option<Self> {
        let net = config.subnet.parse::<IpNet>().ok()?.trunc();
        // The first address is that of the network itself, and the last one is for broadcasts.
        let (first, last) = (bits(net.network()) + 1, bits(net.broadcast()).max(1) - 1);
        let range: Option<IpNet> = config.range.parse().ok();
        let range = range.map_or((first, last), |range| {
            let (low, high) = (bits(range.network()), bits(range.broadcast()));
            (first.max(low), last.min(high))
        });
        let mut subnet = Self {
            net,
            is_automatic: true,
            range,
            users: BTreeMap::new(),
            own: 0,
            used: 0,
            last: (Time::default(), 0),
        };
        let own = config.reserved.values().chain([&config.gateway]);
        for address in own.filter_map(|address| holdings::parse(address)) {
            if net.contains(&address) && !subnet.users.contains_key(&bits(address)) {
                subnet.hold(bits(address));
            }
        }
        subnet.own = subnet.used;
        Some(subnet)
    }

    /// Returns the number of addresses in the range.
    fn size(&self) -> u64 {
        let (first, last) = self.range;
        let size = (last + 1).saturating_sub(first);
        u64::try_from(size).unwrap_or(u64::MAX)
    }

    fn free(&self) -> u64 {
        self.size() - self.used
    }

    fn has(&self, bits: u128) -> bool {
        (self.range.0..=self.range.1).contains(&bits)
    }

    fn hold(&mut self, bits: u128) {
        let users = self.users.entry(bits).or_default();
        *users += 1;
        if *users == 1 && self.has(bits) {
            self.used += 1;
        }
    }

    fn release(&mut self, bits: u128) {
        let Some(users) = self.users.get_mut(&bits) else {
            return;
        };
        *users -= 1;
        if *users == 0 {
            self.users.remove(&bits);
            self.used -= u64::from(self.has(bits));
        }
    }

    /// Returns the first free address of the range that is not below `start`.
    fn free_from(&self, start: u128) -> Option<u128> {
        let last = self.range.1;
        if start > last {
            return None;
        }
        let mut free = start;
        for (&used, _) in self.users.range(start..=last) {
            if used != free {
                break;
            }
            free += 1;
        }
        (free <= last).then_some(free)
    }

    fn with_prefix(&self, address: IpAddr) -> Option<IpNet> {
        IpNet::new(address, self.net.prefix_len()).ok()
    }
}

fn bits(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_bits().into(),
        IpAddr::V6(address) => address.to_bits(),
    }
}

/// Converts a number back to an address of the subnet's family.
fn address(net: IpNet, bits: u128) -> IpAddr {
    match net {
        IpNet::V4(_) => Ipv4Addr::from_bits(u32::try_from(bits).unwrap_or(u32::MAX)).into(),
        IpNet::V6(_) => Ipv6Addr::from_bits(bits).into(),
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::v1::IpamOptions;

    use super::*;

    fn pool(configs: &[(&str, &str, &str)]) -> Pool {
        let configs = configs.iter().map(|&(subnet, range, gateway)| IpamConfig {
            subnet: subnet.to_owned(),
            range: range.to_owned(),
            gateway: gateway.to_owned(),
            reserved: [("printer".to_owned(), "10.0.1.3".to_owned())].into(),
            ..IpamConfig::default()
        });
        Pool::of(&Network {
            ipam: Some(IpamOptions {
                configs: configs.collect(),
                ..IpamOptions::default()
            }),
            ..Network::default()
        })
    }

    fn take(pool: &mut Pool) -> Option<String> {
        let address = pool.next(Time::default())?;
        pool.hold(address.addr());
        Some(address.to_string())
    }

    #[test]
    fn addresses_are_given_in_turn_and_a_freed_one_comes_last() {
        let mut pool = pool(&[("10.0.1.0/29", "", "10.0.1.1")]);
        assert_eq!(pool.free(), 4);
        assert_eq!(take(&mut pool).unwrap(), "10.0.1.2/29");
        assert_eq!(take(&mut pool).unwrap(), "10.0.1.4/29", "3 is reserved");
        pool.release("10.0.1.2".parse().unwrap());
        assert_eq!(take(&mut pool).unwrap(), "10.0.1.5/29");
        assert_eq!(take(&mut pool).unwrap(), "10.0.1.6/29");
        assert_eq!(take(&mut pool).unwrap(), "10.0.1.2/29");
        assert_eq!(take(&mut pool), None);
        let usage: Vec<_> = pool.usage().collect();
        assert_eq!((usage[0].used, usage[0].total), (4, 4));
    }

    #[test]
    fn an_address_with_two_users_is_free_after_both_have_ended() {
        let mut pool = pool(&[("10.0.1.0/24", "", "10.0.1.1")]);
        let address = "10.0.1.9".parse().unwrap();
        pool.hold(address);
        pool.hold(address);
        assert_eq!(pool.free(), 251);
        pool.release(address);
        assert!(pool.is_used(address));
        pool.release(address);
        assert!(!pool.is_used(address));
        assert_eq!(pool.free(), 252);
    }

    #[test]
    fn chosen_addresses_are_in_the_range_and_requested_ones_in_the_subnet() {
        let mut pool = pool(&[("10.0.1.0/24", "10.0.1.252/30", "10.0.1.1")]);
        assert_eq!(pool.free(), 3, "without the broadcast address");
        assert_eq!(take(&mut pool).unwrap(), "10.0.1.252/24");
        let requested = pool.find("10.0.1.7".parse().unwrap()).unwrap();
        assert_eq!(requested.to_string(), "10.0.1.7/24");
        pool.hold(requested.addr());
        assert_eq!(pool.free(), 2);
        for address in ["10.0.2.7", "10.0.1.0", "10.0.1.255"] {
            assert_eq!(pool.find(address.parse().unwrap()), None);
        }
    }

    #[test]
    fn a_second_subnet_is_used_when_the_first_one_is_full() {
        let mut pool = pool(&[
            ("fd00::/64", "", "fd00::1"),
            ("10.0.1.0/29", "", "10.0.1.1"),
            ("10.0.2.0/29", "", "10.0.2.1"),
        ]);
        let taken: Vec<_> = std::iter::from_fn(|| take(&mut pool)).collect();
        assert_eq!(taken.len(), 4 + 5);
        assert_eq!(taken[4], "10.0.2.2/29");
    }

    #[test]
    fn a_new_leader_continues_after_the_newest_address() {
        let mut pool = pool(&[("10.0.1.0/24", "", "10.0.1.1")]);
        let at = |seconds| Time::default() + std::time::Duration::from_secs(seconds);
        pool.note("10.0.1.200".parse().unwrap(), at(1));
        pool.note("10.0.1.20".parse().unwrap(), at(2));
        assert_eq!(take(&mut pool).unwrap(), "10.0.1.21/24");
    }

    #[test]
    fn a_pool_can_have_all_addresses_of_ipv6() {
        let mut pool = pool(&[("fd00::/64", "", "fd00::1")]);
        assert_eq!(take(&mut pool).unwrap(), "fd00::2/64");
        assert!(pool.free() > u64::MAX / 2);
    }
}
