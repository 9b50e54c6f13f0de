//! A log that is stored in segments: files that are written sequentially.
//!
//! Each append writes one record ([`record`]) and makes it durable with one fdatasync. Segment files
//! are preallocated and zero-filled before use, if there is enough time. An append then changes no
//! file-system metadata, and its fdatasync writes only the new data. Segments that are not needed any
//! more are reused.
//!
//! Every record contains the whole state of the log except the entries. The first record of a segment
//! also contains the member. So older segments can be removed. The number and size of the newest segment
//! are recorded before it is used ([`newest`]).

mod newest;
mod read;
mod record;
mod spare;

use std::{
    collections::VecDeque,
    fs::{self, File},
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;

use self::{newest::Newest, read::Recovered, record::Meta, spare::Spare};
use super::{
    Batch, Loaded, LogStore, SnapshotWriter, WrittenSnapshot, dir::LogDir, head::Head,
    snapshot_dir::SnapshotDir,
};
use crate::{
    Error, LocalMember,
    codec::{Entry, HardState},
};

/// The size of a log's first segment in bytes.
const FIRST_BYTES: u64 = 512 * 1024;
/// The largest size of a segment in bytes. If no old segment can be reused, the next one is twice as large
/// as the last one, up to this size.
const MAX_BYTES: u64 = 16 * 1024 * 1024;
/// The number of old segments that are kept for reuse. Further ones are removed.
const MAX_FREE: usize = 4;

/// A log in a directory of its own.
#[derive(Debug)]
pub(super) struct SegmentLog {
    /// The segments, oldest first. Records are written to the last one.
    segments: VecDeque<Segment>,
    /// The file of the last segment.
    file: File,
    /// The size of the file.
    size: u64,
    /// The position of the next record in the file.
    at: u64,
    /// The number of the next record. It only grows. Otherwise the remains in a reused segment could look
    /// like later records.
    number: u64,
    /// The file for the next segment.
    spare: Spare,
    /// The last segment, as it is recorded on disk.
    newest: Newest,
    member: Option<LocalMember>,
    hard_state: HardState,
    /// The index of the last entry, or of the snapshot.
    last: u64,
    /// Entries before this index were dropped.
    first: u64,
    snapshots: SnapshotDir,
    /// The index of the newest snapshot, 0 without one.
    snapshot_index: u64,
    /// This field is dropped last, because it contains the lock. The next owner of the lock then finds all
    /// files closed.
    dir: LogDir,
}

/// Reads the body of a record.
pub(crate) fn decode_record(body: Bytes) -> Result<Vec<Entry>, Error> {
    record::decode_body(body).map(|(_, entries)| entries)
}

/// A file of records.
#[derive(Clone, Debug)]
struct Segment {
    /// The number of the first record.
    number: u64,
    /// The highest index of an entry in it that is not replaced.
    last: u64,
}

const PREFIX: &str = "segment-";

/// Returns the path of the segment that begins with record `number`.
fn path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{PREFIX}{number:020}"))
}

/// Makes the last record durable. It was read successfully, but perhaps only from the page cache: the last
/// process may have been killed before its sync, or the sync may have failed. So this writes the record
/// again before it syncs.
fn make_durable(file: &File, at: u64, size: u64) -> std::io::Result<()> {
    let mut record = vec![0; size as usize];
    file.read_exact_at(&mut record, at)?;
    file.write_all_at(&record, at)?;
    file.sync_data()
}

/// Returns the numbers of all segments in a directory, in order.
pub(super) fn numbers(dir: &Path) -> std::io::Result<Vec<u64>> {
    let mut numbers = Vec::new();
    for file in fs::read_dir(dir)? {
        let name = file?.file_name();
        let number = name.to_str().and_then(|name| name.strip_prefix(PREFIX));
        numbers.extend(number.and_then(|number| number.parse::<u64>().ok()));
    }
    numbers.sort_unstable();
    Ok(numbers)
}

