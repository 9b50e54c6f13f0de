//! The nodes that can run a kind of task, ordered by their load.
//!
//! Filtering and sorting all nodes for each group of tasks would take most of the scheduler's time. So the result is
//! cached, and only changed nodes are checked again.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use skep_store::Task;

use super::{
    filters::{Filter, Needs, Refusals},
    node_info::{Group, NodeInfo, group},
    nodes::Nodes,
    rank::{Rank, hash, load},
    spread::{self, Path},
};

/// The largest number of entries in all lists of candidates together. It bounds their memory to
/// about 200 MB, and leaves room for 20 kinds of tasks on 100,000 nodes.
const MAX_ENTRIES: usize = 2_000_000;

/// The largest number of lists. A lookup is a linear search through them.
const MAX_KINDS: usize = 100;

/// The number of nodes among which a random one is chosen.
const RANDOM_POINTS: usize = 4;

/// The candidates for each kind of task that was placed recently.
#[derive(Debug, Default)]
pub(super) struct Kinds {
    /// The least recently used is the first.
    kinds: Vec<Candidates>,
}

impl Kinds {
    /// Returns the up-to-date candidates for tasks with these needs. Nodes with a full disk are among them only if there
    /// is no other.
    pub fn find(&mut self, mut needs: Needs, nodes: &Nodes) -> &mut Candidates {
        needs.needs_room = true;
        let with_room = self.find_exactly(needs, nodes);
        if with_room.is_empty() && with_room.refusals.has(Filter::Disk) {
            let mut needs = Needs::clone(&with_room.needs);
            needs.needs_room = false;
            return self.find_exactly(needs, nodes);
        }
        let last = self.kinds.len() - 1;
        &mut self.kinds[last]
    }

    /// Returns the candidates for these needs, which are the last in the list afterwards.
    fn find_exactly(&mut self, needs: Needs, nodes: &Nodes) -> &mut Candidates {
        let found = self.kinds.iter().rposition(|kind| *kind.needs == needs);
        let last = self.kinds.len().saturating_sub(1);
        match found {
            Some(at) if at == last => {}
            Some(at) => self.kinds[at..].rotate_left(1),
            None => {
                let most = MAX_ENTRIES / nodes.infos().len().max(1);
                if self.kinds.len() >= most.clamp(1, MAX_KINDS) {
                    self.kinds.remove(0);
                }
                self.kinds.push(Candidates::new(needs));
            }
        }
        let last = self.kinds.len() - 1;
        let candidates = &mut self.kinds[last];
        candidates.refresh(nodes);
        candidates
    }
}

/// The nodes that can run one kind of task, and the reasons why the others cannot.
#[derive(Debug)]
pub(super) struct Candidates {
    pub needs: Arc<Needs>,
    /// The number of each branch of the tree of placement preferences.
    branches: BTreeMap<Path, u32>,
    order: BTreeSet<Key>,
    /// The result for each node, by its index in the list of nodes.
    results: Vec<Result<Key, Filter>>,
    pub refusals: Refusals,
    /// The position in the node journal up to which the results are current. `None` before the first refresh.
    seen: Option<u64>,
}

/// Orders the nodes of a branch by the parts of their [`Rank`] that are the same for all services.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    branch: u32,
    unmet: u32,
    load: u64,
    /// The node's ID, padded with zeros. IDs have 25 characters.
    id: [u8; 28],
    place: u32,
}

impl Key {
    /// Returns the lowest key with this prefix.
    fn first(branch: u32, unmet: u32, load: u64) -> Self {
        Self {
            branch,
            unmet,
            load,
            id: [0; 28],
            place: 0,
        }
    }

    fn place(&self) -> usize {
        self.place as usize
    }
}

impl Candidates {
    fn new(needs: Needs) -> Self {
        Self {
            needs: needs.into(),
            branches: BTreeMap::new(),
            order: BTreeSet::new(),
            results: Vec::new(),
            refusals: Refusals::default(),
            seen: None,
        }
    }

    fn refresh(&mut self, nodes: &Nodes) {
        match self.seen.and_then(|seen| nodes.changed_since(seen)) {
            Some(places) => places.iter().for_each(|&place| self.look(nodes, place)),
            None => {
                let infos = nodes.infos().iter().enumerate();
                self.results = infos.map(|(place, info)| self.judge(place, info)).collect();
                self.order = self.results.iter().flatten().copied().collect();
                self.refusals = Refusals::default();
                let failed = self.results.iter().filter_map(|result| result.err());
                failed.for_each(|filter| self.refusals.add(filter));
            }
        }
        self.seen = Some(nodes.journal_end());
    }

