//! The two ends of a standby copy: the node of the original, and the node that keeps the copy. The leader drives both.
//!
//! # Rules
//! - The original is only read. While its tasks are frozen, nothing waits for the network.
//! - Neither end takes the last space of its disk.

mod keeper;
mod places;
mod room;
mod round;
mod scrub;
mod source;
mod store;

use std::{fmt, path::Path};

pub(crate) use self::{keeper::Keeper, source::Source};
use self::{places::Places, source::Rounds};

/// The state of standbys that outlives a session. Clones share it.
#[derive(Clone)]
pub struct Standbys {
    pub(crate) places: Places,
    pub(crate) rounds: Rounds,
}

impl Standbys {
    /// Returns the standbys in a state directory.
    pub fn new(state_dir: &Path) -> Self {
        Self {
            places: Places::new(state_dir),
            rounds: Rounds::default(),
        }
    }

    /// Verifies the standbys regularly. Runs for ever.
    pub async fn scrub(self) {
        scrub::run(self.places).await;
    }
}

impl fmt::Debug for Standbys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Standbys").finish_non_exhaustive()
    }
}
