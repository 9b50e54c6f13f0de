//! The scheduler's cache of all nodes.
//!
//! The view of a node depends on its object, its tasks and the time. If one of these has changed,
//! the view is built again from the snapshot.

use std::collections::{BTreeSet, HashMap};

use skep_proto::v1::{GenericResource, Node};
use skep_store::{Snapshot, Task};

use super::node_info::NodeInfo;
use crate::{ids::NodeId, time::Time};

/// The number of changed nodes that take a noticeable time to read.
const FAR_BEHIND: usize = 1000;

/// The cache. It starts empty.
#[derive(Debug, Default)]
pub(super) struct Nodes {
    /// The nodes, in any order.
    infos: Vec<NodeInfo>,
    /// The index of each node in `infos`, by ID.
    places: HashMap<NodeId, usize>,
    /// The IDs of nodes that have changed. `None` means that any node may have.
    changed: Option<BTreeSet<NodeId>>,
    /// The IDs of nodes whose only change is a reconnection. Their tasks need not be read again.
    reconnected: BTreeSet<NodeId>,
    /// The nodes whose view changes with time alone, and when.
    expiring: BTreeSet<(Time, NodeId)>,
    /// The indexes of changed nodes, in the order of the changes. The candidate lists use it for incremental updates.
    journal: Vec<usize>,
    /// The number of entries that were removed from the start of the journal.
    removed: u64,
}

impl Nodes {
    /// Marks a node as outdated after a change of the node or one of its tasks.
    pub fn touch(&mut self, id: &NodeId) {
        if let Some(changed) = &mut self.changed
            && !id.is_empty()
            && !changed.contains(id)
        {
            changed.insert(id.clone());
            // Reading many single nodes costs more than reading all of them.
            if changed.len() > self.infos.len() / 4 {
                self.changed = None;
            }
        }
    }

    /// Like [`Self::touch`], after a [reconnection](crate::facts::is_reconnection).
    pub fn reconnect(&mut self, id: &NodeId) {
        self.reconnected.insert(id.clone());
    }

    /// Whether [`Self::refresh`] has something to do.
    pub fn is_outdated(&self) -> bool {
        !self.reconnected.is_empty() || self.changed.as_ref().is_none_or(|ids| !ids.is_empty())
    }

    /// Whether [`Self::refresh`] would take long.
    pub fn is_far_behind(&self) -> bool {
        self.changed
            .as_ref()
            .is_none_or(|ids| ids.len() >= FAR_BEHIND)
    }

    /// Updates the cache.
    pub fn refresh(&mut self, snapshot: &Snapshot, now: Time) {
        for id in std::mem::take(&mut self.reconnected) {
            if let Some((place, node)) = self.place(&id).zip(id.find(snapshot)) {
                self.infos[place].node = node.clone();
                self.journal.push(place);
            }
        }
        let Some(changed) = self.changed.replace(BTreeSet::new()) else {
            self.collect(snapshot, now);
            return;
        };
        while let Some((at, _)) = self.expiring.first()
            && *at <= now
            && let Some((_, id)) = self.expiring.pop_first()
        {
            self.read(&id, snapshot, now);
        }
        for id in changed {
            self.read(&id, snapshot, now);
        }
        // Limit the size of the journal. A candidate list that lags further behind is rebuilt.
        if self.journal.len() > self.infos.len() {
            self.removed += self.journal.len() as u64;
            self.journal.clear();
        }
    }

    /// Returns the views of all nodes. The index of a node can change with each [`Self::refresh`].
    pub fn infos(&self) -> &[NodeInfo] {
        &self.infos
    }

    /// Returns the index of a node.
    pub fn place(&self, id: &NodeId) -> Option<usize> {
        self.places.get(id).copied()
    }

    /// Adds a new task to a node. Returns the generic resources that it receives.
    pub fn assign(&mut self, place: usize, task: &Task) -> Vec<GenericResource> {
        self.journal.push(place);
        self.infos[place].assign(task)
    }

    /// Returns the indexes of the nodes that changed after the journal position `end`. `None` if those entries were
    /// already discarded.
    pub fn changed_since(&self, end: u64) -> Option<&[usize]> {
        let start = end.checked_sub(self.removed)?;
        self.journal.get(usize::try_from(start).ok()?..)
    }

    /// Returns the current end of the journal.
    pub fn journal_end(&self) -> u64 {
        self.removed + self.journal.len() as u64
    }

    /// Reads one node again. It may be new, and it may be gone.
    fn read(&mut self, id: &NodeId, snapshot: &Snapshot, now: Time) {
        let place = self.place(id);
        let Some(node) = id.find(snapshot) else {
            if let Some(place) = place {
                self.remove(place);
            }
            return;
        };
        let info = NodeInfo::read(snapshot, node, now);
        if let Some(at) = info.changes_at {
            self.expiring.insert((at, id.clone()));
        }
        let place = place.unwrap_or(self.infos.len());
        match self.infos.get_mut(place) {
            Some(old) => *old = info,
            None => {
                self.places.insert(id.clone(), place);
                self.infos.push(info);
            }
        }
        self.journal.push(place);
    }

