//! The way out of containers for IPv6, on a host that has a default route for it.
//!
//! A container's address is private and contains its IPv4 address, so nothing else has to be allocated or stored.
//! Programs prefer IPv4 to such an address, and use it only for hosts that IPv4 does not reach.

use std::{
    fs, io,
    net::{Ipv4Addr, Ipv6Addr},
};

use ipnet::{Ipv4Net, Ipv6Net};

use crate::kernel::{netlink::Netlink, routing::MAIN};

/// The address of the host on each interface that leads to containers.
const GATEWAY: Ipv6Addr = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 1);
const LINK_LOCAL: Ipv6Addr = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0);
/// The first 96 bits of the containers' addresses.
const PRIVATE: Ipv6Addr = Ipv6Addr::new(0xfd5c, 0xe9b1, 0x7a44, 0, 0, 0, 0, 0);
/// The flag of a route that refuses all packets.
const RTF_REJECT: u32 = 0x200;

fn with(prefix: Ipv6Addr, address: Ipv4Addr) -> Ipv6Addr {
    Ipv6Addr::from_bits(prefix.to_bits() | u128::from(address.to_bits()))
}

fn private(subnet: Ipv4Net) -> Ipv6Net {
    Ipv6Net::new_assert(with(PRIVATE, subnet.network()), 96 + subnet.prefix_len())
}

/// Whether the host has a default route for IPv6.
pub(super) fn has_default_route() -> bool {
    fs::read_to_string("/proc/thread-self/net/ipv6_route")
        .is_ok_and(|table| table.lines().any(is_default))
}

fn is_default(route: &str) -> bool {
    let fields = Vec::from_iter(route.split_whitespace());
    let flags = fields
        .get(8)
        .and_then(|flags| u32::from_str_radix(flags, 16).ok());
    fields.get(1) == Some(&"00") && flags.is_some_and(|flags| flags & RTF_REJECT == 0)
}

/// Returns the commands that add the way out to the table of a bridge. Other hosts reach no container at its address.
pub(super) fn rules(bridge: &str, subnet: Ipv4Net) -> String {
    let subnet = private(subnet);
    format!(
        "table ip6 {bridge} {{
    chain source {{
        type nat hook postrouting priority 100;
        ip6 saddr {subnet} ip6 daddr != {subnet} masquerade
    }}
    chain forward {{
        type filter hook forward priority 0;
        iifname {bridge} oifname {bridge} accept
        ip6 daddr {subnet} ct state new drop
    }}
}}
"
    )
}

/// Configures the host's interface that leads to a container, or to the subnet of its bridge.
pub(super) fn wire_host(host: &Netlink, index: u32, behind: Ipv4Net) -> io::Result<()> {
    host.add_address(index, GATEWAY, 64)?;
    host.add_route(index, private(behind))
}

/// Configures the interface of a container. The default route comes last, so a failure leaves programs with IPv4.
pub(super) fn wire_container(container: &Netlink, index: u32, address: Ipv4Addr) -> io::Result<()> {
    container.add_address(index, with(LINK_LOCAL, address), 64)?;
    container.add_address(index, with(PRIVATE, address), 128)?;
    container.add_default_route(index, GATEWAY.into(), MAIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernels_own_refusal_is_no_default_route() {
        let route =
            |prefix: &str, flags: &str| format!("0 {prefix} 0 00 0 ffffffff 1 0 {flags} eth0");
        assert!(is_default(&route("00", "00000003")));
        assert!(!is_default(&route("00", "00200200")) && !is_default(&route("40", "00000001")));
    }

    #[test]
    fn only_the_addresses_of_the_bridge_are_translated() {
        let rules = rules("skep-1", "10.208.4.0/22".parse().unwrap());
        assert!(
            rules.contains("ip6 saddr fd5c:e9b1:7a44::ad0:400/118 ip6 daddr != "),
            "{rules}"
        );
    }
}
