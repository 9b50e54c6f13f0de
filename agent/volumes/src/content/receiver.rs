//! Applies a pass of a [`Sender`](super::Sender) to a directory that only this process uses.
//!
//! A move reads each piece of a new or changed file back, and compares it with the sender's hash. A standby only
//! stores these hashes as [`Checksums`], which a scrub verifies later.

use std::{
    collections::HashSet,
    ffi::{CStr, CString, OsStr},
    fs::File,
    io::{self, Read},
    os::{
        fd::{AsFd, OwnedFd},
        unix::{ffi::OsStrExt as _, fs::FileExt as _},
    },
    path::{Path, PathBuf},
};

use rustix::fs::{
    self, AtFlags, FallocateFlags, FileType, Gid, Mode, OFlags, Timespec, Timestamps, Uid,
    XattrFlags,
};
use skep_host::{tree, walk::at};

use super::{
    MAX_DEPTH,
    checksums::{Checksum, Checksums},
    record::{PIECE, Record, Step, hash, unexpected},
};

struct Pass<R> {
    input: R,
    root: OwnedFd,
    buffer: Vec<u8>,
    /// The path of the current entry.
    path: PathBuf,
    /// The checksums after the previous pass. `None` in a move.
    before: Option<Checksums>,
    /// `None` in a move, and if the checksum of an unchanged file is unknown.
    after: Option<Checksums>,
}

/// Receives a pass, and makes it durable. For the first one, the directory must be empty.
///
/// # Errors
/// Fails if the stream is incomplete, the disk is full, or the copy differs from the original.
pub fn receive(directory: &Path, input: impl Read) -> io::Result<()> {
    Ok(fs::syncfs(Pass::run(directory, input, None)?.root)?)
}

/// Applies a pass to a standby, not durably. Returns the new checksums, unless `before` lacks that of an unchanged file.
///
/// # Errors
/// Fails if the stream is damaged, the disk is full, or an unchanged file is missing.
pub fn patch(
    directory: &Path,
    input: impl Read,
    before: Checksums,
) -> io::Result<Option<Checksums>> {
    Ok(Pass::run(directory, input, Some(before))?.after)
}

impl<R: Read> Pass<R> {
    fn run(directory: &Path, input: R, before: Option<Checksums>) -> io::Result<Self> {
        let root = OwnedFd::from(File::open(directory)?);
        let mut pass = Self {
            input,
            root: root.try_clone()?,
            buffer: vec![0; PIECE as usize],
            path: PathBuf::new(),
            after: before.is_some().then(Checksums::default),
            before,
        };
        pass.directory(&root, 0)
            .map_err(|error| at(&pass.path)(error))?;
        Ok(pass)
    }

    /// Stores the checksum of the current entry.
    fn note(&mut self, checksum: Option<Checksum>) {
        match (&mut self.after, checksum) {
            (Some(after), Some(checksum)) => after.insert(&self.path, checksum),
            _ => self.after = None,
        }
    }

    fn directory(&mut self, directory: &OwnedFd, depth: usize) -> io::Result<()> {
        let mut unnamed: HashSet<CString> = tree::names(directory)?.into_iter().collect();
        loop {
            let (step, record) = Record::read(&mut self.input)?;
            if step == Step::Leave {
                for name in unnamed {
                    tree::remove(directory.as_fd(), &name)?;
                }
                return describe(directory, &record);
            }
            let name = component(&record.name)?;
            let present = match unnamed.remove(&name) {
                true => tree::look(directory, &name)?,
                false => None,
            };
            self.path.push(OsStr::from_bytes(&record.name));
            self.entry(directory, &name, present, (step, &record), depth)?;
            self.path.pop();
        }
    }

    fn entry(
        &mut self,
        parent: &OwnedFd,
        name: &CStr,
        present: Option<fs::Stat>,
        (step, record): (Step, &Record),
        depth: usize,
    ) -> io::Result<()> {
        let (had, kind) = (
            present.as_ref().map(tree::kind),
            FileType::from_raw_mode(record.mode),
        );
        let stays = matches!(
            (step, had),
            (Step::Keep | Step::Patch, _) | (Step::Enter, Some(FileType::Directory))
        );
        if had.is_some() && !stays {
            tree::remove(parent.as_fd(), name)?;
        }
        let open = |flags| {
            let flags = flags | OFlags::RDWR | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            fs::openat(parent, name, flags, Mode::RUSR | Mode::WUSR).map(File::from)
        };
        let size = present.and_then(|it| u64::try_from(it.st_size).ok());
        match step {
            Step::Enter if depth + 1 < MAX_DEPTH => {
                if !stays {
                    fs::mkdirat(parent, name, Mode::RWXU)?;
                }
                self.directory(&tree::open_directory(parent, name)?, depth + 1)
            }
            Step::Keep
                if had == Some(kind)
                    && (kind != FileType::RegularFile || size == Some(record.size)) =>
            {
                self.note(
                    self.before
                        .as_ref()
                        .and_then(|before| before.get(&self.path))
                        .cloned(),
                );
                Ok(())
            }
            Step::Create => self.file(&open(OFlags::CREATE | OFlags::EXCL)?, 0),
            Step::Patch if had == Some(FileType::RegularFile) => {
                self.file(&open(OFlags::empty())?, size.unwrap_or(0))
            }
            Step::Keep | Step::Patch => Err(differs()),
            Step::Link => {
                let target = link_target(record)?;
                self.note(
                    self.after
                        .as_ref()
                        .and_then(|after| after.get(&target))
                        .cloned(),
                );
                tree::link(&self.root, &target, parent.as_fd(), name)
            }
            Step::Node => {
                let (mode, flags) = (Mode::from_raw_mode(record.mode), AtFlags::SYMLINK_NOFOLLOW);
                match (kind, &record.path[..]) {
                    (FileType::Symlink, [target]) => fs::symlinkat(&**target, parent, name)?,
                    _ => {
                        fs::mknodat(parent, name, kind, mode, record.device)?;
                        fs::chmodat(parent, name, mode, AtFlags::empty())?;
                    }
                }
                let (uid, gid) = owner(record)?;
                fs::chownat(parent, name, uid, gid, flags)?;
                fs::utimensat(parent, name, &times(record)?, flags)?;
                let mut checksum =
                    Checksum::default().with_metadata(&fs::statat(parent, name, flags)?);
                checksum.content = hash(0, &record.path.concat()) as u64;
                self.note(Some(checksum));
                Ok(())
            }
            _ => Err(unexpected()),
        }
    }

