//! The description of a recovery point, in the directory `about` beside its tree.
//!
//! ```text
//! point                        the ID of the recovery point that the other files describe
//! damaged                      the files that differed from their checksums at the last look
//! volumes/VOLUME/checksums
//! volumes/VOLUME/copy~history  the primary's description, with `copy~upload`
//! ```
//!
//! An older version patches the tree without these files. The file `point` shows that afterwards.

use std::{
    fs::File,
    io::{self, Read},
    path::{Path, PathBuf},
};

use skep_host::disk;
use skep_proto_internal::inventory::{CopyHistory, DamagedFile, StandbyReport};

use super::{ABOUT, COMMITTED, MAX_POINT, POINT, listing::read_point};
use crate::{
    content::{self, Checksums},
    description::{self, Description, decode_checked, encode_checked, remove_file},
};

const DAMAGED: &str = "damaged";
const CHECKSUMS: &str = "checksums";
const COPY: &str = "copy";
/// The largest file of checksums in bytes. Each file of the volume needs about 40.
const MAX_CHECKSUMS: u64 = 4 << 30;
/// The number of damaged files that are remembered. A repair compares all files.
const MAX_DAMAGED: usize = 10;

pub(super) struct About(PathBuf);

impl About {
    /// Returns the description of the recovery point in a directory, if it has one.
    pub fn of(dir: &Path) -> io::Result<Option<Self>> {
        let points = [
            read_point(&dir.join(COMMITTED))?,
            Some(read_point(dir)?.unwrap_or_default()),
        ];
        let described = disk::read(&dir.join(ABOUT).join(POINT), MAX_POINT)?;
        let is_current = points
            .into_iter()
            .flatten()
            .any(|point| described.as_deref() == Some(point.id.as_bytes()));
        Ok(is_current.then(|| Self(dir.join(ABOUT))))
    }

    /// Like [`Self::of`], but replaces a missing or outdated description by an empty one.
    pub fn open(dir: &Path) -> io::Result<Self> {
        if let Some(about) = Self::of(dir)? {
            return Ok(about);
        }
        let about = Self(dir.join(ABOUT));
        disk::remove_dir(&about.0)?;
        disk::create_dir(&about.0)?;
        about.assign(&read_point(dir)?.unwrap_or_default().id)?;
        Ok(about)
    }

    pub fn assign(&self, point_id: &str) -> io::Result<()> {
        disk::write(&self.0.join(POINT), point_id.as_bytes())
    }

    fn file(&self, volume: &str, name: &str) -> PathBuf {
        self.0.join("volumes").join(volume).join(name)
    }

    /// Applies a pass to the tree of a volume and to its description, durably.
    pub fn receive(&self, volume: &str, tree: &Path, mut pass: impl Read) -> io::Result<()> {
        // A directory that was opened before the writes also reports their errors.
        let root = File::open(tree)?;
        disk::create_dir(&self.file(volume, ""))?;
        let (before, path) = (
            self.checksums(volume)?.unwrap_or_default(),
            self.file(volume, CHECKSUMS),
        );
        match content::patch(tree, &mut pass, before)? {
            Some(checksums) => disk::write_volatile(&path, &encode_checked(&checksums))?,
            None => remove_file(&path)?,
        }
        Description::receive(pass)?.store(&self.file(volume, COPY), disk::write_volatile)?;
        Ok(rustix::fs::syncfs(root)?)
    }

    pub fn description(&self, volume: &str) -> io::Result<Description> {
        Description::load(&self.file(volume, COPY))
    }

    pub fn history(&self, volume: &str) -> io::Result<Option<CopyHistory>> {
        description::history(&self.file(volume, COPY))
    }

    pub fn has_checksums(&self, volume: &str) -> bool {
        self.file(volume, CHECKSUMS).exists()
    }

    /// Returns `None` if the checksums are absent or damaged.
    pub fn checksums(&self, volume: &str) -> io::Result<Option<Checksums>> {
        let bytes = disk::read(&self.file(volume, CHECKSUMS), MAX_CHECKSUMS)?;
        Ok(bytes.and_then(|bytes| decode_checked(&bytes)))
    }

    pub fn damaged(&self) -> io::Result<Vec<DamagedFile>> {
        let bytes = disk::read(&self.0.join(DAMAGED), MAX_POINT)?;
        Ok(bytes
            .and_then(|bytes| decode_checked::<StandbyReport>(&bytes))
            .unwrap_or_default()
            .damaged)
    }

    pub fn set_damaged(&self, files: &[DamagedFile]) -> io::Result<()> {
        let report = StandbyReport {
            damaged: files.iter().take(MAX_DAMAGED).cloned().collect(),
            ..StandbyReport::default()
        };
        match files.is_empty() {
            true => remove_file(&self.0.join(DAMAGED)),
            false => disk::write(&self.0.join(DAMAGED), &encode_checked(&report)),
        }
    }
}
