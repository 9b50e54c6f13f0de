//! The part of the health of disks that the runners of tasks need.

use std::{sync::Arc, time::SystemTime};

use parking_lot::Mutex;

/// The last time at which a disk that all tasks need completed no write. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct DiskTrouble(Arc<Mutex<Option<SystemTime>>>);

impl DiskTrouble {
    pub(super) fn note(&self) {
        *self.0.lock() = Some(SystemTime::now());
    }

    /// Whether the disk has had a fault since this time. A health check that has failed meanwhile says nothing about its task.
    pub(crate) fn has_occurred_since(&self, time: SystemTime) -> bool {
        self.0.lock().is_some_and(|last| last >= time)
    }
}
