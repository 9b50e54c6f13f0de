//! The slots that a service needs.

use std::collections::{BTreeSet, HashSet};

use super::slots::Slot;
use crate::slot_id::SlotId;

/// The largest number of slots that one plan creates for a service. Their commit triggers the next
/// plan, which creates more. This keeps plans small, however many replicas are requested.
const MAX_NEW: usize = 1000;

/// The slots that a service needs.
#[derive(Debug)]
pub(super) struct Demand<'a, 'b> {
    /// The present slots that it keeps.
    pub staying: Vec<&'b Slot<'a>>,
    /// The present slots that it does not need any more.
    pub leaving: Vec<&'b Slot<'a>>,
    /// The slots that it needs in addition.
    pub new: BTreeSet<SlotId>,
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
        }
    }
}
