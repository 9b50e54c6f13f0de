//! Describes a directory of the host as a volume.

use std::path::{Path, PathBuf};

use procfs_core::{FromRead as _, process::MountInfos};
use skep_model::volume::NodeVolume;

/// The file systems whose files are the same on each machine that mounts them.
const NETWORK: [&str; 15] = [
    "nfs",
    "nfs4",
    "cifs",
    "smb3",
    "ceph",
    "lustre",
    "ocfs2",
    "gfs2",
    "beegfs",
    "fuse.glusterfs",
    "fuse.ceph-fuse",
    "fuse.juicefs",
    "fuse.sshfs",
    "fuse.rclone",
    "fuse.s3fs",
];

/// Returns `None` if the path does not exist. On a network file system, its type is the driver. Blocks.
pub(crate) fn describe(name: String) -> Option<NodeVolume> {
    let path = PathBuf::from(&name);
    // The server may not answer, so the path itself is only asked if it is not known to be there.
    let remote = network_type(&path).or_else(|| network_type(&path.canonicalize().ok()?));
    let driver = match remote {
        Some(kind) => kind,
        None => match path.metadata().ok()?.file_type() {
            kind if kind.is_dir() || kind.is_file() => "local".to_owned(),
            _ => "socket".to_owned(),
        },
    };
    Some(NodeVolume {
        name,
        path,
        driver,
        ..NodeVolume::default()
    })
}

fn network_type(path: &Path) -> Option<String> {
    let mounts = MountInfos::from_file("/proc/self/mountinfo").ok()?;
    let above = mounts
        .into_iter()
        .filter(|mount| path.starts_with(&mount.mount_point));
    let nearest = above.max_by_key(|mount| mount.mount_point.as_os_str().len())?;
    NETWORK
        .contains(&&*nearest.fs_type)
        .then_some(nearest.fs_type)
}
