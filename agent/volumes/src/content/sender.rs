//! Sends a tree in passes. Each pass after the first sends only what has changed.
//!
//! A file whose times have not changed is not read again. Of a changed file, only pages with new hashes are sent.

use std::{
    collections::{HashMap, HashSet},
    ffi::CStr,
    fs::File,
    io::{self, Read, Write},
    mem,
    ops::Range,
    os::fd::{AsFd, OwnedFd},
    path::{Path, PathBuf},
    time::{SystemTime, UNIX_EPOCH},
};

use rustix::fs::{self, FileType, Stat};
use skep_host::{
    tree,
    walk::{Entry, Event, Walk, is_replaced},
};

use super::{
    MAX_DEPTH,
    checksums::fingerprint_of,
    pages::{self, PAGE, Pages, each_page},
    record::{PIECE, Record, Step, hash},
};

/// The seconds for which a file must be unchanged before a pass, so that its times show every later change. A write sets
/// them when it begins, and one to a large file can take long.
const QUIET_SMALL: i64 = 2;
const QUIET_LARGE: i64 = 60;
/// The bytes of a file for which it must be unchanged for a further second.
const QUIET_STEP: i64 = 4 << 20;

/// The number of files that a pass for a standby synchronises one by one, before it does that for the whole disk.
const MAX_SYNCS: u32 = 100;

/// The type of a tmpfs. Writes through mapped memory do not change the times of its files.
const TMPFS: i128 = 0x0102_1994;

/// The state of the receiver after the last pass. It takes about 16 bytes for each file, and 8 for each page.
#[derive(Debug, Default)]
pub struct Sender {
    /// The stamps of the entries that were complete when they were sent.
    settled: HashSet<u128>,
    /// The pages of large files, by their keys.
    pieces: HashMap<u128, Pages>,
    /// Whether the receiver is a standby. Then pages are small, and passes go on after the last one of a round.
    is_for_standby: bool,
    fingerprint: u128,
}

struct Pass<W> {
    out: W,
    is_last: bool,
    /// The Unix time of the start. `None` if times prove nothing.
    began: Option<i64>,
    /// The number of further files that are synchronised one by one. `None` after the whole disk was.
    syncs: Option<u32>,
    before: Sender,
    after: Sender,
    /// The path of the current entry.
    path: PathBuf,
    /// The first path of each file with several names, by device and inode.
    links: HashMap<(u64, u64), Vec<Vec<u8>>>,
    buffer: Vec<u8>,
}

impl Sender {
    /// Returns the sender for a standby that is empty.
    pub fn for_standby() -> Self {
        Self {
            is_for_standby: true,
            ..Self::default()
        }
    }

    /// Returns the sender for a standby that has [described](super::describe) its copy.
    ///
    /// # Errors
    /// Fails if the description is incomplete.
    pub fn learn(description: impl Read) -> io::Result<Self> {
        Ok(Self {
            pieces: pages::read(description)?,
            ..Self::for_standby()
        })
    }

    /// Returns the [fingerprint](super::fingerprint) that the tree had in the last pass.
    pub fn fingerprint(&self) -> u128 {
        self.fingerprint
    }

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
        let mut pass = Pass {
            out,
            is_last,
            began: i64::try_from(now.as_secs()).ok().filter(|_| has_times),
            syncs: Some(if self.is_for_standby { MAX_SYNCS } else { 0 }),
            after: Self {
                is_for_standby: self.is_for_standby,
                ..Self::default()
            },
            before: mem::take(self),
            path: PathBuf::new(),
            links: HashMap::new(),
            buffer: vec![0; PIECE as usize],
        };
        Walk::new(root).visit(|entry| pass.step(entry))?;
        *self = pass.after;
        Ok(())
    }
}

impl<W: Write> Pass<W> {
    fn step(&mut self, entry: &Entry) -> io::Result<()> {
        self.path.clone_from(&entry.path);
        self.after.fingerprint ^= fingerprint_of(entry);
        match entry.event {
            Event::Enter if entry.depth == 0 => Ok(()),
            Event::Enter if entry.depth >= MAX_DEPTH => Err(io::Error::other(format!(
                "the path is nested in more than {MAX_DEPTH} directories"
            ))),
            Event::Enter => Record::new(Step::Enter, entry.name.to_bytes()).write(&mut self.out),
            Event::Leave => self.end(Step::Leave, &entry.dir, &entry.stat),
            Event::File => self.entry(&entry.dir, &entry.name, entry.stat),
            Event::Vanished => self.changed(),
        }
    }

    fn end(&mut self, step: Step, file: impl AsFd, stat: &Stat) -> io::Result<()> {
        let record = Record::of(step, &file, stat)?;
        if self.stamp(&fs::fstat(file)?) != self.stamp(stat) {
            self.changed()?;
        }
        record.write(&mut self.out)
    }

    /// Accepts that the tree has changed under the reader, because a later pass sees that.
    fn changed(&self) -> io::Result<()> {
        match self.is_last {
            true => Err(io::Error::other(
                "it was changed although the tasks are stopped; stop the process that writes it",
            )),
            false => Ok(()),
        }
    }