    /// Receives the pieces of a file that had `size` bytes before.
    fn file(&mut self, file: &File, size: u64) -> io::Result<()> {
        let (mut end, mut checksum, is_move) = (0, Checksum::default(), self.before.is_none());
        loop {
            let (step, record) = Record::read(&mut self.input)?;
            match step {
                Step::Data | Step::Known if record.size <= PIECE && record.offset >= end => {}
                Step::Same if !is_move && record.offset >= end => {}
                Step::Close => {
                    punch(file, end, size)?;
                    if record.size != end.max(size) {
                        file.set_len(record.size)?;
                    }
                    describe(file, &record)?;
                    if !is_move {
                        self.note(Some(checksum.with_metadata(&fs::fstat(file)?)));
                    }
                    return Ok(());
                }
                _ => return Err(unexpected()),
            }
            punch(file, end, record.offset.min(size))?;
            end = record.offset.saturating_add(record.size);
            let expected = u128::from_le_bytes(record.hash.try_into().map_err(|_| unexpected())?);
            checksum.add(record.offset..end, expected);
            if step == Step::Same {
                continue;
            }
            let bytes = &mut self.buffer[..record.size as usize];
            if step == Step::Data {
                self.input.read_exact(bytes)?;
                file.write_all_at(bytes, record.offset)?;
            }
            if is_move {
                file.read_exact_at(bytes, record.offset)?;
            }
            if hash(record.offset, bytes) != expected {
                return Err(differs());
            }
        }
    }
}

/// Makes a range of a file a hole.
fn punch(file: &File, from: u64, to: u64) -> io::Result<()> {
    if tree::next_data(file, from, to)?.is_some() {
        fs::fallocate(
            file,
            FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE,
            from,
            to - from,
        )?;
    }
    Ok(())
}

pub(super) fn describe(file: impl AsFd, record: &Record) -> io::Result<()> {
    // `chown` clears the setuid bit and capabilities, so it comes first.
    let (uid, gid) = owner(record)?;
    fs::fchown(&file, uid, gid)?;
    // These are from an earlier pass, or inherited from the directory.
    for (name, _) in tree::attributes(&file, tree::is_portable)? {
        fs::fremovexattr(&file, &name)?;
    }
    for [name, value] in record.attributes.as_chunks().0 {
        fs::fsetxattr(&file, &**name, value, XattrFlags::empty()).map_err(|error| {
            io::Error::other(format!(
                "its attribute {} cannot be set: {error}",
                String::from_utf8_lossy(name)
            ))
        })?;
    }
    fs::fchmod(&file, Mode::from_raw_mode(record.mode))?;
    Ok(fs::futimens(file, &times(record)?)?)
}

fn owner(record: &Record) -> io::Result<(Option<Uid>, Option<Gid>)> {
    match record.uid == u32::MAX || record.gid == u32::MAX {
        true => Err(unexpected()),
        false => Ok((
            Some(Uid::from_raw(record.uid)),
            Some(Gid::from_raw(record.gid)),
        )),
    }
}

fn times(record: &Record) -> io::Result<Timestamps> {
    let ([accessed, modified], []) = record.times.as_chunks() else {
        return Err(unexpected());
    };
    let time = |&[tv_sec, tv_nsec]: &[i64; 2]| Timespec { tv_sec, tv_nsec };
    Ok(Timestamps {
        last_access: time(accessed),
        last_modification: time(modified),
    })
}

fn link_target(record: &Record) -> io::Result<PathBuf> {
    record
        .path
        .iter()
        .map(|name| component(name).map(|_| OsStr::from_bytes(name)))
        .collect()
}

/// Checks that a name cannot lead out of its directory.
fn component(name: &[u8]) -> io::Result<CString> {
    let is_plain = !matches!(name, b"" | b"." | b"..") && !name.contains(&b'/');
    CString::new(name)
        .ok()
        .filter(|_| is_plain)
        .ok_or_else(unexpected)
}

fn differs() -> io::Error {
    io::Error::other("the copy differs from its source; check the disk of this node, and try again")
}
