//! Reading all segments of a log at the start. This distinguishes an interrupted append from damage.

use std::{collections::VecDeque, fs::File, io::BufReader};

use super::{
    Segment,
    newest::Newest,
    numbers, path,
    record::{self, Meta},
};
use crate::{
    Error,
    codec::Entry,
    log::{dir::LogDir, entries, head::Head},
};

/// The content of all segments.
#[derive(Debug, Default)]
pub(super) struct Recovered {
    pub(super) segments: VecDeque<Segment>,
    /// The number of the next record.
    pub(super) number: u64,
    /// The position of the next record in the last segment.
    pub(super) at: u64,
    /// The size of the last record, 0 if the last segment has none.
    pub(super) last_size: u64,
    /// The state in the last record, with the member.
    pub(super) meta: Meta,
    pub(super) commit: u64,
    /// The entries that no later record replaces.
    pub(super) entries: Vec<Entry>,
    /// The index of the first missing entry, if a segment is missing before the last ones.
    pub(super) lost: Option<u64>,
}

impl Recovered {
    /// Reads the segments in a log's directory.
    ///
    /// A record is written only when the previous one is durable. So an incomplete record at the end comes
    /// from an interrupted append, which was never acknowledged. But if there is a later record, the
    /// incomplete one is damaged.
    ///
    /// # Errors
    /// [`Error::Damaged`] if the newest segment is missing or too short, or if there are records after a
    /// missing or incomplete one.
    pub(super) fn read(dir: &LogDir) -> Result<Self, Error> {
        let mut found = Self::default();
        for number in numbers(&dir.path).map_err(Error::log("read"))? {
            if number != found.number {
                // Records are missing before this segment. This is harmless if a crash has undone the
                // removal of some older segments. If the missing records are still needed, `load`
                // detects the loss.
                let covered = found.meta.snapshot;
                let before = found.lost.filter(|lost| *lost > covered);
                let here = (!found.segments.is_empty()).then(|| found.next_entry());
                found = Self {
                    number,
                    lost: before.or(here),
                    ..Self::default()
                };
            }
            found.read_segment(dir, number)?;
        }
        found.check_newest(dir)?;
        let Some(last) = found.segments.back() else {
            return Ok(found);
        };
        let later = Head::highest(&path(&dir.path, last.number), found.at, dir.format.id)
            .map_err(Error::log("read"))?;
        // An empty segment is normal after another one, or if it is the very first.
        let is_empty = found.at == 0 && found.segments.len() == 1 && found.number > 0;
        if is_empty || later > Some(found.number) {
            return Err(dir.damaged(found.lost.unwrap_or_else(|| found.next_entry())));
        }
        Ok(found)
    }

    /// Checks that the segment which was recorded as the newest one is complete.
    fn check_newest(&self, dir: &LogDir) -> Result<(), Error> {
        let read = "read";
        let Some(newest) = Newest::read(&dir.path).map_err(Error::log(read))? else {
            return Ok(());
        };
        // A newer segment exists if a crash happened after it was created but before it was recorded.
        // An older version of this program also creates segments without recording them.
        let is_outdated = self
            .segments
            .back()
            .is_some_and(|last| last.number > newest.number);
        if is_outdated {
            return Ok(());
        }
        match newest.loss(&dir.path).map_err(Error::log(read))? {
            None => Ok(()),
            Some(loss) => {
                let index = self.lost.unwrap_or_else(|| self.next_entry());
                Err(Error::damaged(&dir.path, index, loss))
            }
        }
    }

    fn read_segment(&mut self, dir: &LogDir, number: u64) -> Result<(), Error> {
        let read = "read";
        let file = File::open(path(&dir.path, number)).map_err(Error::log(read))?;
        let size = file.metadata().map_err(Error::log(read))?.len();
        let mut file = BufReader::with_capacity(64 * 1024, file);
        (self.at, self.last_size) = (0, 0);
        self.segments.push_back(Segment { number, last: 0 });
        while let Some(record) =
            record::read(&mut file, size - self.at, dir.format.id, self.number)?
        {
            self.at += record.size;
            self.last_size = record.size;
            self.number += 1;
            self.commit = record.commit;
            let member = record.meta.member.clone().or(self.meta.member.take());
            self.meta = Meta {
                member,
                ..record.meta
            };
            if self.meta.cleared {
                self.entries.clear();
                for segment in &mut self.segments {
                    segment.last = 0;
                }
            }
            if let (Some(segment), Some(last)) = (self.segments.back_mut(), record.entries.last()) {
                segment.last = segment.last.max(last.index);
            }
            entries::extend(&mut self.entries, record.entries);
        }
        Ok(())
    }

    /// Returns the index after the last entry.
    fn next_entry(&self) -> u64 {
        let last = self.entries.last().map_or(0, |entry| entry.index);
        last.max(self.meta.snapshot) + 1
    }
}
