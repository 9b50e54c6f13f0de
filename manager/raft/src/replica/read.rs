//! Linearizable reads, and reading entries from the log.

use raft::Storage;
use skep_store::Entry;

use super::{Replica, output::ReadIndex};
use crate::{
    Error,
    codec::{self, EntryType},
};

/// The largest size in bytes of the entries that one call returns. A larger entry is returned
/// alone.
const MAX_READ_BYTES: u64 = 1024 * 1024;

impl Replica {
    /// Starts a linearizable read. The answer is the index that the store must have applied, so
    /// that the read sees every write that was acknowledged before this call.
    ///
    /// A later output contains the answer with the same `context`, after a quorum has confirmed
    /// that this replica leads. `context` must be a number that this replica has not used before.
    /// If the replica stops leading, there is no answer.
    ///
    /// # Errors
    /// [`Error::NotLeader`], also for a new leader that has not committed an entry of its term yet.
    pub fn read_index(&mut self, context: u64) -> Result<(), Error> {
        // The library silently drops the request in this case.
        if self.removed || !self.leads() || !self.node.raft.commit_to_current_term() {
            return Err(Error::NotLeader);
        }
        self.node.read_index(context.to_be_bytes().to_vec());
        Ok(())
    }

    /// Converts the confirmed reads of the library.
    pub(super) fn confirmed_reads(states: Vec<raft::ReadState>) -> Vec<ReadIndex> {
        let confirmed = |state: raft::ReadState| {
            // Ignore a context that `read_index` did not create.
            let context = u64::from_be_bytes(state.request_ctx.try_into().ok()?);
            let index = state.index;
            Some(ReadIndex { context, index })
        };
        states.into_iter().filter_map(confirmed).collect()
    }

    /// Returns applied entries after index `after`, up to `through`, in order. One call returns at
    /// most 1 MiB, and nothing if there are no such entries.
    ///
    /// # Errors
    /// [`Error::Compacted`] if the entry after `after` is not in memory any more.
    pub fn entries_after(&self, after: u64, through: u64) -> Result<Vec<Entry>, Error> {
        let last = through.min(self.applied);
        let log = self.node.store();
        let first = log.first_index()?;
        if after.saturating_add(1) < first {
            return Err(Error::Compacted { first });
        }
        if after >= last {
            return Ok(Vec::new());
        }
        let context = raft::GetEntriesContext::empty(false);
        let entries = log.entries(after + 1, last + 1, MAX_READ_BYTES, context)?;
        let plain = |entry: codec::Entry| Entry {
            index: entry.index,
            data: match entry.entry_type {
                EntryType::EntryNormal => entry.data,
                // Membership changes have no data for the store.
                _ => bytes::Bytes::new(),
            },
        };
        Ok(entries.into_iter().map(plain).collect())
    }
}
