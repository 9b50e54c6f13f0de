//! Directory trees below an open directory. Every function opens one name at a time and follows no link, so nothing in
//! a tree can lead out of it.

use std::{
    ffi::{CStr, CString},
    fs::File,
    io,
    os::fd::{AsFd, AsRawFd as _, BorrowedFd, OwnedFd},
    path::Path,
};

use rustix::{
    fs::{
        self, AtFlags, Dir, FileType, Gid, Mode, OFlags, SeekFrom, Stat, Timespec, Timestamps, Uid,
        XattrFlags,
    },
    io::Errno,
};

/// The format in which a layer on disk marks deletions from lower layers. As in overlayfs, a whiteout is a character
/// device with the number 0, and an opaque directory has an extended attribute.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Marks {
    /// For root: attributes that processes in containers cannot set.
    Trusted,
    /// For other users. Owners are not stored, because only root can change the owner of a file.
    User,
}

impl Marks {
    fn attribute(self) -> &'static str {
        match self {
            Self::Trusted => "trusted.overlay.opaque",
            Self::User => "user.overlay.opaque",
        }
    }

    /// Whether files keep their owners.
    pub fn has_owners(self) -> bool {
        self == Self::Trusted
    }

    /// Makes a directory hide its content in lower layers.
    pub fn set_opaque(self, directory: impl AsFd) -> io::Result<()> {
        fs::fsetxattr(directory, self.attribute(), b"y", XattrFlags::empty())?;
        Ok(())
    }

    /// Whether a directory hides its content in lower layers.
    pub fn is_opaque(self, directory: impl AsFd) -> bool {
        let mut value = [0; 2];
        fs::fgetxattr(directory, self.attribute(), &mut value)
            .is_ok_and(|size| value[..size] == *b"y")
    }
}

/// Whether an entry deletes one of a lower layer.
pub fn is_whiteout(stat: &Stat) -> bool {
    kind(stat) == FileType::CharacterDevice && stat.st_rdev == 0
}

/// Returns the type of a file.
pub fn kind(stat: &Stat) -> FileType {
    FileType::from_raw_mode(stat.st_mode)
}

/// Opens a directory. A link is not followed.
pub fn open_directory(parent: impl AsFd, name: &CStr) -> io::Result<OwnedFd> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    Ok(fs::openat(parent, name, flags, Mode::empty())?)
}

/// Opens a regular file for reading. Returns `None` if a running container has removed or replaced it.
pub fn open_file(parent: impl AsFd, name: &CStr) -> io::Result<Option<(File, Stat)>> {
    // The type is checked first, because opening a device or a FIFO has effects.
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let found = match fs::openat(parent, name, flags, Mode::empty()) {
        Err(Errno::NOENT) => return Ok(None),
        found => found?,
    };
    let stat = fs::fstat(&found)?;
    if kind(&stat) != FileType::RegularFile {
        return Ok(None);
    }
    let path = format!("/proc/self/fd/{}", found.as_raw_fd());
    let open = |flags| {
        fs::open(
            &path,
            flags | OFlags::RDONLY | OFlags::CLOEXEC,
            Mode::empty(),
        )
    };
    let file = open(OFlags::NOATIME).or_else(|_| open(OFlags::empty()))?;
    Ok(Some((file.into(), stat)))
}

