//! The directory of a log. Opening it locks it, checks its format, and creates it if necessary.

use std::{
    fs::{DirBuilder, File, TryLockError},
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
    sync::Arc,
};

use super::{LogKind, format::Format};
use crate::Error;

/// The directory of an open log.
#[derive(Debug)]
pub(super) struct LogDir {
    pub(super) path: PathBuf,
    pub(super) format: Format,
    /// The exclusive lock. It is released when the last user of the log has closed its files.
    pub(super) lock: Arc<DirLock>,
}

/// The locked lock file of a log.
#[derive(Debug)]
pub(super) struct DirLock(File);

impl Drop for DirLock {
    /// Releases the lock explicitly. Closing the file is not enough while a child process has a copy of the descriptor,
    /// which it has from `fork` until `exec`.
    fn drop(&mut self) {
        let _ = self.0.unlock();
    }
}

impl LogDir {
    /// Opens the directory. If it does not exist, this creates it with mode 0700 for a log of kind
    /// `new`.
    pub(super) fn open(path: &Path, new: LogKind) -> Result<Self, Error> {
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(path)
            .map_err(Error::log("create directory"))?;
        let open = "open";
        let lock = File::options()
            .create(true)
            .truncate(false)
            .write(true)
            .open(path.join("lock"))
            .map_err(Error::log(open))?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(Error::Locked(path.to_owned())),
            Err(TryLockError::Error(error)) => return Err(Error::log(open)(error)),
        }
        Ok(Self {
            format: Format::open(path, new)?,
            path: path.to_owned(),
            lock: Arc::new(DirLock(lock)),
        })
    }

    /// Returns the error for a log in which durable entries from `index` on are missing.
    pub(super) fn damaged(&self, index: u64) -> Error {
        let reason = "later entries or the commit index show that it existed";
        Error::damaged(&self.path, index, reason)
    }

    /// Syncs the directory and its parent, so that the directory and the names of its files are
    /// durable.
    pub(super) fn sync(&self) -> Result<(), Error> {
        for dir in [Some(self.path.as_path()), self.path.parent()]
            .into_iter()
            .flatten()
        {
            // A relative path of one part has the empty path as parent.
            if !dir.as_os_str().is_empty() {
                File::open(dir)
                    .and_then(|dir| dir.sync_all())
                    .map_err(Error::log("sync directory"))?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_inherited_descriptor_does_not_keep_the_lock() {
        let dir = tempfile::tempdir().unwrap();
        let open = || LogDir::open(dir.path(), LogKind::default());
        let _inherited = open().unwrap().lock.0.try_clone().unwrap();
        open().unwrap();
    }
}
