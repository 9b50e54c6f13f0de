//! Tracks the addresses and ports in use.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    net::IpAddr,
    ops::RangeInclusive,
    sync::Arc,
};

use ipnet::IpNet;
use skep_model::compose::FIXED_ADDRESSES;
use skep_proto::v1::{Network, Node, Service, port_config::Protocol};
use skep_store::{Snapshot, Task};

use super::{
    holdings::{self, Port},
    obstacle::Obstacle,
    pool::Pool,
    shares::{Need, Shares, Stack, stack_of},
};
use crate::{
    facts::{created_at, is_on_node},
    networks::vni,
    time::Time,
};

/// All addresses and ports in use.
///
/// The ledger is derived from the snapshot: each object is recorded again when it has changed. It also includes the
/// allocations of the current plan. If such a write fails, the driver reports the object as changed, and its stored
/// state counts again.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    /// The allocated networks, by ID.
    networks: BTreeMap<Arc<str>, Entry>,
    /// The services that have or request a published port, and whether they have it in the routing mesh.
    ports: BTreeMap<Port, BTreeMap<String, bool>>,
    /// The port that was given out last, for each protocol.
    last_ports: BTreeMap<i32, u32>,
    last_vni: u32,
    /// The nodes that can join overlay networks.
    nodes: HashSet<String>,
    /// The addresses and ports of each object, by ID. IDs are unique across all object types.
    claims: HashMap<String, Vec<Claim>>,
}

/// An allocated network.
#[derive(Debug)]
struct Entry {
    network: Arc<Network>,
    /// `false` if the network was removed but some of its tasks still run.
    exists: bool,
    pool: Pool,
    /// The number of claims for addresses.
    claims: usize,
    /// The number of tasks that have an address and are not on a node yet.
    new_tasks: u64,
    /// The number of nodes that have a load balancer in this network.
    load_balancers: u64,
    shares: Shares,
}

#[derive(Clone, Debug, PartialEq)]
enum Claim {
    Address(Arc<str>, IpAddr, User),
    Port(Port, bool),
}

/// The user of an address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum User {
    /// A virtual IP address.
    Service(Stack),
    /// The load balancer of a node.
    Node,
    /// A task that has no node yet, or has not been confirmed there.
    NewTask(Stack),
    Task(Stack),
}

impl User {
    fn stack(&self) -> Option<&Stack> {
        match self {
            Self::Service(stack) | Self::NewTask(stack) | Self::Task(stack) => Some(stack),
            Self::Node => None,
        }
    }
}

impl Ledger {
    /// Records a network, or its removal.
    pub fn set_network(&mut self, id: &str, network: Option<&Arc<Network>>) {
        let Some(network) = network.filter(|network| holdings::is_allocated(network)) else {
            if let Some(entry) = self.networks.get_mut(id) {
                entry.exists = false;
                self.forget_unused(id);
            }
            return;
        };
        let vnis = vni::of(network.driver_state.as_ref()).unwrap_or_default();
        self.last_vni = vnis.into_iter().fold(self.last_vni, u32::max);
        let mut entry = Entry::new(network.clone());
        entry.exists = true;
        if let Some(present) = self.networks.remove(id) {
            entry.take_over(present, self.claims.values().flatten());
        }
        self.networks.insert(id.into(), entry);
    }

    /// Records a service, or its removal.
    pub fn set_service(&mut self, id: &str, service: Option<&Service>, snapshot: &Snapshot) {
        let mut claims = Vec::new();
        let stack = service.map(|service| stack_of(service.spec().annotations()));
        let user = User::Service(stack.unwrap_or_default());
        for (network, address) in service.into_iter().flat_map(holdings::of_service) {
            if !self.networks.contains_key(network) {
                self.set_network(network, snapshot.get::<Network>(network));
            }
            if let Some((network, _)) = self.networks.get_key_value(network) {
                claims.push(Claim::Address(network.clone(), address, user.clone()));
            }
        }
        let ports = service.map(holdings::ports_of).unwrap_or_default();
        claims.extend(ports.into_iter().map(|(port, has)| Claim::Port(port, has)));
        self.set(id, claims);
    }

