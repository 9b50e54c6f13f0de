//! Handles of files on systems that run only the client. A handle is the open file, and there are no tasks.

use std::{os::fd::OwnedFd, path::Path};

use rustix::{
    fs::OFlags,
    io::{Errno, fcntl_dupfd_cloexec},
};

/// The flags with which a handle is opened. A pipe must not make that wait.
pub(super) const HANDLE: OFlags = OFlags::NONBLOCK
    .union(OFlags::NOCTTY)
    .union(OFlags::CLOEXEC);

pub(super) fn find_inside(_root: &OwnedFd, _path: &Path) -> Result<OwnedFd, Errno> {
    Err(Errno::NOSYS)
}

pub(super) fn reopen(handle: &OwnedFd) -> Result<OwnedFd, Errno> {
    fcntl_dupfd_cloexec(handle, 0)
}

pub(super) fn is_of_kernel(_handle: &OwnedFd) -> bool {
    false
}

/// Here, the system itself refuses to replace a mount.
pub(super) fn is_mount(_dir: &OwnedFd, _name: &[u8]) -> bool {
    false
}

pub(super) fn create_unnamed(_dir: &OwnedFd) -> Option<OwnedFd> {
    None
}

pub(super) fn link(_file: &OwnedFd, _dir: &OwnedFd, _name: &str) -> Result<(), Errno> {
    Err(Errno::NOSYS)
}
