//! Copies a tree on one node. Files that another tree has already become hard links to it.

use std::{
    collections::HashMap,
    ffi::CStr,
    fs::File,
    io::{self, Read as _, Seek as _, SeekFrom},
    os::fd::{AsFd as _, OwnedFd},
    path::{Path, PathBuf},
};

use rustix::fs::{self, AtFlags, Mode, OFlags, Stat};
use skep_host::{
    tree::{self, Marks},
    walk::{Entry, Event, Walk},
};

use super::{
    receiver::describe,
    record::{Record, Step},
};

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
    /// The first path of each file with several names, by inode.
    links: HashMap<u64, PathBuf>,
}

/// A directory of the copy, and the same one in the twin.
struct Target {
    dir: OwnedFd,
    twin: Option<OwnedFd>,
}

/// Copies a tree that nobody changes into an empty directory, durably.
///
/// # Errors
/// Fails if the disk is full, or a file cannot be read.
pub fn duplicate(from: &Path, to: &Path, twin: Option<Twin<'_>>) -> io::Result<()> {
    let open = |path| File::open(path).map(OwnedFd::from);
    let mut duplication = Duplication {
        root: open(to)?,
        since: twin.map_or(0, |twin| twin.since),
        links: HashMap::new(),
    };
    let mut targets = vec![Target {
        dir: open(to)?,
        twin: twin.and_then(|twin| open(twin.directory).ok()),
    }];
    Walk::open(from)?.visit(|entry| {
        let target = targets.last().ok_or(io::ErrorKind::NotFound)?;
        match entry.event {
            Event::Enter if entry.depth == 0 => {}
            Event::Enter => targets.push(target.create(&entry.name)?),
            Event::File => duplication.file(entry, target)?,
            Event::Leave => {
                describe(
                    &target.dir,
                    &Record::of(Step::Leave, &entry.dir, &entry.stat)?,
                )?;
                targets.pop();
            }
            Event::Vanished => return Err(io::ErrorKind::NotFound.into()),
        }
        Ok(())
    })?;
    Ok(fs::syncfs(duplication.root)?)
}

impl Target {
    fn create(&self, name: &CStr) -> io::Result<Self> {
        fs::mkdirat(&self.dir, name, Mode::RWXU)?;
        Ok(Self {
            dir: tree::open_directory(&self.dir, name)?,
            twin: self
                .twin
                .as_ref()
                .and_then(|twin| tree::open_directory(twin, name).ok()),
        })
    }
}

impl Duplication {
    fn file(&mut self, entry: &Entry, target: &Target) -> io::Result<()> {
        let (from, name, stat) = (&entry.dir, &*entry.name, entry.stat);
        let (to, twin) = (&target.dir, target.twin.as_ref());
        if let Some(first) = self.links.get(&stat.st_ino) {
            return tree::link(&self.root, first, to.as_fd(), name);
        }
        if stat.st_nlink > 1 {
            self.links.insert(stat.st_ino, entry.path.clone());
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
            stat.st_uid,
            stat.st_gid,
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