    /// Records a task, or its removal.
    pub fn set_task(&mut self, id: &str, task: Option<&Task>) {
        let task = task.filter(|task| !task.networks.is_empty());
        if task.is_none() && !self.claims.contains_key(id) {
            return;
        }
        let stack = task.map(|task| stack_of(task.service_annotations()));
        let user = match task.is_some_and(is_on_node) {
            true => User::Task(stack.unwrap_or_default()),
            false => User::NewTask(stack.unwrap_or_default()),
        };
        self.set_attached(id, task.into_iter().flat_map(holdings::of_task), &user);
    }

    /// Records a node, or its removal.
    pub fn set_node(&mut self, id: &str, node: Option<&Node>) {
        if node.is_some_and(holdings::can_join) {
            self.nodes.insert(id.to_owned());
        } else {
            self.nodes.remove(id);
        }
        let held = node.into_iter().flat_map(holdings::of_node);
        self.set_attached(id, held, &User::Node);
    }

    /// Records when the addresses of a task were given out. A new leader then continues after the newest one.
    pub fn note(&mut self, task: &Task) {
        for attachment in &task.networks {
            if let Some(entry) = self.networks.get_mut(attachment.network_id()) {
                let addresses = attachment.addresses.iter();
                for address in addresses.filter_map(|address| holdings::parse(address)) {
                    entry.pool.note(address, created_at(task));
                }
            }
        }
    }

    /// Returns the allocated networks. With `with_removed`, also those that were removed and still have tasks.
    pub fn networks(&self, with_removed: bool) -> impl Iterator<Item = &Arc<Network>> {
        let entries = self.networks.values();
        let entries = entries.filter(move |entry| with_removed || entry.exists);
        entries.map(|entry| &entry.network)
    }

    /// Returns the networks that have less than a quarter of their addresses left, with the number of all addresses.
    /// A stack reaches its limit only in such a network.
    pub fn crowded(&self) -> Vec<(Arc<str>, u64)> {
        let (user, nodes) = (User::NewTask(Stack::default()), self.nodes.len() as u64);
        let crowded = self.networks.iter().filter_map(|(id, entry)| {
            let total = entry.pool.total();
            (entry.available(&user, nodes) < total.div_ceil(4)).then(|| (id.clone(), total))
        });
        crowded.collect()
    }

    /// Checks that the stack of `user` may have another address. A full network is not an error here.
    pub fn check_share(
        &mut self,
        network: &Network,
        user: &User,
        need: impl FnOnce() -> Need,
    ) -> Result<(), Obstacle> {
        let nodes = self.nodes.len() as u64;
        let (_, entry) = self.entry(network);
        let stack = user.stack().cloned().unwrap_or_default();
        let (available, held) = (entry.available(user, nodes), entry.shares.counted(&stack));
        let is_over = |need: &Need| (1..=need.reserve(held)).contains(&available);
        // Finding the need costs time, so the strictest limit comes first.
        match is_over(&Need::Addition).then(need).filter(is_over) {
            Some(need) => Err(Obstacle::Share {
                network: name(network).to_owned(),
                stack,
                need,
            }),
            None => Ok(()),
        }
    }

    /// Takes the next free address of an allocated network.
    pub fn take(
        &mut self,
        id: &str,
        network: &Network,
        user: User,
        now: Time,
    ) -> Result<IpNet, Obstacle> {
        let nodes = self.nodes.len() as u64;
        let (key, entry) = self.entry(network);
        let has_room = entry.available(&user, nodes) > 0;
        let fixed = network.spec().annotations().labels.get(FIXED_ADDRESSES);
        let fixed = Vec::from_iter(
            fixed
                .iter()
                .flat_map(|list| list.split(','))
                .filter_map(holdings::parse),
        );
        let mut next = (0..=fixed.len())
            .filter(|_| has_room)
            .map_while(|_| entry.pool.next(now));
        let address = next.find(|address| !fixed.contains(&address.addr()));
        let address = address.ok_or_else(|| entry.full())?;
        self.add(id, Claim::Address(key, address.addr(), user));
        Ok(address)
    }

