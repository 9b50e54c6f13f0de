//! Records the number and size of a log's newest segment, so that its loss can be seen.
//!
//! A log without its newest segment looks like a shorter log, and a lone manager would start without
//! writes that it has acknowledged. The record is the name of an empty file. Renaming that file needs
//! no extra sync, because the directory is synced for each new segment anyway.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use super::path;

const PREFIX: &str = "newest-";

/// The newest segment of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Newest {
    /// The number of its first record.
    pub(super) number: u64,
    /// The smallest size of its file in bytes.
    pub(super) size: u64,
}

impl Newest {
    /// Reads the record. A log that an older version has written has none.
    pub(super) fn read(dir: &Path) -> io::Result<Option<Self>> {
        let mut newest = None;
        for file in fs::read_dir(dir)? {
            let name = file?.file_name();
            newest = newest.max(name.to_str().and_then(Self::parse));
        }
        Ok(newest)
    }

    fn parse(name: &str) -> Option<Self> {
        let (number, size) = name.strip_prefix(PREFIX)?.split_once('-')?;
        Some(Self {
            number: number.parse().ok()?,
            size: size.parse().ok()?,
        })
    }

    fn path(self, dir: &Path) -> PathBuf {
        let Self { number, size } = self;
        dir.join(format!("{PREFIX}{number:020}-{size}"))
    }

    /// Replaces the record `old`. This is durable once the directory is synced.
    ///
    /// The segment file must already have its name and size. Otherwise a crash could leave a record
    /// without its segment, which would look like a loss.
    pub(super) fn replace(self, old: Option<Self>, dir: &Path) -> io::Result<()> {
        match old {
            Some(old) => fs::rename(old.path(dir), self.path(dir)),
            None => File::create(self.path(dir)).map(drop),
        }
    }

    /// Returns a description of the damage if the file of this segment is missing or too short.
    pub(super) fn loss(self, dir: &Path) -> io::Result<Option<String>> {
        let file = path(dir, self.number);
        let name = file.file_name().unwrap_or_default().display();
        match fs::metadata(&file) {
            Ok(found) if found.len() >= self.size => Ok(None),
            Ok(found) => Ok(Some(format!(
                "the newest segment, {name}, has {} bytes instead of {}",
                found.len(),
                self.size
            ))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Ok(Some(format!("the newest segment, {name}, is missing")))
            }
            Err(error) => Err(error),
        }
    }
}
