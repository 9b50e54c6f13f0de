//! Unpacks a layer into a directory of its own, in the form that overlayfs merges with the layers below.
//!
//! Archives are untrusted. Every file is created relative to a directory handle. That directory is opened one path
//! component at a time without following links, so no link can escape the layer. Links in the path of an entry are
//! resolved as a container would see them, in the merged files of all layers.

use std::{
    ffi::{CStr, CString},
    fs::File,
    io::{self, Read, Write as _},
    os::fd::{AsFd as _, OwnedFd},
    rc::Rc,
};

use rustix::{
    fs::{self, AtFlags, FileType, Gid, Mode, OFlags, Timespec, Timestamps, Uid},
    io::Errno,
};
use tar::EntryType;

use crate::{
    Error, Limits,
    archive::{Entries, Entry, read_over},
    error::invalid,
    search::{Found, Search, find_in},
    tree::{self, Marks},
};

/// The greatest depth of a directory. Deeper trees would need too many open files.
const MAX_DEPTH: usize = 128;
/// How many links the path of an entry can contain. It is the limit of the kernel.
const MAX_LINKS: usize = 40;
/// The memory limit for directory timestamps that are not set yet.
const MAX_DIRECTORY_TIMES: usize = 64 << 20;
/// The number of bytes, and of entries, between two calls of `check`.
const CHECK_BYTES: u64 = 32 << 20;
const CHECK_ENTRIES: u64 = 1024;

/// The devices that every container has in its own `/dev`, so an image need not bring them.
const STANDARD_DEVICES: &[&str] = &[
    "console", "full", "null", "ptmx", "random", "tty", "urandom", "zero",
];

/// The settings and limits for unpacking.
pub(crate) struct Rules<'a> {
    pub(crate) marks: Marks,
    pub(crate) limits: &'a Limits,
    /// Called regularly. An error ends the work: the disk is nearly full, or nobody waits for the result.
    pub(crate) check: &'a dyn Fn() -> Result<(), Error>,
}

/// Unpacks an archive into an empty directory. `lower` are the layers below, the nearest first. Returns the size of its
/// files.
pub(crate) fn unpack(
    archive: impl Read,
    directory: OwnedFd,
    lower: &[OwnedFd],
    rules: &Rules<'_>,
) -> Result<u64, Error> {
    match lower.first() {
        Some(below) => tree::copy_attributes(below, &directory, rules.marks),
        None => fs::fchmod(&directory, Mode::from_raw_mode(0o755)).map_err(io::Error::from),
    }
    .map_err(|error| Error::io("cannot prepare the directory", error))?;
    let mut layer = Layer {
        own: directory,
        lower,
        rules,
        parent: None,
        times: Vec::new(),
        times_size: 0,
        bytes: 0,
        unchecked: 0,
    };
    let mut entries = Entries::new(archive, read_over);
    let mut count = 0;
    while let Some(entry) = entries.next()? {
        count += 1;
        if count > rules.limits.files {
            return Err(invalid!("it has more than {} files", rules.limits.files));
        }
        if count % CHECK_ENTRIES == 0 {
            (rules.check)()?;
        }
        let added = layer.add(&entry, &mut entries.content());
        added.map_err(|error| error.of(format!("{:?}", String::from_utf8_lossy(&entry.path))))?;
    }
    layer.set_times()?;
    Ok(layer.bytes)
}

/// A directory of this layer.
struct Parent {
    /// The path in the archive. It can contain links.
    names: Vec<CString>,
    /// The path without links.
    path: Vec<CString>,
    handle: OwnedFd,
}

struct Layer<'a> {
    own: OwnedFd,
    lower: &'a [OwnedFd],
    rules: &'a Rules<'a>,
    /// The directory of the previous entry. Most entries are in the same directory as the previous one.
    parent: Option<Rc<Parent>>,
    /// The times of directories. They are set last, because each new file changes them.
    times: Vec<(Vec<CString>, Timestamps)>,
    times_size: usize,
    bytes: u64,
    unchecked: u64,
}

