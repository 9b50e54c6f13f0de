//! The tables of the nodes that watch: what each has received, and what it must receive next.

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    sync::Arc,
};

use skep_model::table_digest::TableDigest;
use skep_proto::skep::{
    OverlayEndpoint, OverlayNetwork, OverlayNode, OverlayService, TableChanges,
};
use skep_store::Commit;

use super::catalog::{Audience, Catalog, Encoded, Extent, Key};

/// The number of changed entries that wait for a slow node. Beyond it, the node receives its whole table.
pub(super) const MAX_PENDING: usize = 1024;

/// The tables of all nodes that watch.
#[derive(Debug, Default)]
pub(super) struct Tables {
    catalog: Catalog,
    readers: HashMap<String, Reader>,
}

#[derive(Debug, Default)]
struct Reader {
    node_id: String,
    /// The entries that may have changed since the last message. `None` means all.
    pending: Option<BTreeSet<Key>>,
    /// The networks and nodes that it has received.
    networks: HashMap<String, Extent>,
    nodes: HashSet<String>,
    /// The table that it had before this stream, until the first message.
    earlier: Option<TableDigest>,
}

impl Tables {
    /// Starts the table of a node, or starts it again. If it is still the `earlier` one, the node receives only changes.
    pub fn open(&mut self, node_id: &str, earlier: Option<TableDigest>) {
        let reader = Reader {
            earlier,
            ..Reader::new(node_id)
        };
        self.readers.insert(node_id.into(), reader);
    }

    pub fn close(&mut self, node_id: &str) {
        self.readers.remove(node_id);
    }

    /// Replaces the catalog. Returns the IDs of the nodes to wake.
    pub fn reset(&mut self, catalog: Catalog) -> Vec<String> {
        self.catalog = catalog;
        self.readers.values_mut().for_each(|it| it.pending = None);
        self.readers.keys().cloned().collect()
    }

    /// Follows commits of the store. Returns the IDs of the nodes to wake.
    pub fn apply(&mut self, commits: &[Arc<Commit>]) -> Vec<String> {
        let Self { catalog, readers } = self;
        let changes = commits.iter().flat_map(|commit| &commit.changes);
        let changed = commits
            .last()
            .map(|it| catalog.apply(&it.snapshot, changes));
        let mut woken = Vec::new();
        for (audience, key) in changed.into_iter().flatten() {
            let mut mark = |reader: &mut Reader| {
                if reader.mark(catalog, &key) {
                    woken.push(reader.node_id.clone());
                }
            };
            match audience {
                Audience::Node(id) => readers.get_mut(&id).into_iter().for_each(mark),
                Audience::Network(id) if catalog.public.get(&id) != Some(&Extent::Full) => {
                    for member in catalog.members.of(&id) {
                        readers.get_mut(member).into_iter().for_each(&mut mark);
                    }
                }
                _ => readers.values_mut().for_each(mark),
            }
        }
        woken
    }

    /// Returns the next message for a node, if its table has changed.
    pub fn take(&mut self, node_id: &str) -> Option<TableChanges> {
        let changes = self.readers.get_mut(node_id)?.take(&self.catalog);
        (changes != TableChanges::default()).then_some(changes)
    }
}

impl Reader {
    fn new(node_id: &str) -> Self {
        Self {
            node_id: node_id.to_owned(),
            ..Self::default()
        }
    }

    fn extent(&self, catalog: &Catalog, network: &str) -> Option<Extent> {
        catalog.networks.get(network)?;
        match catalog.members.get(network, &self.node_id) {
            Some(_) => Some(Extent::Full),
            None => catalog.public.get(network).copied(),
        }
    }

    fn has_entries_of(&self, network: &str) -> bool {
        self.networks.get(network) == Some(&Extent::Full)
    }

    fn needs_node(&self, catalog: &Catalog, id: &String) -> bool {
        let mut full = self.networks.iter().filter(|it| *it.1 == Extent::Full);
        *id == self.node_id || full.any(|(network, _)| catalog.hosts.get(network, id).is_some())
    }

