//! The log on disk: the trait [`LogStore`] and its implementations.
//!
//! The log on disk serves durability and recovery only. A running member reads its log from memory.
//! [`SealedLog`] wraps any log and encrypts what it stores.
//!
//! All implementations pass the same tests (`contract`). Segment files are the default because they
//! were the fastest; sled is the alternative. A log keeps its kind for its whole life.

mod dir;
mod entries;
pub(crate) mod format;
mod head;
mod memory;
mod sealed;
pub(crate) mod segments;
pub(crate) mod sled;
pub(crate) mod snapshot_dir;

use std::{path::Path, sync::Arc};

use bytes::Bytes;
use skep_security::DataKey;

pub use crate::codec::own_snapshot::OwnSnapshot;
pub use memory::MemoryLog;
pub use sealed::{Keyring, Rotation, SealedLog};

use self::{dir::LogDir, segments::SegmentLog, sled::SledLog};
use crate::{
    Error, LocalMember, codec,
    codec::{Entry, HardState, Snapshot, SnapshotMetadata},
    member::MembershipChange,
};

/// The storage format of a log. An existing log keeps its format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogKind {
    /// Segment files that are written sequentially.
    #[default]
    Segments,
    /// A sled database. As durable, but slower.
    Sled,
}

impl LogKind {
    /// All kinds.
    pub const ALL: [Self; 2] = [Self::Segments, Self::Sled];

    /// Whether `dir` has files of a log of this kind.
    fn is_in(self, dir: &Path) -> bool {
        match self {
            Self::Segments => segments::numbers(dir).is_ok_and(|numbers| !numbers.is_empty()),
            Self::Sled => dir.join("db").exists(),
        }
    }
}

/// Opens the log in `dir`. If there is none, this creates the directory with mode 0700 and a log of
/// kind `new` in it.
///
/// # Errors
/// - [`Error::Locked`] if the log is open already, in this process or another one.
/// - [`Error::Newer`] if a newer version of the program wrote it.
/// - [`Error::Damaged`] if durable data is missing.
pub fn open_log(dir: &Path, new: LogKind) -> Result<Box<dyn LogStore>, Error> {
    let dir = LogDir::open(dir, new)?;
    Ok(match dir.format.kind {
        LogKind::Segments => Box::new(SegmentLog::open(dir)?),
        LogKind::Sled => Box::new(SledLog::open(dir)?),
    })
}

/// The position of an entry in the log. Two logs with an entry of the same index and term are equal up
/// to that entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct LogId {
    /// The index of the entry. The first one is 1.
    pub index: u64,
    /// The term of the leader that created the entry.
    pub term: u64,
}

impl LogId {
    pub(crate) fn of(entry: &Entry) -> Self {
        Self {
            index: entry.index,
            term: entry.term,
        }
    }

    /// Returns the position of the last entry in a snapshot.
    pub(crate) fn of_snapshot(metadata: &SnapshotMetadata) -> Self {
        Self {
            index: metadata.index,
            term: metadata.term,
        }
    }
}

/// The whole content of a log.
#[derive(Clone, Debug, Default)]
pub struct Loaded {
    /// The member that owns the log. `None` if nothing was ever stored.
    pub member: Option<LocalMember>,
    /// The term, vote and commit index.
    pub(crate) hard_state: HardState,
    /// Consecutive entries. There is no gap between the snapshot and the first one.
    pub(crate) entries: Vec<Entry>,
    /// The newest snapshot.
    pub(crate) snapshot: Option<Snapshot>,
}

/// An atomic write.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Batch {
    /// A snapshot from the leader. It replaces the whole log.
    pub(crate) snapshot: Option<Snapshot>,
    /// Encrypts the data of the snapshot while it is written. An encrypted copy in memory would
    /// double the memory that a snapshot needs.
    pub(crate) key: Option<DataKey>,
    /// Consecutive entries. They replace all stored entries from the index of the first one on.
    pub(crate) entries: Vec<Entry>,
    /// The new term, vote and commit index.
    pub(crate) hard_state: Option<HardState>,
}

