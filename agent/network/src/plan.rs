//! The state that the kernel must have for a table. Nothing here does I/O.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
};

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};
use skep_proto::{
    skep::{OverlayEndpoint, OverlayService},
    v1::PortConfig,
};

use crate::{
    bridge::{Port, Protocol},
    kernel::netlink::Mac,
    table::{Key, Network, Table},
    tunnel,
};

/// The properties of a network on this node that its devices are created with.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Layout {
    pub(crate) vni: u32,
    pub(crate) subnets: Vec<Ipv4Net>,
    /// The address of this node in the network.
    pub(crate) balancer: Ipv4Addr,
    /// The address at which this node receives VXLAN packets.
    pub(crate) node: SocketAddr,
    pub(crate) ingress: bool,
    pub(crate) encrypted: bool,
    /// Whether it is the network of the proxy.
    #[serde(default)]
    pub(crate) star: bool,
}

impl Layout {
    /// Returns `None` if the node takes no part in the network.
    pub(crate) fn of(table: &Table, network: &Network, node_id: &str) -> Option<Self> {
        Some(Self {
            vni: network.spec.vni,
            subnets: network
                .spec
                .subnets
                .iter()
                .filter_map(|it| it.parse().ok())
                .collect(),
            balancer: network.balancer(node_id)?,
            node: table.address(node_id)?,
            ingress: network.spec.ingress,
            encrypted: network.spec.encrypted,
            star: network.is_star(),
        })
    }

    /// Whether this layout only adds subnets to `old`, so that the devices of `old` can stay.
    pub(crate) fn extends(&self, old: &Self) -> bool {
        let subnets = old.subnets.clone();
        self.subnets.starts_with(&subnets)
            && *old
                == Self {
                    subnets,
                    ..self.clone()
                }
    }

    /// Returns the bytes that a packet gains on its way to another node.
    pub(crate) fn overhead(&self) -> u32 {
        const VXLAN_IN_IPV4: u32 = 50;
        match (self.encrypted, self.node) {
            (true, node) => VXLAN_IN_IPV4 + tunnel::overhead(node),
            (false, SocketAddr::V4(_)) => VXLAN_IN_IPV4,
            (false, SocketAddr::V6(_)) => VXLAN_IN_IPV4 + 20,
        }
    }
}

/// The destination that clients use for a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Frontend {
    Address(Ipv4Addr),
    Port(Protocol, u16),
}

/// The address of a task, and its port if the frontend is a port.
pub(crate) type Backend = (Ipv4Addr, u16);

/// One piece of the wanted state of a network.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Item {
    /// A task on this node.
    Local(Ipv4Addr),
    /// An address on another node.
    Remote(Ipv4Addr, SocketAddr),
    /// Another node's load balancer in the ingress network. Replies must return to it.
    Entry(Ipv4Addr),
    /// An address on a Docker engine in the ingress network. Engines cannot return replies to other nodes.
    Engine(Ipv4Addr),
    /// A published port of a task on this node, and its target. Engines expect the task to translate it.
    Target(Ipv4Addr, Protocol, u16, u16),
    /// A replica of the proxy in its network.
    Proxy(Ipv4Addr),
    /// A task that gets new connections.
    Serving(Ipv4Addr),
    /// A task on another node that may keep its open connections. They are reset when this item goes.
    Connectable(Ipv4Addr),
    VirtualIp(Ipv4Addr),
    /// A frontend that spreads connections over this many slots.
    Slots(Frontend, usize),
    Slot(Frontend, usize, Backend),
}

/// The wanted state of a network, by the entry that causes it.
#[derive(Default)]
pub(crate) struct Plan {
    items: HashMap<Key, BTreeSet<Item>>,
    /// The addresses of the tasks that are withdrawn while the table still says that they serve, by their IDs.
    withdrawn: BTreeMap<String, Ipv4Addr>,
}

/// The backends of each frontend of a service.
type Backends = BTreeMap<Frontend, Vec<Backend>>;

/// The step from one plan to the next.
#[derive(Debug, Default)]
pub(crate) struct Difference {
    pub(crate) removed: BTreeSet<Item>,
    pub(crate) added: BTreeSet<Item>,
}

impl Plan {
    /// Returns all entries of the plan and of the network.
    pub(crate) fn all_keys(&self, network: &Network) -> BTreeSet<Key> {
        network.keys().chain(self.items.keys().cloned()).collect()
    }

