//! The nftables rules in the namespace of a network, as text.
//!
//! Services and tasks are only elements of maps, so no packet passes a longer list of rules in a larger network. A
//! frontend with N tasks leads to the chain `pick_N`, which puts a random slot into the mark of the packet.

use std::{collections::BTreeSet, fmt::Display, net::Ipv4Addr};

use crate::{
    kernel::{netlink::Mac, nft},
    plan::{Difference, Frontend, Item, Layout, ipv6, mac},
};

/// The name of the tables in the namespaces of networks and containers.
pub(crate) const TABLE: &str = "skep";
/// The bit in the mark of a reply that must return to the node at which its request entered.
pub(crate) const RETURN_MARK: u32 = 1 << 30;
/// The destination of such a reply, until a rule replaces it with the address of that node.
pub(crate) const RETURN_MAC: Mac = [2, 0, 0, 0, 0, 1];

/// The mark of a tracked connection whose server is gone.
pub(crate) const BROKEN_MARK: u32 = 1;

/// The lowest port that a caller has in a TCP connection that its node translates. Linux chooses ports from here.
const CALLER_PORTS: u16 = 32768;

/// The rules that keep the tasks behind the proxy apart. A task can forge packets, so its port decides who it is.
const STAR: &str = "
    set proxies { type ipv4_addr; }
    set senders { type ifname . ether_addr . ipv4_addr; }
    chain star {
        type filter hook prerouting priority -310; policy drop;
        iifname vx0 ip daddr @locals ip daddr != @proxies ip saddr != @proxies drop
        iifname vx0 accept
        iifname . ether saddr . arp saddr ip @senders accept
        iifname . ether saddr . ip saddr @senders ip saddr @proxies accept
        iifname . ether saddr . ip saddr @senders ip daddr @proxies accept
    }";

pub(crate) fn mac_text(mac: Mac) -> String {
    mac.map(|byte| format!("{byte:02x}")).join(":")
}

/// Returns the name of the bridge port that leads to a task.
pub(crate) fn port(address: Ipv4Addr) -> String {
    format!("task{:08x}", address.to_bits())
}

/// Returns an anonymous set. It must not be empty.
pub(crate) fn set(elements: impl IntoIterator<Item = impl Display>) -> String {
    let elements: Vec<_> = elements.into_iter().map(|it| it.to_string()).collect();
    format!("{{ {} }}", elements.join(", "))
}

/// Returns the commands that replace the tables of a network with empty ones.
pub(crate) fn tables(layout: &Layout) -> String {
    let (bridge, inet) = if layout.ingress {
        mesh(layout)
    } else {
        virtual_ips(layout)
    };
    let bridge = bridge + if layout.star { STAR } else { "" };
    let inet = format!(
        "{inet}
        chain broken {{
            type filter hook forward priority -1;
            ct mark {BROKEN_MARK} meta l4proto tcp reject with tcp reset
        }}"
    );
    nft::table("bridge skep", &bridge) + &nft::table("inet skep", &inet)
}

fn virtual_ips(layout: &Layout) -> (String, String) {
    let (own, subnets) = (mac_text(mac(layout.balancer)), set(&layout.subnets));
    let bridge = format!(
        "set locals {{ type ipv4_addr; }}
        # Tasks see the address of their caller, so their replies would bypass the translation unless they are routed.
        # The node of a TCP server has nothing to translate. It saves that time, except for fragments.
        chain received {{
            type filter hook prerouting priority -300;
            tcp dport < {CALLER_PORTS} ip saddr != @locals ip frag-off & 0x3fff == 0 accept
            tcp sport < {CALLER_PORTS} ip daddr != @locals ip frag-off & 0x3fff == 0 accept
            meta pkttype other ip daddr {subnets} meta pkttype set host ether daddr set {own}
        }}"
    );
    let inet = format!(
        "map frontends {{ type ipv4_addr : verdict; }}
        map slots {{ type ipv4_addr . mark : ipv4_addr; }}
        set own_calls {{ type ipv4_addr . ipv4_addr; }}
        chain received {{ type nat hook prerouting priority -100; ip daddr vmap @frontends; }}
        chain translate {{ dnat ip to ip daddr . meta mark map @slots; }}
        chain source {{
            type nat hook postrouting priority 100;
            ip saddr . ip daddr @own_calls masquerade
            meta l4proto tcp snat ip to ip saddr : {CALLER_PORTS}-65535
        }}"
    );
    (bridge, inet)
}

