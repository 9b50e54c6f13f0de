//! Finds the disks of directories, and writes to them. Everything here can block for ever, except the counter.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
};

use procfs_core::{
    FromRead as _,
    process::{MountInfo, MountInfos},
};
use rustix::{
    fs::{Mode, OFlags, fdatasync, open},
    io::{Errno, write},
};
use skep_model::disk_fault::{Cause, Content};

/// The file systems on a node's own disks. A fault of shared storage would close all nodes at once.
const LOCAL: [&str; 8] = [
    "ext2", "ext3", "ext4", "xfs", "btrfs", "zfs", "f2fs", "bcachefs",
];

/// The position of the number of completed writes in a block device's file `stat`.
const WRITES_FIELD: usize = 4;

/// A mounted file system.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Disk {
    /// The major and minor number.
    pub device: String,
    pub content: Content,
    /// The directory in which probes write.
    pub directory: PathBuf,
    /// The file `stat` of its block device.
    counters: Option<PathBuf>,
}

/// Returns the disks of these directories, each once. A directory that does not exist has none.
pub(super) fn find(mut directories: Vec<(Content, PathBuf)>) -> io::Result<Vec<Disk>> {
    let mounts = MountInfos::from_file("/proc/self/mountinfo").map_err(io::Error::other)?;
    let mut disks = BTreeMap::new();
    directories.sort();
    for (content, path) in directories {
        let is_wanted =
            |path: &Path| mount_of(&mounts, path).filter(|mount| is_watched(content, mount));
        // The server of a network file system may not answer, so the path is not resolved there.
        let resolved = is_wanted(&path).and_then(|_| path.canonicalize().ok());
        let Some(directory) = resolved.filter(|directory| directory.is_dir()) else {
            continue;
        };
        if let Some(mount) = is_wanted(&directory) {
            disks.entry(&mount.majmin).or_insert_with(|| Disk {
                device: mount.majmin.clone(),
                content,
                directory,
                counters: counters(mount),
            });
        }
    }
    Ok(disks.into_values().collect())
}

/// The kernel makes a file system read-only after an error, but leaves the options of its mounts as the user has set them.
fn is_watched(content: Content, mount: &MountInfo) -> bool {
    content == Content::Node
        || LOCAL.contains(&&*mount.fs_type) && mount.mount_options.contains_key("rw")
}

/// Returns the nearest mount above a path, and the newest of equal ones.
fn mount_of<'a>(mounts: &'a MountInfos, path: &Path) -> Option<&'a MountInfo> {
    let above = mounts
        .iter()
        .filter(|mount| path.starts_with(&mount.mount_point));
    above.max_by_key(|mount| mount.mount_point.as_os_str().len())
}

fn counters(mount: &MountInfo) -> Option<PathBuf> {
    let own = Path::new("/sys/dev/block").join(&mount.majmin);
    // Btrfs has a device number of its own, so only the source of the mount leads to the block device.
    let of_source = || {
        let source = mount
            .mount_source
            .as_ref()
            .filter(|source| source.starts_with("/dev/"))?;
        Some(Path::new("/sys/class/block").join(fs::canonicalize(source).ok()?.file_name()?))
    };
    let device = Some(own).filter(|own| own.exists()).or_else(of_source)?;
    Some(device.join("stat"))
}

impl Disk {
    /// Makes one block durable, in a file without a name. Returns the fault that has prevented that.
    pub fn write(&self) -> Option<Cause> {
        let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
        let written = open(&self.directory, flags, Mode::RUSR).and_then(|file| {
            write(&file, &[1; 4096])?;
            fdatasync(&file)
        });
        match written {
            Err(Errno::ROFS) => Some(Cause::ReadOnly),
            Err(Errno::IO | Errno::UCLEAN | Errno::BADMSG | Errno::NODEV | Errno::NXIO) => {
                Some(Cause::Failing)
            }
            // A full disk has labels of its own. The other errors are not those of the disk.
            _ => None,
        }
    }

    /// Returns the number of writes that the block device has completed since the boot.
    pub fn completed_writes(&self) -> Option<u64> {
        let counters = fs::read_to_string(self.counters.as_ref()?).ok()?;
        counters.split_whitespace().nth(WRITES_FIELD)?.parse().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_found_once_and_its_probe_leaves_no_trace() {
        let dir = tempfile::tempdir().unwrap();
        let (state, data) = (dir.path().join("state"), dir.path().join("data"));
        for path in [&state, &data] {
            fs::create_dir(path).unwrap();
        }
        let modified = || fs::metadata(&state).unwrap().modified().unwrap();
        let before = modified();
        let directories = vec![
            (Content::Directory, data),
            (Content::Directory, "/proc/sys".into()),
            (Content::Node, dir.path().join("absent")),
            (Content::Node, state.clone()),
        ];
        let [disk] = find(directories).unwrap().try_into().unwrap();
        assert_eq!(
            (disk.content, &disk.directory),
            (Content::Node, &state.canonicalize().unwrap())
        );
        assert_eq!(disk.write(), None);
        assert_eq!(
            (fs::read_dir(&state).unwrap().count(), modified()),
            (0, before)
        );
    }

    #[test]
    fn only_writable_local_disks_of_host_directories_are_watched() {
        for (options, kind, expected) in [
            ("rw", "ext4 /dev/vdb rw", true),
            ("rw", "ext4 /dev/vdb ro", true),
            ("ro", "ext4 /dev/vdb ro", false),
            ("rw", "nfs4 server:/data rw", false),
        ] {
            let mount =
                MountInfo::from_line(&format!("9 1 254:16 / /srv {options} - {kind}")).unwrap();
            assert_eq!(
                is_watched(Content::Directory, &mount),
                expected,
                "{options} {kind}"
            );
            assert!(is_watched(Content::Node, &mount));
        }
    }
}
