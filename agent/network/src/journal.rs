//! The table on disk: a sequence of length-delimited `TableChanges`, of which the first is complete.
//!
//! The file is not synced. A power cut can lose its end, but it also ends all containers of the node.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::Duration,
};

use parking_lot::{Condvar, Mutex};
use prost::Message as _;
use skep_proto::skep::TableChanges;

use crate::{
    files,
    table::{Changed, Table},
};

/// The changes may have this many bytes more than the complete table. Then the file is written again.
const SLACK: usize = 1 << 16;

/// The time for which a change of the network waits for its write. Load balancing must go on while the disk stalls.
const TIMEOUT: Duration = Duration::from_millis(500);

pub(crate) struct Journal {
    path: PathBuf,
    /// The bytes that may still be appended. It is 0 if the end of the file may be damaged.
    room: usize,
    writer: Arc<(Mutex<Writer>, Condvar)>,
}

/// The state of the thread that writes to the file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Writer {
    #[default]
    Done,
    Failed,
    Busy,
    /// It is still busy, and the file lacks later changes.
    Overtaken,
}

/// The bytes for the file.
enum Content {
    Changes(Vec<u8>),
    Table(Vec<u8>),
}

impl Journal {
    /// Returns the journal and its table, as far as it can be read.
    pub(crate) fn open(path: PathBuf) -> (Self, Table) {
        let bytes = fs::read(&path).unwrap_or_default();
        let (mut rest, mut table) = (&bytes[..], Table::default());
        while let Ok(changes) = TableChanges::decode_length_delimited(&mut rest) {
            table.apply(changes, &mut Changed::default());
        }
        let writer = Arc::default();
        (
            Self {
                path,
                room: 0,
                writer,
            },
            table,
        )
    }

    /// Stores the changes that have led to `table`.
    pub(crate) fn append(&mut self, changes: &TableChanges, table: &Table) {
        let shared = Arc::clone(&self.writer);
        let mut writer = shared.0.lock();
        match *writer {
            Writer::Done => {}
            Writer::Failed => self.room = 0,
            Writer::Busy | Writer::Overtaken => return *writer = Writer::Overtaken,
        }
        let (path, content) = (self.path.clone(), self.content(changes, table));
        let own = Arc::clone(&shared);
        let spawned = thread::Builder::new().spawn(move || {
            let written = content.write(&path);
            let mut writer = own.0.lock();
            if written.is_ok() && *writer == Writer::Busy {
                *writer = Writer::Done;
            } else {
                drop(writer);
                discard(&path, written.err());
                *own.0.lock() = Writer::Failed;
            }
            own.1.notify_all();
        });
        if let Err(error) = spawned {
            *writer = Writer::Failed;
            return discard(&self.path, Some(error));
        }
        *writer = Writer::Busy;
        shared
            .1
            .wait_while_for(&mut writer, |writer| *writer == Writer::Busy, TIMEOUT);
    }

    fn content(&mut self, changes: &TableChanges, table: &Table) -> Content {
        let bytes = changes.encode_length_delimited_to_vec();
        if let Some(room) = self.room.checked_sub(bytes.len()) {
            self.room = room;
            return Content::Changes(bytes);
        }
        let bytes = table.whole().encode_length_delimited_to_vec();
        self.room = bytes.len() + SLACK;
        Content::Table(bytes)
    }
}

impl Content {
    fn write(&self, path: &Path) -> io::Result<()> {
        match self {
            Self::Changes(bytes) => File::options().append(true).open(path)?.write_all(bytes),
            Self::Table(bytes) => files::replace(path, bytes),
        }
    }
}

/// Without a table, the next start leaves the kernel as it is. An old table would undo changes.
fn discard(path: &Path, error: Option<io::Error>) {
    let error = error.unwrap_or_else(|| io::ErrorKind::TimedOut.into());
    tracing::warn!(%error, "cannot store the table of endpoints");
    let _ = fs::remove_file(path);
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

    #[test]
    fn a_stalled_write_holds_up_no_change_and_leaves_no_old_table() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("table");
        let (mut journal, mut table) = Journal::open(path.clone());
        let mut append = |journal: &mut Journal, changes: TableChanges| {
            table.apply(changes.clone(), &mut Changed::default());
            journal.append(&changes, &table);
        };
        append(&mut journal, sample([]));
        // Opening a FIFO blocks until it has a reader.
        fs::remove_file(&path).unwrap();
        rustix::fs::mkfifoat(rustix::fs::CWD, &path, rustix::fs::Mode::RWXU).unwrap();
        append(&mut journal, change(task(1, true)));
        append(&mut journal, change(task(2, true)));

        fs::read(&path).unwrap();
        let (writer, changed) = &*Arc::clone(&journal.writer);
        changed.wait_while(&mut writer.lock(), |writer| *writer != Writer::Failed);
        assert!(!path.exists());
        append(&mut journal, change(task(3, true)));
        assert_eq!(
            Journal::open(path).1.networks["n"].serving("web").count(),
            3
        );
    }
}
