//! The host's part of overlay networks: its filter for VXLAN, the entrance of the routing mesh, and its MTU.

use std::{
    collections::BTreeSet,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket},
};

use ipnet::Ipv4Net;
use rustix::net::sockopt;

use crate::{
    bridge::{Bridge, Protocol, forwarding},
    kernel::{
        self,
        namespace::inside,
        netfilter::{Family, forget_flows_to, has_rules},
        netlink::Netlink,
        nft,
        routing::MAIN,
        sysctl,
    },
    names::MARK,
    names::tag,
    overlay::{Overlay, UPLINK},
    plan::ipv6,
    ports::{HostPort, Limits},
    rules::set,
    table::Table,
};

/// The MTU of a node that has only a loopback address.
const ETHERNET_MTU: u32 = 1500;
/// The number of other nodes whose routes decide the MTU.
const MAX_ROUTES: usize = 64;

/// The wanted rules of the host.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct HostRules {
    /// The UDP port for VXLAN.
    pub(crate) port: u16,
    pub(crate) vnis: BTreeSet<u32>,
    pub(crate) members: BTreeSet<IpAddr>,
    pub(crate) uplink: Option<Uplink>,
    pub(crate) published: BTreeSet<HostPort>,
    pub(crate) limits: Limits,
    /// The published ports with a task on a Docker engine. It has no IPv6 address, so the daemon relays such clients.
    pub(crate) relayed: BTreeSet<HostPort>,
}

/// The connection between the host and the ingress network.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Uplink {
    address: Ipv4Addr,
    has_ipv6: bool,
    /// The subnets of the ingress network.
    subnets: Vec<Ipv4Net>,
}

impl Uplink {
    /// Connects the ingress network to the host, or completes the connection that it has.
    pub(crate) fn ensure(bridge: &Bridge, ingress: &Overlay) -> io::Result<Self> {
        let inner = inside(&ingress.namespace, Netlink::open)?;
        let present = inner
            .index(UPLINK)
            .and_then(|it| inner.addresses(it))
            .unwrap_or_default();
        let address = match present.first() {
            Some(address) => bridge
                .wire(*address, &ingress.namespace, true)
                .map(|()| *address)?,
            None => {
                inner.remove(UPLINK)?;
                bridge.connect(UPLINK, UPLINK, &ingress.namespace, true)?
            }
        };
        let is_routable =
            |ip| matches!(ip, IpAddr::V6(ip) if !ip.is_loopback() && !ip.is_unicast_link_local());
        let has_ipv6 =
            ingress.has_ipv6() && kernel::own_addresses().iter().any(|it| is_routable(it.0));
        if has_ipv6 {
            forwarding::IPV6.ensure()?;
            let (host, name) = (Netlink::open()?, bridge.interface(address));
            let (outer, own) = (host.index(&name)?, inner.index(UPLINK)?);
            let link_local = |number| IpAddr::from([0xfe80, 0, 0, 0, 0, 0, 0, number]);
            sysctl(&format!("ipv6/conf/{name}/disable_ipv6"), "0")?;
            host.add_address(outer, link_local(1), 64)?;
            host.add_route(outer, IpAddr::V6(ipv6(address)))?;
            inner.add_address(own, link_local(2), 64)?;
            inner.add_address(own, ipv6(address), 128)?;
            inner.add_default_route(own, link_local(1), MAIN)?;
        }
        Ok(Self {
            address,
            has_ipv6,
            subnets: ingress.layout.subnets.clone(),
        })
    }

    /// Whether the connection still exists. Also restores the forwarding of IPv6.
    pub(crate) fn inspect(&self, bridge: &Bridge) -> bool {
        let links = Netlink::open()
            .and_then(|it| it.links())
            .unwrap_or_default();
        links
            .get(&bridge.interface(self.address))
            .is_some_and(|it| it.is_up)
            && (!self.has_ipv6 || forwarding::IPV6.ensure().is_ok())
    }
}

