//! Sends a tree in passes. Each pass after the first sends only what has changed.
//!
//! A file whose times have not changed is not read again. Of a changed file, only pieces with new hashes are sent.

use std::{
    collections::{HashMap, HashSet},
    ffi::CStr,
    fs::File,
    io::{self, Write},
    mem,
    os::{
        fd::{AsFd, OwnedFd},
        unix::fs::FileExt as _,
    },
    path::Path,
    time::{SystemTime, UNIX_EPOCH},
};

use rustix::{
    fs::{self, FileType, Stat},
    io::Errno,
};

use super::{
    MAX_DEPTH,
    record::{PIECE, Record, Step, hash, within},
};
use crate::tree;

/// The seconds for which a file must be unchanged before a pass, so that its times show every later change. A write sets
/// them when it begins, and one to a large file can take long.
const QUIET_SMALL: i64 = 2;
const QUIET_LARGE: i64 = 60;

/// The type of a tmpfs. Writes through mapped memory do not change the times of its files.
const TMPFS: i128 = 0x0102_1994;

/// The state of the receiver after the last pass. It takes about 16 bytes for each file, and for each 128 KiB.
#[derive(Debug, Default)]
pub struct Sender {
    /// The stamps of the entries that were complete when they were sent.
    settled: HashSet<u128>,
    /// The sorted hashes of the pieces of large files, by their path and inode.
    pieces: HashMap<u128, Vec<u128>>,
}

struct Pass<W> {
    out: W,
    is_last: bool,
    /// The Unix time before all changes were written to the disk. `None` if times prove nothing.
    began: Option<i64>,
    before: Sender,
    after: Sender,
    path: Vec<Vec<u8>>,
    /// The first path of each file with several names, by device and inode.
    links: HashMap<(u64, u64), Vec<Vec<u8>>>,
    buffer: Vec<u8>,
}

impl Sender {
    /// Sends a pass. Nobody may change the tree during the last one. After an error, the receiver must start anew.
    ///
    /// # Errors
    /// Fails if a file cannot be read, or changes in the last pass.
    pub fn send(&mut self, directory: &Path, is_last: bool, out: impl Write) -> io::Result<()> {
        let root = OwnedFd::from(File::open(directory)?);
        let now = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        let has_times = !is_last && i128::from(fs::fstatfs(&root)?.f_type) != TMPFS;
        if has_times {
            // A write to a mapped page sets the times only if the page is clean.
            fs::syncfs(&root)?;
        }
        let mut pass = Pass {
            out,
            is_last,
            began: i64::try_from(now.as_secs()).ok().filter(|_| has_times),
            before: mem::take(self),
            after: Self::default(),
            path: Vec::new(),
            links: HashMap::new(),
            buffer: vec![0; PIECE as usize],
        };
        pass.directory(&root)?;
        *self = pass.after;
        Ok(())
    }
}

impl<W: Write> Pass<W> {
    fn directory(&mut self, directory: &OwnedFd) -> io::Result<()> {
        if self.path.len() >= MAX_DEPTH {
            return Err(io::Error::other(format!(
                "it lies in more than {MAX_DEPTH} directories"
            )));
        }
        let stat = fs::fstat(directory)?;
        for name in tree::names(directory)? {
            self.path.push(name.to_bytes().to_vec());
            let sent = self.entry(directory, &name);
            self.path.pop();
            sent.map_err(within(name.to_bytes()))?;
        }
        self.end(Step::Leave, directory, &stat)
    }

    fn end(&mut self, step: Step, file: impl AsFd, stat: &Stat) -> io::Result<()> {
        let attributes = tree::attributes(&file, tree::is_portable)?.into_iter();
        let record = Record {
            attributes: attributes
                .flat_map(|(name, value)| [name.into_bytes(), value])
                .collect(),
            ..Record::new(step, b"").with_metadata(stat)
        };
        if self.stamp(&fs::fstat(file)?) != self.stamp(stat) {
            self.changed()?;
        }
        record.write(&mut self.out)
    }

    /// Accepts that the tree has changed under the reader, because a later pass sees that.
    fn changed(&self) -> io::Result<()> {
        match self.is_last {
            true => Err(io::Error::other(
                "it was changed although the tasks are stopped; end the program that writes it",
            )),
            false => Ok(()),
        }
    }

