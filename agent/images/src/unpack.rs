//! Unpacks a layer into a directory of its own, in the form that overlayfs merges with the layers below.
//!
//! Archives are untrusted. Every file is created relative to a directory handle. That directory is opened one path
//! component at a time without following links, so no link can escape the layer. Links in the path of an entry are
//! resolved with the layer as the root. As in Docker, links of lower layers are not followed: a directory hides them.

mod metadata;
mod paths;
mod volume;

use std::{
    collections::HashSet,
    ffi::{CStr, CString},
    fs::File,
    io::{self, Read, Seek as _, SeekFrom, Write as _},
    os::fd::{AsFd as _, OwnedFd},
    rc::Rc,
};

use rustix::{
    fs::{self, AtFlags, FileType, Mode, OFlags, Timestamps},
    io::Errno,
};
use tar::EntryType;

use self::paths::{clean, memory, names};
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
/// The number of bytes, and of entries, between two calls of `check`.
const CHECK_BYTES: u64 = 32 << 20;
const CHECK_ENTRIES: u64 = 1024;
/// The memory limit for the paths of device nodes.
const MAX_DEVICE_PATHS: usize = 16 << 20;

/// The source of an archive.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    /// A layer of an image. Its digest shows whether it is complete.
    Image,
    /// The changes of a container, from [`pack`](crate::pack). They must be restored exactly, including the root.
    Container,
    /// The content of a volume. No name has a special meaning, and no path may be absolute or contain a link.
    Volume,
}