impl Layer<'_> {
    fn add(&mut self, entry: &Entry, content: &mut impl Read) -> Result<(), Error> {
        let names = names(&entry.path)?;
        if names.iter().any(|name| name.to_bytes() == b"..") {
            return Err(invalid!("the path contains `..`"));
        }
        // Old versions of Docker stored files of their own with this prefix.
        let own = |name: &CString| name.to_bytes().starts_with(b".wh..wh.");
        let Some((name, parents)) = names.split_last() else {
            return match entry.kind {
                EntryType::Directory => self.describe(&self.own, entry),
                _ => Err(invalid!("the root is not a directory")),
            };
        };
        let is_opaque = name.to_bytes() == b".wh..wh..opq";
        if parents.iter().any(own) || own(name) && !is_opaque {
            return Ok(());
        }
        if parents
            .iter()
            .any(|name| name.to_bytes().starts_with(b".wh."))
        {
            return Err(invalid!("it lies in a deleted directory"));
        }
        let parent = self.parent(parents)?;
        let failed = |error| Error::io("cannot be created", error);
        if is_opaque {
            return self.rules.marks.set_opaque(&parent.handle).map_err(failed);
        }
        if let Some(hidden) = name.to_bytes().strip_prefix(b".wh.") {
            return self.hide(&parent, hidden);
        }
        match entry.kind {
            EntryType::Directory => {
                let (directory, _) = self.make_directory(&parent.handle, name).map_err(failed)?;
                self.describe(&directory, entry)?;
                self.remember_times(&parent.path, name, entry);
                Ok(())
            }
            EntryType::Regular => {
                let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
                let mode = Mode::RUSR | Mode::WUSR;
                let file = self.replace(&parent, name, |handle, name| {
                    fs::openat(handle, name, flags | OFlags::NOFOLLOW, mode)
                })?;
                let mut file = File::from(file);
                self.write(content, &mut file)?;
                self.describe(&file.into(), entry)
            }
            EntryType::Symlink => {
                self.replace(&parent, name, |handle, name| {
                    fs::symlinkat(&*entry.link, handle, name)
                })?;
                self.describe_name(&parent, name, entry)
            }
            EntryType::Fifo => {
                let mode = Mode::from_raw_mode(entry.mode);
                self.replace(&parent, name, |handle, name| {
                    fs::mknodat(handle, name, FileType::Fifo, mode, 0)?;
                    fs::chmodat(handle, name, mode, AtFlags::empty())
                })?;
                self.describe_name(&parent, name, entry)
            }
            EntryType::Link => self.link(entry, &parent, name),
            EntryType::Char | EntryType::Block => {
                let is_standard = STANDARD_DEVICES
                    .iter()
                    .any(|known| name.to_bytes() == known.as_bytes());
                match parents {
                    [dev] if dev.to_bytes() == b"dev" && is_standard && entry.device.0 != 0 => {
                        Ok(())
                    }
                    _ => Err(invalid!("images cannot contain device nodes")),
                }
            }
            EntryType::GNUSparse => Err(invalid!("sparse files are not supported")),
            other => Err(invalid!("unknown type {:?}", char::from(other.as_byte()))),
        }
    }

    /// Creates a file with `create`. Replaces an earlier entry with the same name.
    fn replace<T>(
        &mut self,
        parent: &Parent,
        name: &CStr,
        create: impl Fn(&OwnedFd, &CStr) -> rustix::io::Result<T>,
    ) -> Result<T, Error> {
        let failed = |error| Error::io("cannot be created", error);
        match create(&parent.handle, name) {
            Err(Errno::EXIST) => {
                // The path of the cached directory may contain the entry that is deleted here.
                self.parent = None;
                tree::remove(parent.handle.as_fd(), name).map_err(failed)?;
                create(&parent.handle, name).map_err(|error| failed(error.into()))
            }
            done => done.map_err(|error| failed(error.into())),
        }
    }

    /// Creates a directory, unless it exists. Returns whether it is new. If it replaces a file of this layer, it
    /// becomes opaque and hides the same directory in lower layers.
    fn make_directory(&mut self, parent: &OwnedFd, name: &CStr) -> io::Result<(OwnedFd, bool)> {
        let mode = Mode::from_raw_mode(0o755);
        match fs::mkdirat(parent, name, mode) {
            Ok(()) => return Ok((tree::open_directory(parent, name)?, true)),
            Err(Errno::EXIST) => {}
            Err(error) => return Err(error.into()),
        }
        let existing = tree::look(parent, name)?;
        if existing.is_some_and(|stat| tree::kind(&stat) == FileType::Directory) {
            return Ok((tree::open_directory(parent, name)?, false));
        }
        self.parent = None;
        tree::remove(parent.as_fd(), name)?;
        fs::mkdirat(parent, name, mode)?;
        let directory = tree::open_directory(parent, name)?;
        self.rules.marks.set_opaque(&directory)?;
        Ok((directory, true))
    }

    /// Hides a name in the lower layers. An entry with this name in the current layer stays.
    fn hide(&mut self, parent: &Parent, hidden: &[u8]) -> Result<(), Error> {
        let name = CString::new(hidden)
            .ok()
            .filter(|_| !matches!(hidden, b"" | b"." | b".."));
        let name = name.ok_or_else(|| invalid!("it is a whiteout with an invalid name"))?;
        let failed = |error| Error::io("cannot be deleted", error);
        let hidden = match tree::look(&parent.handle, &name).map_err(failed)? {
            None => {
                let kind = FileType::CharacterDevice;
                fs::mknodat(&parent.handle, &name, kind, Mode::empty(), 0).map_err(io::Error::from)
            }
            Some(stat) if tree::kind(&stat) == FileType::Directory => {
                let directory = tree::open_directory(&parent.handle, &name);
                directory.and_then(|directory| self.rules.marks.set_opaque(directory))
            }
            Some(_) => Ok(()),
        };
        hidden.map_err(failed)
    }

    /// Creates a hard link. If the target is in a lower layer, it is copied to this one first, as overlayfs does.
    fn link(&mut self, entry: &Entry, parent: &Parent, name: &CStr) -> Result<(), Error> {
        let shown = String::from_utf8_lossy(&entry.link).into_owned();
        let target = names(&entry.link)?;
        let missing = || invalid!("it is a hard link to {shown:?}, which is no file of the image");
        let (last, parents) = target.split_last().ok_or_else(missing)?;
        if target.iter().any(|name| name.to_bytes() == b"..") {
            return Err(invalid!("it is a hard link to {shown:?}, a path with `..`"));
        }
        let failed = |error| Error::io("cannot be linked", error);
        let from = self.parent(parents)?;
        match tree::look(&from.handle, last).map_err(failed)? {
            Some(stat) if tree::is_whiteout(&stat) => return Err(missing()),
            Some(stat) if tree::kind(&stat) == FileType::Directory => return Err(missing()),
            Some(_) if from.path == parent.path && **last == *name => return Ok(()),
            Some(_) => {}
            None => {
                let path = [&*from.path, std::slice::from_ref(last)].concat();
                let found = self.find(&path).map_err(failed)?.ok_or_else(missing)?;
                if tree::kind(&found.stat) == FileType::Directory {
                    return Err(missing());
                }
                let (to, marks) = (from.handle.as_fd(), self.rules.marks);
                let copied = tree::copy_node(found.parent.as_fd(), last, &found.stat, to, marks);
                copied.map_err(failed)?;
                self.count(u64::try_from(found.stat.st_size).unwrap_or(0))?;
            }
        }
        self.replace(parent, name, |handle, name| {
            fs::linkat(&from.handle, last, handle, name, AtFlags::empty())
        })
    }

    /// Returns the directory with this path. Creates it in this layer.
    fn parent(&mut self, names: &[CString]) -> Result<Rc<Parent>, Error> {
        if let Some(parent) = self.parent.as_ref().filter(|parent| parent.names == names) {
            return Ok(Rc::clone(parent));
        }
        let failed = |error| Error::io("its directory cannot be created", error);
        let path = self.resolve(names)?;
        let mut handle = self.own.try_clone().map_err(failed)?;
        for (depth, name) in path.iter().enumerate() {
            let (next, is_new) = self.make_directory(&handle, name).map_err(failed)?;
            if is_new && let Some(below) = self.find_below(&path[..=depth]).map_err(failed)? {
                let below = tree::open_directory(&below.parent, name);
                let copied =
                    below.and_then(|below| tree::copy_attributes(below, &next, self.rules.marks));
                copied.map_err(failed)?;
            }
            handle = next;
        }
        let names = names.to_vec();
        let parent = Rc::new(Parent {
            names,
            path,
            handle,
        });
        self.parent = Some(Rc::clone(&parent));
        Ok(parent)
    }

    /// Resolves the links in the path of a directory, which need not exist.
    fn resolve(&self, names: &[CString]) -> Result<Vec<CString>, Error> {
        let mut waiting: Vec<_> = names
            .iter()
            .rev()
            .map(|name| (name.clone(), false))
            .collect();
        let mut path: Vec<CString> = Vec::new();
        let mut links = 0;
        while let Some((name, is_from_link)) = waiting.pop() {
            if name.to_bytes() == b".." {
                let up = path.pop();
                up.ok_or_else(|| invalid!("its path has a link that leads out of the image"))?;
                continue;
            }
            path.push(name);
            if path.len() >= MAX_DEPTH {
                return Err(invalid!("it lies in more than {MAX_DEPTH} directories"));
            }
            let failed = |error| Error::io("its directory cannot be read", error);
            let Some(found) = self.find(&path).map_err(failed)? else {
                if is_from_link {
                    return Err(invalid!("its path has a link to nothing in the image"));
                }
                continue;
            };
            match tree::kind(&found.stat) {
                FileType::Directory => {}
                FileType::Symlink => {
                    links += 1;
                    if links > MAX_LINKS {
                        return Err(invalid!("its path has more than {MAX_LINKS} links"));
                    }
                    let name = path.pop().unwrap_or_default();
                    let target = fs::readlinkat(&found.parent, &name, Vec::new());
                    let target = target.map_err(|error| failed(error.into()))?.into_bytes();
                    if target.starts_with(b"/") {
                        path.clear();
                    }
                    let parts = self::names(&target)?;
                    waiting.extend(parts.into_iter().rev().map(|name| (name, true)));
                }
                _ => return Err(invalid!("its parent is not a directory")),
            }
        }
        Ok(path)
    }

    /// Finds what a container would see at this path. The path must not be empty.
    fn find(&self, path: &[CString]) -> io::Result<Option<Found>> {
        match find_in(&self.own, path, self.rules.marks)? {
            Search::Found(found) => Ok(Some(found)),
            Search::Hidden => Ok(None),
            Search::Missing => self.find_below(path),
        }
    }

    /// Like [`find`](Self::find), but without this layer.
    fn find_below(&self, path: &[CString]) -> io::Result<Option<Found>> {
        for layer in self.lower {
            match find_in(layer, path, self.rules.marks)? {
                Search::Found(found) => return Ok(Some(found)),
                Search::Hidden => return Ok(None),
                Search::Missing => {}
            }
        }
        Ok(None)
    }

    fn write(&mut self, content: &mut impl Read, file: &mut File) -> Result<(), Error> {
        let mut buffer = vec![0; 64 * 1024];
        loop {
            let count = content.read(&mut buffer);
            let count = count.map_err(|error| invalid!("its content cannot be read: {error}"))?;
            if count == 0 {
                return Ok(());
            }
            self.count(count as u64)?;
            let written = file.write_all(&buffer[..count]);
            written.map_err(|error| Error::io("cannot be written", error))?;
        }
    }

    fn count(&mut self, bytes: u64) -> Result<(), Error> {
        self.bytes += bytes;
        self.unchecked += bytes;
        if self.bytes > self.rules.limits.unpacked_bytes {
            let limit = self.rules.limits.unpacked_bytes;
            return Err(invalid!("the layer is larger than {limit} bytes"));
        }
        if self.unchecked > CHECK_BYTES {
            self.unchecked = 0;
            (self.rules.check)()?;
        }
        Ok(())
    }

    /// Sets owner, mode, attributes and times of an open file or directory.
    fn describe(&self, file: &OwnedFd, entry: &Entry) -> Result<(), Error> {
        let failed = |error: Errno| Error::io("its owner, mode or time cannot be set", error);
        let mut mode = entry.mode;
        if self.rules.marks.has_owners() {
            // `chown` clears the setuid and setgid bits, so it must come before `chmod`.
            let (uid, gid) = (Uid::from_raw(entry.uid), Gid::from_raw(entry.gid));
            fs::fchown(file, Some(uid), Some(gid)).map_err(failed)?;
        } else {
            // An unprivileged owner needs these bits to read the file or to write to the directory.
            let is_directory = entry.kind == EntryType::Directory;
            mode |= if is_directory { 0o700 } else { 0o400 };
        }
        fs::fchmod(file, Mode::from_raw_mode(mode)).map_err(failed)?;
        for (name, value) in &entry.attributes {
            if let (true, Ok(name)) = (tree::is_content(name), CString::new(&**name)) {
                let set = tree::set_attribute(file, &name, value);
                set.map_err(|error| {
                    Error::io(format!("its attribute {name:?} cannot be set"), error)
                })?;
            }
        }
        fs::futimens(file, &times(entry)).map_err(failed)
    }

    /// Sets the owner and times of an entry that cannot be opened, such as a symbolic link.
    fn describe_name(&self, parent: &Parent, name: &CStr, entry: &Entry) -> Result<(), Error> {
        let failed = |error: Errno| Error::io("its owner or time cannot be set", error);
        let flags = AtFlags::SYMLINK_NOFOLLOW;
        if self.rules.marks.has_owners() {
            let (uid, gid) = (Uid::from_raw(entry.uid), Gid::from_raw(entry.gid));
            fs::chownat(&parent.handle, name, Some(uid), Some(gid), flags).map_err(failed)?;
        }
        fs::utimensat(&parent.handle, name, &times(entry), flags).map_err(failed)
    }

    fn remember_times(&mut self, parent: &[CString], name: &CString, entry: &Entry) {
        let path = [parent, std::slice::from_ref(name)].concat();
        let size = path
            .iter()
            .map(|name| name.as_bytes().len() + 32)
            .sum::<usize>()
            + 64;
        if self.times_size + size <= MAX_DIRECTORY_TIMES {
            self.times_size += size;
            self.times.push((path, times(entry)));
        }
    }

    fn set_times(&self) -> Result<(), Error> {
        let failed = |error| Error::io("the time of a directory cannot be set", error);
        for (path, times) in &self.times {
            // A later entry can have replaced the directory.
            let found = find_in(&self.own, path, self.rules.marks).map_err(failed)?;
            if let (Search::Found(found), Some(name)) = (found, path.last()) {
                let flags = AtFlags::SYMLINK_NOFOLLOW;
                let set = fs::utimensat(&found.parent, name, times, flags);
                set.map_err(|error| failed(error.into()))?;
            }
        }
        Ok(())
    }
}

/// Splits a path into components. An absolute path starts at the root of the image.
fn names(path: &[u8]) -> Result<Vec<CString>, Error> {
    let parts = path.split(|byte| *byte == b'/');
    let parts = parts.filter(|name| !matches!(*name, b"" | b"."));
    let names =
        parts.map(|name| CString::new(name).map_err(|_| invalid!("it contains a zero byte")));
    names.collect()
}

fn times(entry: &Entry) -> Timestamps {
    let (tv_sec, tv_nsec) = entry.changed;
    let time = Timespec { tv_sec, tv_nsec };
    Timestamps {
        last_access: time,
        last_modification: time,
    }
}