    fn entry(&mut self, parent: &OwnedFd, name: &CStr) -> io::Result<()> {
        let Some(stat) = tree::look(parent, name)? else {
            return self.changed();
        };
        let is_replaced = |error: Option<Errno>| {
            matches!(
                error,
                Some(Errno::NOENT | Errno::NOTDIR | Errno::LOOP | Errno::INVAL)
            )
        };
        let record = |step| Record::new(step, name.to_bytes());
        let kind = tree::kind(&stat);
        if kind == FileType::Directory {
            let child = match tree::open_directory(parent, name) {
                Err(error) if is_replaced(Errno::from_io_error(&error)) => return self.changed(),
                child => child?,
            };
            record(Step::Enter).write(&mut self.out)?;
            return self.directory(&child);
        }
        let inode = (stat.st_dev, stat.st_ino);
        if let Some(path) = self
            .links
            .get(&inode)
            .filter(|_| stat.st_nlink > 1)
            .cloned()
        {
            return Record {
                path,
                ..record(Step::Link)
            }
            .write(&mut self.out);
        }
        if self.before.settled.contains(&self.stamp(&stat)) {
            let key = self.key(&stat);
            self.after
                .pieces
                .extend(self.before.pieces.remove_entry(&key));
            record(Step::Keep)
                .with_metadata(&stat)
                .write(&mut self.out)?;
        } else if kind == FileType::RegularFile {
            match tree::open_file(parent, name)? {
                Some((file, now)) if (now.st_dev, now.st_ino) == inode => {
                    self.file(name, &file, &now)?
                }
                _ => return self.changed(),
            }
        } else {
            let mut node = record(Step::Node).with_metadata(&stat);
            if kind == FileType::Symlink {
                match fs::readlinkat(parent, name, Vec::new()) {
                    Err(error) if is_replaced(Some(error)) => return self.changed(),
                    target => node.path.push(target?.into_bytes()),
                }
            }
            node.write(&mut self.out)?;
        }
        let quiet = if is_large(&stat) {
            QUIET_LARGE
        } else {
            QUIET_SMALL
        };
        if self
            .began
            .is_some_and(|began| stat.st_ctime < began - quiet)
        {
            self.after.settled.insert(self.stamp(&stat));
        }
        if stat.st_nlink > 1 {
            self.links.insert(inode, self.path.clone());
        }
        Ok(())
    }

    fn file(&mut self, name: &CStr, file: &File, stat: &Stat) -> io::Result<()> {
        let known = self.before.pieces.remove(&self.key(stat));
        let step = if known.is_some() {
            Step::Patch
        } else {
            Step::Create
        };
        Record::new(step, name.to_bytes()).write(&mut self.out)?;
        let (known, mut hashes) = (known.unwrap_or_default(), Vec::new());
        let (size, mut offset) = (u64::try_from(stat.st_size).unwrap_or(0), 0);
        'file: while let Some((start, end)) = tree::next_data(file, offset, size)? {
            offset = start;
            while offset < end {
                let length = (PIECE - offset % PIECE).min(end - offset);
                let bytes = &mut self.buffer[..length as usize];
                match file.read_exact_at(bytes, offset) {
                    Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => break 'file,
                    read => read?,
                }
                let hash = hash(offset, bytes);
                let is_known = known.binary_search(&hash).is_ok();
                let piece = Record {
                    offset,
                    size: length,
                    hash: hash.to_le_bytes().to_vec(),
                    ..Record::new(if is_known { Step::Known } else { Step::Data }, b"")
                };
                piece.write(&mut self.out)?;
                if !is_known {
                    self.out.write_all(bytes)?;
                }
                hashes.push(hash);
                offset += length;
            }
        }
        if is_large(stat) && !self.is_last {
            hashes.sort_unstable();
            hashes.shrink_to_fit();
            self.after.pieces.insert(self.key(stat), hashes);
        }
        self.end(Step::Close, file, stat)
    }

    /// Identifies the current entry by its path and its inode.
    fn key(&self, stat: &Stat) -> u128 {
        hash(
            stat.st_ino,
            &[&stat.st_dev.to_le_bytes()[..], &self.path.join(&b'/')].concat(),
        )
    }

    /// Identifies the state of the current entry. Unlike the time of the last modification, no program can set `ctime`.
    fn stamp(&self, stat: &Stat) -> u128 {
        let numbers = [stat.st_size, stat.st_ctime, stat.st_ctime_nsec as _].map(i64::to_le_bytes);
        hash(
            0,
            &[&self.key(stat).to_le_bytes(), numbers.as_flattened()].concat(),
        )
    }
}

fn is_large(stat: &Stat) -> bool {
    u64::try_from(stat.st_size).is_ok_and(|size| size > PIECE)
}
