//! Preparing the file for a log's next segment in advance.
//!
//! A sync is faster if the blocks of the file were written before. A thread fills the file with zeroes
//! slowly, so that it does not delay appends.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::{FileExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::Instant,
};

use rustix::{
    fs::{FallocateFlags, fallocate},
    io::Errno,
};

/// The number of bytes per write. The log's own sync may have to wait for one of these writes.
const WRITE_BYTES: u64 = 128 * 1024;
/// The pause of the thread after each write, as a multiple of the time for the write.
const PAUSES: u32 = 4;

/// The file for the next segment, if it exists. Dropping this waits until the thread has ended.
#[derive(Debug)]
pub(super) struct Spare {
    path: PathBuf,
    /// The thread that creates the file.
    thread: Option<JoinHandle<io::Result<()>>>,
    /// Ends the thread.
    stop: Arc<AtomicBool>,
}

impl Spare {
    /// Creates a spare without a file.
    pub(super) fn new(dir: &Path) -> Self {
        Self {
            path: dir.join("spare"),
            thread: None,
            stop: Arc::default(),
        }
    }

    /// Removes the file of an earlier process, because it may be incomplete.
    pub(super) fn remove_leftover(&self) -> io::Result<()> {
        match fs::remove_file(&self.path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// Starts a thread that creates a file of `size` bytes, unless there is a file already.
    pub(super) fn begin(&mut self, size: u64) {
        if self.thread.is_some() {
            return;
        }
        self.stop.store(false, Ordering::Relaxed);
        let (path, stop) = (self.path.clone(), self.stop.clone());
        let thread = thread::Builder::new()
            .name("raft-spare".into())
            .spawn(move || write_zeroes(&reserve(&path, size)?, size, &stop, PAUSES));
        // If the thread cannot be started, `take` creates the file.
        self.thread = thread.ok();
    }

    /// Gives the spare file the name of a segment. Without a file, this creates one of `size` bytes.
    /// The name is durable when the directory is synced.
    pub(super) fn take(&mut self, segment: &Path, size: u64) -> io::Result<File> {
        // The thread may have failed because the disk was full. There may be free space now.
        if !self.end() {
            reserve(&self.path, size)?;
        }
        rename(&self.path, segment)
    }

    /// Ends the thread. Returns whether there is a file.
    fn end(&mut self) -> bool {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.take().is_some_and(|thread| {
            thread.thread().unpark();
            matches!(thread.join(), Ok(Ok(())))
        })
    }
}

/// Gives a file the name of a segment. The name is durable when the directory is synced.
pub(super) fn rename(file: &Path, segment: &Path) -> io::Result<File> {
    fs::rename(file, segment)?;
    File::options().read(true).write(true).open(segment)
}

impl Drop for Spare {
    fn drop(&mut self) {
        self.end();
    }
}

/// Creates a file of zeroes. Its content is durable. Its name is durable when the directory is synced.
pub(super) fn make(path: &Path, size: u64) -> io::Result<File> {
    let file = reserve(path, size)?;
    write_zeroes(&file, size, &AtomicBool::new(false), 0)?;
    Ok(file)
}

/// Creates a preallocated file.
fn reserve(path: &Path, size: u64) -> io::Result<File> {
    let file = File::options()
        .read(true)
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(path)?;
    match fallocate(&file, FallocateFlags::empty(), 0, size) {
        // Not all file systems support this. There, a later write can run out of space.
        Err(Errno::OPNOTSUPP) => {}
        reserved => reserved?,
    }
    file.sync_all()?;
    Ok(file)
}

/// Fills a file with zeroes until `stop` is set. After each write, it pauses for `pauses` times as long.
fn write_zeroes(file: &File, size: u64, stop: &AtomicBool, pauses: u32) -> io::Result<()> {
    let zeroes = [0; WRITE_BYTES as usize];
    for at in (0..size).step_by(WRITE_BYTES as usize) {
        let started = Instant::now();
        let count = WRITE_BYTES.min(size - at) as usize;
        file.write_all_at(&zeroes[..count], at)?;
        file.sync_data()?;
        thread::park_timeout(started.elapsed() * pauses);
        if stop.load(Ordering::Relaxed) {
            break;
        }
    }
    Ok(())
}
