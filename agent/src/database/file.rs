//! The file of a database, in the format of redb.
//!
//! After an I/O error, such as a full disk, redb refuses all further work. So this module opens the file again for
//! the next write.

use std::{
    collections::BTreeMap,
    fs::{self, OpenOptions},
    io,
    os::unix::fs::OpenOptionsExt as _,
    panic::{AssertUnwindSafe, catch_unwind},
    path::{Path, PathBuf},
    thread,
    time::{Duration, Instant},
};

use redb::{
    ReadableDatabase as _, ReadableTable as _, StorageBackend as _, TableDefinition,
    backends::{FileBackend, InMemoryBackend},
};

use super::Change;
use crate::disk;

/// The only table. If the meaning of its keys or values changes, it needs a new name.
const TABLE: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("tasks");
/// The size of redb's page cache in bytes. It is small, because the file is only read when it is opened.
const CACHE_BYTES: usize = 1 << 20;
/// How long to wait until another user closes the file. This can be an agent of the same process that was just
/// dropped. It can also be a child of a killed daemon between `fork` and `exec`.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// All keys and their values.
pub(crate) type Contents = BTreeMap<String, Vec<u8>>;

/// A database file.
#[derive(Debug)]
pub(crate) struct File {
    path: PathBuf,
    /// `None` after a failed write. The next write opens the file again.
    database: Option<redb::Database>,
}

impl File {
    /// Opens or creates a file and reads all of it.
    ///
    /// A damaged file is renamed to `NAME.damaged`, and a new one takes its place.
    ///
    /// # Errors
    /// When the file cannot be read or written, or another process has it open.
    pub(crate) fn open(path: &Path) -> io::Result<(Self, Contents)> {
        let (database, contents) = open_or_replace(path)?;
        let file = Self {
            path: path.to_owned(),
            database: Some(database),
        };
        Ok((file, contents))
    }

    /// Reads a copy of a file, because opening it would change it. A missing or damaged file has no entries.
    pub(crate) fn peek(path: &Path) -> io::Result<Contents> {
        let bytes = match fs::read(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Contents::new()),
            bytes => bytes?,
        };
        let copy = InMemoryBackend::new();
        copy.set_len(bytes.len() as u64)?;
        copy.write(0, &bytes)?;
        // No disk is involved any more, so each error is damage.
        let contents = unless_panicked(|| read(&redb::Builder::new().create_with_backend(copy)?));
        Ok(contents.unwrap_or_default())
    }

    /// Commits all changes or none. They are durable when this returns.
    pub(crate) fn commit<'a>(
        &mut self,
        changes: impl Iterator<Item = &'a Change>,
    ) -> io::Result<()> {
        let database = match self.database.take() {
            Some(database) => database,
            None => open_or_replace(&self.path)?.0,
        };
        let database = unless_panicked(|| {
            commit(&database, changes)?;
            Ok(database)
        })
        .map_err(into_io)?;
        self.database = Some(database);
        Ok(())
    }
}

fn commit<'a>(
    database: &redb::Database,
    changes: impl Iterator<Item = &'a Change>,
) -> Result<(), redb::Error> {
    let transaction = database.begin_write()?;
    {
        let mut table = transaction.open_table(TABLE)?;
        for (key, value) in changes {
            match value {
                Some(value) => table.insert(key.as_str(), value.as_slice())?,
                None => table.remove(key.as_str())?,
            };
        }
    }
    Ok(transaction.commit()?)
}

fn open_or_replace(path: &Path) -> io::Result<(redb::Database, Contents)> {
    let error = match open(path) {
        Err(error) if is_damage(&error) => error,
        opened => return opened.map_err(into_io),
    };
    let mut damaged = path.as_os_str().to_owned();
    damaged.push(".damaged");
    fs::rename(path, &damaged)?;
    tracing::error!(
        %error,
        moved_to = %Path::new(&damaged).display(),
        "the database of this node's tasks is damaged and was replaced by an empty one; \
         running tasks are taken over when a manager lists them"
    );
    open(path).map_err(into_io)
}

fn open(path: &Path) -> Result<(redb::Database, Contents), redb::Error> {
    let is_new = !path.exists();
    let database = unless_panicked(|| wait_for_release(path))?;
    if is_new && let Some(dir) = path.parent() {
        // Without this, the whole file could be lost in a power cut.
        disk::sync_dir(dir)?;
    }
    let contents = unless_panicked(|| read(&database))?;
    Ok((database, contents))
}

/// Opens the file. Waits up to [`RELEASE_TIMEOUT`] until another user has closed it.
#[expect(
    clippy::disallowed_methods,
    reason = "this only waits while the agent starts"
)]
fn wait_for_release(path: &Path) -> Result<redb::Database, redb::Error> {
    let started = Instant::now();
    loop {
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(path)?;
        let opened = redb::Builder::new()
            .set_cache_size(CACHE_BYTES)
            .create_with_backend(FileBackend::new(file));
        match opened {
            Err(redb::DatabaseError::DatabaseAlreadyOpen)
                if started.elapsed() < RELEASE_TIMEOUT =>
            {
                thread::sleep(Duration::from_millis(5));
            }
            opened => return Ok(opened?),
        }
    }
}

fn read(database: &redb::Database) -> Result<Contents, redb::Error> {
    let transaction = database.begin_read()?;
    let table = match transaction.open_table(TABLE) {
        Err(redb::TableError::TableDoesNotExist(_)) => return Ok(Contents::new()),
        table => table?,
    };
    let mut contents = Contents::new();
    for entry in table.iter()? {
        let (key, value) = entry?;
        contents.insert(key.value().to_owned(), value.value().to_owned());
    }
    Ok(contents)
}

/// Returns the result of `work`. redb panics on some damaged files; such a panic is returned as an error.
fn unless_panicked<T>(work: impl FnOnce() -> Result<T, redb::Error>) -> Result<T, redb::Error> {
    catch_unwind(AssertUnwindSafe(work))
        .unwrap_or_else(|_| Err(redb::Error::Corrupted("redb has panicked".to_owned())))
}

/// Whether the file is damaged and has to be replaced.
fn is_damage(error: &redb::Error) -> bool {
    match error {
        redb::Error::Corrupted(_) | redb::Error::TableTypeMismatch { .. } => true,
        // The file is truncated, or is not a database.
        redb::Error::Io(error) => matches!(
            error.kind(),
            io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof
        ),
        _ => false,
    }
}

fn into_io(error: redb::Error) -> io::Error {
    match error {
        redb::Error::Io(error) => error,
        redb::Error::DatabaseAlreadyOpen => io::Error::new(
            io::ErrorKind::ResourceBusy,
            "another process has the database open; stop it first",
        ),
        error => io::Error::other(error),
    }
}
