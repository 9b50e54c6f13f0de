//! The rules that translate addresses between containers and other hosts.
//!
//! The rules of one daemon are in a table of their own, so other tables are never changed.

use std::{io, net::Ipv4Addr};

use ipnet::Ipv4Net;

use super::{Port, Protocol, tag};
use crate::{
    kernel::{
        netfilter::forget_flows_to,
        nft::{self, apply},
    },
    names::MARK,
};

/// Returns the commands that create a table, or replace its rules. Forwarded ports stay.
pub(super) fn rules(table: &str, subnet: Ipv4Net) -> String {
    let routed = format!("\"{}-*\"", tag(table));
    format!(
        "add table ip {table}
flush table ip {table}
table ip {table} {{
    map ports {{ type inet_proto . inet_service : ipv4_addr . inet_service; }}
    # Published ports of 127.0.0.1 need a bridge that accepts such addresses. Without this rule, containers could reach
    # all programs of the host that listen there.
    chain loopback {{
        type filter hook prerouting priority -300;
        iifname {table} ip daddr 127.0.0.0/8 drop
        iifname {routed} ip daddr 127.0.0.0/8 drop
        iifname {routed} fib saddr . iif oif missing drop
    }}
    chain received {{
        type nat hook prerouting priority -100;
        fib daddr type local dnat ip to meta l4proto . th dport map @ports
    }}
    chain local {{
        type nat hook output priority -100;
        fib daddr type local dnat ip to meta l4proto . th dport map @ports
    }}
    chain source {{
        type nat hook postrouting priority 100;
        oifname != {table} ip saddr {subnet} masquerade
        oifname {table} ip saddr 127.0.0.0/8 masquerade
        oifname {routed} ip saddr 127.0.0.0/8 masquerade
        oifname {table} ip saddr {subnet} ct status dnat masquerade
    }}
    # Other hosts only reach published ports.
    chain forward {{
        type filter hook forward priority 0;
        oifname {table} iifname != {table} ct state new ct status & dnat == 0 drop
        oifname {routed} ct state new ct status & dnat == 0 drop
    }}
}}
"
    )
}

