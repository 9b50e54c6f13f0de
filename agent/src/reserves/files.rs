//! Measures the files that a container has written outside of its mounts. Everything here blocks.

use std::{
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use procfs_core::{FromRead as _, process::MountInfos};
use skep_host::walk::{Event, Walk};

use super::setting::Eviction;

/// Older files have not filled the disk just now, and may be all that is left of a user's data.
const RECENT: Duration = Duration::from_secs(3600);
/// The unit of `st_blocks` in bytes.
const BLOCK: u64 = 512;

/// Returns the directory with the changed files of an engine's container. `mounts` is the file `mountinfo` of its process.
pub(super) fn of_engine(mounts: &Path) -> Option<PathBuf> {
    let mounts = MountInfos::from_file(mounts).ok()?;
    let mut root = mounts
        .into_iter()
        .find(|mount| mount.mount_point == Path::new("/"))?;
    root.super_options.remove("upperdir")?.map(PathBuf::from)
}

/// Returns the size and number of the files below a directory that were changed in the last hour.
pub(super) fn recent(dir: &Path, now: SystemTime) -> Eviction {
    let since = (now - RECENT)
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or_default();
    let mut recent = Eviction::default();
    for entry in Walk::open(dir).into_iter().flatten().flatten() {
        // A program can set the time of modification, but not this one.
        let is_recent =
            u64::try_from(entry.stat.st_ctime).is_ok_and(|changed| changed >= since.as_secs());
        if is_recent && matches!(entry.event, Event::File | Event::Enter) {
            recent.bytes += u64::try_from(entry.stat.st_blocks).unwrap_or(0) * BLOCK;
            recent.files += 1;
        }
    }
    recent
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_recent_files_count() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(
            dir.path().join("file"),
            Vec::from_iter((0..100_000).map(|_| rand::random::<u8>())),
        )
        .unwrap();
        let found = recent(dir.path(), SystemTime::now());
        assert!(found.files == 2 && found.bytes >= 100_000, "{found:?}");
        assert_eq!(
            recent(dir.path(), SystemTime::now() + 2 * RECENT),
            Eviction::default()
        );
    }
}
