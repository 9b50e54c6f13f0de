//! Remembers the containers that this node has ended because they could write beside a task, so that the doctor reports them.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;

/// The time for which a container is reported.
const REPORTED: Duration = Duration::from_secs(24 * 3600);

#[derive(Debug)]
struct Ended {
    container: String,
    at: Instant,
}

/// The last such container of each volume. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct EndedWriters(Arc<Mutex<BTreeMap<String, Ended>>>);

impl EndedWriters {
    /// Notes that a container with this name has just been ended.
    pub fn note(&self, volume: String, container: String) {
        let at = Instant::now();
        self.0.lock().insert(volume, Ended { container, at });
    }

    /// Returns the name of the container.
    pub(crate) fn recent(&self, volume: &str) -> Option<String> {
        let all = self.0.lock();
        let ended = all
            .get(volume)
            .filter(|ended| ended.at.elapsed() < REPORTED);
        ended.map(|ended| ended.container.clone())
    }
}