    /// Plans some entries again.
    pub(crate) fn update(
        &mut self,
        table: &Table,
        network: &Network,
        node_id: &str,
        keys: BTreeSet<Key>,
    ) -> Difference {
        self.withdrawn
            .retain(|id, _| network.endpoints.get(id).is_some_and(gets_traffic));
        let withdrawn = BTreeSet::from_iter(self.withdrawn.values().copied());
        self.replace(keys, |key, old| {
            let new = match key {
                Key::Endpoint(id) => network
                    .endpoints
                    .get(id)
                    .and_then(|it| of_endpoint(table, network, node_id, it)),
                Key::Service(id) => network
                    .services
                    .get(id)
                    .map(|it| of_service(network, it, old)),
            };
            without(new.unwrap_or_default(), old, &withdrawn)
        })
    }

    /// Withdraws the tasks that no longer serve according to these endpoints, which the table does not have yet.
    ///
    /// Two kinds of task are left to [`Self::update`]: one that clients find only by DNS, and the last backend of a
    /// frontend, whose successor only the table knows.
    pub(crate) fn withdraw(&mut self, endpoints: &[OverlayEndpoint]) -> Difference {
        let mut leaving = BTreeMap::new();
        for endpoint in endpoints {
            if gets_traffic(endpoint) {
                leaving.remove(&endpoint.id);
                self.withdrawn.remove(&endpoint.id);
            } else if let Some(address) = self.serving_address(&endpoint.id) {
                leaving.insert(&endpoint.id, address);
            }
        }
        if leaving.is_empty() {
            return Difference::default();
        }
        let addresses = BTreeSet::from_iter(leaving.values().copied());
        let (mut keys, mut gone) = (BTreeSet::new(), BTreeSet::new());
        for (key, items) in &self.items {
            let backends = backends_in(items);
            let stays = |backend: &Backend| !addresses.contains(&backend.0);
            let own = backends.values().flatten().filter(|it| !stays(it));
            if own.clone().next().is_some() && backends.values().all(|it| it.iter().any(stays)) {
                keys.insert(key.clone());
                gone.extend(own.map(|backend| backend.0));
            }
        }
        for (id, address) in leaving
            .into_iter()
            .filter(|(_, address)| gone.contains(address))
        {
            keys.insert(Key::Endpoint(id.clone()));
            self.withdrawn.insert(id.clone(), address);
        }
        self.replace(keys, |_, old| without(old.clone(), old, &gone))
    }

    fn serving_address(&self, task_id: &str) -> Option<Ipv4Addr> {
        let mut items = self.items.get(&Key::Endpoint(task_id.to_owned()))?.iter();
        items.find_map(|item| match item {
            Item::Serving(address) => Some(*address),
            _ => None,
        })
    }

    /// Replaces the items of some entries. `plan` receives the old ones.
    fn replace(
        &mut self,
        keys: BTreeSet<Key>,
        plan: impl Fn(&Key, &BTreeSet<Item>) -> BTreeSet<Item>,
    ) -> Difference {
        let (mut removed, mut added) = (BTreeSet::new(), BTreeSet::new());
        for key in keys {
            let old = self.items.remove(&key).unwrap_or_default();
            let new = plan(&key, &old);
            removed.extend(old.difference(&new));
            added.extend(new.difference(&old));
            if !new.is_empty() {
                self.items.insert(key, new);
            }
        }
        // An address can pass from one entry to another.
        Difference {
            removed: &removed - &added,
            added: &added - &removed,
        }
    }
}

fn gets_traffic(endpoint: &OverlayEndpoint) -> bool {
    !endpoint.removed && (endpoint.serving || endpoint.starting)
}

fn backends_in(items: &BTreeSet<Item>) -> Backends {
    let mut backends = Backends::new();
    for item in items {
        if let Item::Slot(frontend, _, backend) = item {
            backends.entry(*frontend).or_default().push(*backend);
        }
    }
    backends
}

/// Returns the items of an entry without those that give traffic to these tasks. `old` are its items in the kernel.
fn without(
    mut items: BTreeSet<Item>,
    old: &BTreeSet<Item>,
    tasks: &BTreeSet<Ipv4Addr>,
) -> BTreeSet<Item> {
    if tasks.is_empty() {
        return items;
    }
    let mut backends = backends_in(&items);
    for backends in backends.values_mut() {
        backends.retain(|backend| !tasks.contains(&backend.0));
    }
    items.retain(|item| match item {
        Item::Serving(address) => !tasks.contains(address),
        Item::Slots(..) | Item::Slot(..) => false,
        _ => true,
    });
    items.extend(slots(backends, old));
    items
}