/// Returns the start and the end of the first data in a range of a file. The remainder of a file is holes.
pub fn next_data(file: &File, from: u64, to: u64) -> io::Result<Option<(u64, u64)>> {
    if from >= to {
        return Ok(None);
    }
    let found = fs::seek(file, SeekFrom::Data(from))
        .and_then(|start| Ok((start, fs::seek(file, SeekFrom::Hole(start))?)));
    match found {
        Ok((start, end)) => {
            Ok((start < to).then_some((start, end.clamp(start + 1, to.max(start + 1)))))
        }
        Err(Errno::NXIO) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Returns the metadata of a directory entry, or `None` if it does not exist.
pub fn look(parent: impl AsFd, name: &CStr) -> io::Result<Option<Stat>> {
    match fs::statat(parent, name, AtFlags::SYMLINK_NOFOLLOW) {
        Ok(stat) => Ok(Some(stat)),
        Err(Errno::NOENT) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Returns the names in a directory.
pub fn names(directory: impl AsFd) -> io::Result<Vec<CString>> {
    let mut names = Vec::new();
    for entry in Dir::read_from(directory)? {
        let entry = entry?;
        if !matches!(entry.file_name().to_bytes(), b"." | b"..") {
            names.push(entry.file_name().to_owned());
        }
    }
    Ok(names)
}

/// Whether a directory has no entries.
pub fn is_empty(directory: impl AsFd) -> io::Result<bool> {
    for entry in Dir::read_from(directory)? {
        if !matches!(entry?.file_name().to_bytes(), b"." | b"..") {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Deletes a file, or a directory with its content.
pub fn remove(parent: BorrowedFd<'_>, name: &CStr) -> io::Result<()> {
    match fs::unlinkat(parent, name, AtFlags::empty()) {
        Ok(()) | Err(Errno::NOENT) => return Ok(()),
        Err(Errno::ISDIR | Errno::PERM) => {}
        Err(error) => return Err(error.into()),
    }
    empty(open_directory(parent, name)?.as_fd())?;
    Ok(fs::unlinkat(parent, name, AtFlags::REMOVEDIR)?)
}

/// Deletes the content of a directory.
pub fn empty(directory: BorrowedFd<'_>) -> io::Result<()> {
    for name in names(directory)? {
        remove(directory, &name)?;
    }
    Ok(())
}

/// Returns whether an extended attribute belongs to the content of an image. Other attributes describe the build
/// machine or control overlayfs. An archive must not set those.
pub fn is_content(attribute: &[u8]) -> bool {
    let user = attribute.starts_with(b"user.") && !attribute.starts_with(b"user.overlay.");
    user || attribute == b"security.capability" || attribute.starts_with(b"system.posix_acl_")
}

/// Returns whether an extended attribute belongs to the content of a volume. Each host has its own SELinux labels.
pub fn is_portable(attribute: &[u8]) -> bool {
    attribute != b"security.selinux"
}

/// Sets an extended attribute. Skips it if the file system does not support it, or if a non-root user may not set it.
pub fn set_attribute(file: impl AsFd, name: &CStr, value: &[u8]) -> io::Result<()> {
    match fs::fsetxattr(file, name, value, XattrFlags::empty()) {
        Ok(()) | Err(Errno::NOTSUP) => Ok(()),
        Err(Errno::PERM) if !rustix::process::geteuid().is_root() => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Returns the wanted extended attributes of an open file or directory.
pub fn attributes(
    file: impl AsFd,
    is_wanted: fn(&[u8]) -> bool,
) -> io::Result<Vec<(CString, Vec<u8>)>> {
    // Most files have none. An empty buffer would not do, because rustix limits the result to its length.
    if matches!(
        fs::flistxattr(&file, &mut [0u8; 1]),
        Ok(0) | Err(Errno::NOTSUP)
    ) {
        return Ok(Vec::new());
    }
    let mut list = vec![0u8; 64 * 1024];
    let length = fs::flistxattr(&file, &mut list[..])?;
    let mut attributes = Vec::new();
    for name in list[..length].split_inclusive(|byte| *byte == 0) {
        let Ok(name) = CStr::from_bytes_with_nul(name) else {
            continue;
        };
        if is_wanted(name.to_bytes()) {
            let mut value = vec![0u8; 64 * 1024];
            match fs::fgetxattr(&file, name, &mut value[..]) {
                // A running container has removed it.
                Err(Errno::NODATA) => {}
                length => attributes.push((name.to_owned(), value[..length?].to_vec())),
            }
        }
    }
    Ok(attributes)
}

/// Copies owner, mode, extended attributes and times from one open file or directory to another.
pub fn copy_attributes(from: impl AsFd, to: impl AsFd, marks: Marks) -> io::Result<()> {
    let (from, to) = (from.as_fd(), to.as_fd());
    let stat = fs::fstat(from)?;
    if marks.has_owners() {
        fs::fchown(
            to,
            Some(Uid::from_raw(stat.st_uid)),
            Some(Gid::from_raw(stat.st_gid)),
        )?;
    }
    fs::fchmod(to, Mode::from_raw_mode(stat.st_mode))?;
    for (name, value) in attributes(from, is_content)? {
        set_attribute(to, &name, &value)?;
    }
    Ok(fs::futimens(to, &times(&stat))?)
}

fn times(stat: &Stat) -> Timestamps {
    let time = |tv_sec: i64, tv_nsec| Timespec { tv_sec, tv_nsec };
    Timestamps {
        last_access: time(stat.st_atime, stat.st_atime_nsec as _),
        last_modification: time(stat.st_mtime, stat.st_mtime_nsec as _),
    }
}

/// Copies a regular file to a new name. Shares the data blocks if the file system supports that.
pub fn copy_file(
    from: BorrowedFd<'_>,
    name: &CStr,
    to: BorrowedFd<'_>,
    new: &CStr,
    marks: Marks,
) -> io::Result<()> {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let mut source = File::from(fs::openat(from, name, flags, Mode::empty())?);
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let mut target = File::from(fs::openat(to, new, flags, Mode::RUSR | Mode::WUSR)?);
    if fs::ioctl_ficlone(&target, &source).is_err() {
        io::copy(&mut source, &mut target)?;
    }
    copy_attributes(&source, &target, marks)
}

/// Creates a hard link to the file at a path below `root`. The path must consist of plain names.
pub fn link(root: impl AsFd, path: &Path, into: BorrowedFd<'_>, name: &CStr) -> io::Result<()> {
    let mut names = path.iter();
    let last = names.next_back().ok_or(io::ErrorKind::NotFound)?;
    let mut parent = root.as_fd().try_clone_to_owned()?;
    for directory in names {
        parent = open_directory(&parent, &CString::new(directory.as_encoded_bytes())?)?;
    }
    Ok(fs::linkat(&parent, last, into, name, AtFlags::empty())?)
}

/// Copies anything but a directory.
pub fn copy_node(
    from: BorrowedFd<'_>,
    name: &CStr,
    stat: &Stat,
    to: BorrowedFd<'_>,
    marks: Marks,
) -> io::Result<()> {
    match kind(stat) {
        FileType::RegularFile => return copy_file(from, name, to, name, marks),
        FileType::Symlink => fs::symlinkat(&*fs::readlinkat(from, name, Vec::new())?, to, name)?,
        other => {
            let mode = Mode::from_raw_mode(stat.st_mode);
            fs::mknodat(to, name, other, mode, stat.st_rdev)?;
            fs::chmodat(to, name, mode, AtFlags::empty())?;
        }
    }
    if marks.has_owners() {
        let (uid, gid) = (Uid::from_raw(stat.st_uid), Gid::from_raw(stat.st_gid));
        fs::chownat(to, name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)?;
    }
    Ok(fs::utimensat(
        to,
        name,
        &times(stat),
        AtFlags::SYMLINK_NOFOLLOW,
    )?)
}
