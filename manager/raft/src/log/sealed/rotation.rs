//! Changing the encryption key of a log.
//!
//! A crash after any of these steps leaves a log that can be opened:
//!
//! 1. A pending key is written to disk. It encrypts all new data.
//! 2. A snapshot under the new key covers the last entry under the old one, and becomes the current
//!    snapshot.
//! 3. The log on disk is dropped up to that entry. Slow followers still receive the entries from
//!    memory.
//! 4. The pending key becomes the current one, and the old key is deleted.
//!
//! After a crash in between, both keys are known, and the content of the log shows which step comes
//! next.

use std::sync::Arc;

use parking_lot::Mutex;
use skep_security::DataKey;

use super::{Aged, Keyring, Keys};
use crate::{Error, log::Batch};

/// A handle for changing the key of a log. Clones refer to the same log. The owner of the log takes
/// the snapshot that completes a change, as it takes all others.
#[derive(Clone)]
pub struct Rotation {
    sealer: Arc<Sealer>,
}

impl Rotation {
    pub(super) fn new(sealer: Arc<Sealer>) -> Self {
        Self { sealer }
    }

    /// Begins a key change if the keyring requests one. If a change is in progress, the next one
    /// begins after it. This function writes to disk, so do not call it on an async thread.
    ///
    /// # Errors
    /// If the keyring cannot be written. Nothing has changed then.
    pub fn begin_if_due(&self) -> Result<(), Error> {
        self.sealer.begin_if_due()
    }

    /// Whether a snapshot at this index would complete a change, and there is no such snapshot yet.
    pub fn wants_snapshot(&self, index: u64) -> bool {
        let state = self.sealer.state.lock();
        let turn = state.turn.as_ref();
        turn.is_some_and(|turn| turn.until <= index && !turn.covers(turn.written))
    }

    /// Returns the index up to which the log on disk must be dropped after a snapshot at `index`
    /// has become the current one.
    pub fn must_drop(&self, index: u64) -> Option<u64> {
        let state = self.sealer.state.lock();
        let until = state.turn.as_ref()?.until;
        (until <= index).then_some(until)
    }

    /// Call this if a written snapshot is discarded instead of becoming the current one.
    pub fn discarded(&self) {
        if let Some(turn) = &mut self.sealer.state.lock().turn {
            turn.written = turn.saved;
        }
    }
}

impl std::fmt::Debug for Rotation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let state = self.sealer.state.lock();
        f.debug_struct("Rotation")
            .field("under_way", &state.turn.is_some())
            .finish_non_exhaustive()
    }
}

/// The encryption state, shared by the log, its snapshot writer and [`Rotation`].
pub(super) struct Sealer {
    keyring: Arc<dyn Keyring>,
    /// Locked while a change begins or ends. Both steps write the keyring, which takes time.
    step: Mutex<()>,
    /// Locked only briefly, never during a write.
    state: Mutex<State>,
}

struct State {
    /// Encrypts all new data.
    key: DataKey,
    /// The index of the last entry in the log, or of its snapshot.
    last: u64,
    turn: Option<KeyChange>,
}

/// A key change in progress.
struct KeyChange {
    old: DataKey,
    /// No entry after this index is under the old key.
    until: u64,
    /// The index of the newest snapshot under the new key, even if it is not the current one yet.
    written: Option<u64>,
    /// The index of the current snapshot, if it is under the new key.
    saved: Option<u64>,
}

impl KeyChange {
    /// Whether a snapshot covers all entries under the old key.
    fn covers(&self, snapshot: Option<u64>) -> bool {
        snapshot.is_some_and(|snapshot| snapshot >= self.until)
    }
}

impl Sealer {
    pub(super) fn new(keyring: Arc<dyn Keyring>) -> Result<Self, Error> {
        let keys = keyring.keys()?;
        let (key, turn) = match keys.pending {
            None => (keys.current, None),
            Some(pending) => {
                let turn = KeyChange {
                    old: keys.current,
                    until: 0,
                    written: None,
                    saved: None,
                };
                (pending, Some(turn))
            }
        };
        let state = State { key, last: 0, turn };
        Ok(Self {
            keyring,
            step: Mutex::new(()),
            state: Mutex::new(state),
        })
    }