fn of_endpoint(
    table: &Table,
    network: &Network,
    node_id: &str,
    endpoint: &OverlayEndpoint,
) -> Option<BTreeSet<Item>> {
    let address = endpoint.address.parse().ok()?;
    let is_balancer = endpoint.id == endpoint.node_id;
    let mut items = BTreeSet::from_iter(gets_traffic(endpoint).then_some(Item::Serving(address)));
    items.extend(network.is_centre(endpoint).then_some(Item::Proxy(address)));
    if endpoint.node_id == node_id {
        items.extend((!is_balancer).then_some(Item::Local(address)));
        items.extend(
            ports(&endpoint.ports)
                .map(|it| Item::Target(address, it.protocol, it.published, it.target)),
        );
        return Some(items);
    }
    // The managers also declare a node down if only its daemon has stopped. Its tasks then still answer.
    let is_lost =
        table.is_down(&endpoint.node_id) && network.unreachable.contains(&endpoint.node_id);
    items.extend((!is_balancer && !is_lost).then_some(Item::Connectable(address)));
    let node = table.address(&endpoint.node_id)?;
    if network.spec.encrypted {
        let inner = network.balancer(&endpoint.node_id);
        items.extend(inner.map(|it| Item::Remote(address, (it, node.port()).into())));
    } else if node.is_ipv4() == table.address(node_id)?.is_ipv4() {
        // A VXLAN device has one address family.
        items.insert(Item::Remote(address, node));
    }
    items.extend(
        (network.spec.ingress && table.is_engine(&endpoint.node_id))
            .then_some(Item::Engine(address)),
    );
    items.extend((is_balancer && network.spec.ingress).then_some(Item::Entry(address)));
    Some(items)
}

fn of_service(network: &Network, service: &OverlayService, old: &BTreeSet<Item>) -> BTreeSet<Item> {
    let mut items = Vec::new();
    let mut backends = Backends::new();
    if network.spec.ingress {
        let frontend = |port: &Port| Frontend::Port(port.protocol, port.published);
        let all = ports(&service.ports).chain(ports(&service.limited_ports));
        backends.extend(all.map(|port| (frontend(&port), Vec::new())));
        // During an update, only some tasks have a new port. So the choice is made for each port.
        for tasks in network.choices(&service.id) {
            let mut offers = Backends::new();
            for task in tasks {
                let Ok(address) = task.address.parse() else {
                    continue;
                };
                for port in ports(&task.ports) {
                    let offer = offers.entry(frontend(&port)).or_default();
                    offer.push((address, port.target));
                }
            }
            for (frontend, chosen) in backends.iter_mut().filter(|(_, chosen)| chosen.is_empty()) {
                *chosen = offers.remove(frontend).unwrap_or_default();
            }
        }
    } else if let Ok(address) = service.virtual_ip.parse() {
        items.push(Item::VirtualIp(address));
        let tasks = network.serving(&service.id);
        let tasks = tasks.filter_map(|task| Some((task.address.parse().ok()?, 0)));
        backends.insert(Frontend::Address(address), tasks.collect());
    }
    items.into_iter().chain(slots(backends, old)).collect()
}

/// Returns the items that spread connections over these backends. `old` are the items of their service in the kernel.
fn slots(backends: Backends, old: &BTreeSet<Item>) -> Vec<Item> {
    let mut items = Vec::new();
    for (frontend, wanted) in backends
        .into_iter()
        .filter(|(_, wanted)| !wanted.is_empty())
    {
        let first = Item::Slot(frontend, 0, (Ipv4Addr::UNSPECIFIED, 0));
        let old = old.range(first..).map_while(|item| match item {
            Item::Slot(of, _, backend) if *of == frontend => Some(*backend),
            _ => None,
        });
        let slots = fill_slots(old, wanted.into_iter().collect());
        items.push(Item::Slots(frontend, slots.len()));
        items.extend(
            slots
                .into_iter()
                .enumerate()
                .map(|(slot, it)| Item::Slot(frontend, slot, it)),
        );
    }
    items
}

/// Numbers backends without gaps. Each keeps its old slot if that still exists, so one change moves at most one other.
fn fill_slots(old: impl Iterator<Item = Backend>, mut wanted: BTreeSet<Backend>) -> Vec<Backend> {
    let count = wanted.len();
    let mut kept: Vec<_> = old.take(count).map(|it| wanted.take(&it)).collect();
    kept.resize(count, None);
    kept.into_iter()
        .filter_map(|it| it.or_else(|| wanted.pop_first()))
        .collect()
}

