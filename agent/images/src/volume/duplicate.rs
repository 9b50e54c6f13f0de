//! Copies a tree on one node. Files that another tree has already become hard links to it.

use std::{
    collections::HashMap,
    ffi::{CStr, CString},
    fs::File,
    io::{self, Read as _, Seek as _, SeekFrom},
    os::fd::{AsFd as _, OwnedFd},
    path::Path,
};

use rustix::fs::{self, AtFlags, FileType, Mode, OFlags, Stat};

use super::{
    receiver::describe,
    record::{Record, Step, within},
};
use crate::tree::{self, Marks};

/// A tree whose files a copy may share. Nobody may change a shared file in place while both trees are needed.
#[derive(Clone, Copy, Debug)]
pub struct Twin<'a> {
    /// Its directory.
    pub directory: &'a Path,
    /// The Unix time at which it was equal to the original.
    pub since: i64,
}

struct Duplication {
    root: OwnedFd,
    since: i64,
    path: Vec<CString>,
    /// The first path of each file with several names, by inode.
    links: HashMap<u64, Vec<CString>>,
}

/// Copies a tree that nobody changes into an empty directory, durably.
///
/// # Errors
/// Fails if the disk is full, or a file cannot be read.
pub fn duplicate(from: &Path, to: &Path, twin: Option<Twin<'_>>) -> io::Result<()> {
    let open = |path| File::open(path).map(OwnedFd::from);
    let (from, to) = (open(from)?, open(to)?);
    let mut duplication = Duplication {
        root: to.try_clone()?,
        since: twin.map_or(0, |twin| twin.since),
        path: Vec::new(),
        links: HashMap::new(),
    };
    let twin = twin.and_then(|twin| open(twin.directory).ok());
    duplication.directory(&from, &to, twin.as_ref())?;
    Ok(fs::syncfs(to)?)
}

impl Duplication {
    fn directory(
        &mut self,
        from: &OwnedFd,
        to: &OwnedFd,
        twin: Option<&OwnedFd>,
    ) -> io::Result<()> {
        let stat = fs::fstat(from)?;
        for name in tree::names(from)? {
            self.path.push(name.clone());
            self.entry(from, to, twin, &name)
                .map_err(within(name.to_bytes()))?;
            self.path.pop();
        }
        describe(to, &Record::of(Step::Leave, from, &stat)?)
    }

    fn entry(
        &mut self,
        from: &OwnedFd,
        to: &OwnedFd,
        twin: Option<&OwnedFd>,
        name: &CStr,
    ) -> io::Result<()> {
        let stat = tree::look(from, name)?.ok_or(io::ErrorKind::NotFound)?;
        if tree::kind(&stat) == FileType::Directory {
            fs::mkdirat(to, name, Mode::RWXU)?;
            let twin = twin.and_then(|twin| tree::open_directory(twin, name).ok());
            let (from, to) = (
                tree::open_directory(from, name)?,
                tree::open_directory(to, name)?,
            );
            return self.directory(&from, &to, twin.as_ref());
        }
        if let Some(first) = self.links.get(&stat.st_ino) {
            return tree::link(&self.root, first, to.as_fd(), name);
        }
        if stat.st_nlink > 1 {
            self.links.insert(stat.st_ino, self.path.clone());
        }
        let Some((file, stat)) = tree::open_file(from, name)? else {
            return tree::copy_node(from.as_fd(), name, &stat, to.as_fd(), Marks::Trusted);
        };
        if let Some(twin) = twin.filter(|_| stat.st_ctime < self.since)
            && tree::look(twin, name)?.is_some_and(|other| looks_the_same(&stat, &other))
            // This fails if the twin is on another disk.
            && fs::linkat(twin, name, to, name, AtFlags::empty()).is_ok()
        {
            return Ok(());
        }
        let flags = OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY | OFlags::CLOEXEC;
        let copy = File::from(fs::openat(to, name, flags, Mode::RUSR | Mode::WUSR)?);
        copy_data(&file, &copy, u64::try_from(stat.st_size).unwrap_or(0))?;
        describe(copy, &Record::of(Step::Close, &file, &stat)?)
    }
}

/// This guards against a clock that was set back.
fn looks_the_same(one: &Stat, other: &Stat) -> bool {
    let facts = |stat: &Stat| {
        (
            stat.st_mode,
            stat.st_size,
            stat.st_mtime,
            stat.st_mtime_nsec,
        )
    };
    facts(one) == facts(other)
}

fn copy_data(mut from: &File, mut to: &File, size: u64) -> io::Result<()> {
    let mut offset = 0;
    while let Some((start, end)) = tree::next_data(from, offset, size)? {
        from.seek(SeekFrom::Start(start))?;
        to.seek(SeekFrom::Start(start))?;
        io::copy(&mut from.take(end - start), &mut to)?;
        offset = end;
    }
    to.set_len(size)
}
