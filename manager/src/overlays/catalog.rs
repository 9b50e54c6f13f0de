//! The entries of all networks. The table of each node is a part of them.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    mem,
};

use prost::Message as _;
use skep_model::table_digest::TableDigest;
use skep_orchestrator::networks::{
    is_ingress,
    native::Side,
    policy::Policy,
    sides::{Claim, claimed},
};
use skep_proto::{
    skep::{OverlayEndpoint, OverlayNetwork, OverlayNode, OverlayService},
    v1::{Network, Node, Service},
};
use skep_store::{AnyObject, By, Change, Snapshot, Task};

use super::entries::{self, Managers};

/// Identifies an entry. The first of two IDs is that of the network.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Key {
    Network(String),
    Service(String, String),
    Endpoint(String, String),
    Node(String),
}

/// The nodes that a changed entry may concern.
#[derive(Debug)]
pub(super) enum Audience {
    All,
    /// The nodes that receive the entries of this network.
    Network(String),
    Node(String),
}

/// How much of a network a node receives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Extent {
    /// The network without its services and endpoints.
    Bare,
    Full,
}

/// An endpoint as bytes, which take a third of the memory.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Encoded(Box<[u8]>);

impl Encoded {
    fn of(endpoint: &OverlayEndpoint) -> Self {
        Self(endpoint.encode_to_vec().into())
    }

    pub fn decode(&self) -> OverlayEndpoint {
        OverlayEndpoint::decode(&*self.0).unwrap_or_default()
    }

    pub fn digest(&self) -> TableDigest {
        TableDigest::of_encoded(&self.0)
    }
}

/// Maps by the ID of their owner, which is usually a network. None is empty.
#[derive(Debug)]
pub(super) struct Maps<K, V>(HashMap<String, BTreeMap<K, V>>);

impl<K, V> Default for Maps<K, V> {
    fn default() -> Self {
        Self(HashMap::new())
    }
}

impl<K: Ord, V> Maps<K, V> {
    pub fn of(&self, owner: &str) -> impl DoubleEndedIterator<Item = &K> + use<'_, K, V> {
        self.0.get(owner).into_iter().flat_map(BTreeMap::keys)
    }

    pub fn values(&self, owner: &str) -> impl Iterator<Item = &V> + use<'_, K, V> {
        self.0.get(owner).into_iter().flat_map(BTreeMap::values)
    }

    pub fn get(&self, owner: &str, key: &K) -> Option<&V> {
        self.0.get(owner)?.get(key)
    }

    fn set(&mut self, owner: &str, key: K, value: Option<V>) {
        let map = self.0.entry(owner.to_owned()).or_default();
        match value {
            Some(value) => map.insert(key, value),
            None => map.remove(&key),
        };
        if map.is_empty() {
            self.0.remove(owner);
        }
    }
}

impl<K: Ord> Maps<K, isize> {
    /// Adds to a counter. Returns whether it was or has become 0.
    fn count(&mut self, owner: &str, key: K, step: isize) -> bool {
        let old = self.get(owner, &key).copied().unwrap_or(0);
        self.set(owner, key, Some(old + step).filter(|new| *new != 0));
        old == 0 || old + step == 0
    }
}

/// The entries that follow from one snapshot.
#[derive(Debug, Default)]
pub(super) struct Catalog {
    pub snapshot: Snapshot,
    pub managers: Managers,
    pub networks: BTreeMap<String, OverlayNetwork>,
    pub services: Maps<String, OverlayService>,
    pub endpoints: Maps<String, Encoded>,
    /// The number of endpoints of each node.
    pub hosts: Maps<String, isize>,
    /// The number of tasks of each node.
    pub members: Maps<String, isize>,
    /// The networks that nodes receive without a task in them.
    pub public: HashMap<String, Extent>,
    claims: Maps<Claim, isize>,
    changed: Vec<(Audience, Key)>,
}