fn mesh(layout: &Layout) -> (String, String) {
    let (own, placeholder) = (mac_text(mac(layout.balancer)), mac_text(RETURN_MAC));
    let bridge = format!(
        "set entries {{ type ether_addr; }}
        map returns {{ type mark : ether_addr; }}
        chain received {{
            type filter hook prerouting priority -300;
            iifname != vx0 ether saddr @entries drop
            meta pkttype other meta pkttype set host ether daddr set {own}
        }}
        chain forward {{ type filter hook forward priority 0; policy drop; }}
        chain sent {{
            type filter hook output priority 0;
            ether daddr {placeholder} ether daddr set meta mark map @returns
        }}"
    );
    let inet = "map frontends { type inet_proto . inet_service : verdict; }
        map slots { type inet_proto . inet_service . mark : ipv4_addr . inet_service; }
        map slots6 { type inet_proto . inet_service . mark : ipv6_addr . inet_service; }
        map entries { type ether_addr : mark; }
        set engines { type ipv4_addr; }
        map targets { type ipv4_addr . inet_proto . inet_service : ipv4_addr . inet_service; }
        map zones { typeof ether saddr : ct zone; }
        # A client can use one source port towards two nodes, which then both choose the same task.
        chain separate {
            type filter hook prerouting priority -300;
            iifname br0 ct original zone set ether saddr map @zones
        }
        chain remember {
            type filter hook prerouting priority -150;
            iifname br0 ct state new ct mark set ether saddr map @entries
            ct direction reply meta mark set ct mark
        }
        chain received {
            type nat hook prerouting priority -100;
            iifname up0 meta l4proto . th dport vmap @frontends
            iifname br0 ip saddr @engines meta l4proto { tcp, udp } dnat ip to ip daddr . meta l4proto . th dport map @targets
        }
        chain translate {
            meta nfproto ipv4 dnat ip to meta l4proto . th dport . meta mark map @slots
            meta nfproto ipv6 dnat ip6 to meta l4proto . th dport . meta mark map @slots6
        }
        # All services with published ports share this network, so their tasks must not reach each other through it.
        chain forward {
            type filter hook forward priority 0; policy drop;
            ct state established,related accept
            ct status dnat accept
            ct mark != 0 accept
            oifname up0 meta nfproto ipv4 meta l4proto udp accept
        }
        chain source {
            type nat hook postrouting priority 100;
            # A UDP server can also start exchanges from its published port.
            oifname up0 masquerade
            ip daddr @engines masquerade
        }";
    (bridge, inet.to_owned())
}

/// Returns the commands for a difference. `pickers` has the N of the chains `pick_N` that exist, and gets the new ones.
pub(crate) fn changes(
    layout: &Layout,
    difference: &Difference,
    pickers: &mut BTreeSet<usize>,
) -> String {
    let mut text = String::new();
    for (set, key, _) in difference
        .removed
        .iter()
        .flat_map(|it| elements(layout, it))
    {
        text += &format!("delete element {set} {{ {key} }}\n");
    }
    for item in &difference.added {
        if let Item::Slots(_, count) = item
            && pickers.insert(*count)
        {
            text += &format!(
                "add chain inet skep pick_{count}\n\
                 add rule inet skep pick_{count} meta mark set numgen random mod {count} goto translate\n"
            );
        }
        for (set, key, value) in elements(layout, item) {
            let colon = if value.is_empty() { "" } else { ":" };
            text += &format!("add element {set} {{ {key} {colon} {value} }}\n");
        }
    }
    text
}

