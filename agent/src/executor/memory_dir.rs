//! The directory for the secrets and configs of a task. Only the daemon can enter it. It is in
//! memory if the host has a suitable file system.
//!
//! All functions block.

use std::{
    fs::{self, DirBuilder, OpenOptions, Permissions},
    io::{self, Write as _},
    os::unix::fs::{
        DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, fchown,
    },
    path::{Path, PathBuf},
};

use rustix::process::geteuid;

/// Directories that are in memory on most hosts, in order of preference.
const PLACES: [&str; 2] = ["/run", "/dev/shm"];
/// The file systems in memory: `TMPFS_MAGIC` and `RAMFS_MAGIC` in the kernel's `linux/magic.h`.
const MEMORY: [u64; 2] = [0x0102_1994, 0x8584_58f6];

/// Creates the directory of a task. An existing one is removed first. If no file system in memory
/// is available, the directory is `fallback`, which is on disk. With `has_program`, a file system that
/// allows programs is preferred. `/run` usually does not.
///
/// This function is not async, so it cannot be cancelled. A cancelled call could otherwise write
/// files after [`remove`].
pub(crate) fn make(task_id: &str, fallback: &Path, has_program: bool) -> io::Result<PathBuf> {
    remove(task_id, Some(fallback))?;
    // The directory must not exist yet. Every user can write to some of these places, and could
    // have created it.
    let new = |dir: &Path| DirBuilder::new().mode(0o700).create(dir);
    let mut places: Vec<_> = in_memory(task_id).collect();
    places.sort_by_key(|dir| has_program && forbids_programs(dir));
    if let Some(dir) = places
        .into_iter()
        .find(|dir| is_memory(dir) && new(dir).is_ok())
    {
        return Ok(dir);
    }
    tracing::warn!(
        task_id,
        "neither /run nor /dev/shm is in memory; the secrets of this task are on the disk until it is \
         removed"
    );
    new(fallback)?;
    Ok(fallback.to_owned())
}

/// Returns the directory that [`make`] has created, if there is one.
pub(crate) fn find(task_id: &str, fallback: &Path) -> Option<PathBuf> {
    all(task_id, Some(fallback)).find(|dir| is_ours(dir))
}

/// Removes the directory that [`make`] has created, with its content. Without `fallback`, only
/// directories in memory are removed. After an error this continues with the others, and returns
/// the first error at the end.
pub(super) fn remove(task_id: &str, fallback: Option<&Path>) -> io::Result<()> {
    let mut result = Ok(());
    for dir in all(task_id, fallback).filter(|dir| is_ours(dir)) {
        match fs::remove_dir_all(dir) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                result = result.and(Err(error))
            }
            _ => {}
        }
    }
    result
}

/// Writes a new file with the permissions `mode`. `owner` is a uid and gid. `None` means the
/// daemon's own user.
pub(super) fn write(
    path: &Path,
    data: &[u8],
    owner: Option<(u32, u32)>,
    mode: u32,
) -> io::Result<()> {
    let mut options = OpenOptions::new();
    let mut file = options
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)?;
    file.write_all(data)?;
    if let Some((uid, gid)) = owner {
        fchown(&file, Some(uid), Some(gid))?;
    }
    // This must come last, because a change of owner can clear permission bits.
    file.set_permissions(Permissions::from_mode(mode))
}

fn in_memory(task_id: &str) -> impl Iterator<Item = PathBuf> {
    let name = format!("skep-{task_id}");
    PLACES.iter().map(move |place| Path::new(place).join(&name))
}

fn all(task_id: &str, fallback: Option<&Path>) -> impl Iterator<Item = PathBuf> {
    in_memory(task_id).chain(fallback.map(Path::to_owned))
}

/// Whether `path` is on a file system in memory.
fn is_memory(path: &Path) -> bool {
    let parent = path.parent().map(rustix::fs::statfs);
    let kind = parent.and_then(Result::ok).map(|it| it.f_type);
    kind.is_some_and(|kind| {
        MEMORY
            .iter()
            .any(|memory| i128::from(*memory) == i128::from(kind))
    })
}

fn forbids_programs(path: &Path) -> bool {
    let parent = path.parent().map(rustix::fs::statvfs).and_then(Result::ok);
    parent.is_some_and(|it| it.f_flag.contains(rustix::fs::StatVfsMountFlags::NOEXEC))
}

fn is_ours(dir: &Path) -> bool {
    // If the daemon runs as root, the directory may belong to the user of the task.
    fs::symlink_metadata(dir)
        .is_ok_and(|it| it.is_dir() && (geteuid().is_root() || it.uid() == geteuid().as_raw()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_directory_is_private_in_memory_and_goes_without_a_trace() {
        let disk = tempfile::tempdir().unwrap();
        let fallback = disk.path().join("files");
        let task_id = skep_proto::id::random();
        assert_eq!(find(&task_id, &fallback), None);
        let dir = make(&task_id, &fallback, false).unwrap();
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o7777;
        assert_eq!(mode(&dir), 0o700);
        if is_memory(Path::new("/dev/shm/x")) {
            assert!(is_memory(&dir.join("x")), "{dir:?}");
            assert_ne!(dir, fallback);
        }
        write(&dir.join("x"), b"hunter2", None, 0o440).unwrap();
        assert_eq!(mode(&dir.join("x")), 0o440);
        let why = write(&dir.join("x"), b"other", None, 0o440).unwrap_err();
        assert_eq!(why.kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(find(&task_id, &fallback), Some(dir.clone()));

        // The directory already exists, for example after an interrupted start.
        assert_eq!(make(&task_id, &fallback, false).unwrap(), dir);
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 0);
        remove(&task_id, Some(&fallback)).unwrap();
        assert!(!dir.exists());
        assert_eq!(find(&task_id, &fallback), None);
    }

    #[test]
    fn a_directory_of_another_user_is_not_used() {
        let disk = tempfile::tempdir().unwrap();
        let fallback = disk.path().join("files");
        let theirs = disk.path().join("theirs");
        fs::create_dir(&theirs).unwrap();
        fs::write(theirs.join("x"), "").unwrap();
        let task_id = skep_proto::id::random();
        // If this fails, the daemon cannot create its directory there either.
        in_memory(&task_id).for_each(|link| drop(symlink(&theirs, link)));
        let made = make(&task_id, &fallback, false);
        let found = find(&task_id, &fallback);
        let removed = remove(&task_id, Some(&fallback));
        in_memory(&task_id).for_each(|link| drop(fs::remove_file(link)));
        assert_eq!(made.unwrap(), fallback);
        assert_eq!(found, Some(fallback.clone()));
        removed.unwrap();
        assert!(!fallback.exists());
        assert!(theirs.join("x").exists());
    }
}