/// A durable log.
///
/// Every method except [`Self::compact`] returns when its effect is durable. After an error of a
/// writing method, nothing more may be written: the content is unknown until the log is opened
/// again.
pub trait LogStore: Send {
    /// Reads the member that owns this log. `None` if nothing was ever stored. Unlike
    /// [`Self::load`], this reads nothing else.
    fn member(&self) -> Result<Option<LocalMember>, Error>;

    /// Reads the whole log and drops the remains of an interrupted append.
    ///
    /// # Errors
    /// [`Error::Hole`] or [`Error::Damaged`] if durable data is missing. The loss of the very last
    /// append cannot always be detected, because it looks like an interrupted one.
    fn load(&mut self) -> Result<Loaded, Error>;

    /// Stores the member that owns this log.
    fn set_member(&mut self, member: &LocalMember) -> Result<(), Error>;

    /// Writes a batch.
    ///
    /// # Errors
    /// [`Error::Hole`] if there would be a gap between the stored entries and the new ones.
    fn append(&mut self, batch: &Batch) -> Result<(), Error>;

    /// Returns a writer for snapshots of this member. It works beside the log and does not delay
    /// appends.
    fn snapshot_writer(&self) -> Arc<dyn SnapshotWriter>;

    /// Makes a written snapshot the current one. The entries stay.
    fn save_snapshot(&mut self, snapshot: &WrittenSnapshot) -> Result<(), Error>;

    /// Drops some of the oldest entries up to and including `index`, if the snapshot covers them.
    /// Returns whether no more entries can be dropped.
    ///
    /// One call takes much less than a millisecond, because an append may be waiting. Entries that
    /// were appended together with later ones may stay. After a crash, entries that were dropped
    /// since the last write may be there again, which does no harm.
    fn compact(&mut self, index: u64) -> Result<bool, Error>;

    /// Returns the handle for changing the encryption key. `None` if the log is not encrypted.
    fn rotation(&self) -> Option<Rotation> {
        None
    }
}

impl LogStore for Box<dyn LogStore> {
    fn member(&self) -> Result<Option<LocalMember>, Error> {
        (**self).member()
    }

    fn load(&mut self) -> Result<Loaded, Error> {
        (**self).load()
    }

    fn set_member(&mut self, member: &LocalMember) -> Result<(), Error> {
        (**self).set_member(member)
    }

    fn append(&mut self, batch: &Batch) -> Result<(), Error> {
        (**self).append(batch)
    }

    fn snapshot_writer(&self) -> Arc<dyn SnapshotWriter> {
        (**self).snapshot_writer()
    }

    fn save_snapshot(&mut self, snapshot: &WrittenSnapshot) -> Result<(), Error> {
        (**self).save_snapshot(snapshot)
    }

    fn compact(&mut self, index: u64) -> Result<bool, Error> {
        (**self).compact(index)
    }

    fn rotation(&self) -> Option<Rotation> {
        (**self).rotation()
    }
}

/// Writes snapshots on the thread of the caller.
pub trait SnapshotWriter: Send + Sync {
    /// Writes a snapshot durably. It becomes the current one only with [`LogStore::save_snapshot`].
    fn write(&self, snapshot: &OwnSnapshot) -> Result<WrittenSnapshot, Error>;
}

/// A snapshot that is durable but not yet the current one. Only a [`SnapshotWriter`] creates it.
#[derive(Debug)]
pub struct WrittenSnapshot {
    index: u64,
}

impl WrittenSnapshot {
    /// Returns the index of the last entry in the snapshot.
    pub fn index(&self) -> u64 {
        self.index
    }
}

