//! Decides when a snapshot is taken, and which entries it replaces.
//!
//! The cluster object sets the number of entries between two snapshots. A large snapshot waits until
//! the log has grown to the same size. Otherwise a few changes would cause a write of the whole state,
//! again and again. If the log reaches its size limit, the snapshot is taken earlier. Entries that all members have leave the
//! memory sooner than the disk.

use skep_proto::v1;

use super::{Core, LogJob};
use crate::{OwnSnapshot, Rotation, WrittenSnapshot, log::Loaded, replica::SnapshotHeader};

/// The number of entries between two snapshots, if there is no cluster object.
const DEFAULT_INTERVAL: u64 = 10_000;
/// The number of entries that are kept before a snapshot, if there is no cluster object.
const DEFAULT_RETAINED: u64 = 500;
/// The memory in bytes that each entry for slow followers may take on average. If they are larger, fewer are kept.
const RETAINED_ENTRY_BYTES: usize = 32 * 1024;
/// A snapshot below this size in bytes does not wait until the log has grown.
const SMALL_BYTES: usize = 1024 * 1024;
/// The size of the log in bytes at which a snapshot waits no longer. A restart applies these entries again.
const MAX_LOG_BYTES: usize = 64 * 1024 * 1024;

/// The newest snapshot.
pub(super) struct Snapshots {
    /// The index of its last entry, 0 without a snapshot.
    newest: u64,
    /// Its size, or 0 if it came from the leader.
    bytes: usize,
    /// The position of its last entry in the log, in bytes.
    position: usize,
    /// The key change of the log. A snapshot completes it.
    rotation: Option<Rotation>,
    /// The position of the snapshot that is being written.
    writing: Option<usize>,
}

impl Snapshots {
    pub(super) fn new(loaded: &Loaded, rotation: Option<Rotation>) -> Self {
        Self {
            newest: loaded.snapshot_index(),
            bytes: loaded.snapshot.as_ref().map_or(0, |it| it.data.len()),
            position: 0,
            rotation,
            writing: None,
        }
    }

    /// Records that a snapshot from the leader has replaced the whole state.
    pub(super) fn restored(&mut self, index: u64) {
        self.newest = index;
        (self.bytes, self.position) = (0, 0);
    }
}

impl Core {
    /// Returns the index of the newest snapshot, 0 without one.
    pub fn newest_snapshot(&self) -> u64 {
        self.snapshots.newest
    }

    /// Returns the size in bytes of the newest snapshot that this member has taken.
    pub(crate) fn snapshot_bytes(&self) -> usize {
        self.snapshots.bytes
    }

    /// Returns the parts of a new snapshot if one is due or a peer needs one. The driver writes it beside
    /// the log, and then calls [`Self::snapshot_written`].
    pub fn start_snapshot(&mut self) -> Option<(SnapshotHeader, skep_store::Snapshot)> {
        let applied = self.replica.applied();
        let rotation = self.snapshots.rotation.as_ref();
        let completes_rotation = || rotation.is_some_and(|it| it.wants_snapshot(applied));
        if self.snapshots.writing.is_some()
            || !(self.replica.wants_snapshot() || self.is_snapshot_due() || completes_rotation())
        {
            return None;
        }
        let store = self.store.snapshot();
        let header = self.replica.snapshot_header()?;
        if header.index() != store.index() {
            return None;
        }
        self.snapshots.writing = Some(self.replica.log_position(applied));
        Some((header, store))
    }

    /// Offers a written snapshot to the peers that need it. Returns the job that makes it the log's
    /// current snapshot, or `None` if no job is necessary. Also returns `None` if the queue of the disk
    /// is full (`has_room` is false). The next snapshot then follows soon.
    pub fn snapshot_written(
        &mut self,
        own: OwnSnapshot,
        snapshot: WrittenSnapshot,
        has_room: bool,
    ) -> Option<LogJob> {
        let position = self.snapshots.writing.take();
        let index = snapshot.index();
        let bytes = own.bytes() as usize;
        if self.replica.wants_snapshot() {
            self.replica.offer(own);
        }
        let rotation = self.snapshots.rotation.as_ref();
        // Entries under an old key must leave the disk. They stay in memory.
        let under_old_key = rotation.and_then(|rotation| rotation.must_drop(index));
        let newest = self.snapshots.newest;
        // A snapshot from the leader may have arrived in the meantime.
        if index < newest || (index == newest && under_old_key.is_none()) {
            return None;
        }
        if !has_room {
            if let Some(rotation) = rotation {
                rotation.discarded();
            }
            return None;
        }
        let retained = self.retained_entries();
        let unneeded = index
            .saturating_sub(retained)
            .max(self.replica.log_start_within(index, room_for(retained)));
        self.replica.compact(unneeded);
        self.snapshots.newest = index;
        self.snapshots.bytes = bytes;
        self.snapshots.position = position.unwrap_or(self.snapshots.position);
        Some(LogJob::Save {
            snapshot,
            compact: unneeded.max(under_old_key.unwrap_or(0)),
        })
    }

    /// Keeps only as many applied entries in memory as a snapshot could leave there.
    pub(super) fn trim_log(&mut self) {
        let entries = self.retained_entries().max(DEFAULT_RETAINED);
        self.replica.trim_log(room_for(entries));
    }

    fn retained_entries(&self) -> u64 {
        let config = self.raft_config();
        config.map_or(DEFAULT_RETAINED, |config| {
            config.log_entries_for_slow_followers
        })
    }

    fn is_snapshot_due(&self) -> bool {
        let entries = self.replica.applied().saturating_sub(self.snapshots.newest);
        let end = self.replica.log_position(self.replica.last_index());
        let log_bytes = end.saturating_sub(self.snapshots.position);
        let config = self.raft_config();
        let interval = config.map_or(DEFAULT_INTERVAL, |it| it.snapshot_interval);
        is_due(entries, log_bytes, interval, self.snapshots.bytes)
    }

    /// Returns the Raft settings in the cluster object.
    pub(crate) fn raft_config(&self) -> Option<v1::RaftConfig> {
        let store = self.store.snapshot();
        let cluster = store.all::<v1::Cluster>().next();
        cluster.and_then(|cluster| cluster.spec().raft)
    }
}

/// Returns the memory in bytes that this number of entries for slow followers may take.
fn room_for(entries: u64) -> usize {
    (entries as usize).saturating_mul(RETAINED_ENTRY_BYTES)
}

/// Whether a snapshot is due after `entries` entries of `log_bytes` bytes, if the last snapshot has
/// `snapshot_bytes` bytes.
///
/// Between two large snapshots, the log must grow by the size of a snapshot. So snapshots at most
/// double the written bytes. The exception is a log of `MAX_LOG_BYTES`: it causes a snapshot even if it
/// has few entries.
fn is_due(entries: u64, log_bytes: usize, interval: u64, snapshot_bytes: usize) -> bool {
    let needed = match snapshot_bytes {
        ..SMALL_BYTES => 0,
        _ => snapshot_bytes.min(MAX_LOG_BYTES),
    };
    interval > 0 && (log_bytes >= MAX_LOG_BYTES || entries >= interval && log_bytes >= needed)
}
