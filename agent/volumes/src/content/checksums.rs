//! The checksums of a standby's files. They come from the primary's hashes, so a sync reads nothing to compute them.

use std::{
    collections::{HashMap, HashSet},
    fs::File,
    io,
    ops::Range,
    path::{Path, PathBuf},
};

use prost::Message;
use rustix::fs::{self, Advice, FileType, Stat};
use skep_host::{
    tree,
    walk::{Entry, Event, Walk},
};

use super::{
    pages::{self, PAGE, each_page},
    record::{PIECE, hash},
};

/// The checksums of everything in a tree but its directories.
#[derive(Clone, PartialEq, Message)]
pub struct Checksums {
    /// By the hash of the path.
    #[prost(map = "fixed64, message", tag = "1")]
    files: HashMap<u64, Checksum>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Checksum {
    /// The exclusive or of the hashes of its pages, or the hash of a link's target.
    #[prost(fixed64, tag = "1")]
    pub content: u64,
    /// The start and the end of each range with data. Another file system may have other holes.
    #[prost(uint64, repeated, tag = "2")]
    extents: Vec<u64>,
    /// The hash of its type, mode, owner and size.
    #[prost(fixed32, tag = "3")]
    metadata: u32,
    /// The hash of its modification time. Another time is no damage, but a reason to read the file.
    #[prost(fixed32, tag = "4")]
    modified: u32,
}

fn key(path: &Path) -> u64 {
    pages::key(path, None) as u64
}

fn metadata(stat: &Stat) -> u32 {
    let numbers = [stat.st_mode, stat.st_uid, stat.st_gid].map(u32::to_le_bytes);
    hash(stat.st_size.unsigned_abs(), numbers.as_flattened()) as u32
}

fn modified(stat: &Stat) -> u32 {
    hash(
        stat.st_mtime.unsigned_abs(),
        &stat.st_mtime_nsec.to_le_bytes(),
    ) as u32
}

impl Checksums {
    pub(super) fn get(&self, path: &Path) -> Option<&Checksum> {
        self.files.get(&key(path))
    }

    pub(super) fn insert(&mut self, path: &Path, checksum: Checksum) {
        self.files.insert(key(path), checksum);
    }

    /// Whether two trees should have the same file at a path.
    pub fn agrees(&self, other: &Self, path: &Path) -> bool {
        self.get(path)
            .is_some_and(|own| other.get(path) == Some(own))
    }
}

impl Checksum {
    /// Adds pages after all earlier ones.
    pub fn add(&mut self, range: Range<u64>, hash: u128) {
        self.content ^= hash as u64;
        match self.extents.last_mut() {
            Some(end) if *end == range.start && range.start.is_multiple_of(PAGE) => {
                *end = range.end
            }
            _ => self.extents.extend([range.start, range.end]),
        }
    }

    pub fn with_metadata(self, stat: &Stat) -> Self {
        Self {
            metadata: metadata(stat),
            modified: modified(stat),
            ..self
        }
    }
}

/// Compares trees with their checksums. It reads a file once, even if several trees share it.
#[derive(Debug)]
pub struct Verifier<P> {
    /// Receives the cost of each step in bytes. It can sleep, and ends the work by returning `false`.
    pace: P,
    /// The inodes and checksums of the intact files that have several names.
    intact: HashSet<(u64, u64)>,
    buffer: Vec<u8>,
}

impl<P: FnMut(u64) -> bool> Verifier<P> {
    /// Returns a verifier that calls `pace` after each step.
    pub fn new(pace: P) -> Self {
        Self {
            pace,
            intact: HashSet::new(),
            buffer: vec![0; PIECE as usize],
        }
    }