impl SegmentLog {
    /// Opens the log in a directory of this kind.
    ///
    /// # Errors
    /// [`Error::Damaged`] if durable data is missing.
    pub(super) fn open(dir: LogDir) -> Result<Self, Error> {
        let found = Recovered::read(&dir)?;
        let snapshots = SnapshotDir::new(dir.path.clone(), dir.lock.clone());
        if found.number == 0 && snapshots.has_any()? {
            // A log exists before its first snapshot.
            return Err(dir.damaged(1));
        }
        let open = Error::log("open");
        let (file, segments) = if found.segments.is_empty() {
            let file = spare::make(&path(&dir.path, 0), FIRST_BYTES).map_err(open)?;
            let first = Segment { number: 0, last: 0 };
            (file, VecDeque::from([first]))
        } else {
            let last = found.segments.back().map_or(0, |last| last.number);
            let mut options = File::options();
            let file = options.read(true).write(true).open(path(&dir.path, last));
            (file.map_err(open)?, found.segments)
        };
        make_durable(&file, found.at - found.last_size, found.last_size)
            .map_err(Error::log("sync"))?;
        let size = file.metadata().map_err(Error::log("open"))?.len();
        let newest = Newest {
            number: segments.back().map_or(0, |last| last.number),
            size,
        };
        Newest::read(&dir.path)
            .and_then(|old| newest.replace(old, &dir.path))
            .map_err(Error::log("record the newest segment"))?;
        dir.sync()?;
        let mut opened = Self {
            segments,
            size,
            newest,
            file,
            at: found.at,
            number: found.number,
            spare: Spare::new(&dir.path),
            member: found.meta.member,
            hard_state: HardState::default(),
            last: 0,
            first: found.meta.first,
            snapshots,
            snapshot_index: found.meta.snapshot,
            dir,
        };
        let newest = opened.load()?.snapshot.is_some();
        let newest = newest.then_some(opened.snapshot_index);
        // Other snapshots are removed only now, because the log is complete.
        opened.snapshots.remove_all_but(newest)?;
        opened.remove_leftovers()?;
        if opened.at == 0 && opened.segments.len() > 1 {
            // A crash happened when this segment was new. It needs a record before older ones can be
            // removed.
            opened.write(Meta::default(), &[])?;
        }
        Ok(opened)
    }

    /// Removes the spare file, and old segments whose removal was not durable before a crash.
    fn remove_leftovers(&self) -> Result<(), Error> {
        self.spare.remove_leftover().map_err(Error::log("drop"))?;
        for number in numbers(&self.dir.path).map_err(Error::log("read"))? {
            let is_used = |segment: &Segment| segment.number == number;
            if !self.segments.iter().any(is_used) {
                fs::remove_file(path(&self.dir.path, number)).map_err(Error::log("drop"))?;
            }
        }
        Ok(())
    }

    /// Writes a record. Only the fields `cleared` and `member` of `meta` are used. The others come from the
    /// state of the log.
    fn write(&mut self, meta: Meta, entries: &[Entry]) -> Result<(), Error> {
        let mut record = self.record(&meta, entries)?;
        if self.at > 0 && self.at + record.len() as u64 > self.size {
            self.begin_segment()?;
            record = self.record(&meta, entries)?;
        }
        self.file
            .write_all_at(&record, self.at)
            .map_err(Error::log("write"))?;
        self.file.sync_data().map_err(Error::log("sync"))?;
        self.number += 1;
        self.at += record.len() as u64;
        if self.at > self.size {
            // A record that is larger than a segment has extended the file. The sync has made that durable.
            self.size = self.at;
            self.record_newest()?;
        }
        if let (Some(segment), Some(last)) = (self.segments.back_mut(), entries.last()) {
            segment.last = segment.last.max(last.index);
        }
        // The spare is also the reserve with which a manager can stop the task that has filled its disk.
        if self.free() == 0 {
            self.spare.begin(self.next_size());
        }
        Ok(())
    }

    fn record(&self, meta: &Meta, entries: &[Entry]) -> Result<Vec<u8>, Error> {
        let begins = (self.at == 0).then(|| self.member.clone()).flatten();
        let meta = Meta {
            term: self.hard_state.term,
            vote: self.hard_state.vote,
            snapshot: self.snapshot_index,
            first: self.first,
            last: self.last,
            cleared: meta.cleared,
            member: meta.member.clone().or(begins),
        };
        let head = Head {
            id: self.dir.format.id,
            number: self.number,
            commit: self.hard_state.commit,
        };
        record::encode(head, &meta, entries)
    }

    fn next_size(&self) -> u64 {
        (self.size * 2).clamp(FIRST_BYTES, MAX_BYTES)
    }

    /// Returns how many of the oldest segments are not needed any more.
    fn free(&self) -> usize {
        let is_free = |segment: &&Segment| segment.last < self.first;
        let free = self.segments.iter().take_while(is_free).count();
        // The last segment is in use.
        free.min(self.segments.len() - 1)
    }

