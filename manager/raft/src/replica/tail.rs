//! The log entries in memory, as the storage of the consensus library.
//!
//! [`Tail`] has every entry since the last compaction, whether it is durable or not. The library
//! only reads entries here. It is notified separately when entries are durable.

use std::{cell::Cell, collections::VecDeque};

use raft::{GetEntriesContext, RaftState, Storage, StorageError};

use crate::{
    codec::{ConfState, Entry, HardState, Snapshot},
    log::{LogId, OwnSnapshot},
};

pub(super) struct Tail {
    entries: VecDeque<Entry>,
    /// The size of all entries in bytes.
    bytes: usize,
    /// The size of those that were compacted since the start, or since a snapshot of the leader.
    dropped: usize,
    /// The entry before the first one.
    base: LogId,
    /// The state at start. The library reads it only once.
    initial: RaftState,
    /// A snapshot for peers whose next entry is compacted. Present only while a peer needs it.
    offered: Option<OwnSnapshot>,
    /// Whether a peer needs a snapshot and none is offered.
    wanted: Cell<bool>,
}

impl Tail {
    /// Creates the log from what was on disk. `snapshot` is the last entry in the newest snapshot.
    pub(super) fn new(
        entries: Vec<Entry>,
        snapshot: LogId,
        hard_state: HardState,
        conf_state: ConfState,
    ) -> Self {
        let mut entries = VecDeque::from(entries);
        // The library needs the term of the entry before the first one. If the entries begin before
        // the snapshot, that term is not known any more. The first entry then becomes the base,
        // because the snapshot covers it anyway.
        let base = match entries.front() {
            Some(first) if first.index <= snapshot.index => {
                let base = LogId::of(first);
                entries.pop_front();
                base
            }
            _ => snapshot,
        };
        let bytes = entries.iter().map(size).sum();
        Self {
            entries,
            bytes,
            dropped: 0,
            base,
            initial: RaftState::new(hard_state, conf_state),
            offered: None,
            wanted: Cell::new(false),
        }
    }

    pub(super) fn first(&self) -> u64 {
        self.base.index + 1
    }

    pub(super) fn last(&self) -> u64 {
        self.base.index + self.entries.len() as u64
    }

    /// Returns the size of all entries in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the size in bytes of the entries up to `index`, including the compacted ones.
    pub(super) fn position(&self, index: u64) -> usize {
        self.dropped + self.bytes - self.bytes_after(index)
    }

    /// Returns the size in bytes of the entries after `index`.
    pub(super) fn bytes_after(&self, index: u64) -> usize {
        self.after(index).map(size).sum()
    }

    /// Returns the entries after `index`.
    pub(super) fn after(&self, index: u64) -> impl Iterator<Item = &Entry> {
        let first = index.saturating_sub(self.base.index) as usize;
        self.entries.range(first.min(self.entries.len())..)
    }

    /// Appends consecutive entries. They replace all existing entries from the index of the first
    /// one on.
    pub(super) fn append(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else {
            return;
        };
        let kept = first.index.saturating_sub(self.base.index + 1) as usize;
        let replaced = self.entries.drain(kept.min(self.entries.len())..);
        self.bytes -= replaced.map(|entry| size(&entry)).sum::<usize>();
        self.bytes += entries.iter().map(size).sum::<usize>();
        self.entries.extend(entries.iter().cloned());
    }

    /// Returns the smallest index so that the entries after it, up to `index`, are at most `bytes`
    /// bytes large.
    pub(super) fn start_within(&self, index: u64, bytes: usize) -> u64 {
        let upto = index.saturating_sub(self.base.index) as usize;
        let mut size = 0;
        let retained = self.entries.range(..upto.min(self.entries.len())).rev();
        let retained = retained.take_while(|entry| {
            size += entry.data.len();
            size <= bytes
        });
        index.saturating_sub(retained.count() as u64)
    }

    /// Replaces all entries by a snapshot of the leader.
    pub(super) fn restore(&mut self, last: LogId) {
        self.entries.clear();
        (self.bytes, self.dropped) = (0, 0);
        self.base = last;
        self.offered = None;
    }

    /// Drops the entries up to and including `index`.
    pub(super) fn compact(&mut self, index: u64) {
        while let Some(first) = self.entries.front()
            && first.index <= index
        {
            self.base = LogId::of(first);
            self.bytes -= size(first);
            self.dropped += size(first);
            self.entries.pop_front();
        }
        if self
            .offered
            .as_ref()
            .is_some_and(|offered| offered.index() < self.base.index)
        {
            self.offered = None;
        }
    }

