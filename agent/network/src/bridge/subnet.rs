//! Chooses the subnet of a bridge, so that it does not collide with networks that the host can reach.

use std::{fs, io, net::Ipv4Addr};

use ipnet::Ipv4Net;

const TABLE: &str = "/proc/thread-self/net/route";
/// The size of chosen subnets. A bridge has at most 1023 ports.
const PREFIX: u8 = 22;
/// The private networks from which subnets are chosen. Overlay networks of a swarm begin at 10.0.0.0, and the networks
/// of Docker engines at 172.17.0.0.
const POOLS: [Ipv4Net; 3] = [
    Ipv4Net::new_assert(Ipv4Addr::new(10, 208, 0, 0), 12),
    Ipv4Net::new_assert(Ipv4Addr::new(172, 24, 0, 0), 13),
    Ipv4Net::new_assert(Ipv4Addr::new(192, 168, 0, 0), 16),
];

/// A route of this host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Route {
    pub(crate) interface: String,
    pub(crate) subnet: Ipv4Net,
}

/// Returns the routes of this host, except default routes.
pub(crate) fn routes() -> io::Result<Vec<Route>> {
    Ok(parse(&fs::read_to_string(TABLE)?))
}

/// Returns the interface of the default route.
pub(super) fn default_interface() -> io::Result<Option<String>> {
    let table = fs::read_to_string(TABLE)?;
    let mut routes = table
        .lines()
        .map(|it| Vec::from_iter(it.split_whitespace()));
    let route = routes.find(|fields| fields.get(7) == Some(&"00000000"));
    Ok(route.map(|fields| fields[0].to_owned()))
}

/// Parses the routing table of the kernel. It prints addresses as integers in the native byte order.
fn parse(table: &str) -> Vec<Route> {
    let address = |text: &str| {
        let number = u32::from_str_radix(text, 16).ok()?;
        Some(Ipv4Addr::from(number.to_ne_bytes()))
    };
    let route = |line: &str| {
        let fields: Vec<_> = line.split_whitespace().collect();
        let [interface, destination, .., mask, _, _, _] = fields[..] else {
            return None;
        };
        let subnet = Ipv4Net::with_netmask(address(destination)?, address(mask)?).ok()?;
        (subnet.prefix_len() > 0).then(|| Route {
            interface: interface.to_owned(),
            subnet,
        })
    };
    table.lines().skip(1).filter_map(route).collect()
}

/// Returns the first route that has addresses of the subnet.
pub(crate) fn collision(subnet: Ipv4Net, routes: &[Route]) -> Option<&Route> {
    let mut routes = routes.iter();
    routes.find(|route| route.subnet.contains(&subnet) || subnet.contains(&route.subnet))
}

/// Returns a subnet without a collision. `seed` decides where the search begins, so that daemons on different hosts
/// prefer different subnets.
pub(crate) fn choose(seed: u32, routes: &[Route]) -> Option<Ipv4Net> {
    POOLS.iter().find_map(|pool| {
        let count = 1_u32 << (PREFIX - pool.prefix_len());
        let numbers = (0..count).map(|number| (seed % count + number) % count);
        let mut subnets = numbers.filter_map(|number| {
            let address = u32::from(pool.network()) + (number << (32 - PREFIX));
            Ipv4Net::new(address.into(), PREFIX).ok()
        });
        subnets.find(|subnet| collision(*subnet, routes).is_none())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn route(subnet: &str) -> Route {
        Route {
            interface: "eth0".to_owned(),
            subnet: subnet.parse().unwrap(),
        }
    }

    #[test]
    #[cfg(target_endian = "little")]
    fn the_kernels_table_is_parsed() {
        let table = "Iface\tDestination\tGateway\tFlags\tRefCnt\tUse\tMetric\tMask\tMTU\tWindow\tIRTT\n\
                     eth0\t00000000\t010200C0\t0003\t0\t0\t0\t00000000\t0\t0\t0\n\
                     eth0\t000200C0\t00000000\t0001\t0\t0\t0\t00FFFFFF\t0\t0\t0\nbroken\n";
        assert_eq!(parse(table), [route("192.0.2.0/24")]);
    }

    #[test]
    fn a_chosen_subnet_collides_with_no_route() {
        let chosen = |seed, routes: &[&str]| {
            let routes: Vec<_> = routes.iter().map(|subnet| route(subnet)).collect();
            choose(seed, &routes).map(|subnet| subnet.to_string())
        };
        assert_eq!(chosen(0, &[]).unwrap(), "10.208.0.0/22");
        assert_eq!(chosen(1025, &[]).unwrap(), "10.208.4.0/22");
        assert_eq!(chosen(0, &["10.208.1.7/32"]).unwrap(), "10.208.4.0/22");
        assert_eq!(chosen(1023, &["10.223.252.0/24"]).unwrap(), "10.208.0.0/22");
        assert_eq!(chosen(1, &["10.0.0.0/8"]).unwrap(), "172.24.4.0/22");
        let private = ["10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16"];
        assert_eq!(chosen(0, &private), None);
    }
}