    /// Records that an entry has changed. Returns whether the node must be woken.
    fn mark(&mut self, catalog: &Catalog, key: &Key) -> bool {
        let is_concerned = match key {
            Key::Network(id) => {
                self.networks.contains_key(id) || self.extent(catalog, id).is_some()
            }
            Key::Service(network, _) | Key::Endpoint(network, _) => self.has_entries_of(network),
            Key::Node(id) => self.nodes.contains(id) || self.needs_node(catalog, id),
        };
        let Some(pending) = self.pending.as_mut().filter(|_| is_concerned) else {
            return false;
        };
        let was_idle = pending.is_empty();
        pending.insert(key.clone());
        if pending.len() > MAX_PENDING {
            self.pending = None;
        }
        was_idle
    }

    /// Whether a message with these entries cannot bring the table up to date.
    ///
    /// A node that has left a network and joined it again has missed changes. And no entry says that a network stays
    /// without its contents.
    fn needs_all(&self, catalog: &Catalog, keys: &BTreeSet<Key>) -> bool {
        keys.iter().any(|key| {
            matches!(key, Key::Network(id) if self.has_entries_of(id) && self.extent(catalog, id).is_some())
        })
    }

    fn take(&mut self, catalog: &Catalog) -> TableChanges {
        let (mut changes, earlier) = (TableChanges::default(), self.earlier.take());
        let keys = self
            .pending
            .take()
            .filter(|keys| !self.needs_all(catalog, keys));
        let mut keys = keys.unwrap_or_else(|| {
            changes.complete = true;
            *self = Self::new(&self.node_id);
            let networks = catalog.networks.keys().cloned().map(Key::Network);
            networks.chain([Key::Node(self.node_id.clone())]).collect()
        });
        self.pending = Some(BTreeSet::new());
        // Networks sort first, and the other entries depend on them.
        while let Some(key) = keys.pop_first() {
            match key {
                Key::Network(id) => changes
                    .networks
                    .extend(self.network(catalog, id, &mut keys)),
                Key::Service(id, _) | Key::Endpoint(id, _) if !self.has_entries_of(&id) => {}
                Key::Service(network_id, id) => {
                    let entry = catalog.services.get(&network_id, &id).cloned();
                    changes.services.push(entry.unwrap_or(OverlayService {
                        id,
                        network_id,
                        removed: true,
                        ..Default::default()
                    }));
                }
                Key::Endpoint(network_id, id) => {
                    let entry = catalog.endpoints.get(&network_id, &id).map(Encoded::decode);
                    changes.endpoints.push(entry.unwrap_or(OverlayEndpoint {
                        id,
                        network_id,
                        removed: true,
                        ..Default::default()
                    }));
                }
                Key::Node(id) => changes.nodes.extend(self.node(catalog, id)),
            }
        }
        let full = changes
            .networks
            .iter()
            .filter(|network| self.has_entries_of(&network.id));
        let endpoints =
            Vec::from_iter(full.flat_map(|network| catalog.endpoints.values(&network.id)));
        let digests = endpoints.iter().map(|endpoint| endpoint.digest());
        if earlier.is_some_and(|earlier| earlier == TableDigest::of(&changes) + digests.sum()) {
            return TableChanges::default();
        }
        changes
            .endpoints
            .extend(endpoints.into_iter().map(Encoded::decode));
        changes
    }

    /// Returns the entry to send for a network, and adds the services and nodes that come or go with it to `keys`.
    fn network(
        &mut self,
        catalog: &Catalog,
        id: String,
        keys: &mut BTreeSet<Key>,
    ) -> Option<OverlayNetwork> {
        let Some(extent) = self.extent(catalog, &id) else {
            self.networks.remove(&id)?;
            let unused = self.nodes.iter().filter(|it| !self.needs_node(catalog, it));
            keys.extend(unused.cloned().map(Key::Node));
            return Some(OverlayNetwork {
                id,
                removed: true,
                ..Default::default()
            });
        };
        if extent == Extent::Full {
            let services = catalog.services.of(&id);
            keys.extend(services.map(|it| Key::Service(id.clone(), it.clone())));
            keys.extend(catalog.hosts.of(&id).cloned().map(Key::Node));
        }
        self.networks.insert(id.clone(), extent);
        catalog.networks.get(&id).cloned()
    }

    fn node(&mut self, catalog: &Catalog, id: String) -> Option<OverlayNode> {
        let entry = catalog.node(&id).filter(|_| self.needs_node(catalog, &id));
        if entry.is_some() {
            self.nodes.insert(id);
            return entry;
        }
        self.nodes.remove(&id).then(|| OverlayNode {
            id,
            removed: true,
            ..Default::default()
        })
    }
}