    /// Whether a peer needs a snapshot and none is offered.
    pub(super) fn wants_snapshot(&self) -> bool {
        self.wanted.get()
    }

    /// Sets or drops the snapshot for peers.
    pub(super) fn offer(&mut self, snapshot: Option<OwnSnapshot>) {
        self.wanted.set(false);
        self.offered = snapshot;
    }

    pub(super) fn offered(&self) -> Option<&OwnSnapshot> {
        self.offered.as_ref()
    }
}

/// Returns the size of an entry in bytes.
fn size(entry: &Entry) -> usize {
    entry.data.len() + entry.context.len()
}

fn compacted() -> raft::Error {
    raft::Error::Store(StorageError::Compacted)
}

/// Whether `member` is in the membership of the snapshot. A new member refuses a snapshot from
/// before it was added.
fn knows(snapshot: &OwnSnapshot, member: u64) -> bool {
    let members = snapshot.metadata().get_conf_state();
    members.voters.contains(&member) || members.learners.contains(&member)
}

impl Storage for Tail {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(self.initial.clone())
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low <= self.base.index {
            return Err(compacted());
        }
        if high > self.last() + 1 {
            return Err(raft::Error::Store(StorageError::Unavailable));
        }
        let max_size = max_size.into().unwrap_or(u64::MAX);
        let mut size = 0;
        let mut entries = Vec::new();
        for entry in self
            .entries
            .range((low - self.base.index - 1) as usize..(high - self.base.index - 1) as usize)
        {
            size += raft::util::entry_approximate_size(entry) as u64;
            // The first entry is returned even if it is too large, so that replication makes
            // progress.
            if size > max_size && !entries.is_empty() {
                break;
            }
            entries.push(entry.clone());
        }
        Ok(entries)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index == self.base.index {
            return Ok(self.base.term);
        }
        if index < self.base.index {
            return Err(compacted());
        }
        self.entries
            .get((index - self.base.index - 1) as usize)
            .map(|entry| entry.term)
            .ok_or(raft::Error::Store(StorageError::Unavailable))
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.base.index + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last())
    }

    fn snapshot(&self, request_index: u64, to: u64) -> raft::Result<Snapshot> {
        match &self.offered {
            Some(offered)
                if offered.index() >= request_index.max(self.base.index) && knows(offered, to) =>
            {
                Ok(offered.without_data())
            }
            _ => {
                self.wanted.set(true);
                Err(raft::Error::Store(
                    StorageError::SnapshotTemporarilyUnavailable,
                ))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(range: std::ops::Range<u64>, bytes: usize) -> Vec<Entry> {
        let entry = |index| Entry {
            index,
            term: 1,
            data: vec![0; bytes].into(),
            ..Entry::default()
        };
        range.map(entry).collect()
    }

    #[test]
    fn it_knows_how_many_bytes_it_holds() {
        let nothing = (HardState::default(), ConfState::default());
        let mut tail = Tail::new(entries(1..4, 10), LogId::default(), nothing.0, nothing.1);
        assert_eq!(tail.bytes(), 30);
        tail.append(&entries(4..6, 7));
        assert_eq!(tail.bytes(), 44);
        assert_eq!((tail.bytes_after(4), tail.bytes_after(9)), (7, 0));
        // An entry of another leader replaces three entries.
        tail.append(&entries(3..4, 1));
        assert_eq!((tail.last(), tail.bytes()), (3, 21));
        tail.compact(2);
        assert_eq!((tail.first(), tail.bytes()), (3, 1));
        tail.compact(9);
        assert_eq!(tail.bytes(), 0);
        tail.append(&entries(4..5, 5));
        tail.restore(LogId { index: 9, term: 2 });
        assert_eq!((tail.last(), tail.bytes()), (9, 0));
    }

    #[test]
    fn the_retained_entries_stay_below_the_limit() {
        let entries = (6..=10).map(|index| Entry {
            index,
            data: vec![0; 10].into(),
            ..Entry::default()
        });
        let states = (HardState::default(), ConfState::default());
        let base = LogId { index: 5, term: 1 };
        let tail = Tail::new(entries.collect(), base, states.0, states.1);
        for (bytes, index) in [(0, 9), (9, 9), (10, 8), (25, 7), (40, 5), (1000, 5)] {
            assert_eq!(tail.start_within(9, bytes), index, "{bytes} bytes");
        }
        assert_eq!(
            tail.start_within(4, 100),
            4,
            "compacted entries do not count"
        );
    }
}