    /// Removes a node. The last one takes its place.
    fn remove(&mut self, place: usize) {
        let gone = self.infos.swap_remove(place);
        self.places.remove(gone.id());
        if let Some(moved) = self.infos.get(place) {
            self.places.insert(moved.id().clone(), place);
            self.journal.push(place);
        }
        self.journal.push(self.infos.len());
    }

    /// Reads all nodes and tasks.
    fn collect(&mut self, snapshot: &Snapshot, now: Time) {
        let nodes = snapshot.all::<Node>();
        self.infos = nodes.map(|node| NodeInfo::idle(snapshot, node)).collect();
        let infos = self.infos.iter().enumerate();
        self.places = infos
            .map(|(place, info)| (info.id().clone(), place))
            .collect();
        for task in snapshot.all::<Task>() {
            if let Some(&place) = self.places.get(NodeId::of_task(task)) {
                self.infos[place].count(task, now);
            }
        }
        let infos = self.infos.iter();
        self.expiring = infos
            .filter_map(|info| Some((info.changes_at?, info.id().clone())))
            .collect();
        self.removed += self.journal.len() as u64 + 1;
        self.journal.clear();
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::Arc, time::Duration};

    use skep_proto::v1::{TaskState, node_status};

    use super::*;
    use crate::{
        ids::ServiceId,
        scheduler::node_info::group,
        world::{SERVICE, World, node, service},
    };

    type Facts = (NodeId, bool, (usize, usize), usize);

    #[test]
    fn what_was_kept_is_what_is_found_anew() {
        let mut world = World::with_nodes(12);
        world.create(service(24));
        world.settle();
        let stays = |task: &&Arc<Task>| !["n3", "n4"].contains(&&*task.node_id);
        let failing = world.tasks().iter().find(stays).unwrap().clone();
        let facts = |nodes: &Nodes| -> Vec<Facts> {
            let facts = nodes.infos().iter().enumerate().map(|(place, info)| {
                assert_eq!(nodes.place(info.id()), Some(place));
                let active = (info.active, info.active_of(&ServiceId::new(SERVICE)));
                let failures = info.failures_of(group(&failing));
                (info.id().clone(), info.is_ready(), active, failures)
            });
            let mut facts: Vec<_> = facts.collect();
            facts.sort();
            facts
        };
        let mut nodes = Nodes::default();
        let mut look = |world: &World, touched: &[&str], later: u64| {
            touched.iter().for_each(|id| nodes.touch(&NodeId::new(*id)));
            let (snapshot, now) = (world.snapshot(), world.now() + Duration::from_secs(later));
            nodes.refresh(&snapshot, now);
            let mut fresh = Nodes::default();
            fresh.refresh(&snapshot, now);
            assert_eq!(facts(&nodes), facts(&fresh));
            facts(&nodes)
        };
        let failures = |facts: &[Facts]| facts.iter().map(|facts| facts.3).sum::<usize>();
        assert_eq!(failures(&look(&world, &[], 0)), 0);
        world.report(&failing.id, TaskState::Failed).unwrap();
        assert_eq!(failures(&look(&world, &[&failing.node_id], 0)), 1);
        world.node_state("n3", node_status::State::Down);
        look(&world, &["n3"], 0);
        world.remove::<Node>("n4");
        world.create(node("n44"));
        assert_eq!(look(&world, &["n4", "n44"], 0).len(), 12);
        assert_eq!(failures(&look(&world, &[], 299)), 1);
        assert_eq!(failures(&look(&world, &[], 300)), 0, "old failures expire");
        for n in 0..12 {
            let id = format!("n{n}");
            if n != 4 {
                world.node_state(&id, node_status::State::Unknown);
                look(&world, &[&id], 300);
            }
        }
    }

    #[test]
    fn a_reconnection_changes_the_state_of_a_node_and_keeps_its_tasks() {
        let mut world = World::with_nodes(1);
        world.create(service(3));
        world.settle();
        let mut nodes = Nodes::default();
        nodes.refresh(&world.snapshot(), world.now());
        for state in [node_status::State::Unknown, node_status::State::Ready] {
            let end = nodes.journal_end();
            world.node_state("n0", state);
            nodes.reconnect(&NodeId::new("n0"));
            assert!(nodes.is_outdated());
            nodes.refresh(&world.snapshot(), world.now());
            let info = &nodes.infos()[0];
            assert_eq!((info.node.status().state(), info.active), (state, 3));
            assert!(nodes.changed_since(end).is_none_or(|places| places == [0]));
        }
    }
}