/// Converts ports. The scheduler keeps tasks with unsupported ones away from this node.
pub(crate) fn ports(ports: &[PortConfig]) -> impl Iterator<Item = Port> {
    ports.iter().filter_map(|port| Port::of(port).ok())
}

/// Returns the hardware address of an endpoint. Docker engines use the same rule.
pub(crate) fn mac(address: Ipv4Addr) -> Mac {
    let [a, b, c, d] = address.octets();
    [0x02, 0x42, a, b, c, d]
}

/// Returns the private address at which an endpoint of the routing mesh receives IPv6 clients.
pub(crate) fn ipv6(address: Ipv4Addr) -> Ipv6Addr {
    Ipv6Addr::from_bits(0xfd73_6b65_7000 << 80 | u128::from(address.to_bits()))
}

/// Returns the IPv4 address of the endpoint that has this address. It reverses [`ipv6`].
pub(crate) fn ipv4(address: IpAddr) -> Ipv4Addr {
    match address {
        IpAddr::V4(address) => address,
        IpAddr::V6(address) => Ipv4Addr::from_bits(address.to_bits() as u32),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use skep_proto::skep::TableChanges;

    use super::*;
    use crate::table::{
        Changed, Unreachable,
        tests::{change, sample, task},
    };

    #[derive(Default)]
    struct Node(Table, Plan);

    impl Node {
        fn apply(&mut self, changes: TableChanges) -> Difference {
            let mut changed = Changed::default();
            self.0.apply(changes, &mut changed);
            let keys = changed.keys.remove("n").unwrap();
            self.1.update(&self.0, &self.0.networks["n"], "here", keys)
        }

        fn loses(&mut self, nodes: &[&str]) -> Difference {
            let unreachable = Unreachable {
                network_id: "n".into(),
                node_ids: nodes.iter().map(ToString::to_string).collect(),
            };
            let mut changed = Changed::default();
            self.0.set_unreachable(unreachable, &mut changed);
            let keys = changed.keys.remove("n").unwrap();
            self.1.update(&self.0, &self.0.networks["n"], "here", keys)
        }

        /// Returns the last byte of the address in each slot.
        fn backends(&self) -> Vec<u8> {
            let items = self.1.items[&Key::Service("web".into())].iter();
            let mut hosts = Vec::from_iter(items.filter_map(|item| match item {
                Item::Slot(_, _, (address, _)) => Some(address.octets()[3]),
                _ => None,
            }));
            hosts.sort_unstable();
            hosts
        }
    }

    #[test]
    fn a_withdrawal_overtakes_earlier_changes_of_the_table() {
        let mut node = Node::default();
        node.apply(sample([task(1, true), task(2, true)]));
        let second = node.backends()[1];
        let address = task(1, true).address.parse().unwrap();
        let withdrawal = node.1.withdraw(&[task(1, false)]);
        assert!(withdrawal.removed.contains(&Item::Serving(address)));
        assert_eq!(node.backends(), [second]);

        node.apply(change(task(3, true)));
        assert_eq!(node.backends(), [second, second + 1]);
        let late = node.apply(change(task(1, false)));
        assert!(late.removed.is_empty() && late.added.is_empty(), "{late:?}");
        node.apply(change(task(1, true)));
        assert_eq!(node.backends().len(), 3);
    }

    #[test]
    fn a_task_that_serves_again_returns_although_the_table_never_showed_its_withdrawal() {
        let mut node = Node::default();
        node.apply(sample([task(1, true), task(2, true)]));
        node.1.withdraw(&[task(1, false)]);
        node.1.withdraw(&[task(1, true)]);
        node.apply(change(task(1, true)));
        assert_eq!(node.backends().len(), 2);
    }

    #[test]
    fn the_last_backends_stay_until_the_table_names_their_successors() {
        let mut node = Node::default();
        node.apply(sample([task(1, true), task(2, true)]));
        let withdrawal = node
            .1
            .withdraw(&[task(1, false), task(2, false), task(3, true)]);
        assert!(withdrawal.removed.is_empty(), "{withdrawal:?}");
    }

    #[test]
    fn tasks_on_an_unreachable_node_get_connections_only_as_the_last_ones() {
        let mut node = Node::default();
        let table = sample([task(1, true), task(2, true)]);
        node.apply(table.clone());
        node.loses(&["there"]);
        assert_eq!(node.backends(), [2]);
        node.apply(table);
        assert_eq!(node.backends(), [2], "a complete table changes nothing");
        node.apply(change(task(2, false)));
        assert_eq!(node.backends(), [1]);
        node.apply(change(task(2, true)));
        node.loses(&[]);
        assert_eq!(node.backends(), [1, 2]);
    }

    #[test]
    fn each_published_port_keeps_its_last_task() {
        let port = |published_port| PortConfig {
            published_port,
            target_port: 80,
            ..Default::default()
        };
        let mut table = sample([task(1, true), task(2, true)]);
        table.networks[0].ingress = true;
        table.services[0].ports = vec![port(80), port(81)];
        table.endpoints[0].ports = vec![port(80), port(81)];
        table.endpoints[1].ports = vec![port(80)];
        let mut node = Node::default();
        node.apply(table);
        assert_eq!(node.backends(), [1, 1, 2]);
        node.loses(&["there"]);
        assert_eq!(node.backends(), [1, 2]);
    }

    #[test]
    fn connections_are_reset_when_their_node_is_down_and_unreachable_or_their_task_is_gone() {
        let resets = |step: Difference| {
            step.removed
                .contains(&Item::Connectable([10, 1, 0, 1].into()))
        };
        let (up, mut down) = (sample([task(1, true)]), sample([task(1, false)]));
        down.nodes[1].down = true;
        let mut node = Node::default();
        node.apply(up.clone());
        assert!(!resets(node.loses(&["there"])));
        assert!(resets(node.apply(down.clone())));
        node.apply(up);
        node.loses(&[]);
        assert!(!resets(node.apply(down)), "only its daemon has stopped");
        assert!(resets(node.apply(change(OverlayEndpoint {
            removed: true,
            ..task(1, false)
        }))));
    }

    #[test]
    fn one_withdrawn_task_among_thousands_moves_one_slot() {
        let mut node = Node::default();
        node.apply(sample((1..=5000).map(|number| task(number, true))));
        let step = node.apply(change(task(7, false)));
        assert_eq!((step.removed.len(), step.added.len()), (4, 2), "{step:?}");
    }

    #[test]
    fn each_task_gets_a_published_port_at_its_own_target() {
        let port = |published_port, target_port| PortConfig {
            published_port,
            target_port,
            ..Default::default()
        };
        let mut table = sample([task(1, true), task(2, true)]);
        table.networks[0].ingress = true;
        table.services[0].ports = vec![port(80, 2000)];
        table.endpoints[0].ports = vec![port(80, 1000), port(81, 1001)];
        table.endpoints[1].ports = vec![port(80, 2000)];
        let mut slots = Node::default().apply(table).added;
        slots.retain(|it| matches!(it, Item::Slot(..)));
        let slot = |slot, host, port| {
            Item::Slot(
                Frontend::Port(Protocol::Tcp, 80),
                slot,
                ([10, 1, 0, host].into(), port),
            )
        };
        assert_eq!(slots, [slot(0, 1, 1000), slot(1, 2, 2000)].into());
    }

    #[test]
    fn an_encrypted_network_never_uses_the_address_of_a_host() {
        let mut table = sample([task(1, true)]);
        table.networks[0].encrypted = true;
        let remotes = |table| {
            let items = Node::default().apply(table).added.into_iter();
            BTreeSet::from_iter(items.filter_map(|item| match item {
                Item::Remote(_, node) => Some(node.to_string()),
                _ => None,
            }))
        };
        assert!(remotes(table.clone()).is_empty());
        table.endpoints.push(OverlayEndpoint {
            id: "there".into(),
            ..task(9, false)
        });
        assert_eq!(remotes(table), ["10.1.0.9:4789".to_owned()].into());
    }

    proptest! {
        #[test]
        fn differences_add_up_to_a_fresh_plan(steps in prop::collection::vec((1..9_u16, any::<(bool, bool)>()), 0..40)) {
            // The order of the backends depends on the history.
            let unordered = |items: &BTreeSet<Item>| -> BTreeSet<Item> {
                items.iter().flat_map(|item| match *item {
                    Item::Slot(of, slot, backend) => {
                        [Item::Slot(of, 0, backend), Item::Slot(of, slot, (Ipv4Addr::UNSPECIFIED, 0))]
                    }
                    other => [other; 2],
                }).collect()
            };
            let mut node = Node::default();
            let mut kernel = node.apply(sample([])).added;
            for (number, (serving, removed)) in steps {
                let step = node.apply(change(OverlayEndpoint { removed, ..task(number, serving) }));
                prop_assert!(step.removed.is_subset(&kernel) && step.added.is_disjoint(&kernel));
                kernel = &(&kernel - &step.removed) | &step.added;
                let fresh = Node::default().apply(node.0.whole()).added;
                prop_assert_eq!(unordered(&kernel), unordered(&fresh));
            }
        }
    }
}