    /// Takes an address that the user has chosen.
    pub fn take_requested(
        &mut self,
        id: &str,
        network: &Network,
        user: User,
        text: &str,
    ) -> Result<IpNet, Obstacle> {
        let nodes = self.nodes.len() as u64;
        let (key, entry) = self.entry(network);
        let found = holdings::parse(text).and_then(|address| entry.pool.find(address));
        let address = found.ok_or_else(|| Obstacle::NotInSubnet {
            network: name(network).to_owned(),
            address: text.to_owned(),
            subnets: entry.pool.subnets(),
        })?;
        if entry.pool.is_used(address.addr()) {
            return Err(Obstacle::AddressInUse {
                network: name(network).to_owned(),
                address: address.addr(),
            });
        }
        if entry.available(&user, nodes) == 0 {
            return Err(entry.full());
        }
        self.add(id, Claim::Address(key, address.addr(), user));
        Ok(address)
    }

    /// Returns the ID of another service to which the routing mesh sends this port.
    pub fn owner_of(&self, port: Port, id: &str) -> Option<&str> {
        let mut users = self.ports.get(&port)?.iter();
        let owner = users.find(|(user, has_it)| **has_it && *user != id);
        owner.map(|(owner, _)| owner.as_str())
    }

    /// Takes the next free port from those that are given out automatically.
    pub fn take_port(&mut self, id: &str, protocol: Protocol) -> Result<u32, Obstacle> {
        let protocol_number = protocol.into();
        let last = self.last_ports.entry(protocol_number).or_default();
        let is_free = |port| !self.ports.contains_key(&(protocol_number, port));
        let port = next_port(*last, is_free);
        let port = port.ok_or_else(|| Obstacle::NoPort(protocol.as_str_name().to_lowercase()))?;
        *last = port;
        self.take_requested_port(id, (protocol_number, port));
        Ok(port)
    }

    /// Takes a port that the user has chosen.
    pub fn take_requested_port(&mut self, id: &str, port: Port) {
        self.add(id, Claim::Port(port, true));
    }

    /// Finds a VXLAN ID that is not in `used`.
    pub fn next_vni(&mut self, used: &HashSet<u32>) -> Option<u32> {
        self.last_vni = vni::next(self.last_vni, |vni| !used.contains(&vni))?;
        Some(self.last_vni)
    }

    /// Records the use of addresses in attachments.
    fn set_attached<'a>(
        &mut self,
        id: &str,
        held: impl Iterator<Item = (&'a Network, IpAddr)>,
        user: &User,
    ) {
        let claims = held.map(|(network, address)| {
            let (key, _) = self.entry(network);
            Claim::Address(key, address, user.clone())
        });
        let claims = claims.collect();
        self.set(id, claims);
    }

    /// Returns the entry of a network. The network in an attachment may have been removed before this manager became
    /// the leader.
    fn entry(&mut self, network: &Network) -> (Arc<str>, &mut Entry) {
        let key = match self.networks.get_key_value(&*network.id) {
            Some((key, _)) => key.clone(),
            None => (&*network.id).into(),
        };
        let entry = self.networks.entry(key.clone());
        let entry = entry.or_insert_with(|| Entry::new(Arc::new(network.clone())));
        (key, entry)
    }

    /// Replaces the claims of an object.
    fn set(&mut self, id: &str, claims: Vec<Claim>) {
        let old = match claims.is_empty() {
            true => self.claims.remove(id),
            // A clone has no spare room.
            false => self.claims.insert(id.to_owned(), claims.clone()),
        };
        let old = old.unwrap_or_default();
        if old == claims {
            return;
        }
        for claim in &old {
            match claim {
                Claim::Address(network, address, user) => {
                    if let Some(entry) = self.networks.get_mut(network) {
                        entry.release(*address, user);
                    }
                }
                Claim::Port(port, _) => {
                    if let Some(users) = self.ports.get_mut(port) {
                        users.remove(id);
                        if users.is_empty() {
                            self.ports.remove(port);
                        }
                    }
                }
            }
        }
        for claim in &claims {
            self.hold(id, claim);
        }
        for claim in old {
            if let Claim::Address(network, ..) = claim {
                self.forget_unused(&network);
            }
        }
    }