/// Returns the elements of an item: the set, the key, and the value if the set is a map.
fn elements(layout: &Layout, item: &Item) -> Vec<(&'static str, String, String)> {
    let key = |frontend| match frontend {
        Frontend::Address(address) => address.to_string(),
        Frontend::Port(protocol, port) => format!("{protocol} . {port}"),
    };
    match *item {
        Item::Local(address) if !layout.ingress => {
            let pair = format!("{address} . {address}");
            let sender = format!(
                "{:?} . {} . {address}",
                port(address),
                mac_text(mac(address))
            );
            let mut elements = vec![
                ("inet skep own_calls", pair, String::new()),
                ("bridge skep locals", address.to_string(), String::new()),
            ];
            elements.extend(
                layout
                    .star
                    .then(|| ("bridge skep senders", sender, String::new())),
            );
            elements
        }
        Item::Proxy(address) => vec![("bridge skep proxies", address.to_string(), String::new())],
        Item::Entry(address) => {
            let (mac, mark) = (
                mac_text(mac(address)),
                (address.to_bits() | RETURN_MARK).to_string(),
            );
            vec![
                (
                    "inet skep zones",
                    mac.clone(),
                    (address.to_bits() % 0xffff + 1).to_string(),
                ),
                ("inet skep entries", mac.clone(), mark.clone()),
                ("bridge skep entries", mac.clone(), String::new()),
                ("bridge skep returns", mark, mac),
            ]
        }
        Item::Engine(address) => vec![("inet skep engines", address.to_string(), String::new())],
        Item::Target(address, protocol, published, target) => vec![(
            "inet skep targets",
            format!("{address} . {protocol} . {published}"),
            format!("{address} . {target}"),
        )],
        Item::Slots(frontend, count) => vec![(
            "inet skep frontends",
            key(frontend),
            format!("goto pick_{count}"),
        )],
        Item::Slot(frontend, slot, (address, port)) => {
            let key = format!("{} . {slot}", key(frontend));
            match frontend {
                Frontend::Address(_) => vec![("inet skep slots", key, address.to_string())],
                Frontend::Port(..) => vec![
                    (
                        "inet skep slots",
                        key.clone(),
                        format!("{address} . {port}"),
                    ),
                    (
                        "inet skep slots6",
                        key,
                        format!("{} . {port}", ipv6(address)),
                    ),
                ],
            }
        }
        Item::Local(_)
        | Item::Remote(..)
        | Item::Serving(_)
        | Item::Connectable(_)
        | Item::VirtualIp(_) => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect_file;
    use skep_proto::{
        skep::{OverlayEndpoint, TableChanges},
        v1::PortConfig,
    };

    use super::*;
    use crate::{
        plan::Plan,
        table::{
            Changed, Table,
            tests::{change, sample, task},
        },
    };

    /// Returns all commands of the node `here`: for a new network with three tasks, and after one has been withdrawn.
    fn commands(name: &str) -> String {
        let ingress = name == "ingress";
        let ports = Vec::from_iter(ingress.then(|| PortConfig {
            published_port: 443,
            target_port: 8443,
            ..Default::default()
        }));
        let task = |number, serving| OverlayEndpoint {
            ports: ports.clone(),
            ..task(number, serving)
        };
        let balancer = |node_id: &str, address: &str| OverlayEndpoint {
            id: node_id.into(),
            node_id: node_id.into(),
            network_id: "n".into(),
            address: address.into(),
            ..Default::default()
        };
        let balancers = [balancer("here", "10.1.9.1"), balancer("there", "10.1.9.2")];
        let mut first: TableChanges =
            sample((1..=3).map(|number| task(number, true)).chain(balancers));
        first.networks[0].ingress = ingress;
        first.networks[0].name = name.into();
        first.endpoints[2].names[0] = format!("{name}.there.t3");
        first.services[0].ports = ports.clone();
        let (mut table, mut plan, mut pickers) =
            (Table::default(), Plan::default(), BTreeSet::new());
        let mut text = String::new();
        for (title, step) in [
            ("three tasks", first),
            ("the first one is withdrawn", change(task(1, false))),
        ] {
            table.apply(step, &mut Changed::default());
            let network = &table.networks["n"];
            let layout = Layout::of(&table, network, "here").unwrap();
            if text.is_empty() {
                text = tables(&layout);
            }
            let difference = plan.update(&table, network, "here", plan.all_keys(network));
            text += &format!(
                "\n# {title}\n{}",
                changes(&layout, &difference, &mut pickers)
            );
        }
        text
    }

    #[test]
    fn a_virtual_ip_leads_to_the_tasks_that_serve() {
        expect_file!["snapshots/overlay.nft"].assert_eq(&commands("front"));
    }

    #[test]
    fn a_published_port_leads_to_them_and_replies_return_to_their_entry() {
        expect_file!["snapshots/ingress.nft"].assert_eq(&commands("ingress"));
    }

    #[test]
    fn behind_the_proxy_a_task_sends_only_as_itself_and_to_the_proxy() {
        expect_file!["snapshots/star.nft"].assert_eq(&commands(skep_model::https::PROXY));
    }
}
