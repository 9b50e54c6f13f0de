//! Settings of the group that take effect at the next start.

use super::Node;
use crate::Ticks;

/// The ticks that this member runs with, and those that it has last warned about.
pub(super) struct Settings {
    running: Ticks,
    reported: Ticks,
    /// The last index of the log at the start. Until it is applied, the store has old settings.
    replayed: u64,
}

impl Settings {
    pub(super) fn new(running: Ticks, replayed: u64) -> Self {
        Self {
            running,
            reported: running,
            replayed,
        }
    }
}

impl Node {
    /// Returns the ticks that this member runs with.
    pub(crate) fn ticks_of_group(&self) -> Ticks {
        self.settings.running
    }

    /// Logs a warning if the stored ticks differ from those that this member runs with.
    pub(super) fn check_settings(&mut self) {
        if self.core.replica().applied() < self.settings.replayed {
            return;
        }
        // If the stored ticks are missing or invalid, the next start uses the default.
        let stored = self.core.raft_config().map(|config| Ticks::of(&config));
        let stored = stored.and_then(Result::ok).unwrap_or_default();
        if stored == self.settings.reported {
            return;
        }
        self.settings.reported = stored;
        if stored != self.settings.running {
            tracing::warn!(
                heartbeat_tick = stored.heartbeat,
                election_tick = stored.election,
                "the heartbeat and election ticks of the cluster have changed; this manager uses them \
                 after its next start"
            );
        }
    }
}