/// The settings and limits for unpacking.
pub(crate) struct Rules<'a> {
    pub(crate) origin: Origin,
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
    let prepared = fs::fchmod(&directory, Mode::from_raw_mode(0o755));
    prepared.map_err(|error| Error::io("cannot prepare the directory", error))?;
    let mut layer = Layer {
        own: directory,
        lower,
        rules,
        parent: None,
        times: Vec::new(),
        times_size: 0,
        devices: HashSet::new(),
        devices_size: 0,
        buffer: vec![0; 128 << 10],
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
    if rules.origin != Origin::Image && !entries.has_end_marker() {
        return Err(invalid!("the archive is not complete"));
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

impl Parent {
    fn child(&self, name: &CStr) -> Vec<CString> {
        [&*self.path, &[name.to_owned()]].concat()
    }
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
    /// The device nodes, which are left out. So are hard links to them.
    devices: HashSet<Vec<CString>>,
    devices_size: usize,
    buffer: Vec<u8>,
    bytes: u64,
    unchecked: u64,
}

impl Layer<'_> {
    fn add(&mut self, entry: &Entry, content: &mut impl Read) -> Result<(), Error> {
        if self.rules.origin == Origin::Volume {
            return self.add_to_volume(entry, content);
        }
        let names = clean(&entry.path)?;
        // Old versions of Docker stored files of their own with this prefix.
        let own = |name: &CString| name.to_bytes().starts_with(b".wh..wh.");
        let Some((name, parents)) = names.split_last() else {
            return match (self.rules.origin, entry.kind) {
                (Origin::Container, EntryType::Directory) => self.describe(&self.own, entry),
                // Docker ignores the root of a layer. Archives of temporary directories often give it the mode 700.
                _ => Ok(()),
            };
        };
        let is_opaque = name.to_bytes() == b".wh..wh..opq";
        if parents.iter().any(own) || own(name) && !is_opaque {
            return Ok(());
        }
        let parent = self.parent(parents)?;
        let failed = |error| Error::io("cannot be created", error);
        if is_opaque {
            return self.rules.marks.set_opaque(&parent.handle).map_err(failed);
        }
        if let Some(hidden) = name.to_bytes().strip_prefix(b".wh.") {
            return self.hide(&parent, hidden);
        }
        self.create(entry, content, &parent, name)
    }

    fn create(
        &mut self,
        entry: &Entry,
        content: &mut impl Read,
        parent: &Parent,
        name: &CStr,
    ) -> Result<(), Error> {
        let failed = |error| Error::io("cannot be created", error);
        match entry.kind {
            EntryType::Directory => {
                let (directory, _) = self.make_directory(&parent.handle, name).map_err(failed)?;
                self.describe(&directory, entry)?;
                self.remember_times(parent.child(name), entry);
                Ok(())
            }
            EntryType::Regular => {
                let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
                let mode = Mode::RUSR | Mode::WUSR;
                let file = self.replace(parent, name, |handle, name| {
                    fs::openat(handle, name, flags | OFlags::NOFOLLOW, mode)
                })?;
                let mut file = File::from(file);
                self.write(entry, content, &mut file)?;
                self.describe(&file.into(), entry)
            }
            EntryType::Symlink => {
                self.replace(parent, name, |handle, name| {
                    fs::symlinkat(&*entry.link, handle, name)
                })?;
                self.describe_name(parent, name, entry)
            }
            EntryType::Fifo => {
                self.replace(parent, name, |handle, name| {
                    fs::mknodat(handle, name, FileType::Fifo, Mode::empty(), 0)
                })?;
                self.describe_name(parent, name, entry)?;
                let mode = Mode::from_raw_mode(entry.mode);
                let set = fs::chmodat(&parent.handle, name, mode, AtFlags::empty());
                set.map_err(|error| failed(error.into()))
            }
            EntryType::Link => self.link(entry, parent, name),
            EntryType::Char | EntryType::Block => self.leave_out_device(parent, name),
            EntryType::GNUSparse => Err(invalid!(
                "sparse files need the pax format; use `tar --format=pax`"
            )),
            other => Err(invalid!("unknown type {:?}", char::from(other.as_byte()))),
        }
    }

    /// Deletes whatever has the name of a device node. The node itself would give access to a device of the host.
    ///
    /// The device with the number 0 is the whiteout of overlayfs, so for it this is the exact meaning.
    fn leave_out_device(&mut self, parent: &Parent, name: &CStr) -> Result<(), Error> {
        let path = parent.child(name);
        self.devices_size += memory(&path);
        if self.devices_size > MAX_DEVICE_PATHS {
            return Err(invalid!("the layer has too many device nodes"));
        }
        self.devices.insert(path);
        self.parent = None;
        let removed = tree::remove(parent.handle.as_fd(), name);
        removed.map_err(|error| Error::io("cannot be deleted", error))?;
        self.hide(parent, name.to_bytes())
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
        if self.rules.origin != Origin::Volume {
            self.rules.marks.set_opaque(&directory)?;
        }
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
            // overlayfs would list the whiteout as a file if no other layer has its directory.
            None if self.find(&parent.child(&name)).map_err(failed)?.is_none() => Ok(()),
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
        let target =
            clean(&entry.link).map_err(|error| error.of(format!("its target {shown:?}")))?;
        let missing =
            || invalid!("it is a hard link to {shown:?}, which is not a file of the image");
        let (last, parents) = target.split_last().ok_or_else(missing)?;
        let failed = |error| Error::io("cannot be linked", error);
        let from = self.parent(parents)?;
        let path = from.child(last);
        let stat = match self.find(&path).map_err(failed)? {
            None if self.devices.contains(&path) => return self.leave_out_device(parent, name),
            None => return Err(missing()),
            Some(found) if tree::kind(&found.stat) == FileType::Directory => return Err(missing()),
            Some(found) if tree::look(&from.handle, last).map_err(failed)?.is_some() => found.stat,
            Some(found) => {
                self.count(u64::try_from(found.stat.st_size).unwrap_or(0))?;
                let (to, marks) = (from.handle.as_fd(), self.rules.marks);
                let copied = tree::copy_node(found.parent.as_fd(), last, &found.stat, to, marks);
                copied.map_err(failed)?;
                found.stat
            }
        };
        if path != parent.child(name) {
            self.replace(parent, name, |handle, name| {
                fs::linkat(&from.handle, last, handle, name, AtFlags::empty())
            })?;
        }
        if self.rules.origin == Origin::Container {
            return Ok(());
        }
        // As in Docker, the owner and mode of the last name apply to the file.
        if tree::kind(&stat) != FileType::RegularFile {
            return self.describe_name(parent, name, entry);
        }
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let file = fs::openat(&parent.handle, name, flags, Mode::empty());
        self.describe(&file.map_err(|error| failed(error.into()))?, entry)
    }

    /// Returns the directory with this path. Creates it in this layer.
    fn parent(&mut self, names: &[CString]) -> Result<Rc<Parent>, Error> {
        if let Some(parent) = self.parent.as_ref().filter(|parent| parent.names == names) {
            return Ok(Rc::clone(parent));
        }
        let failed = |error| Error::io("its directory cannot be created", error);
        let root = || self.own.try_clone().map_err(failed);
        // Most directories exist, and have no link in their path. Those need one system call for each name.
        let existing = names
            .iter()
            .try_fold(root()?, |parent, name| tree::open_directory(parent, name));
        let (path, handle) = match existing {
            Ok(handle) if names.len() < MAX_DEPTH => (names.to_vec(), handle),
            _ => {
                let (path, mut handle) = (self.resolve(names)?, root()?);
                for (depth, name) in path.iter().enumerate() {
                    let (next, is_new) = self.make_directory(&handle, name).map_err(failed)?;
                    if is_new {
                        self.describe_implied(&next, &path[..=depth])
                            .map_err(failed)?;
                    }
                    handle = next;
                }
                (path, handle)
            }
        };
        let names = names.to_vec();
        let parent = Rc::new(Parent {
            names,
            path,
            handle,
        });
        self.parent = Some(Rc::clone(&parent));
        Ok(parent)
    }

    /// Resolves the links of this layer in the path of a directory, which need not exist.
    fn resolve(&self, names: &[CString]) -> Result<Vec<CString>, Error> {
        let mut waiting: Vec<_> = names.iter().rev().cloned().collect();
        let mut path: Vec<CString> = Vec::new();
        let mut links = 0;
        while let Some(name) = waiting.pop() {
            if name.to_bytes() == b".." {
                // The parent of the root is the root, as in a container.
                path.pop();
                continue;
            }
            path.push(name);
            if path.len() >= MAX_DEPTH {
                return Err(invalid!("it lies in more than {MAX_DEPTH} directories"));
            }
            let failed = |error| Error::io("its directory cannot be read", error);
            let Search::Found(found) =
                find_in(&self.own, &path, self.rules.marks).map_err(failed)?
            else {
                continue;
            };
            match tree::kind(&found.stat) {
                FileType::Directory => {}
                FileType::Symlink if self.rules.origin == Origin::Volume => {
                    return Err(invalid!("its path leads through a link"));
                }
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
                    waiting.extend(self::names(&target)?.into_iter().rev());
                }
                _ => return Err(invalid!("its parent is not a directory")),
            }
        }
        Ok(path)
    }

    /// Finds what a container would see at this path. The path must not be empty.
    fn find(&self, path: &[CString]) -> io::Result<Option<Found>> {
        self.find_in_all([&self.own].into_iter().chain(self.lower), path)
    }

    /// Searches layers, the highest first.
    fn find_in_all<'a>(
        &self,
        layers: impl IntoIterator<Item = &'a OwnedFd>,
        path: &[CString],
    ) -> io::Result<Option<Found>> {
        for layer in layers {
            match find_in(layer, path, self.rules.marks)? {
                Search::Found(found) => return Ok(Some(found)),
                Search::Hidden => return Ok(None),
                Search::Missing => {}
            }
        }
        Ok(None)
    }

    fn write(
        &mut self,
        entry: &Entry,
        content: &mut impl Read,
        file: &mut File,
    ) -> Result<(), Error> {
        let Some(sparse) = &entry.sparse else {
            return self.copy(content, file);
        };
        let failed = |error| Error::io("cannot be written", error);
        // Holes count, because a copy of the file can fill them.
        self.count(sparse.size - sparse.parts.iter().map(|part| part.1).sum::<u64>())?;
        for (offset, length) in &sparse.parts {
            file.seek(SeekFrom::Start(*offset)).map_err(failed)?;
            self.copy(&mut content.take(*length), file)?;
        }
        file.set_len(sparse.size).map_err(failed)
    }

    fn copy(&mut self, content: &mut impl Read, file: &mut File) -> Result<(), Error> {
        loop {
            let count = content.read(&mut self.buffer);
            let count = count.map_err(|error| invalid!("its content cannot be read: {error}"))?;
            if count == 0 {
                return Ok(());
            }
            self.count(count as u64)?;
            let written = file.write_all(&self.buffer[..count]);
            written.map_err(|error| Error::io("cannot be written", error))?;
        }
    }

    fn count(&mut self, bytes: u64) -> Result<(), Error> {
        self.bytes = self.bytes.saturating_add(bytes);
        self.unchecked = self.unchecked.saturating_add(bytes);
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
}

/// Unpacks the tar archive of a volume into an empty directory.
pub fn unpack_volume(archive: &mut impl Read, directory: OwnedFd) -> Result<(), Error> {
    /// The largest number of files in an archive. Only the disk limits their size.
    const MAX_FILES: u64 = 100_000_000;
    let rules = Rules {
        origin: Origin::Volume,
        marks: match rustix::process::geteuid().is_root() {
            true => Marks::Trusted,
            false => Marks::User,
        },
        limits: &Limits {
            unpacked_bytes: u64::MAX,
            files: MAX_FILES,
            ..Limits::default()
        },
        check: &|| Ok(()),
    };
    unpack(archive, directory, &[], &rules).map(drop)
}
