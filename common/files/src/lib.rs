//! Replaces files so that a crash or a power cut leaves either the old or the new content.
//!
//! Only their owner can read these files and directories.

use std::{
    fs::{self, DirBuilder, File},
    io::{self, Write},
    os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
};

/// Replaces the content of a file durably. Two writers must not do this at the same time, because they would share a
/// temporary file.
pub fn write(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut draft = Draft::create(path, "tmp")?;
    draft.write_all(bytes)?;
    draft.commit()
}

/// Like [`write()`], but not durably. This is for files that have no meaning after a restart of the machine.
pub fn write_volatile(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut draft = Draft::create(path, "tmp")?;
    draft.write_all(bytes)?;
    draft.commit_volatile()
}

/// Makes changes of a directory durable: created, renamed and removed files.
pub fn sync_dir(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Creates a directory and its missing parents.
pub fn create_dir(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// The new content of a file. Dropping it before [`Self::commit`] deletes it.
#[derive(Debug)]
pub struct Draft {
    file: File,
    path: PathBuf,
    /// `None` after the rename.
    temporary: Option<PathBuf>,
}

impl Draft {
    /// Creates a file beside `path`, with the further `extension`. Writers that run at the same time need different ones.
    pub fn create(path: &Path, extension: &str) -> io::Result<Self> {
        let path = std::path::absolute(path)?;
        let temporary = path.with_added_extension(extension);
        let create = || {
            File::options()
                .write(true)
                .create_new(true)
                .mode(0o600)
                .open(&temporary)
        };
        // A temporary file from before a crash may have other permissions, or be a link.
        let file = create().or_else(|error| match error.kind() {
            io::ErrorKind::AlreadyExists => fs::remove_file(&temporary).and_then(|()| create()),
            _ => Err(error),
        })?;
        Ok(Self {
            file,
            path,
            temporary: Some(temporary),
        })
    }

    /// Adds an extension to the path that the draft gets at its commit, and returns that path.
    pub fn add_extension(&mut self, extension: &str) -> &Path {
        self.path.add_extension(extension);
        &self.path
    }

    /// Makes the content durable, and then that of the file.
    pub fn commit(mut self) -> io::Result<()> {
        self.file.sync_all()?;
        self.rename()?;
        self.path.parent().map_or(Ok(()), sync_dir)
    }

    /// Like [`Self::commit`], but not durably.
    pub fn commit_volatile(mut self) -> io::Result<()> {
        self.rename()
    }

    fn rename(&mut self) -> io::Result<()> {
        self.temporary
            .iter()
            .try_for_each(|temporary| fs::rename(temporary, &self.path))?;
        self.temporary = None;
        Ok(())
    }
}

impl Write for Draft {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        if let Some(temporary) = &self.temporary {
            let _ = fs::remove_file(temporary);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt as _, symlink};

    use super::*;

    #[test]
    fn a_file_keeps_its_content_until_the_commit() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state.json");
        write(&path, b"old").unwrap();
        for (is_committed, expected) in [(false, "old"), (true, "new")] {
            let mut draft = Draft::create(&path, "1").unwrap();
            draft.write_all(b"new").unwrap();
            assert_eq!(fs::read(&path).unwrap(), b"old");
            is_committed.then(move || draft.commit().unwrap());
            assert_eq!(fs::read_to_string(&path).unwrap(), expected);
            assert_eq!(fs::read_dir(&dir).unwrap().count(), 1);
        }
    }

    #[test]
    fn a_leftover_of_a_crash_is_not_written_through() {
        let dir = tempfile::tempdir().unwrap();
        let [path, other] = ["key", "other"].map(|name| dir.path().join(name));
        fs::write(&other, "public").unwrap();
        symlink(&other, dir.path().join("key.tmp")).unwrap();
        write_volatile(&path, b"secret").unwrap();
        assert_eq!(fs::read(&other).unwrap(), b"public");
        assert_eq!(fs::symlink_metadata(&path).unwrap().mode() & 0o777, 0o600);
    }
}
