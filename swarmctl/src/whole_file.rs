//! A file that gets its name only when it is complete and durable. So a failure leaves an earlier one as it was.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

/// A file that only its owner can read. Dropping it before [`Self::finish`] deletes it.
pub(crate) struct WholeFile {
    file: File,
    /// Its present path and its final one. `None` for a device or a pipe, which is written directly.
    paths: Option<(PathBuf, PathBuf)>,
}

impl WholeFile {
    pub fn create(path: &Path) -> io::Result<Self> {
        let named =
            |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", path.display()));
        let mut options = OpenOptions::new();
        if fs::symlink_metadata(path).is_ok() && !path.is_file() {
            let file = options.write(true).open(path).map_err(named)?;
            return Ok(Self { file, paths: None });
        }
        let path = path.canonicalize().or_else(|_| std::path::absolute(path))?;
        let partial = path.with_added_extension(format!("{}.partial", std::process::id()));
        let file = options
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&partial)
            .map_err(named)?;
        Ok(Self {
            file,
            paths: Some((partial, path)),
        })
    }

    /// Whether a sudden end of the program would leave a partial file behind.
    pub fn is_partial(&self) -> bool {
        self.paths.is_some()
    }

    pub fn finish(self) -> io::Result<()> {
        let Some((partial, path)) = &self.paths else {
            return Ok(());
        };
        self.file.sync_all()?;
        fs::rename(partial, path)?;
        File::open(path.parent().unwrap_or(path))?.sync_all()
    }
}

impl Write for WholeFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl Drop for WholeFile {
    fn drop(&mut self) {
        // After `finish`, there is no such file.
        let _ = self
            .paths
            .as_ref()
            .map(|(partial, _)| fs::remove_file(partial));
    }
}
