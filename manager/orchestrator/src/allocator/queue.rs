//! Objects that wait for an allocation.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::obstacle::{Obstacle, Wait};

/// The objects of one kind that have to be allocated.
///
/// Objects with the same obstacle form a group. While the first object of a group is blocked, the others are too, so
/// they are not tried. The cost of a run therefore does not depend on the number of waiting objects.
#[derive(Debug, Default)]
pub(super) struct Queue {
    /// The IDs of objects that have changed.
    due: BTreeSet<String>,
    blocked: HashMap<String, Obstacle>,
    groups: BTreeMap<Obstacle, BTreeSet<String>>,
}

impl Queue {
    /// Requests another try for an object.
    pub fn add(&mut self, id: &str) {
        if !self.due.contains(id) {
            self.due.insert(id.to_owned());
        }
    }

    /// Withdraws the requests for all but the `wanted` objects.
    pub fn retain(&mut self, wanted: impl Fn(&str) -> bool) {
        self.due.retain(|id| wanted(id));
    }

    /// Whether the object waits.
    pub fn has(&self, id: &str) -> bool {
        self.blocked.contains_key(id) || self.due.contains(id)
    }

    pub fn is_any_blocked(&self) -> bool {
        !self.blocked.is_empty()
    }

    /// Returns the obstacle of an object that waits.
    pub fn obstacle(&self, id: &str) -> Option<&Obstacle> {
        self.blocked.get(id)
    }

    /// Retries the groups of blocked objects. Then tries to allocate the changed objects, in the order of `key`.
    pub fn run<K: Ord>(
        &mut self,
        key: impl Fn(&str) -> K,
        mut allocate: impl FnMut(&str) -> Result<(), Wait>,
    ) {
        let mut due: Vec<_> = std::mem::take(&mut self.due).into_iter().collect();
        // A changed object may no longer have the obstacle of its group.
        due.iter().for_each(|id| self.unblock(id));
        for obstacle in self.groups.keys().cloned().collect::<Vec<_>>() {
            while let Some(id) = self.first(&obstacle) {
                let result = allocate(&id);
                let is_there = matches!(&result, Err(Wait::Blocked(still)) if *still == obstacle);
                self.settle(id, result);
                if is_there {
                    break;
                }
            }
        }
        due.sort_by_cached_key(|id| key(id));
        for id in due {
            let result = allocate(&id);
            self.settle(id, result);
        }
    }

    /// Tries only the changed objects that are `urgent`.
    pub fn run_urgent(
        &mut self,
        urgent: impl Fn(&str) -> bool,
        mut allocate: impl FnMut(&str) -> Result<(), Wait>,
    ) {
        for id in Vec::from_iter(self.due.iter().filter(|id| urgent(id)).cloned()) {
            // One that fails stays due, so that only the full run writes its reason.
            if allocate(&id).is_ok() {
                self.due.remove(&id);
                self.unblock(&id);
            }
        }
    }

    fn first(&self, obstacle: &Obstacle) -> Option<String> {
        self.groups.get(obstacle)?.first().cloned()
    }

    fn settle(&mut self, id: String, result: Result<(), Wait>) {
        let obstacle = match result {
            Err(Wait::Blocked(obstacle)) => Some(obstacle),
            Err(Wait::Soon) => {
                self.due.insert(id.clone());
                None
            }
            Ok(()) => None,
        };
        if self.blocked.get(&id) == obstacle.as_ref() {
            return;
        }
        self.unblock(&id);
        if let Some(obstacle) = obstacle {
            let group = self.groups.entry(obstacle.clone()).or_default();
            group.insert(id.clone());
            self.blocked.insert(id, obstacle);
        }
    }

    fn unblock(&mut self, id: &str) {
        if let Some(old) = self.blocked.remove(id)
            && let Some(group) = self.groups.get_mut(&old)
        {
            group.remove(id);
            if group.is_empty() {
                self.groups.remove(&old);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_those_that_wait_for_the_same_only_one_is_tried() {
        let full = || Wait::from(Obstacle::NoVni("blue".to_owned()));
        let mut queue = Queue::default();
        for id in ["a", "b", "c", "d"] {
            queue.add(id);
        }
        let run = |queue: &mut Queue, free: usize| {
            let mut tried = Vec::new();
            queue.run(
                |_| (),
                |id| {
                    tried.push(id.to_owned());
                    if tried.len() > free {
                        Err(full())
                    } else {
                        Ok(())
                    }
                },
            );
            tried.concat()
        };
        assert_eq!(run(&mut queue, 1), "abcd");
        assert_eq!(run(&mut queue, 0), "b");
        assert_eq!(run(&mut queue, 1), "bc");
        assert!(queue.has("c") && !queue.has("b"));
        queue.add("d");
        assert_eq!(run(&mut queue, 2), "cd");
        assert!(queue.groups.is_empty() && queue.blocked.is_empty());
    }

    #[test]
    fn what_needs_no_reason_is_tried_again_in_the_next_run() {
        let mut queue = Queue::default();
        queue.add("a");
        queue.run(|_| (), |_| Err(Wait::Soon));
        assert!(queue.has("a") && queue.obstacle("a").is_none());
        queue.run(|_| (), |_| Ok(()));
        assert!(!queue.has("a"));
    }
}