    pub(super) fn keys(&self) -> Keys {
        let state = self.state.lock();
        Keys {
            new: state.key.clone(),
            old: state.turn.as_ref().map(|turn| turn.old.clone()),
        }
    }

    /// Returns the key for a new snapshot.
    pub(super) fn key(&self) -> DataKey {
        self.state.lock().key.clone()
    }

    /// Returns the key for a batch that is about to be appended, and updates the state accordingly.
    pub(super) fn key_for(&self, batch: &Batch) -> DataKey {
        let mut state = self.state.lock();
        if let Some(snapshot) = &batch.snapshot {
            state.last = snapshot.get_metadata().index;
        }
        if let (Some(first), Some(last)) = (batch.entries.first(), batch.entries.last()) {
            state.last = last.index;
            if let Some(turn) = &mut state.turn {
                // The batch replaces these entries.
                turn.until = turn.until.min(first.index.saturating_sub(1));
            }
        }
        state.key.clone()
    }

    /// Sets the state after the log was loaded.
    pub(super) fn loaded(&self, last: u64, aged: Aged) {
        let mut state = self.state.lock();
        state.last = last;
        if let Some(turn) = &mut state.turn {
            turn.until = aged.until;
            turn.saved = aged.covered;
            turn.written = turn.saved;
        }
    }

    /// Updates the state after a snapshot of the leader, encrypted with `key`, has replaced the
    /// log. Returns whether this completes a change.
    pub(super) fn replaced(&self, key: &DataKey) -> bool {
        let mut state = self.state.lock();
        if state.key != *key {
            return false;
        }
        let last = state.last;
        let Some(turn) = &mut state.turn else {
            return false;
        };
        turn.until = 0;
        turn.saved = Some(last);
        turn.written = turn.saved;
        true
    }

    /// Updates the state after a snapshot, encrypted with `key`, was written.
    pub(super) fn wrote(&self, index: u64, key: &DataKey) {
        let mut state = self.state.lock();
        if state.key == *key
            && let Some(turn) = &mut state.turn
        {
            turn.written = turn.written.max(Some(index));
        }
    }

    /// Updates the state after the snapshot at this index has become the current one.
    pub(super) fn saved(&self, index: u64) {
        if let Some(turn) = &mut self.state.lock().turn
            && turn.written == Some(index)
        {
            turn.saved = turn.written;
        }
    }

    /// Returns the index up to which the log must be dropped to complete the change. `None` if the
    /// current snapshot does not cover that index.
    pub(super) fn covered(&self) -> Option<u64> {
        let state = self.state.lock();
        let turn = state.turn.as_ref()?;
        turn.covers(turn.saved).then_some(turn.until)
    }

    /// Like [`Self::covered`], for a log that was just opened. If it has no data under the old key,
    /// it needs no snapshot.
    pub(super) fn covered_at_start(&self) -> Option<u64> {
        let state = self.state.lock();
        let turn = state.turn.as_ref()?;
        (turn.until == 0 || turn.covers(turn.saved)).then_some(turn.until)
    }

    pub(super) fn begin_if_due(&self) -> Result<(), Error> {
        let _step = self.step.lock();
        self.begin()
    }

    fn begin(&self) -> Result<(), Error> {
        if !self.keyring.needs_rotation() || self.state.lock().turn.is_some() {
            return Ok(());
        }
        let keys = self.keyring.begin_rotation()?;
        let Some(pending) = keys.pending else {
            let reason = "the keyring has made no pending key";
            return Err(Error::malformed("keys of the raft log", reason));
        };
        let mut state = self.state.lock();
        let old = std::mem::replace(&mut state.key, pending);
        state.turn = Some(KeyChange {
            old,
            until: state.last,
            written: None,
            saved: None,
        });
        tracing::info!("changing the encryption key of the raft log");
        Ok(())
    }

    /// Ends the change. No valid data is under the old key any more, but deleted data may stay on
    /// disk until it is overwritten.
    pub(super) fn finish(&self) -> Result<(), Error> {
        let _step = self.step.lock();
        self.keyring.finish_rotation()?;
        self.state.lock().turn = None;
        tracing::info!("changed the encryption key of the raft log");
        // Another change may have been requested in the meantime.
        self.begin()
    }
}
