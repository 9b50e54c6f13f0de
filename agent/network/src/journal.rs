//! The table on disk: a sequence of length-delimited `TableChanges`, of which the first is complete.
//!
//! The file is not synced. A power cut can lose its end, but it also ends all containers of the node.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    path::PathBuf,
};

use prost::Message as _;
use skep_proto::skep::TableChanges;

use crate::{
    files,
    table::{Changed, Table},
};

/// The changes may have this many bytes more than the complete table. Then the file is written again.
const SLACK: usize = 1 << 16;

pub(crate) struct Journal {
    path: PathBuf,
    /// The bytes that may still be appended. It is 0 if the end of the file may be damaged.
    room: usize,
}

impl Journal {
    /// Returns the journal and its table, as far as it can be read.
    pub(crate) fn open(path: PathBuf) -> (Self, Table) {
        let bytes = fs::read(&path).unwrap_or_default();
        let (mut rest, mut table) = (&bytes[..], Table::default());
        while let Ok(changes) = TableChanges::decode_length_delimited(&mut rest) {
            table.apply(changes, &mut Changed::default());
        }
        (Self { path, room: 0 }, table)
    }

    /// Stores the changes that have led to `table`.
    pub(crate) fn append(&mut self, changes: &TableChanges, table: &Table) {
        if let Err(error) = self.write(changes, table) {
            tracing::warn!(%error, "cannot store the table of endpoints");
            // Without a table, the next start leaves the kernel as it is. An old table would undo changes.
            let _ = fs::remove_file(&self.path);
            self.room = 0;
        }
    }

    fn write(&mut self, changes: &TableChanges, table: &Table) -> io::Result<()> {
        let bytes = changes.encode_length_delimited_to_vec();
        if let Some(room) = self.room.checked_sub(bytes.len()) {
            self.room = room;
            return File::options()
                .append(true)
                .open(&self.path)?
                .write_all(&bytes);
        }
        let bytes = table.whole().encode_length_delimited_to_vec();
        self.room = bytes.len() + SLACK;
        files::replace(&self.path, &bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::tests::{change, sample, task};

    #[test]
    fn the_file_stays_small_and_survives_a_torn_end() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("table");
        let write = |all: Vec<TableChanges>| {
            let (mut journal, mut table) = Journal::open(path.clone());
            for changes in all {
                table.apply(changes.clone(), &mut Changed::default());
                journal.append(&changes, &table);
            }
        };
        let serving = || {
            Journal::open(path.clone()).1.networks["n"]
                .serving("web")
                .count()
        };
        write(vec![sample([])]);
        write(
            (0..5000)
                .map(|round| change(task(1, round % 2 == 1)))
                .collect(),
        );
        assert_eq!(serving(), 1);
        let bytes = fs::read(&path).unwrap();
        assert!(bytes.len() < 2 * SLACK);

        fs::write(&path, &bytes[..bytes.len() - 3]).unwrap();
        assert_eq!(serving(), 0, "only the last change is lost");
        write(vec![change(task(2, true)), change(task(3, true))]);
        assert_eq!(serving(), 2);
    }
}
