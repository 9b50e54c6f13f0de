//! Packs a directory as a layer, or as the archive of a volume. It is the reverse of [`unpack`](crate::unpack).

mod sparse;

use std::{
    collections::HashMap,
    ffi::{CStr, CString, OsStr},
    io::{self, Write},
    os::{
        fd::{AsFd, OwnedFd},
        unix::ffi::OsStrExt as _,
    },
    path::{Path, PathBuf},
};

use rustix::fs::{self, FileType, Mode, OFlags, Stat};
use skep_host::walk::{Event, Walk};
use tar::{Builder, EntryType, Header};

use crate::{
    Error,
    error::invalid,
    tree::{self, Marks},
};

/// The greatest depth of a directory, as for unpacking.
const MAX_DEPTH: usize = 128;

/// Writes the content of a directory to `out`, as an archive without compression. With `is_whole`, the archive also
/// hides everything in the layers below.
///
/// Sockets are left out. A socket file is useless without its listener, which creates the file again.
pub(crate) fn pack(
    directory: OwnedFd,
    marks: Marks,
    is_whole: bool,
    out: impl Write,
) -> Result<(), Error> {
    let mut packer = Packer::new(Some(marks), out);
    packer.tree(directory)?;
    if is_whole {
        packer.mark(Path::new(""), b".wh..wh..opq")?;
    }
    packer.archive.finish().map_err(written)
}

/// Writes the content of a volume to `out`, with devices, holes and all attributes. Sockets are left out.
pub fn pack_volume(directory: OwnedFd, out: impl Write) -> Result<(), Error> {
    let mut packer = Packer::new(None, out);
    packer.tree(directory)?;
    packer.archive.finish().map_err(written)
}

/// Wraps an error in writing the output. The caller adds the context.
fn written(error: io::Error) -> Error {
    Error::io("cannot be written", error)
}

struct Packer<W: Write> {
    archive: Builder<W>,
    /// `None` for a volume, in which no file has a special meaning.
    marks: Option<Marks>,
    /// The first path seen for each hard-linked file, by device and inode.
    links: HashMap<(u64, u64), PathBuf>,
}

impl<W: Write> Packer<W> {
    fn new(marks: Option<Marks>, out: W) -> Self {
        Self {
            archive: Builder::new(out),
            marks,
            links: HashMap::new(),
        }
    }

    fn attributes(&self, file: impl AsFd) -> io::Result<Vec<(CString, Vec<u8>)>> {
        match self.marks {
            Some(_) => tree::attributes(file, tree::is_content),
            None => tree::attributes(file, tree::is_portable),
        }
    }

    fn tree(&mut self, root: OwnedFd) -> Result<(), Error> {
        for entry in Walk::new(root) {
            let entry = entry.map_err(|error| Error::io("cannot read a file", error))?;
            if self.marks.is_some() && entry.name.to_bytes().starts_with(b".wh.") {
                return Err(invalid!(
                    "{:?} has a name that means a deleted file in a layer; rename it",
                    entry.path
                ));
            }
            match entry.event {
                Event::Enter => self.directory(&entry.dir, &entry.path, entry.depth)?,
                Event::File => self.file(&entry.dir, &entry.name, &entry.path, &entry.stat)?,
                Event::Leave | Event::Vanished => {}
            }
        }
        Ok(())
    }

    fn directory(&mut self, directory: &OwnedFd, path: &Path, depth: usize) -> Result<(), Error> {
        let failed = |error: io::Error| Error::io(format!("cannot read {path:?}"), error);
        if depth >= MAX_DEPTH {
            return Err(invalid!(
                "{path:?} lies in more than {MAX_DEPTH} directories"
            ));
        }
        let stat = fs::fstat(directory).map_err(|error| failed(error.into()))?;
        let attributes = self.attributes(directory).map_err(failed)?;
        self.add(
            EntryType::Directory,
            path,
            &stat,
            &attributes,
            &mut io::empty(),
            0,
        )?;
        // The root directory is marked as opaque only if `is_whole` is set.
        if depth > 0 && self.marks.is_some_and(|it| it.is_opaque(directory)) {
            self.mark(path, b".wh..wh..opq")?;
        }

        Ok(())
    }