impl Batch {
    /// Creates a batch of entries with the given `data`. The first one has the index `first`.
    pub fn of_entries(first: u64, term: u64, data: Vec<Bytes>) -> Self {
        let entry = |(index, data)| Entry {
            index,
            term,
            data,
            ..Entry::default()
        };
        Self {
            entries: (first..).zip(data).map(entry).collect(),
            ..Self::default()
        }
    }

    /// Appends the next batch, so that both are written as one.
    ///
    /// # Errors
    /// Returns `next` if it has a snapshot, because that must be written separately.
    pub(crate) fn merge(&mut self, next: Self) -> Result<(), Box<Self>> {
        if next.snapshot.is_some() {
            return Err(Box::new(next));
        }
        if let Some(first) = next.entries.first() {
            let kept = self
                .entries
                .partition_point(|entry| entry.index < first.index);
            self.entries.truncate(kept);
        }
        self.entries.extend(next.entries);
        self.hard_state = next.hard_state.or(self.hard_state.take());
        Ok(())
    }

    /// Returns the snapshot in the form in which it is stored.
    fn stored_snapshot(&self) -> Option<OwnSnapshot> {
        let snapshot = OwnSnapshot::from(self.snapshot.clone()?);
        Some(snapshot.sealed(self.key.clone()))
    }

    /// Returns the approximate size in bytes.
    pub(crate) fn size(&self) -> usize {
        self.entries.iter().map(|entry| 64 + entry.data.len()).sum()
    }

    /// Fails with [`Error::Hole`] if there is a gap between entries, or between the stored log,
    /// which ends at `last`, and the first entry.
    pub(crate) fn check(&self, last: u64) -> Result<(), Error> {
        let last = match &self.snapshot {
            Some(snapshot) => snapshot.get_metadata().index,
            None => last,
        };
        let Some(first) = self.entries.first() else {
            return Ok(());
        };
        if first.index > last + 1 {
            return Err(Error::Hole(last + 1));
        }
        check_consecutive(&self.entries)
    }
}

impl Loaded {
    /// Whether there are no entries and no snapshot.
    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.snapshot.is_none()
    }

    /// Returns the index of the snapshot, or 0 without one.
    pub(crate) fn snapshot_index(&self) -> u64 {
        self.snapshot.as_ref().map_or(0, |s| s.get_metadata().index)
    }

    /// Returns the index of the last entry.
    pub(crate) fn last_index(&self) -> u64 {
        let last = self.entries.last().map_or(0, |entry| entry.index);
        last.max(self.snapshot_index())
    }

    /// Fails with [`Error::Hole`] if entries are missing, for example because of a damaged disk.
    pub(crate) fn check(&self) -> Result<(), Error> {
        let covered = self.snapshot_index();
        if let Some(first) = self.entries.first()
            && first.index > covered + 1
        {
            return Err(Error::Hole(covered + 1));
        }
        check_consecutive(&self.entries)?;
        if self.hard_state.commit > self.last_index() {
            return Err(Error::Hole(self.last_index() + 1));
        }
        Ok(())
    }
}

fn check_consecutive(entries: &[Entry]) -> Result<(), Error> {
    match entries
        .windows(2)
        .find(|pair| pair[0].index + 1 != pair[1].index)
    {
        Some(pair) => Err(Error::Hole(pair[0].index + 1)),
        None => Ok(()),
    }
}

#[cfg(test)]
mod contract;

impl LocalMember {
    /// Returns the first entry of a new group. It adds this member and is already committed, in
    /// term 1. Members that join later apply it too, so the log alone defines the membership.
    pub(crate) fn bootstrap(&self) -> Batch {
        let change = MembershipChange::Add(self.to_wire());
        let entry = Entry {
            entry_type: codec::EntryType::EntryConfChange,
            index: 1,
            term: 1,
            data: codec::encode_change(1, &change),
            ..Entry::default()
        };
        Batch {
            snapshot: None,
            key: None,
            entries: vec![entry],
            hard_state: Some(HardState {
                term: 1,
                commit: 1,
                ..HardState::default()
            }),
        }
    }
}
