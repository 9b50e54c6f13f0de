//! The rules that translate addresses between containers and other hosts.
//!
//! The program `nft` loads them into the kernel. Crates that could replace `nft` need C libraries, or have another
//! licence. The rules of one daemon are in a table of their own, so other tables are never changed.

use std::{
    io::{ErrorKind, Write as _},
    net::Ipv4Addr,
    process::{Command, Stdio},
};

use ipnet::Ipv4Net;

use super::Port;

const PROGRAM: &str = "nft";
/// The longest text of an error in bytes.
const MAX_ERROR: usize = 500;

/// Returns the commands that create a table, or replace its rules. Forwarded ports stay.
pub(super) fn rules(table: &str, subnet: Ipv4Net) -> String {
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
        oifname {table} ip saddr {subnet} ct status dnat masquerade
    }}
    # Other hosts only reach published ports.
    chain forward {{
        type filter hook forward priority 0;
        oifname {table} iifname != {table} ct state new ct status & dnat == 0 drop
    }}
}}
"
    )
}

/// Starts to forward published ports to a container. Blocks.
pub(super) fn forward(table: &str, ports: &[Port], container: Ipv4Addr) -> Result<(), String> {
    let commands = forwarding(table, ports, container);
    apply(&commands).or_else(|_| {
        // If the monitor of an earlier container was killed, its ports can still be forwarded.
        for port in ports {
            let _ = unforward(table, std::slice::from_ref(port));
        }
        apply(&commands)
    })
}

/// Ends the forwarding of ports. Blocks.
pub(super) fn unforward(table: &str, ports: &[Port]) -> Result<(), String> {
    let keys = ports.iter().map(key).collect::<Vec<_>>().join(", ");
    apply(&format!("delete element ip {table} ports {{ {keys} }}\n"))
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
pub(super) fn check() -> Result<(), String> {
    let subnet = Ipv4Net::new_assert(Ipv4Addr::new(192, 0, 2, 0), 24);
    run(&["--check"], &rules("skep-check", subnet))
}

/// Runs commands. Either all or none of them take effect. Blocks.
pub(super) fn apply(commands: &str) -> Result<(), String> {
    run(&[], commands)
}

fn run(args: &[&str], commands: &str) -> Result<(), String> {
    let mut command = Command::new(PROGRAM);
    command
        .args(args)
        .args(["--file", "-"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped());
    let done = command.spawn().and_then(|mut child| {
        if let Some(mut input) = child.stdin.take() {
            input.write_all(commands.as_bytes())?;
        }
        child.wait_with_output()
    });
    match done {
        Ok(output) if output.status.success() => Ok(()),
        Ok(output) => {
            let mut why = String::from_utf8_lossy(&output.stderr).trim().to_owned();
            why.truncate(why.floor_char_boundary(MAX_ERROR));
            Err(format!("{PROGRAM} failed: {why}"))
        }
        Err(error) if error.kind() == ErrorKind::NotFound => Err(format!(
            "the program {PROGRAM} does not exist; install the package nftables"
        )),
        Err(error) => Err(format!("{PROGRAM} cannot be run: {error}")),
    }
}

/// Lets packets from and to a bridge pass the rules of `iptables`, if this host has that program. A Docker engine sets
/// these rules so that they drop all forwarded packets but its own. Blocks.
pub(super) fn accept_forwarded(bridge: &str) {
    for direction in ["-i", "-o"] {
        let rule = ["FORWARD", direction, bridge, "-j", "ACCEPT"];
        // `None` means that there is no such program.
        if iptables("-C", &rule) == Some(false) && iptables("-I", &rule) != Some(true) {
            tracing::warn!(
                bridge,
                "iptables does not accept the packets of containers; they may have no network"
            );
        }
    }
}

/// Removes everything that belongs to a bridge. Blocks.
pub(super) fn remove(bridge: &str) -> Result<(), String> {
    for direction in ["-i", "-o"] {
        iptables("-D", &["FORWARD", direction, bridge, "-j", "ACCEPT"]);
    }
    // The first command prevents an error if there is no such table.
    apply(&format!(
        "add table ip {bridge}\ndelete table ip {bridge}\n"
    ))
}

/// Runs `iptables`. Returns whether it succeeded, or `None` if it cannot be started.
fn iptables(action: &str, rule: &[&str]) -> Option<bool> {
    let mut command = Command::new("iptables");
    command
        .args(["-w", "5", action])
        .args(rule)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    command.status().ok().map(|status| status.success())
}

#[cfg(test)]
mod tests {
    use super::{super::Protocol, *};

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
}
