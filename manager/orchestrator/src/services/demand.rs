//! The slots that a service needs.

use std::collections::{BTreeSet, HashSet};

use prost::Message as _;
use skep_proto::v1::{ServiceSpec, TaskState};
use skep_store::Task;

use super::slots::Slot;
use crate::{
    facts::{is_live, state},
    slot_id::SlotId,
};

/// The largest number of tasks of a service that have not started yet. So replicas that no node can take cost no memory,
/// and plans stay small.
const MAX_STARTING: usize = 10_000;

/// The largest size of the specs of these tasks in bytes. The log and the snapshots have a copy for each task.
const MAX_STARTING_BYTES: usize = 4 << 20;

/// Returns how many tasks of a service may be starting. One plan creates no more than that.
pub(super) fn most_starting(spec: &ServiceSpec) -> usize {
    (MAX_STARTING_BYTES / spec.encoded_len().max(1)).clamp(1, MAX_STARTING)
}

/// Whether a task counts for [`most_starting`].
pub(super) fn is_starting(task: &Task) -> bool {
    is_live(task) && state(task) < TaskState::Running
}

/// The slots that a service needs.
#[derive(Debug)]
pub(super) struct Demand<'a, 'b> {
    /// The present slots that it keeps.
    pub staying: Vec<&'b Slot<'a>>,
    /// The present slots that it does not need any more.
    pub leaving: Vec<&'b Slot<'a>>,
    /// The slots that it needs in addition.
    pub new: BTreeSet<SlotId>,
    /// If it needs more slots later, the number of its tasks that must start before. The new ones are among them.
    pub deferred: Option<usize>,
    /// The number of all slots that it lacks.
    missing: usize,
}

impl<'a, 'b> Demand<'a, 'b> {
    /// Creates the value. New slots are the first `missing` of `wanted` that are not present.
    pub fn new(
        staying: Vec<&'b Slot<'a>>,
        leaving: Vec<&'b Slot<'a>>,
        wanted: impl Iterator<Item = SlotId>,
        missing: u64,
    ) -> Self {
        let missing = usize::try_from(missing).unwrap_or(usize::MAX);
        let new = if missing == 0 {
            BTreeSet::new()
        } else {
            let present: HashSet<&SlotId> = staying.iter().map(|slot| &slot.id).collect();
            let absent = wanted.filter(|id| !present.contains(id));
            absent.take(missing.min(MAX_STARTING)).collect()
        };
        Self {
            // A job may have fewer completions left.
            missing: if new.len() < MAX_STARTING {
                new.len()
            } else {
                missing
            },
            staying,
            leaving,
            new,
            deferred: None,
        }
    }

    /// Defers the new slots for which too many tasks have not started yet. A plan of a large service takes long, so
    /// it waits until there is room for all of them, or for three quarters of the limit.
    pub fn paced(mut self, spec: &ServiceSpec) -> Self {
        if self.new.is_empty() {
            return self;
        }
        let most = most_starting(spec);
        let tasks = self.staying.iter().flat_map(|slot| &slot.tasks);
        let starting = tasks.filter(|task| is_starting(task)).count();
        let enough = |missing| most.saturating_sub(missing).max(most / 4);
        let room = if starting <= enough(self.missing) {
            most - starting
        } else {
            0
        };
        self.deferred =
            (self.missing > room).then(|| starting + room - enough(self.missing - room));
        self.new = self.new.into_iter().take(room).collect();
        self
    }
}
