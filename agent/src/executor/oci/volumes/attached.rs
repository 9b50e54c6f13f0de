//! The mounts that the host holds for a task: the file systems of volumes with options, parts of volumes, and
//! the records of the mounts of plugins.
//!
//! They have a directory of their own, which is never deleted recursively. That would delete the data in them.

use std::{
    fs::{self, DirEntry, File},
    hash::{DefaultHasher, Hash as _, Hasher as _},
    io,
    os::fd::{AsRawFd as _, OwnedFd},
    path::{Path, PathBuf},
};

use procfs_core::{
    FromRead as _,
    process::{MountInfos, MountOptFields},
};
use rustix::{
    fs::{AtFlags, CWD, FileType, StatxFlags, fstat, statx},
    mount::{UnmountFlags, mount_bind, unmount},
};

use super::{Options, plugins};
use crate::{disk, executor::oci::run_dir::RUN_DIR};

const RECORD: &str = "plugin-";

/// Returns the directory with the mounts of the container that has the directory `bundle`.
fn dir(bundle: &Path) -> PathBuf {
    let own = bundle.strip_prefix(RUN_DIR).unwrap_or(bundle);
    Path::new(RUN_DIR).join("mounts").join(own)
}

/// Mounts the file system of a volume for a container, and returns its path. The caller must hold the volume's lock.
///
/// If another container has the volume, its mount is used again. So a tmpfs has the same files for all of them.
pub(super) fn file_system(bundle: &Path, volume: &Path, options: &Options) -> io::Result<PathBuf> {
    let mut hasher = DefaultHasher::new();
    (volume, options).hash(&mut hasher);
    let (name, own) = (format!("{:016x}", hasher.finish()), dir(bundle));
    let target = own.join(&name);
    disk::create_dir(&target)?;
    if is_mounted(&target)? {
        return Ok(target);
    }
    for other in fs::read_dir(own.parent().unwrap_or(&own))? {
        if mount_bind(other?.path().join(&name), &target).is_ok() {
            if is_mounted(&target)? {
                return Ok(target);
            }
            // The other container is ending, and has unmounted the volume already.
            unmount(&target, UnmountFlags::DETACH)?;
        }
    }
    options.mount(&target).map(|()| target)
}

/// Whether a directory shows another file system than its parent. This asks no server.
fn is_mounted(path: &Path) -> io::Result<bool> {
    let device = |path: &Path| {
        let found = statx(CWD, path, AtFlags::STATX_DONT_SYNC, StatxFlags::empty())?;
        Ok::<_, io::Error>((found.stx_dev_major, found.stx_dev_minor))
    };
    Ok(device(path)? != device(path.parent().unwrap_or(path))?)
}

/// Mounts an open file or directory for a container, and returns its path. `number` is that of the container's mount.
pub(super) fn part(bundle: &Path, number: usize, file: &OwnedFd) -> io::Result<PathBuf> {
    let target = dir(bundle).join(format!("part-{number}"));
    disk::create_dir(&dir(bundle))?;
    match FileType::from_raw_mode(fstat(file)?.st_mode) {
        FileType::Directory => fs::create_dir(&target)?,
        _ => drop(File::create_new(&target)?),
    }
    mount_bind(format!("/proc/self/fd/{}", file.as_raw_fd()), &target)?;
    Ok(target)
}

/// Returns the file that records the mount of a plugin. `number` is that of the container's mount.
pub(super) fn record(bundle: &Path, number: usize) -> io::Result<PathBuf> {
    disk::create_dir(&dir(bundle))?;
    Ok(dir(bundle).join(format!("{RECORD}{number}")))
}

/// Unmounts everything that the host holds for a container.
pub(in super::super) fn remove(bundle: &Path) -> io::Result<()> {
    let entries = match fs::read_dir(dir(bundle)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    let is_record = |it: &DirEntry| it.file_name().to_string_lossy().starts_with(RECORD);
    let entries = entries.collect::<io::Result<Vec<_>>>()?;
    let (records, mounts): (Vec<_>, Vec<_>) = entries.into_iter().partition(is_record);
    // A mounted part would keep the volume of a plugin busy.
    for path in mounts.iter().map(DirEntry::path) {
        while unmount(&path, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW).is_ok() {}
        // Both calls fail for a mount point.
        fs::remove_dir(&path).or_else(|_| fs::remove_file(&path))?;
    }
    for record in records {
        plugins::unmount(&record.path())?;
    }
    fs::remove_dir(dir(bundle))
}

/// Whether a path without links is on a mount that passes new mounts on to its peers.
pub(super) fn is_shared(path: &Path) -> io::Result<bool> {
    let mounts = MountInfos::from_file("/proc/self/mountinfo").map_err(io::Error::other)?;
    let above = mounts
        .into_iter()
        .filter(|it| path.starts_with(&it.mount_point));
    let nearest = above.max_by_key(|it| it.mount_point.as_os_str().len());
    let mut fields = nearest.into_iter().flat_map(|it| it.opt_fields);
    Ok(fields.any(|it| matches!(it, MountOptFields::Shared(_))))
}