/// Returns the commands that create or replace the table for IPv6, whose clients are relayed.
///
/// The table `mangle` of ip6tables checks the marked packets, at the priority -150. Meanwhile they have the port of the
/// container, like forwarded ones. So one rule of the administrator holds for both families.
pub(super) fn relay_rules(table: &str) -> String {
    let (marked, others) = (format!("meta mark & {MARK:#x} != 0"), !MARK);
    let mark = format!("meta mark set meta mark | {MARK:#x}");
    format!(
        "add table ip6 {table}
flush table ip6 {table}
table ip6 {table} {{
    map ports {{ type inet_proto . inet_service : inet_service; }}
    # A port that the map lacks ends the rule. Kernels before 6.5 cannot ask a map whether it has a key.
    chain relayed {{
        type filter hook input priority -151;
        iif != lo ct direction original tcp dport set meta l4proto . tcp dport map @ports {mark}
        iif != lo ct direction original udp dport set meta l4proto . udp dport map @ports {mark}
    }}
    chain checked {{
        type filter hook input priority -147;
        {marked} ct direction original meta mark set meta mark & {others:#x} goto restore
    }}
    chain restore {{
        meta l4proto tcp tcp dport set ct reply proto-src
        meta l4proto udp udp dport set ct reply proto-src
    }}
}}
"
    )
}

/// Returns the commands that have the clients of relayed ports checked.
pub(super) fn relaying(table: &str, ports: &[Port]) -> String {
    let element = |port: &Port| {
        format!(
            "add element ip6 {table} ports {{ {} : {} }}\n",
            key(port),
            port.target
        )
    };
    ports.iter().map(element).collect()
}

/// Returns the command that ends the checks for all relayed ports.
pub(super) fn unrelaying_all(table: &str) -> String {
    format!("flush map ip6 {table} ports\n")
}

/// Starts to have the clients of relayed ports checked. Blocks.
pub(super) fn relay(table: &str, ports: &[Port]) -> io::Result<()> {
    apply(&relaying(table, ports)).or_else(|_| {
        // A killed monitor leaves its ports in the table.
        for port in ports {
            let _ = unrelay(table, std::slice::from_ref(port));
        }
        apply(&relaying(table, ports))
    })
}

/// Reverses [`relay`]. Blocks.
pub(super) fn unrelay(table: &str, ports: &[Port]) -> io::Result<()> {
    let keys = ports.iter().map(key).collect::<Vec<_>>().join(", ");
    apply(&format!("delete element ip6 {table} ports {{ {keys} }}\n"))
}

/// Starts to forward published ports to a container. Blocks.
pub(super) fn forward(table: &str, ports: &[Port], container: Ipv4Addr) -> io::Result<()> {
    let commands = forwarding(table, ports, container);
    apply(&commands).or_else(|_| {
        // If the monitor of an earlier container was killed, its ports can still be forwarded.
        for port in ports {
            let _ = unforward(table, std::slice::from_ref(port));
        }
        apply(&commands)
    })?;
    reset_flows(ports);
    Ok(())
}

pub(super) fn reset_flows(ports: &[Port]) {
    let udp = ports.iter().filter(|it| it.protocol == Protocol::Udp);
    forget_flows_to(&udp.map(|it| it.published).collect::<Vec<_>>());
}

/// Ends the forwarding of ports. Blocks.
pub(super) fn unforward(table: &str, ports: &[Port]) -> io::Result<()> {
    let keys = ports.iter().map(key).collect::<Vec<_>>().join(", ");
    apply(&format!("delete element ip {table} ports {{ {keys} }}\n"))?;
    reset_flows(ports);
    Ok(())
}

/// Returns the command that forwards ports to a container.
pub(super) fn forwarding(table: &str, ports: &[Port], container: Ipv4Addr) -> String {
    let element = |port: &Port| format!("{} : {container} . {}", key(port), port.target);
    let elements = ports.iter().map(element).collect::<Vec<_>>().join(", ");
    format!("add element ip {table} ports {{ {elements} }}\n")
}

fn key(port: &Port) -> String {
    format!("{} . {}", port.protocol, port.published)
}

/// Checks that this process may load such rules, and that the kernel knows them. Blocks.
pub(super) fn check() -> io::Result<()> {
    let subnet = Ipv4Net::new_assert(Ipv4Addr::new(192, 0, 2, 0), 24);
    nft::check(&rules("skep-check", subnet))
}

/// Removes the tables of a bridge. Blocks.
pub(super) fn remove(bridge: &str) -> io::Result<()> {
    // An error means that the kernel has no tables for IPv6.
    let _ = apply(&nft::deletion(&format!("ip6 {bridge}")));
    apply(&nft::deletion(&format!("ip {bridge}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_elements_of_a_map() {
        let port = |protocol, published| Port {
            protocol,
            target: 80,
            published,
        };
        let ports = [port(Protocol::Tcp, 8080), port(Protocol::Udp, 53)];
        assert_eq!(
            forwarding("t", &ports, Ipv4Addr::new(10, 0, 0, 2)),
            "add element ip t ports { tcp . 8080 : 10.0.0.2 . 80, udp . 53 : 10.0.0.2 . 80 }\n"
        );
    }

    #[test]
    fn other_hosts_reach_only_the_published_ports_of_containers() {
        let ports = [(Protocol::Tcp, 8080, 80), (Protocol::Udp, 53, 5353)];
        let ports = ports.map(|(protocol, published, target)| Port {
            protocol,
            published,
            target,
        });
        let commands = [
            rules("skep-1", "172.30.0.0/24".parse().unwrap()),
            forwarding("skep-1", &ports, Ipv4Addr::new(172, 30, 0, 5)),
            relay_rules("skep-1"),
            relaying("skep-1", &ports),
        ];
        expect_test::expect_file!["../snapshots/bridge.nft"].assert_eq(&commands.concat());
    }
}
