//! Ranking of suitable nodes, and the distribution of a group of tasks over them.

use std::hash::{DefaultHasher, Hash, Hasher as _};

use skep_model::placement::Strategy;

use super::{
    label_rules::LabelRules,
    node_info::{Group, NodeInfo},
};

/// The number of recent failures of a group after which a node becomes the last choice.
const MAX_FAILURES: usize = 5;

/// The rank of a node for a group. The lowest is the best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    /// The number of recent failures, if there are many.
    pub failures: usize,
    /// The number of soft rules that the node does not satisfy.
    pub unmet: u32,
    /// The number of tasks of the same service.
    pub own_tasks: usize,
    pub load: u64,
}

impl Rank {
    pub fn of(info: &NodeInfo, group: Group<'_>, label_rules: &LabelRules) -> Self {
        let failures = info.failures_of(group);
        Self {
            failures: if failures < MAX_FAILURES { 0 } else { failures },
            unmet: label_rules.unmet(info),
            own_tasks: match label_rules.strategy {
                Strategy::Spread => info.active_of(group.0),
                Strategy::Binpack | Strategy::Random => 0,
            },
            load: load(info, label_rules.strategy),
        }
    }
}

/// Returns the part of the rank that is the same for all services.
pub(super) fn load(info: &NodeInfo, strategy: Strategy) -> u64 {
    match strategy {
        Strategy::Spread => info.active as u64,
        Strategy::Binpack => !info.fullness(),
        Strategy::Random => hash(&info.node.id),
    }
}

/// Returns a number that looks random, and is always the same for equal values.
pub(super) fn hash(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// Distributes the tasks of a group over ranked nodes.
///
/// The best node receives tasks until the next one is better, and so on, until all nodes are
/// equally loaded. From then on, each node receives one task in turn. Nodes that are full are
/// skipped.
#[derive(Debug)]
pub(super) struct Turns {
    /// Positions in the list of nodes, best first.
    ring: Vec<usize>,
    full: Vec<bool>,
    at: usize,
}

impl Turns {
    /// Starts with the positions of all suitable nodes, best first.
    pub fn new(ring: Vec<usize>) -> Self {
        let full = vec![false; ring.len()];
        Self { ring, full, at: 0 }
    }

    /// Returns the position of the node for the next task. `can_take(a)` tells whether node `a` has
    /// room for another task, `is_better(a, b)` whether node `a` ranks better than `b`. Both must
    /// include the tasks that were distributed so far.
    pub fn next(
        &mut self,
        can_take: impl Fn(usize) -> bool,
        is_better: impl Fn(usize, usize) -> bool,
    ) -> Option<usize> {
        let count = self.ring.len();
        // Two passes are needed. The first can skip a node for a better one, and then find that only the skipped node
        // has room.
        for _ in 0..2 * count {
            let turn = self.at % count;
            let place = self.ring[turn];
            if !self.full[turn] {
                let next_is_better =
                    self.at + 1 < count && is_better(self.ring[self.at + 1], place);
                if next_is_better {
                    self.at += 1;
                    continue;
                }
                if can_take(place) {
                    if self.at + 1 >= count {
                        self.at += 1;
                    }
                    return Some(place);
                }
                self.full[turn] = true;
            }
            self.at += 1;
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Distributes `n` tasks. For each node, `tasks` is its current task count and `room` is its free capacity.
    fn fill(tasks: &[usize], room: &[usize], n: usize) -> Vec<usize> {
        let mut has = tasks.to_vec();
        let mut ring: Vec<_> = (0..has.len()).filter(|&place| room[place] > 0).collect();
        ring.sort_by_key(|&place| has[place]);
        let mut turns = Turns::new(ring);
        for _ in 0..n {
            let next = turns.next(
                |place| has[place] - tasks[place] < room[place],
                |a, b| has[a] < has[b],
            );
            if let Some(place) = next {
                has[place] += 1;
            }
        }
        has
    }

    #[test]
    fn nodes_come_level_and_then_take_turns() {
        assert_eq!(fill(&[0, 0, 0], &[9, 9, 9], 7), [3, 2, 2]);
        assert_eq!(fill(&[3, 0, 1], &[9, 9, 9], 4), [3, 2, 3]);
        assert_eq!(fill(&[5, 0], &[9, 9], 3), [5, 3]);
    }

    #[test]
    fn full_nodes_are_passed_over() {
        assert_eq!(fill(&[0, 0, 0], &[1, 9, 0], 6), [1, 5, 0]);
        assert_eq!(fill(&[0, 0], &[1, 1], 6), [1, 1]);
        assert_eq!(fill(&[0, 4], &[9, 0], 2), [2, 4]);
        assert!(fill(&[], &[], 2).is_empty());
        assert_eq!(fill(&[1, 0], &[5, 2], 6), [5, 2]);
    }
}
