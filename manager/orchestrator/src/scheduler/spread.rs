//! Placement preferences: tasks are spread evenly over the values of a label.
//!
//! With several preferences the nodes form a tree with one level for each. Tasks are first divided
//! evenly between the branches of the first level, then within each branch, and so on.

use std::collections::HashMap;

use skep_model::constraint::Subject;
use skep_proto::v1::{Node, placement_preference::Preference};
use skep_store::Task;

use super::rank::Turns;

/// The values of a node for all preferences. Nodes with equal values are in the same branch.
pub(super) type Path = Vec<String>;

/// Returns the labels over which the task's service is spread.
///
/// Other preferences are ignored, as in SwarmKit.
pub(super) fn labels(task: &Task) -> Vec<Subject> {
    let placement = task.spec().placement.as_ref();
    let preferences = placement.map_or(&[][..], |placement| &placement.preferences);
    let spread = preferences.iter().filter_map(|preference| {
        let Preference::Spread(spread) = preference.preference.as_ref()?;
        Some(Subject::parse(&spread.spread_descriptor))
    });
    spread
        .filter(|subject| matches!(subject, Subject::NodeLabel(_) | Subject::EngineLabel(_)))
        .collect()
}

/// Returns the branch of a node. Nodes without a label are in a branch together.
pub(super) fn path(labels: &[Subject], node: &Node) -> Path {
    let values = labels
        .iter()
        .map(|label| label.of(node).unwrap_or_default());
    values.map(str::to_owned).collect()
}

/// The distribution of a group of tasks over the branches of the tree.
#[derive(Debug)]
pub(super) struct Tree {
    /// The number of tasks of the service in this branch.
    tasks: usize,
    is_full: bool,
    below: Below,
}

#[derive(Debug)]
enum Below {
    Branches(Vec<Tree>),
    /// The nodes of the branch with this number. They are looked up for the first task of the branch.
    Nodes(u32, Option<Turns>),
}

impl Tree {
    /// Creates the tree. `branches` is a sorted list of the branches with suitable nodes, each as its path and its
    /// number. `present` are the branches in which the service has tasks, one entry for each task.
    pub fn new(branches: &[(&Path, u32)], present: &[Path]) -> Self {
        let mut tasks = HashMap::<&[String], usize>::new();
        for path in present {
            for level in 0..=path.len() {
                *tasks.entry(&path[..level]).or_default() += 1;
            }
        }
        Self::at(0, branches, &tasks)
    }

    fn at(level: usize, branches: &[(&Path, u32)], tasks: &HashMap<&[String], usize>) -> Self {
        let first = branches.first();
        let is_leaf = first.is_some_and(|(path, _)| path.len() == level);
        let below = match first {
            Some(&(_, number)) if is_leaf => Below::Nodes(number, None),
            _ => {
                let values = branches.chunk_by(|(a, _), (b, _)| a[level] == b[level]);
                Below::Branches(
                    values
                        .map(|branches| Self::at(level + 1, branches, tasks))
                        .collect(),
                )
            }
        };
        let prefix = first.and_then(|(path, _)| path.get(..level));
        Self {
            tasks: prefix
                .and_then(|prefix| tasks.get(prefix))
                .copied()
                .unwrap_or(0),
            is_full: false,
            below,
        }
    }

    /// Returns the index of the node for the next task. `None` if all nodes are full.
    ///
    /// `nodes` returns the nodes of a branch. See [`Turns::next`] for the other arguments.
    pub fn next(
        &mut self,
        nodes: &impl Fn(u32) -> Vec<usize>,
        can_take: &impl Fn(usize) -> bool,
        is_better: &impl Fn(usize, usize) -> bool,
    ) -> Option<usize> {
        let place = match &mut self.below {
            Below::Nodes(branch, turns) => turns
                .get_or_insert_with(|| Turns::new(nodes(*branch)))
                .next(can_take, is_better),
            Below::Branches(branches) => loop {
                let open = branches.iter_mut().filter(|branch| !branch.is_full);
                let Some(least) = open.min_by_key(|branch| branch.tasks) else {
                    break None;
                };
                if let Some(place) = least.next(nodes, can_take, is_better) {
                    break Some(place);
                }
            },
        };
        match place {
            Some(_) => self.tasks += 1,
            None => self.is_full = true,
        }
        place
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn branches_come_level_as_far_as_they_have_room(
            zones in prop::collection::vec((0..6_usize, 0..6_usize), 1..5),
            count in 0..20_usize,
        ) {
            let paths: Vec<Path> = (0..zones.len()).map(|zone| vec![zone.to_string()]).collect();
            let branches: Vec<_> = paths.iter().zip(0..).collect();
            let present = zones.iter().zip(&paths);
            let present: Vec<_> = present
                .flat_map(|((tasks, _), path)| vec![path.clone(); *tasks])
                .collect();
            let mut tree = Tree::new(&branches, &present);
            let mut new = vec![0; zones.len()];
            for _ in 0..count {
                let next = tree.next(
                    &|branch| vec![branch as usize],
                    &|zone| new[zone] < zones[zone].1,
                    &|_, _| false,
                );
                if let Some(zone) = next {
                    new[zone] += 1;
                }
            }
            let room: usize = zones.iter().map(|(_, room)| room).sum();
            prop_assert_eq!(new.iter().sum::<usize>(), count.min(room));
            for (a, (before, _)) in zones.iter().enumerate() {
                for (b, (others, room)) in zones.iter().enumerate() {
                    let has_room = new[b] < *room;
                    prop_assert!(new[a] == 0 || !has_room || before + new[a] <= others + new[b] + 1);
                }
            }
        }
    }
}
