//! Merges layers by overlayfs, without copying.

use std::{
    ffi::CString,
    io,
    os::{
        fd::{AsRawFd as _, OwnedFd},
        unix::fs::MetadataExt as _,
    },
    path::Path,
};

use rustix::{
    fs::{CWD, Mode, OFlags, openat},
    mount::{MountFlags, UnmountFlags, mount, unmount},
};

use crate::tree::Marks;

/// Mounts the merged layers at `root`. `layers` are in the order of overlayfs, the highest first. Changes go to
/// `upper`. `work` must be empty and on the same file system as `upper`.
pub(crate) fn mount_at(
    root: &Path,
    layers: &[&Path],
    upper: &Path,
    work: &Path,
    marks: Marks,
) -> io::Result<()> {
    // The kernel accepts one page of mount options. The paths of many layers would not fit, and a path could contain a
    // comma or a colon. The paths of file descriptors in `/proc` avoid both problems.
    let open = |path: &Path| openat(CWD, path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty());
    let name = |file: &OwnedFd| format!("/proc/self/fd/{}", file.as_raw_fd());
    let files = layers
        .iter()
        .map(|path| open(path))
        .collect::<Result<Vec<_>, _>>()?;
    let (upper, work) = (open(upper)?, open(work)?);
    let lower = files.iter().map(name).collect::<Vec<_>>().join(":");
    let mut options = format!(
        "lowerdir={lower},upperdir={},workdir={}",
        name(&upper),
        name(&work)
    );
    if marks == Marks::User {
        options.push_str(",userxattr");
    }
    let options = CString::new(options)?;
    Ok(mount(
        "overlay",
        root,
        "overlay",
        MountFlags::empty(),
        &*options,
    )?)
}

/// Returns whether something is mounted at this directory.
pub(crate) fn is_mounted(root: &Path) -> io::Result<bool> {
    let parent = root.parent().unwrap_or(root);
    Ok(root.symlink_metadata()?.dev() != parent.symlink_metadata()?.dev())
}

/// Unmounts this directory if it is mounted.
pub(crate) fn unmount_from(root: &Path) -> io::Result<()> {
    while is_mounted(root)? {
        unmount(root, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW)?;
    }
    Ok(())
}
