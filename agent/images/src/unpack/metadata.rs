//! Sets the owners, modes, extended attributes and times of the files of a layer.

use std::{
    ffi::{CStr, CString},
    io,
    os::fd::OwnedFd,
};

use rustix::{
    fs::{self, AtFlags, FileType, Gid, Mode, Timespec, Timestamps, Uid},
    io::Errno,
};
use tar::EntryType;

use super::{Layer, Origin, Parent, memory};
use crate::{
    Error,
    archive::Entry,
    search::{Search, find_in},
    tree,
};

/// The memory limit for directory timestamps that are not set yet.
const MAX_DIRECTORY_TIMES: usize = 64 << 20;

impl Layer<'_> {
    /// Describes a new directory that has no entry in the archive. It continues the one of the lower layers.
    pub(super) fn describe_implied(&self, directory: &OwnedFd, path: &[CString]) -> io::Result<()> {
        match self.find_in_all(self.lower, path)?.zip(path.last()) {
            Some((below, name)) if tree::kind(&below.stat) == FileType::Directory => {
                tree::copy_attributes(
                    tree::open_directory(&below.parent, name)?,
                    directory,
                    self.rules.marks,
                )
            }
            // The umask of the daemon must not apply.
            _ => Ok(fs::fchmod(directory, Mode::from_raw_mode(0o755))?),
        }
    }

    /// Sets owner, mode, attributes and times of an open file or directory.
    pub(super) fn describe(&self, file: &OwnedFd, entry: &Entry) -> Result<(), Error> {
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
        let is_wanted = match self.rules.origin {
            Origin::Volume => tree::is_portable,
            Origin::Image | Origin::Container => tree::is_content,
        };
        for (name, value) in &entry.attributes {
            if let (true, Ok(name)) = (is_wanted(name), CString::new(&**name)) {
                let set = tree::set_attribute(file, &name, value);
                set.map_err(|error| {
                    Error::io(format!("its attribute {name:?} cannot be set"), error)
                })?;
            }
        }
        fs::futimens(file, &times(entry)).map_err(failed)
    }

    /// Sets the owner and times of an entry that cannot be opened, such as a symbolic link.
    pub(super) fn describe_name(
        &self,
        parent: &Parent,
        name: &CStr,
        entry: &Entry,
    ) -> Result<(), Error> {
        let failed = |error: Errno| Error::io("its owner or time cannot be set", error);
        let flags = AtFlags::SYMLINK_NOFOLLOW;
        if self.rules.marks.has_owners() {
            let (uid, gid) = (Uid::from_raw(entry.uid), Gid::from_raw(entry.gid));
            fs::chownat(&parent.handle, name, Some(uid), Some(gid), flags).map_err(failed)?;
        }
        fs::utimensat(&parent.handle, name, &times(entry), flags).map_err(failed)
    }

    pub(super) fn remember_times(&mut self, path: Vec<CString>, entry: &Entry) {
        let size = memory(&path);
        if self.times_size + size <= MAX_DIRECTORY_TIMES {
            self.times_size += size;
            self.times.push((path, times(entry)));
        }
    }

    pub(super) fn set_times(&self) -> Result<(), Error> {
        let failed = |error| Error::io("the time of a directory cannot be set", error);
        for (path, times) in &self.times {
            if path.is_empty() {
                fs::futimens(&self.own, times).map_err(|error| failed(error.into()))?;
            }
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

fn times(entry: &Entry) -> Timestamps {
    let (tv_sec, tv_nsec) = entry.changed;
    let time = Timespec { tv_sec, tv_nsec };
    Timestamps {
        last_access: time,
        last_modification: time,
    }
}
