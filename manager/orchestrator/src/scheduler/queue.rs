//! The tasks that wait for a node.

use std::{
    cmp::Ordering,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use skep_proto::v1::TaskState;
use skep_store::Task;

use super::{
    filters::Refusals,
    node_info::{Group, group},
};
use crate::{
    facts::state,
    ids::{NodeId, TaskId},
    time::Time,
};

/// The pending tasks. They are the same as in the store.
#[derive(Debug, Default)]
pub(super) struct Queue {
    /// Tasks whose node was already chosen when they were created.
    pub preassigned: BTreeSet<ById>,
    /// All other tasks.
    pub groups: BTreeMap<GroupKey, Waiting>,
}

/// Equal tasks that wait for nodes.
#[derive(Debug, Default)]
pub(super) struct Waiting {
    pub tasks: BTreeSet<ById>,
    /// The explanation that all of these tasks have in their status. `None` if some may have another one.
    pub explanation: Option<Explanation>,
    /// Whether the task waits for its data, and has that reason in its status.
    pub is_anchored: bool,
    /// The nodes that it must avoid because of its volumes.
    pub closed: Vec<NodeId>,
}

/// An explanation of why tasks must wait.
#[derive(Debug)]
pub(super) struct Explanation {
    /// The number of nodes that failed each filter. The text begins with these numbers.
    pub reasons: Refusals,
    pub text: String,
    /// When the text was written.
    pub at: Time,
    /// The end of the journal of nodes at that time.
    pub seen: u64,
}

/// A task, ordered by ID.
#[derive(Clone, Debug)]
pub(super) struct ById(pub Arc<Task>, pub Start);

/// A task that stands for its group: all tasks of the same service and spec version.
///
/// Without a version, tasks of a service may differ. So may tasks with local volumes. Each is then a group of its own.
#[derive(Clone, Debug)]
pub(super) struct GroupKey(Arc<Task>, Start);

/// The first bytes of the ID by which a key is ordered. They decide most comparisons without a look at the task, which
/// is rarely in the processor's cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Start([u8; 8]);

impl Start {
    fn of(id: &str) -> Self {
        Self(std::array::from_fn(|at| {
            id.as_bytes().get(at).copied().unwrap_or(0)
        }))
    }
}

impl Queue {
    /// Adds a pending task, or replaces its old version.
    pub fn add(&mut self, task: &Arc<Task>) {
        let entry = ById(task.clone(), Start::of(&task.id));
        if task.node_id.is_empty() {
            let group = self
                .groups
                .entry(GroupKey(task.clone(), Start::of(&task.service_id)))
                .or_default();
            group.tasks.replace(entry);
            let explanation = group.explanation.take();
            group.explanation =
                explanation.filter(|explanation| explanation.text == task.status().err);
        } else {
            self.preassigned.replace(entry);
        }
    }

    /// Removes a task, if it is here.
    pub fn remove(&mut self, task: &Arc<Task>) {
        let entry = ById(task.clone(), Start::of(&task.id));
        if !task.node_id.is_empty() {
            self.preassigned.remove(&entry);
            return;
        }
        let key = GroupKey(task.clone(), Start::of(&task.service_id));
        if let Some(group) = self.groups.get_mut(&key) {
            group.tasks.remove(&entry);
            if group.tasks.is_empty() {
                self.groups.remove(&key);
            }
        }
    }

    pub fn is_empty(&self) -> bool {
        self.preassigned.is_empty() && self.groups.is_empty()
    }
}

/// Whether the task waits for the scheduler.
pub(super) fn is_pending(task: &Task) -> bool {
    state(task) == TaskState::Pending
}

impl ById {
    fn id(&self) -> &TaskId {
        TaskId::of(&self.0)
    }
}

impl GroupKey {
    fn parts(&self) -> (Group<'_>, Option<&TaskId>) {
        let group = group(&self.0);
        let alone =
            (group.1.is_none() || crate::volumes::is_tied(&self.0)).then(|| TaskId::of(&self.0));
        (group, alone)
    }
}

/// Implements ordering for a type by comparing a key.
macro_rules! order_by {
    ($type:ident, $part:ident) => {
        impl Ord for $type {
            fn cmp(&self, other: &Self) -> Ordering {
                self.1
                    .cmp(&other.1)
                    .then_with(|| self.$part().cmp(&other.$part()))
            }
        }

        impl PartialOrd for $type {
            fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
                Some(self.cmp(other))
            }
        }

        impl PartialEq for $type {
            fn eq(&self, other: &Self) -> bool {
                self.cmp(other).is_eq()
            }
        }

        impl Eq for $type {}
    };
}

order_by!(ById, id);
order_by!(GroupKey, parts);
