//! The slots that a service needs.

use std::collections::{BTreeSet, HashSet};

use prost::Message as _;
use skep_proto::v1::{ServiceSpec, TaskState};

use super::slots::Slot;
use crate::{facts::state, slot_id::SlotId};

/// The largest number of slots that one plan creates for a service. Their commit triggers the next
/// plan, which creates more. This keeps plans small, however many replicas are requested.
const MAX_NEW: usize = 1000;

/// The largest number of tasks of a service that have not started yet. Further slots are created as these start. So
/// replicas that no node can take cost no memory.
const MAX_STARTING: usize = 10_000;

/// The largest size of the specs of these tasks in bytes. Each task has a copy of the labels and ports, which can take
/// thirty times as much in memory.
const MAX_STARTING_BYTES: usize = 4 << 20;

/// The slots that a service needs.
#[derive(Debug)]
pub(super) struct Demand<'a, 'b> {
    /// The present slots that it keeps.
    pub staying: Vec<&'b Slot<'a>>,
    /// The present slots that it does not need any more.
    pub leaving: Vec<&'b Slot<'a>>,
    /// The slots that it needs in addition.
    pub new: BTreeSet<SlotId>,
    /// Whether it needs more slots when some of its tasks have started.
    pub is_deferred: bool,
}

impl<'a, 'b> Demand<'a, 'b> {
    /// Creates the value. New slots are the first `missing` of `wanted` that are not present.
    pub fn new(
        staying: Vec<&'b Slot<'a>>,
        leaving: Vec<&'b Slot<'a>>,
        wanted: impl Iterator<Item = SlotId>,
        missing: u64,
    ) -> Self {
        let missing = usize::try_from(missing).unwrap_or(MAX_NEW).min(MAX_NEW);
        let new = if missing == 0 {
            BTreeSet::new()
        } else {
            let present: HashSet<&SlotId> = staying.iter().map(|slot| &slot.id).collect();
            let absent = wanted.filter(|id| !present.contains(id));
            absent.take(missing).collect()
        };
        Self {
            staying,
            leaving,
            new,
            is_deferred: false,
        }
    }

    /// Defers the new slots for which too many tasks have not started yet.
    pub fn paced(mut self, spec: &ServiceSpec) -> Self {
        if self.new.is_empty() {
            return self;
        }
        let most = MAX_STARTING.min(MAX_STARTING_BYTES / spec.encoded_len().max(1));
        let tasks = self.staying.iter().flat_map(|slot| slot.live());
        let starting = tasks.filter(|task| state(task) < TaskState::Running);
        let room = most.saturating_sub(starting.count());
        self.is_deferred = self.new.len() > room;
        self.new = self.new.into_iter().take(room).collect();
        self
    }
}