    fn entry(&mut self, parent: &OwnedFd, name: &CStr, stat: Stat) -> io::Result<()> {
        let record = |step| Record::new(step, name.to_bytes());
        let kind = tree::kind(&stat);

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
        let quiet = (QUIET_SMALL + stat.st_size / QUIET_STEP).min(QUIET_LARGE);
        let settles = self
            .began
            .is_some_and(|began| stat.st_ctime < began - quiet);
        let is_settled = self.before.settled.contains(&self.stamp(&stat));
        let key = pages::key(&self.path, (stat.st_nlink > 1).then_some(stat.st_ino));
        if is_settled {
            self.after
                .pieces
                .extend(self.before.pieces.remove_entry(&key));
            record(Step::Keep)
                .with_metadata(&stat)
                .write(&mut self.out)?;
        } else if kind == FileType::RegularFile {
            match tree::open_file(parent, name)? {
                Some((file, now)) if (now.st_dev, now.st_ino) == inode => {
                    if settles {
                        self.sync(&file)?;
                    }
                    self.file(name, key, &file, &now)?
                }
                _ => return self.changed(),
            }
        } else {
            let mut node = record(Step::Node).with_metadata(&stat);
            if kind == FileType::Symlink {
                match fs::readlinkat(parent, name, Vec::new()) {
                    Err(error) if is_replaced(error) => return self.changed(),
                    target => node.path.push(target?.into_bytes()),
                }
            }
            node.write(&mut self.out)?;
        }
        if settles || is_settled {
            self.after.settled.insert(self.stamp(&stat));
        }
        if stat.st_nlink > 1 {
            let names = self
                .path
                .iter()
                .map(|name| name.as_encoded_bytes().to_vec());
            self.links.insert(inode, names.collect());
        }
        Ok(())
    }

    /// Makes the pages of a file clean. Only then does the next write to a mapped one set its times.
    fn sync(&mut self, file: &File) -> io::Result<()> {
        match self.syncs {
            Some(0) => fs::syncfs(file)?,
            Some(_) => file.sync_data()?,
            None => {}
        }
        self.syncs = self.syncs.and_then(|left| left.checked_sub(1));
        Ok(())
    }

    fn file(&mut self, name: &CStr, key: u128, file: &File, stat: &Stat) -> io::Result<()> {
        let known = self.before.pieces.remove(&key);
        let step = if known.is_some() {
            Step::Patch
        } else {
            Step::Create
        };
        Record::new(step, name.to_bytes()).write(&mut self.out)?;
        let (known, mut sent) = (known.unwrap_or_default(), Pages::default());
        let (size, mut offset) = (u64::try_from(stat.st_size).unwrap_or(0), 0);
        while let Some((start, end)) = tree::next_data(file, offset, size)? {
            if !self.data(file, start..end, &known, &mut sent)? {
                break;
            }
            offset = end;
        }
        if is_large(stat) && (!self.is_last || self.after.is_for_standby) {
            self.after.pieces.insert(key, sent.shrunk());
        }
        self.end(Step::Close, file, stat)
    }

    /// Sends a range without holes. Returns `false` if the file has become shorter.
    fn data(
        &mut self,
        file: &File,
        range: Range<u64>,
        known: &Pages,
        sent: &mut Pages,
    ) -> io::Result<bool> {
        let (is_for_standby, out) = (self.after.is_for_standby, &mut self.out);
        let page = if is_for_standby { PAGE } else { PIECE };
        let mut same = Unchanged::default();
        let read = each_page(file, range, page, &mut self.buffer, |offset, bytes| {
            let (hash, size) = (hash(offset, bytes), bytes.len() as u64);
            sent.push(offset / page, hash);
            match known.has(offset / page, hash) {
                true if is_for_standby => same.add(offset, size, hash),
                true => Record::piece(Step::Known, offset, size, hash).write(out)?,
                false => {
                    same.send(out)?;
                    Record::piece(Step::Data, offset, size, hash).write(out)?;
                    out.write_all(bytes)?;
                }
            }
            Ok(())
        });
        let is_whole = match read {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => false,
            read => read.map(|()| true)?,
        };
        same.send(out).map(|()| is_whole)
    }

    /// Identifies the state of the current entry. Unlike the time of the last modification, no program can set `ctime`.
    fn stamp(&self, stat: &Stat) -> u128 {
        let numbers = [stat.st_size, stat.st_ctime, stat.st_ctime_nsec as _].map(i64::to_le_bytes);
        let key = pages::key(&self.path, Some(stat.st_ino));
        hash(
            0,
            &[
                &key.to_le_bytes()[..],
                &stat.st_dev.to_le_bytes(),
                numbers.as_flattened(),
            ]
            .concat(),
        )
    }
}

/// Pages in a row that the receiver has already.
#[derive(Default)]
struct Unchanged {
    end: u64,
    size: u64,
    hash: u128,
}

impl Unchanged {
    fn add(&mut self, offset: u64, size: u64, hash: u128) {
        self.end = offset + size;
        self.size += size;
        self.hash ^= hash;
    }

    fn send(&mut self, out: &mut impl Write) -> io::Result<()> {
        match mem::take(self) {
            Self { size: 0, .. } => Ok(()),
            Self { end, size, hash } => {
                Record::piece(Step::Same, end - size, size, hash).write(out)
            }
        }
    }
}

fn is_large(stat: &Stat) -> bool {
    u64::try_from(stat.st_size).is_ok_and(|size| size > PIECE)
}