    fn file(
        &mut self,
        parent: &OwnedFd,
        name: &CStr,
        path: &Path,
        stat: &Stat,
    ) -> Result<(), Error> {
        let failed = |error: io::Error| Error::io(format!("cannot read {path:?}"), error);
        let is_layer = self.marks.is_some();

        if is_layer && tree::is_whiteout(stat) {
            let mark = [b".wh.", name.to_bytes()].concat();
            return self.mark(path.parent().unwrap_or(Path::new("")), &mark);
        }
        let kind = tree::kind(stat);

        if kind == FileType::Socket {
            return Ok(());
        }
        if stat.st_nlink > 1 {
            if let Some(first) = self.links.get(&(stat.st_dev, stat.st_ino)) {
                let mut header = header(EntryType::Link, stat, 0);
                return self
                    .archive
                    .append_link(&mut header, path, first)
                    .map_err(written);
            }
            self.links
                .insert((stat.st_dev, stat.st_ino), path.to_owned());
        }
        match kind {
            FileType::RegularFile => {
                let Some((mut file, stat)) = tree::open_file(parent, name).map_err(failed)? else {
                    self.links.remove(&(stat.st_dev, stat.st_ino));
                    return Ok(());
                };
                let (stat, attributes) = (&stat, self.attributes(&file).map_err(failed)?);
                let size = u64::try_from(stat.st_size).unwrap_or(0);
                if !is_layer && let Some(parts) = sparse::parts(&file, size).map_err(failed)? {
                    return self.add_sparse(path, stat, &attributes, &file, &parts);
                }
                self.add(EntryType::Regular, path, stat, &attributes, &mut file, size)
            }
            FileType::Symlink => {
                let target = fs::readlinkat(parent, name, Vec::new());
                let target = target.map_err(|error| failed(error.into()))?;
                self.extend(stat, &[], &[])?;
                let mut header = header(EntryType::Symlink, stat, 0);
                let target = Path::new(OsStr::from_bytes(target.as_bytes()));
                self.archive
                    .append_link(&mut header, path, target)
                    .map_err(written)
            }
            FileType::Fifo => self.add(EntryType::Fifo, path, stat, &[], &mut io::empty(), 0),
            _ if is_layer => Err(invalid!(
                "{path:?} is a device, which a layer cannot contain"
            )),
            FileType::BlockDevice => {
                self.add(EntryType::Block, path, stat, &[], &mut io::empty(), 0)
            }
            _ => self.add(EntryType::Char, path, stat, &[], &mut io::empty(), 0),
        }
    }

    fn add(
        &mut self,
        kind: EntryType,
        path: &Path,
        stat: &Stat,
        attributes: &[(CString, Vec<u8>)],
        content: &mut dyn io::Read,
        size: u64,
    ) -> Result<(), Error> {
        self.extend(stat, attributes, &[])?;
        let mut header = header(kind, stat, size);
        if matches!(kind, EntryType::Block | EntryType::Char) {
            header
                .set_device_major(fs::major(stat.st_rdev))
                .map_err(written)?;
            header
                .set_device_minor(fs::minor(stat.st_rdev))
                .map_err(written)?;
        }
        let path = if path.as_os_str().is_empty() {
            Path::new("./")
        } else {
            path
        };
        // If the file changes size meanwhile, its content is truncated or padded. Otherwise all later headers would be
        // at the wrong offset.
        let content = io::Read::take(io::Read::chain(content, io::repeat(0)), size);
        self.archive
            .append_data(&mut header, path, content)
            .map_err(written)
    }

    /// Writes the fields that the next header has no room for: the exact time, the extended attributes, and `more`.
    fn extend(
        &mut self,
        stat: &Stat,
        attributes: &[(CString, Vec<u8>)],
        more: &[(&str, &[u8])],
    ) -> Result<(), Error> {
        let time = format!("{}.{:09}", stat.st_mtime.max(0), stat.st_mtime_nsec);
        let mut fields = vec![("mtime".to_owned(), time.into_bytes())];
        for (name, value) in attributes {
            let name = name.to_str().map_err(|_| {
                invalid!("the name of the extended attribute {name:?} is not valid text")
            })?;
            fields.push((format!("SCHILY.xattr.{name}"), value.clone()));
        }
        let fields = fields
            .iter()
            .map(|(key, value)| (key.as_str(), value.as_slice()))
            .chain(more.iter().copied());
        self.archive.append_pax_extensions(fields).map_err(written)
    }

    /// Adds a whiteout: an empty file that hides content of the lower layers.
    fn mark(&mut self, parent: &Path, name: &[u8]) -> Result<(), Error> {
        let mut header = Header::new_gnu();
        header.set_entry_type(EntryType::Regular);
        header.set_mode(0o600);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(0);
        header.set_size(0);
        let path = parent.join(OsStr::from_bytes(name));
        self.archive
            .append_data(&mut header, path, io::empty())
            .map_err(written)
    }
}

fn header(kind: EntryType, stat: &Stat, size: u64) -> Header {
    fill(Header::new_gnu(), kind, stat, size)
}

fn fill(mut header: Header, kind: EntryType, stat: &Stat, size: u64) -> Header {
    header.set_entry_type(kind);
    header.set_mode(stat.st_mode & 0o7777);
    header.set_uid(stat.st_uid.into());
    header.set_gid(stat.st_gid.into());
    header.set_mtime(u64::try_from(stat.st_mtime).unwrap_or(0));
    header.set_size(size);
    header
}

/// Returns an open directory.
pub(crate) fn open(path: &Path) -> io::Result<OwnedFd> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    Ok(fs::openat(fs::CWD, path, flags, Mode::empty())?)
}