    /// Checks the node at this index again. The node may have been removed.
    fn look(&mut self, nodes: &Nodes, place: usize) {
        let Some(info) = nodes.infos().get(place) else {
            let count = nodes.infos().len().min(self.results.len());
            let gone = self.results.split_off(count);
            gone.iter().for_each(|result| self.forget(result));
            return;
        };
        if let Some(old) = self.results.get(place).copied() {
            self.forget(&old);
        }
        let result = self.judge(place, info);
        match result {
            Ok(key) => drop(self.order.insert(key)),
            Err(filter) => self.refusals.add(filter),
        }
        match self.results.get_mut(place) {
            Some(old) => *old = result,
            None => self.results.push(result),
        }
    }

    fn judge(&mut self, place: usize, info: &NodeInfo) -> Result<Key, Filter> {
        if let Some(filter) = self.needs.obstacle(info) {
            return Err(filter);
        }
        let path = spread::path(&self.needs.spread, &info.node);
        let next = u32::try_from(self.branches.len()).unwrap_or(u32::MAX);
        let branch = *self.branches.entry(path).or_insert(next);
        let label_rules = &self.needs.label_rules;
        let mut key = Key::first(
            branch,
            label_rules.unmet(info),
            load(info, label_rules.strategy),
        );
        for (to, from) in key.id.iter_mut().zip(info.node.id.bytes()) {
            *to = from;
        }
        key.place = u32::try_from(place).unwrap_or(u32::MAX);
        Ok(key)
    }

    fn forget(&mut self, result: &Result<Key, Filter>) {
        match result {
            Ok(key) => drop(self.order.remove(key)),
            Err(filter) => self.refusals.remove(*filter),
        }
    }

    /// Whether no node can run such a task.
    pub fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    /// Returns the branches that have nodes, ordered by path, with their numbers.
    pub fn branches(&self) -> Vec<(&Path, u32)> {
        let branches = self.branches.iter().map(|(path, &number)| (path, number));
        branches
            .filter(|&(_, number)| self.nodes_in(number).next().is_some())
            .collect()
    }

    fn nodes_in(&self, branch: u32) -> impl Iterator<Item = &Key> {
        self.order
            .range(Key::first(branch, 0, 0)..)
            .take_while(move |key| key.branch == branch)
    }

    /// Returns the indexes of the best `count` nodes of a branch for a group, best first.
    ///
    /// Of the nodes that satisfy the same number of soft rules, those without tasks of the service come
    /// first, ordered by load. So the search usually ends after `count` nodes.
    pub fn best(&self, branch: u32, group: Group<'_>, count: usize, nodes: &Nodes) -> Vec<usize> {
        let mut found = Vec::new();
        // The number of found nodes that no remaining node can outrank.
        let mut certain = 0;
        let mut unmet = 0;
        for key in self.nodes_in(branch) {
            if key.unmet != unmet {
                unmet = key.unmet;
                let reliable = found
                    .iter()
                    .filter(|(rank, _): &&(Rank, _)| rank.failures == 0);
                certain = reliable.count();
            }
            if certain >= count {
                break;
            }
            let rank = Rank::of(&nodes.infos()[key.place()], group, &self.needs.label_rules);
            if rank.failures == 0 && rank.own_tasks == 0 {
                certain += 1;
            }
            found.push((rank, key.place()));
        }
        // The sort is stable, so nodes of equal rank stay ordered by ID.
        found.sort_by_key(|&(rank, _)| rank);
        let places = found.into_iter().map(|(_, place)| place);
        places.take(count).collect()
    }

    /// Returns the index of a random node of a branch for a task.
    ///
    /// The nodes are ordered by the hash of their ID. A hash of the task's ID selects a point in this order,
    /// and the node after it. Nodes with a large gap before them would be selected too often. So several
    /// points are tried, and the least loaded of these nodes is taken.
    pub fn draw(&self, branch: u32, task: &Task, nodes: &Nodes) -> Option<usize> {
        let first = self.nodes_in(branch).next()?;
        let draw = |point: usize| {
            let start = Key::first(branch, first.unmet, hash(&(&task.id, point)));
            let after = self.order.range(start..).next();
            let after = after.filter(|key| (key.branch, key.unmet) == (branch, first.unmet));
            after.unwrap_or(first).place()
        };
        let rank = |place: &usize| {
            let info = &nodes.infos()[*place];
            let rank = Rank::of(info, group(task), &self.needs.label_rules);
            (rank.failures, info.active)
        };
        (0..RANDOM_POINTS).map(draw).min_by_key(rank)
    }
}