    /// Records the number and size of the last segment. This is durable once the directory is synced.
    fn record_newest(&mut self) -> Result<(), Error> {
        let newest = Newest {
            number: self.segments.back().map_or(0, |last| last.number),
            size: self.size,
        };
        newest
            .replace(Some(self.newest), &self.dir.path)
            .map_err(Error::log("record the newest segment"))?;
        self.newest = newest;
        Ok(())
    }

    /// Continues in a new segment.
    fn begin_segment(&mut self) -> Result<(), Error> {
        let begin = "begin segment";
        let number = self.number;
        let new = path(&self.dir.path, number);
        let old = (self.free() > 0).then(|| self.segments.pop_front());
        let file = match old.flatten() {
            Some(old) => spare::rename(&path(&self.dir.path, old.number), &new),
            None => self.spare.take(&new, self.next_size()),
        };
        self.file = file.map_err(Error::log(begin))?;
        self.size = self.file.metadata().map_err(Error::log(begin))?.len();
        self.at = 0;
        self.segments.push_back(Segment { number, last: 0 });
        self.record_newest()?;
        self.dir.sync()
    }
}

impl LogStore for SegmentLog {
    fn member(&self) -> Result<Option<LocalMember>, Error> {
        Ok(self.member.clone())
    }

    fn load(&mut self) -> Result<Loaded, Error> {
        let found = Recovered::read(&self.dir)?;
        let mut loaded = Loaded {
            member: found.meta.member,
            hard_state: HardState {
                term: found.meta.term,
                vote: found.meta.vote,
                commit: found.commit,
                ..HardState::default()
            },
            entries: found.entries,
            snapshot: None,
        };
        if found.meta.snapshot > 0 {
            loaded.snapshot = Some(self.snapshots.read(found.meta.snapshot)?);
        }
        let first = self.first.max(found.meta.first);
        let dropped = loaded.entries.partition_point(|entry| entry.index < first);
        loaded.entries.drain(..dropped);
        let check = match loaded.last_index() {
            last if last < found.meta.last => Err(Error::Hole(last + 1)),
            _ => loaded.check(),
        };
        check.map_err(|error| match error {
            // If a segment is missing, `found.lost` is a more exact index of the first lost entry.
            Error::Hole(index) => self.dir.damaged(index.max(found.lost.unwrap_or(0))),
            error => error,
        })?;
        self.last = loaded.last_index();
        self.hard_state = loaded.hard_state.clone();
        Ok(loaded)
    }

    fn set_member(&mut self, member: &LocalMember) -> Result<(), Error> {
        self.member = Some(member.clone());
        let meta = Meta {
            member: self.member.clone(),
            ..Meta::default()
        };
        self.write(meta, &[])
    }

    fn append(&mut self, batch: &Batch) -> Result<(), Error> {
        batch.check(self.last)?;
        let snapshot = batch.stored_snapshot();
        if let Some(snapshot) = &snapshot {
            self.snapshots.write(snapshot)?;
            self.snapshot_index = snapshot.index();
            self.last = snapshot.index();
        }
        if let Some(hard_state) = &batch.hard_state {
            self.hard_state = hard_state.clone();
        }
        if let Some(last) = batch.entries.last() {
            self.last = last.index;
        }
        let meta = Meta {
            cleared: snapshot.is_some(),
            ..Meta::default()
        };
        self.write(meta, &batch.entries)?;
        let Some(snapshot) = snapshot else {
            return Ok(());
        };
        // Old segments can be reused only now, because the snapshot is durable.
        self.first = snapshot.index() + 1;
        for segment in &mut self.segments {
            segment.last = 0;
        }
        if let Some(segment) = self.segments.back_mut() {
            segment.last = self.last;
        }
        self.snapshots.remove_before(snapshot.index())
    }

    fn snapshot_writer(&self) -> Arc<dyn SnapshotWriter> {
        Arc::new(self.snapshots.clone())
    }

    fn save_snapshot(&mut self, snapshot: &WrittenSnapshot) -> Result<(), Error> {
        self.snapshot_index = snapshot.index();
        self.write(Meta::default(), &[])?;
        self.snapshots.remove_before(snapshot.index())
    }

    /// Drops all entries up to `index`. The next record makes that durable. Also removes at most one
    /// segment.
    fn compact(&mut self, index: u64) -> Result<bool, Error> {
        self.first = self.first.max(index.min(self.snapshot_index) + 1);
        if self.free() > MAX_FREE
            && let Some(old) = self.segments.pop_front()
        {
            let old = path(&self.dir.path, old.number);
            fs::remove_file(old).map_err(Error::log("drop"))?;
        }
        Ok(self.free() <= MAX_FREE)
    }
}

#[cfg(test)]
mod tests;
