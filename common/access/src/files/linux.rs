//! Handles of files on Linux. They open nothing, so a task cannot make the daemon open a device.

use std::{
    os::fd::{AsRawFd as _, OwnedFd},
    path::Path,
};

use rustix::{
    fs::{self, AtFlags, Mode, OFlags, ResolveFlags},
    io::Errno,
};

/// The flags with which a handle is opened.
pub(super) const HANDLE: OFlags = OFlags::PATH.union(OFlags::CLOEXEC);

/// The types of `/proc`, `/sys` and the control groups. The daemon has more rights to their files than a task.
const KERNEL_FILE_SYSTEMS: [u64; 4] = [0x9fa0, 0x6265_6572, 0x0027_e0eb, 0x6367_7270];

/// Returns a handle of a path for which `root` is the root directory.
pub(super) fn find_inside(root: &OwnedFd, path: &Path) -> Result<OwnedFd, Errno> {
    let inside = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
    let open = |_| fs::openat2(root, path, HANDLE, Mode::empty(), inside);
    // The kernel asks for another attempt if anything was renamed or mounted meanwhile.
    let mut attempts = (0..100).map(open);
    let found = attempts.find(|opened| !matches!(opened, Err(Errno::AGAIN)));
    found.unwrap_or(Err(Errno::AGAIN))
}

/// Opens the file of a handle for reading. Its type cannot have changed.
pub(super) fn reopen(handle: &OwnedFd) -> Result<OwnedFd, Errno> {
    fs::open(
        path_of(handle),
        OFlags::RDONLY | OFlags::CLOEXEC,
        Mode::empty(),
    )
}

fn path_of(file: &OwnedFd) -> String {
    format!("/proc/self/fd/{}", file.as_raw_fd())
}

pub(super) fn is_of_kernel(handle: &OwnedFd) -> bool {
    fs::fstatfs(handle).is_ok_and(|system| KERNEL_FILE_SYSTEMS.contains(&(system.f_type as u64)))
}

pub(super) fn is_mount(dir: &OwnedFd, name: &[u8]) -> bool {
    let opened = fs::openat2(
        dir,
        name,
        HANDLE | OFlags::NOFOLLOW,
        Mode::empty(),
        ResolveFlags::NO_XDEV,
    );
    opened.err() == Some(Errno::XDEV)
}

/// Creates a file without a name, if the file system has those.
pub(super) fn create_unnamed(dir: &OwnedFd) -> Option<OwnedFd> {
    let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
    fs::openat(dir, ".", flags, Mode::RUSR | Mode::WUSR).ok()
}

/// Gives a name to the result of [`create_unnamed`].
pub(super) fn link(file: &OwnedFd, dir: &OwnedFd, name: &str) -> Result<(), Errno> {
    fs::linkat(fs::CWD, path_of(file), dir, name, AtFlags::SYMLINK_FOLLOW)
}