    /// Returns the paths of the damaged files. An empty path stands for missing files.
    ///
    /// A file is read while `is_wanted` accepts its path, or if its modification time has changed.
    ///
    /// # Errors
    /// The kind is `Interrupted` if `pace` has ended the work.
    pub fn verify(
        &mut self,
        directory: &Path,
        checksums: &Checksums,
        is_wanted: impl Fn(&Path) -> bool,
    ) -> io::Result<Vec<PathBuf>> {
        if !directory.try_exists()? {
            return Ok(vec![PathBuf::new()]);
        }
        let (mut damaged, mut found) = (Vec::new(), 0);
        Walk::open(directory)?.visit(|entry| {
            spend(&mut self.pace, PAGE)?;
            if entry.event != Event::File {
                return Ok(());
            }
            let checksum = checksums.get(&entry.path);
            found += usize::from(checksum.is_some());
            let is_intact =
                match checksum.filter(|checksum| checksum.metadata == metadata(&entry.stat)) {
                    Some(checksum) => {
                        let is_touched = checksum.modified != modified(&entry.stat);
                        self.is_intact(entry, checksum, || is_touched || is_wanted(&entry.path))?
                    }
                    None => false,
                };
            damaged.extend((!is_intact).then(|| entry.path.clone()));
            Ok(())
        })?;
        damaged.extend((found < checksums.files.len()).then(PathBuf::new));
        Ok(damaged)
    }

    fn is_intact(
        &mut self,
        entry: &Entry,
        checksum: &Checksum,
        is_wanted: impl Fn() -> bool,
    ) -> io::Result<bool> {
        let identity = (entry.stat.st_ino, checksum.content);
        if !is_wanted() || self.intact.contains(&identity) {
            return Ok(true);
        }
        if tree::kind(&entry.stat) == FileType::Symlink {
            let target = fs::readlinkat(&entry.dir, &entry.name, Vec::new());
            return Ok(
                target.is_ok_and(|target| hash(0, target.as_bytes()) as u64 == checksum.content)
            );
        }
        let Some((file, stat)) = tree::open_file(&entry.dir, &entry.name)? else {
            return Ok(true);
        };
        let compared = self.compare(&file, stat.st_size.unsigned_abs(), checksum, is_wanted);
        // The cache belongs to the tasks, and would hide damage from the next scrub.
        let _ = fs::fadvise(&file, 0, None, Advice::DontNeed);
        match compared {
            Ok(is_intact) => {
                self.intact
                    .extend((is_intact && stat.st_nlink > 1).then_some(identity));
                Ok(is_intact)
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => Err(error),
            Err(error) => Ok(error.kind() == io::ErrorKind::TimedOut),
        }
    }

    /// Fails with `TimedOut` as soon as the file is no longer wanted.
    fn compare(
        &mut self,
        file: &File,
        size: u64,
        checksum: &Checksum,
        is_wanted: impl Fn() -> bool,
    ) -> io::Result<bool> {
        let mut read = |range, visit: &mut dyn FnMut(u64, &[u8])| {
            each_page(file, range, PAGE, &mut self.buffer, |offset, bytes| {
                visit(offset, bytes);
                is_wanted().then_some(()).ok_or(io::ErrorKind::TimedOut)?;
                spend(&mut self.pace, bytes.len() as u64)
            })
        };
        let (mut content, mut are_holes_empty, mut hole) = (0, true, 0);
        for &[start, end] in checksum.extents.as_chunks().0.iter().chain([&[size, size]]) {
            while let Some((from, to)) = tree::next_data(file, hole, start)? {
                read(from..to, &mut |_, bytes| {
                    are_holes_empty &= bytes.iter().all(|byte| *byte == 0)
                })?;
                hole = to;
            }
            read(start..end, &mut |offset, bytes| {
                content ^= hash(offset, bytes) as u64
            })?;
            hole = end;
        }
        Ok(are_holes_empty && content == checksum.content)
    }
}

fn spend(pace: &mut impl FnMut(u64) -> bool, bytes: u64) -> io::Result<()> {
    Ok(pace(bytes)
        .then_some(())
        .ok_or(io::ErrorKind::Interrupted)?)
}

/// Returns the part that an entry adds to the [`fingerprint`] of its tree.
pub(super) fn fingerprint_of(entry: &Entry) -> u128 {
    let state = u64::from(metadata(&entry.stat)) << 32 | u64::from(modified(&entry.stat));
    match entry.event {
        Event::File => hash(state, entry.path.as_os_str().as_encoded_bytes()),
        _ => 0,
    }
}

/// Returns a hash of the paths, sizes and modification times of all files. It reads no content.
pub fn fingerprint(directory: &Path) -> io::Result<u128> {
    Walk::open(directory)?.try_fold(0, |sum, entry| Ok(sum ^ fingerprint_of(&entry?)))
}