impl HostRules {
    /// Whether the kernel still has the rules. The table has the name of the daemon's bridge.
    pub(crate) fn are_loaded(&self, name: &str) -> bool {
        self.vnis.is_empty() || has_rules(Family::Inet, name, "members").unwrap_or(false)
    }

    /// Replaces the rules. `old` are the loaded ones, if they are known.
    pub(crate) fn load(&self, name: &str, old: Option<&Self>) -> io::Result<()> {
        let table = format!("inet {name}");
        if self.vnis.is_empty() {
            nft::apply(&nft::deletion(&table))?;
        } else {
            nft::apply(&nft::table(&table, &(self.filter(name) + &self.mesh())))?;
        }
        let changed = match old {
            Some(old) if old.uplink == self.uplink => {
                &(&old.published ^ &self.published) | &(&old.relayed ^ &self.relayed)
            }
            Some(old) => &old.published | &self.published,
            None => self.published.clone(),
        };
        let udp = changed.into_iter().filter(|it| it.0 == Protocol::Udp);
        forget_flows_to(&udp.map(|it| it.1).collect::<Vec<_>>());
        Ok(())
    }

    fn filter(&self, bridge: &str) -> String {
        let (port, vnis, tag) = (self.port, set(&self.vnis), tag(bridge));
        let (mut accepted, mut passing) = (String::new(), String::new());
        let (v4, v6): (Vec<IpAddr>, _) = self.members.iter().partition(|it| it.is_ipv4());
        for (ip, members) in [("ip", v4), ("ip6", v6)]
            .iter()
            .filter(|it| !it.1.is_empty())
        {
            let members = set(members);
            accepted += &format!("{ip} saddr {members} accept\n");
            passing +=
                &format!("udp dport {port} {ip} daddr {members} {ip} saddr != {members} drop\n");
        }
        format!(
            "chain containers {{
                iifname {{ {bridge}, docker0, docker_gwbridge }} drop
                iifname \"{tag}-*\" drop
            }}
            chain members {{ jump containers; {accepted} drop; }}
            # Only the numbers of our networks are filtered, because other programs can share the port.
            chain input {{
                type filter hook input priority 0;
                udp dport {port} @th,96,24 {vnis} goto members
            }}
            # The packets of containers leave with the address of this node, which is a member.
            chain forward {{
                type filter hook forward priority 0;
                udp dport {port} jump containers
                {passing}
            }}\n"
        )
    }

    fn mesh(&self) -> String {
        let Some(uplink) = self.uplink.as_ref().filter(|_| !self.published.is_empty()) else {
            return String::new();
        };
        let (v4, v6, subnets) = (uplink.address, ipv6(uplink.address), set(&uplink.subnets));
        let list = |ports: &BTreeSet<HostPort>| {
            set(ports
                .iter()
                .map(|(protocol, port)| format!("{protocol} . {port}")))
        };
        let (limited, open): (BTreeSet<_>, _) = self
            .published
            .iter()
            .partition(|port| self.limits.contains_key(port));
        let ports = match open.is_empty() {
            true => String::new(),
            false => format!("elements = {};", list(&open)),
        };
        let (mut inside, mut outside) = (String::new(), String::new());
        for (protocol, port) in limited {
            for address in self.limits[&(protocol, port)]
                .iter()
                .filter(|address| address.is_ipv4())
            {
                let target = match address.is_unspecified() {
                    true => "meta nfproto ipv4 fib daddr type local".to_owned(),
                    false => format!("ip daddr {address}"),
                };
                let rule = format!("{target} {protocol} dport {port} dnat ip to {v4}\n");
                inside += &rule;
                // A neighbour can send a packet for 127.0.0.1 to this host.
                outside += if address.is_loopback() { "" } else { &rule };
            }
        }
        let direct = match self.relayed.is_empty() {
            true => String::new(),
            false => format!("meta l4proto . th dport != {}", list(&self.relayed)),
        };
        let published = "meta l4proto . th dport @published fib daddr type local";
        let ipv6 = uplink
            .has_ipv6
            .then(|| format!("ip6 saddr != fe80::/10 {published} {direct} dnat ip6 to {v6}"));
        let (ipv6, others) = (ipv6.unwrap_or_default(), !MARK);
        format!(
            "set published {{ type inet_proto . inet_service; {ports} }}
            chain received {{
                type nat hook prerouting priority -100;
                meta nfproto ipv4 {published} dnat ip to {v4}
                {outside}{ipv6}
            }}
            chain local {{
                type nat hook output priority -100;
                {inside}meta nfproto ipv4 {published} dnat ip to {v4}
            }}
            # The table mangle of ip6tables checks the marked packets. Its priority is -150.
            chain relayed {{
                type filter hook input priority -151;
                meta nfproto ipv6 iif != lo meta l4proto . th dport @published meta mark set meta mark | {MARK:#x}
            }}
            chain checked {{
                type filter hook input priority -146;
                meta nfproto ipv6 meta l4proto . th dport @published meta mark set meta mark & {others:#x}
            }}
            # The ingress network would take these clients for its own tasks.
            chain source {{
                type nat hook postrouting priority 100;
                ip daddr {v4} ip saddr {subnets} masquerade
            }}"
        )
    }
}

/// Returns the smallest MTU of this node's interface and of its routes to other nodes.
pub(crate) fn path_mtu(table: &Table, node_id: &str) -> u32 {
    let own = table.address(node_id).map(|it| it.ip());
    let interface = kernel::own_addresses()
        .into_iter()
        .find(|it| Some(it.0) == own && it.1 != "lo");
    let interface =
        interface.and_then(|(_, name)| Some(Netlink::open().ok()?.links().ok()?.get(&name)?.mtu));
    let others = table.nodes.keys().filter_map(|id| table.address(id));
    let others = others
        .filter(|it| Some(it.ip()) != own && !it.ip().is_loopback())
        .take(MAX_ROUTES);
    others
        .filter_map(|it| route_mtu(it).ok())
        .chain(interface)
        .min()
        .unwrap_or(ETHERNET_MTU)
}

/// Looks up a route. This sends nothing.
fn route_mtu(to: SocketAddr) -> io::Result<u32> {
    let any = if to.is_ipv4() {
        IpAddr::from(Ipv4Addr::UNSPECIFIED)
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect(to)?;
    Ok(if to.is_ipv4() {
        sockopt::ip_mtu(&socket)
    } else {
        sockopt::ipv6_mtu(&socket)
    }?)
}

#[cfg(test)]
mod tests {
    use expect_test::expect_file;

    use super::*;

    fn rules(members: &[&str], has_ipv6: bool) -> HostRules {
        HostRules {
            port: 4789,
            vnis: [4097, 4098].into(),
            members: members
                .iter()
                .map(|member| member.parse().unwrap())
                .collect(),
            uplink: Some(Uplink {
                address: Ipv4Addr::new(172, 30, 0, 2),
                has_ipv6,
                subnets: vec!["10.0.0.0/24".parse().unwrap()],
            }),
            published: [
                (Protocol::Tcp, 443),
                (Protocol::Udp, 53),
                (Protocol::Tcp, 8000),
            ]
            .into(),
            limits: [(
                (Protocol::Tcp, 8000),
                [[127, 0, 0, 1].into(), [192, 0, 2, 1].into()].into(),
            )]
            .into(),
            relayed: [(Protocol::Tcp, 443)].into(),
        }
    }

    #[test]
    fn only_members_send_to_our_networks_and_published_ports_lead_to_the_mesh() {
        let rules = rules(&["192.0.2.1", "192.0.2.2", "2001:db8::3"], true);
        expect_file!["snapshots/host.nft"].assert_eq(&(rules.filter("skep-1") + &rules.mesh()));
    }

    #[test]
    fn what_a_node_lacks_gets_no_rule() {
        let mut rules = rules(&["192.0.2.1"], false);
        // nft refuses an empty set.
        let text = rules.filter("skep-1") + &rules.mesh();
        assert!(!text.contains("ip6 ") && !text.contains("{  }"), "{text}");
        rules.published.clear();
        assert_eq!(rules.mesh(), "");
    }
}