/// The IDs of the objects whose entries may have changed.
#[derive(Default)]
struct Outdated {
    nodes: BTreeSet<String>,
    tasks: BTreeSet<String>,
    services: BTreeSet<String>,
    networks: BTreeSet<String>,
}

impl Outdated {
    fn all(snapshot: &Snapshot) -> Self {
        let tasks = snapshot.all::<Task>().filter(|it| !it.networks.is_empty());
        Self {
            nodes: snapshot.all::<Node>().map(|it| it.id.clone()).collect(),
            tasks: tasks.map(|it| it.id.clone()).collect(),
            services: snapshot.all::<Service>().map(|it| it.id.clone()).collect(),
            networks: snapshot.all::<Network>().map(|it| it.id.clone()).collect(),
        }
    }
}

impl Catalog {
    pub fn new(snapshot: &Snapshot, managers: Managers) -> Self {
        let mut catalog = Self {
            managers,
            ..Self::default()
        };
        catalog.refresh(snapshot, Outdated::all(snapshot));
        catalog
    }

    pub fn node(&self, id: &str) -> Option<OverlayNode> {
        entries::node(&self.snapshot, &self.managers, id)
    }

    /// Applies the changes that have led to `snapshot`. Returns the entries that they affect.
    pub fn apply<'a>(
        &mut self,
        snapshot: &Snapshot,
        changes: impl Iterator<Item = &'a Change>,
    ) -> Vec<(Audience, Key)> {
        let mut outdated = match Policy::of(&self.snapshot) == Policy::of(snapshot) {
            true => Outdated::default(),
            false => Outdated::all(snapshot),
        };
        for change in changes {
            let ids = match change.object() {
                AnyObject::Node(_) => &mut outdated.nodes,
                AnyObject::Task(task) if !task.networks.is_empty() => &mut outdated.tasks,
                // A Docker leader may clear the networks of a task.
                AnyObject::Task(_) if had_networks(change) => &mut outdated.tasks,
                AnyObject::Service(_) => &mut outdated.services,
                AnyObject::Network(_) => &mut outdated.networks,
                _ => continue,
            };
            ids.insert(change.object().id().to_owned());
        }
        let both = [&self.snapshot, snapshot];
        for id in &outdated.nodes {
            let [old, new] = both.map(|it| it.get::<Node>(id).map(|node| &node.description));
            if old != new {
                let tasks = snapshot.find::<Task>(By::node(id));
                outdated.tasks.extend(tasks.map(|task| task.id.clone()));
            }
        }
        if !outdated.nodes.is_empty() && has_engines(&self.snapshot) != has_engines(snapshot) {
            outdated.networks.extend(self.networks.keys().cloned());
        }
        for id in &outdated.networks {
            let [old, new] = both.map(|it| it.get::<Network>(id).is_some_and(|it| is_ingress(it)));
            if old != new {
                outdated
                    .services
                    .extend(snapshot.all::<Service>().map(|it| it.id.clone()));
            }
        }
        if entries::cluster_port(&self.snapshot) != entries::cluster_port(snapshot) {
            let nodes = snapshot.all::<Node>();
            outdated.nodes.extend(nodes.map(|node| node.id.clone()));
        }
        self.refresh(snapshot, outdated)
    }

    fn refresh(&mut self, new: &Snapshot, mut outdated: Outdated) -> Vec<(Audience, Key)> {
        let old = &mem::replace(&mut self.snapshot, new.clone());
        for id in &outdated.nodes {
            if entries::node(old, &self.managers, id) != self.node(id) {
                self.changed.push((Audience::All, Key::Node(id.clone())));
            }
            self.replace_endpoints([old, new].map(|it| entries::balancers(it, id)));
        }
        for id in &outdated.tasks {
            let endpoints = [(old, -1), (new, 1)].map(|(snapshot, step)| {
                let task = snapshot.get::<Task>(id)?;
                let claim = Claim::of(snapshot, task)?;
                for owner in claimed(Policy::of(snapshot), task) {
                    self.claims.count(owner, claim, step);
                }
                outdated.services.insert(task.service_id.clone());
                let networks = task.networks.iter().flat_map(|it| &it.network);
                outdated.networks.extend(networks.map(|it| it.id.clone()));
                Some(entries::task(snapshot, task))
            });
            self.replace_endpoints(endpoints.map(Option::unwrap_or_default));
        }
        for id in &outdated.services {
            // Without a claim, the service has no task or shares the ingress network.
            let is_native = self
                .side(id)
                .map_or(Policy::of(new).mixes, |it| it == Side::Native);
            let entries = entries::service(new, id, is_native);
            for entry in entries::service(old, id, true).iter().chain(&entries) {
                let network = &entry.network_id;
                let entry = entries.iter().find(|it| it.network_id == *network);
                if self.services.get(network, id) != entry {
                    self.services.set(network, id.clone(), entry.cloned());
                    self.announce(network, Key::Service(network.clone(), id.clone()));
                    outdated.networks.insert(network.clone());
                }
            }
        }
        for id in outdated.networks {
            self.refresh_network(id);
        }
        mem::take(&mut self.changed)
    }

    /// Replaces the endpoints of one task or node.
    fn replace_endpoints(&mut self, [old, new]: [Vec<OverlayEndpoint>; 2]) {
        for endpoint in old.iter().chain(&new) {
            let (id, network, node) = (&endpoint.id, &endpoint.network_id, &endpoint.node_id);
            let entry = new.iter().find(|it| it.network_id == *network);
            let (present, entry) = (self.endpoints.get(network, id), entry.map(Encoded::of));
            if present == entry.as_ref() {
                continue;
            }
            // An endpoint never moves to another node.
            let step = isize::from(entry.is_some()) - isize::from(present.is_some());
            self.endpoints.set(network, id.clone(), entry);
            self.announce(network, Key::Endpoint(network.clone(), id.clone()));
            if self.hosts.count(network, node.clone(), step) {
                self.announce(network, Key::Node(node.clone()));
            }
            if id != node && self.members.count(network, node.clone(), step) {
                let key = Key::Network(network.clone());
                self.changed.push((Audience::Node(node.clone()), key));
            }
        }
    }

    fn refresh_network(&mut self, id: String) {
        let entry = entries::network(&self.snapshot, &self.managers, &id);
        let public = entry.as_ref().and_then(|network| {
            if network.ingress {
                // The tasks of a removed service keep their connections until they have stopped.
                let mut users = self.services.of(&id).chain(self.members.of(&id));
                return users.next().map(|_| Extent::Full);
            }
            let is_taken = self.side(&id) == Some(Side::Engines) && has_engines(&self.snapshot);
            (network.attachable && !is_taken).then_some(Extent::Bare)
        });
        if (self.networks.get(&id), self.public.get(&id)) == (entry.as_ref(), public.as_ref()) {
            return;
        }
        self.networks.remove(&id);
        self.networks.extend(entry.map(|it| (id.clone(), it)));
        self.public.remove(&id);
        self.public.extend(public.map(|it| (id.clone(), it)));
        self.changed.push((Audience::All, Key::Network(id)));
    }

    fn side(&self, owner: &str) -> Option<Side> {
        self.claims.of(owner).next_back().map(|claim| claim.side)
    }

    fn announce(&mut self, network: &str, key: Key) {
        self.changed.push((Audience::Network(network.into()), key));
    }
}

fn had_networks(change: &Change) -> bool {
    let old = change.old().and_then(AnyObject::get::<Task>);
    old.is_some_and(|task| !task.networks.is_empty())
}

fn has_engines(snapshot: &Snapshot) -> bool {
    Side::Engines.nodes(snapshot).next().is_some()
}