    fn add(&mut self, id: &str, claim: Claim) {
        self.hold(id, &claim);
        self.claims.entry(id.to_owned()).or_default().push(claim);
    }

    fn hold(&mut self, id: &str, claim: &Claim) {
        match claim {
            Claim::Address(network, address, user) => {
                if let Some(entry) = self.networks.get_mut(network) {
                    entry.hold(*address, user);
                }
            }
            Claim::Port(port, has_it) => {
                let users = self.ports.entry(*port).or_default();
                *users.entry(id.to_owned()).or_default() |= has_it;
            }
        }
    }

    fn forget_unused(&mut self, network: &str) {
        let entry = self.networks.get(network);
        if entry.is_some_and(|entry| !entry.exists && entry.claims == 0) {
            self.networks.remove(network);
        }
    }
}

impl Entry {
    fn new(network: Arc<Network>) -> Self {
        Self {
            pool: Pool::of(&network),
            network,
            exists: false,
            claims: 0,
            new_tasks: 0,
            load_balancers: 0,
            shares: Shares::default(),
        }
    }

    /// Takes over the claims from an older entry of the same network.
    fn take_over<'a>(&mut self, old: Self, claims: impl Iterator<Item = &'a Claim>) {
        if old.network.ipam == self.network.ipam {
            let (network, exists) = (self.network.clone(), self.exists);
            *self = Self {
                network,
                exists,
                ..old
            };
            return;
        }
        self.pool.continue_after(&old.pool);
        for claim in claims {
            if let Claim::Address(network, address, user) = claim
                && **network == self.network.id
            {
                self.hold(*address, user);
            }
        }
    }

    /// Returns the number of addresses that `user` can take. `nodes` is the number of nodes that can join.
    ///
    /// A node needs an address in a network before its first task in that network can start. So services and new tasks
    /// must leave an address for each node that may receive a new task.
    fn available(&self, user: &User, nodes: u64) -> u64 {
        let nodes = nodes.saturating_sub(self.load_balancers);
        self.pool.free().saturating_sub(match user {
            User::NewTask(_) => nodes.min(self.new_tasks + 1),
            User::Service(_) => nodes.min(self.new_tasks),
            User::Node | User::Task(_) => 0,
        })
    }

    fn full(&self) -> Obstacle {
        Obstacle::Full {
            network: name(&self.network).to_owned(),
            size: self.pool.size(),
        }
    }

    fn hold(&mut self, address: IpAddr, user: &User) {
        self.pool.hold(address);
        self.claims += 1;
        let is_unplaced = matches!(user, User::NewTask(_));
        self.new_tasks += u64::from(is_unplaced);
        match user.stack() {
            Some(stack) => self.shares.hold(stack, is_unplaced),
            None => self.load_balancers += 1,
        }
    }

    fn release(&mut self, address: IpAddr, user: &User) {
        self.pool.release(address);
        self.claims -= 1;
        let is_unplaced = matches!(user, User::NewTask(_));
        self.new_tasks -= u64::from(is_unplaced);
        match user.stack() {
            Some(stack) => self.shares.release(stack, is_unplaced),
            None => self.load_balancers -= 1,
        }
    }
}

/// Returns the name of a network for users.
pub(super) fn name(network: &Network) -> &str {
    match &*network.spec().annotations().name {
        "" => &network.id,
        name => name,
    }
}

/// The ports that are given to services which do not choose one. SwarmKit has the same range.
const AUTOMATIC_PORTS: RangeInclusive<u32> = 30000..=32767;

/// Returns the first free port after `last`, or from the start if there is none.
fn next_port(last: u32, is_free: impl Fn(u32) -> bool) -> Option<u32> {
    let (first, end) = AUTOMATIC_PORTS.into_inner();
    let start = last.saturating_add(1).max(first);
    (start..=end).chain(first..=end).find(|&port| is_free(port))
}
