//! A log in a sled database.
//!
//! One tree has everything that must change together: entries, hard state, identity, and the index
//! of the current snapshot. One atomic batch can update all of it. Snapshots are files beside the
//! database.
//!
//! The `flush` of sled does not survive a power cut, because it leaves the data in the cache of the
//! disk. So every flush is followed by an fdatasync of the database file. When that file is created,
//! the directories are synced too.
//!
//! sled takes a file that was cut short for a shorter log. So the file `durable` has the header of the next
//! record. It is written after each sync and not synced itself: an old or damaged one only proves less.
//!
//! An append writes as few keys as possible, because sled spends most of its time on them. The
//! commit index is stored with the entries, and the term and vote are written only when they
//! change.

mod records;
mod writes;

use std::{
    fs::File,
    os::unix::fs::FileExt as _,
    panic::{AssertUnwindSafe, catch_unwind},
    path::Path,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use bytes::Bytes;
use prost::Message as _;

use self::{
    records::{Records, Recovered},
    writes::Writes,
};
use super::{
    Batch, Loaded, LogStore, SnapshotWriter, WrittenSnapshot, dir::LogDir, head::Head,
    snapshot_dir::SnapshotDir,
};
use crate::{
    Error, LocalMember,
    codec::{self, Entry, HardState},
};

/// The size of sled's page cache in bytes. It is small, because the log is only read at start.
const CACHE_BYTES: u64 = 32 * 1024 * 1024;
/// The time that a database, just dropped in this process, may take to release its file.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

const MEMBER: &[u8] = b"m";
const HARD_STATE: &[u8] = b"h";
const SNAPSHOT: &[u8] = b"s";

/// Decodes the entries of a record.
pub(crate) fn decode_record(bytes: Bytes) -> Result<Vec<Entry>, Error> {
    records::decode(bytes).map(|(_, entries)| entries)
}

/// A log in a sled database.
#[derive(Debug)]
pub(super) struct SledLog {
    db: sled::Db,
    log: sled::Tree,
    /// The database file, opened a second time to sync it.
    file: File,
    /// The file `durable`.
    durable: File,
    /// The highest number of a record's first piece that was found in the two files before sled opened
    /// the database.
    seen: Option<u64>,
    records: Records,
    /// The index of the last entry, or of the snapshot.
    last: u64,
    /// The stored term and vote, and the newest commit index.
    hard_state: HardState,
    snapshots: SnapshotDir,
    /// The index of the current snapshot, 0 without one.
    snapshot_index: u64,
    /// The last field, so that the lock is released after everything else is closed.
    dir: LogDir,
}

impl SledLog {
    /// Opens the log in `dir`.
    ///
    /// # Errors
    /// [`Error::Damaged`] if durable data is missing.
    pub(super) fn open(mut dir: LogDir) -> Result<Self, Error> {
        let path = dir.path.join("db");
        let seen = Head::highest(&path, 0, dir.format.id).map_err(Error::log("read"))?;
        let snapshots = SnapshotDir::new(dir.path.clone(), dir.lock.clone());
        // A log has records before its first snapshot. sled would begin a new one, whose start removes the snapshots.
        if seen.is_none() && snapshots.has_any()? {
            return Err(Error::damaged(&dir.path, 1, "its file `db` has no records"));
        }
        let durable = dir.path.join("durable");
        let next = Head::highest(&durable, 0, dir.format.id).map_err(Error::log("read"))?;
        let seen = dir.format.note(seen.max(next))?;
        let mut options = File::options();
        let durable = options.write(true).create(true).open(durable);
        let durable = durable.map_err(Error::log("open"))?;
        let (db, log) = open_db(&dir.path)?;
        let file = File::open(path).map_err(Error::log("open"))?;
        let mut opened = Self {
            db,
            log,
            file,
            durable,
            seen,
            records: Records::default(),
            last: 0,
            hard_state: HardState::default(),
            snapshots,
            snapshot_index: 0,
            dir,
        };
        opened.sync()?;
        opened.dir.sync()?;
        let newest = opened.load()?.snapshot.is_some();
        let newest = newest.then_some(opened.snapshot_index);
        opened.snapshots.remove_all_but(newest)?;
        Ok(opened)
    }

    /// Makes everything written so far durable.
    fn sync(&self) -> Result<(), Error> {
        self.db.flush().map_err(Error::log("flush"))?;
        self.file.sync_data().map_err(Error::log("sync"))
    }

    /// Writes a batch durably. Every durable write contains a record, even if it has no entries.
    /// Without a record, the loss of the write could not be detected.
    fn write(&mut self, entries: &[Entry], mut writes: Writes) -> Result<(), Error> {
        let (commit, id) = (self.hard_state.commit, self.dir.format.id);
        self.records.append(entries, commit, id, &mut writes)?;
        writes.apply(&self.log)?;
        self.sync()?;
        let number = self.records.next_piece();
        let next = Head { id, number, commit }.to_bytes();
        let written = self.durable.write_all_at(&next, 0);
        written.map_err(Error::log("write"))
    }

    fn read(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        let value = self.log.get(key).map_err(Error::log("read"))?;
        Ok(value.map(|value| Bytes::copy_from_slice(&value)))
    }

    /// Reads everything except the snapshot, and checks whether records are missing.
    fn load_records(&mut self) -> Result<Loaded, Error> {
        let mut loaded = Loaded {
            member: self.member()?,
            ..Loaded::default()
        };
        if let Some(hard_state) = self.read(HARD_STATE)? {
            loaded.hard_state = codec::decode(&hard_state)?;
        }
        let Recovered {
            records,
            entries,
            commit,
        } = Records::load(&self.log, self.dir.format.id)?;
        loaded.entries = entries;
        loaded.hard_state.commit = loaded.hard_state.commit.max(commit);
        if let Some(pointer) = self.read(SNAPSHOT)? {
            let Some(index) = pointer
                .first_chunk()
                .filter(|index| index.len() == pointer.len())
            else {
                return Err(Error::malformed("pointer to a snapshot", "it is cut off"));
            };
            self.snapshot_index = u64::from_be_bytes(*index);
        }
        // A header at `next_piece` may come from an interrupted append, which was never
        // acknowledged. A header after that cannot: its append started only when the previous one
        // was durable.
        if self.seen > Some(records.next_piece()) {
            let last = loaded.entries.last().map_or(0, |entry| entry.index);
            return Err(Error::Hole(last.max(self.snapshot_index) + 1));
        }
        self.records = records;
        Ok(loaded)
    }

    /// Records the index of the new current snapshot and removes older ones.
    fn settle(&mut self, index: u64) -> Result<(), Error> {
        self.snapshot_index = index;
        self.snapshots.remove_before(index)
    }
}

impl LogStore for SledLog {
    fn member(&self) -> Result<Option<LocalMember>, Error> {
        let member = self.read(MEMBER)?.map(LocalMember::decode).transpose();
        member.map_err(|error| Error::malformed("identity", error))
    }

    fn load(&mut self) -> Result<Loaded, Error> {
        let load = AssertUnwindSafe(|| {
            let mut loaded = self.load_records()?;
            if self.snapshot_index > 0 {
                loaded.snapshot = Some(self.snapshots.read(self.snapshot_index)?);
            }
            loaded.check()?;
            Ok(loaded)
        });
        // sled panics on some kinds of damage.
        let loaded = match catch_unwind(load) {
            Ok(Err(Error::Hole(index))) => {
                let reason = "its file `db` has lost it, as later entries, the commit index or the file `durable` show";
                Err(Error::damaged(&self.dir.path, index, reason))
            }
            Ok(loaded) => loaded,
            Err(_) => Err(Error::damaged(
                &self.dir.path,
                1,
                "sled cannot read its file",
            )),
        }?;
        self.last = loaded.last_index();
        self.hard_state = loaded.hard_state.clone();
        Ok(loaded)
    }

    fn set_member(&mut self, member: &LocalMember) -> Result<(), Error> {
        let mut writes = Writes::default();
        writes.insert(MEMBER, member.encode_to_vec());
        self.write(&[], writes)
    }

    fn append(&mut self, batch: &Batch) -> Result<(), Error> {
        batch.check(self.last)?;
        let mut writes = Writes::default();
        if let Some(snapshot) = batch.stored_snapshot() {
            self.snapshots.write(&snapshot)?;
            let index = snapshot.index();
            writes.insert(SNAPSHOT, index.to_be_bytes().to_vec());
            self.records.clear(&mut writes);
            self.last = index;
        }
        if let Some(new) = &batch.hard_state {
            let old = &self.hard_state;
            let same = (new.term, new.vote) == (old.term, old.vote);
            // A record with entries already contains the commit index. If only that index has changed,
            // the hard state needs no separate write.
            if !same || batch.snapshot.is_some() || batch.entries.is_empty() {
                writes.insert(HARD_STATE, codec::encode(new)?);
            }
            self.hard_state = new.clone();
        }
        if let Some(last) = batch.entries.last() {
            self.last = last.index;
        }
        self.write(&batch.entries, writes)?;
        match &batch.snapshot {
            Some(snapshot) => self.settle(snapshot.get_metadata().index),
            None => Ok(()),
        }
    }

    fn snapshot_writer(&self) -> Arc<dyn SnapshotWriter> {
        Arc::new(self.snapshots.clone())
    }

    fn save_snapshot(&mut self, snapshot: &WrittenSnapshot) -> Result<(), Error> {
        let mut writes = Writes::default();
        writes.insert(SNAPSHOT, snapshot.index.to_be_bytes().to_vec());
        self.write(&[], writes)?;
        self.settle(snapshot.index)
    }

    fn compact(&mut self, index: u64) -> Result<bool, Error> {
        let mut writes = Writes::default();
        let index = index.min(self.snapshot_index);
        let done = self.records.drop_up_to(index, &mut writes);
        // The next append makes this durable.
        writes.apply(&self.log)?;
        Ok(done)
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "this only waits while a manager starts"
)]
pub(super) fn open_db(dir: &Path) -> Result<(sled::Db, sled::Tree), Error> {
    let config = sled::Config::new()
        .path(dir)
        .cache_capacity(CACHE_BYTES)
        .flush_every_ms(None);
    let open = || {
        let db = config.open()?;
        let log = db.open_tree("log")?;
        Ok((db, log))
    };
    let started = Instant::now();
    loop {
        // sled panics on some kinds of damage.
        match catch_unwind(AssertUnwindSafe(open)) {
            Ok(Ok(opened)) => return Ok(opened),
            // This process holds the lock of the directory. So the file is still in use by a
            // database of this process that is being closed in the background.
            Ok(Err(sled::Error::Io(error)))
                if error.to_string().contains("could not acquire lock") =>
            {
                if started.elapsed() > RELEASE_TIMEOUT {
                    return Err(Error::Locked(dir.to_owned()));
                }
                thread::sleep(Duration::from_millis(10));
            }
            Ok(Err(sled::Error::Corruption { .. })) | Err(_) => {
                return Err(Error::damaged(
                    dir,
                    1,
                    "sled cannot read one of its files `db`, `conf` and `snap.*`",
                ));
            }
            Ok(Err(error)) => return Err(Error::log("open")(error)),
        }
    }
}
