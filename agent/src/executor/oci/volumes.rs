//! Volumes of this node: directories that outlive their containers.

use std::{
    fs::{self, Permissions},
    io,
    os::{
        fd::{AsFd as _, AsRawFd as _},
        unix::fs::{MetadataExt as _, PermissionsExt as _, chown, lchown, symlink},
    },
    path::{Path, PathBuf},
};

use rustix::fs::{Mode, OFlags, ResolveFlags, openat2};

use super::mounts::Source;

/// How deep the copied directories can be.
const MAX_DEPTH: usize = 64;

/// Returns the directory of the named volumes in a state directory.
pub fn volumes_dir(state_dir: &Path) -> PathBuf {
    state_dir.join("worker").join("volumes")
}

/// Creates what a container mounts. `root` is its root directory. Blocks.
pub(super) fn create(sources: &[Source], root: &Path) -> Result<(), String> {
    for source in sources {
        match source {
            Source::Host(path, true) if !path.exists() => fs::create_dir_all(path)
                .map_err(|error| format!("cannot create {}: {error}", path.display()))?,
            Source::Host(path, _) => {
                // The text is that of Docker, which users search for.
                fs::metadata(path)
                    .map_err(|_| format!("bind source path does not exist: {}", path.display()))?;
            }
            Source::Volume(path, copied) => volume(path, copied.as_deref(), root)
                .map_err(|error| format!("cannot create volume {}: {error}", path.display()))?,
        }
    }
    Ok(())
}

/// Creates a volume if it does not exist. It gets the content of the image at `copied`.
fn volume(path: &Path, copied: Option<&Path>, root: &Path) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    // The replicas of a service start at the same time, and all of them find that the volume is missing.
    let parent = path.parent().unwrap_or(path);
    fs::create_dir_all(parent)?;
    let lock = fs::File::open(parent)?;
    lock.lock()?;
    if path.is_dir() {
        return Ok(());
    }
    // A volume is complete or does not exist, even after a crash.
    let mut beside = path.as_os_str().to_owned();
    // No volume can have `~` in its name.
    beside.push("~new");
    let beside = PathBuf::from(beside);
    match fs::remove_dir_all(&beside) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    fs::create_dir_all(&beside)?;
    fs::set_permissions(&beside, Permissions::from_mode(0o755))?;
    if let Some(copied) = copied {
        copy_from_image(root, copied, &beside)?;
    }
    fs::rename(&beside, path)
}

fn copy_from_image(root: &Path, path: &Path, target: &Path) -> io::Result<()> {
    let root = fs::File::open(root)?;
    let flags = OFlags::DIRECTORY | OFlags::RDONLY | OFlags::CLOEXEC;
    // Links in an image can point anywhere. This lookup cannot leave the image.
    let dir = match openat2(
        root.as_fd(),
        path,
        flags,
        Mode::empty(),
        ResolveFlags::IN_ROOT,
    ) {
        Ok(dir) => dir,
        // The image has no such directory.
        Err(rustix::io::Errno::NOENT | rustix::io::Errno::NOTDIR) => return Ok(()),
        Err(error) => return Err(error.into()),
    };
    copy(
        Path::new(&format!("/proc/self/fd/{}", dir.as_raw_fd())),
        target,
        0,
    )
}

/// Copies the content of a directory with owners and permissions.
fn copy(from: &Path, to: &Path, depth: usize) -> io::Result<()> {
    if depth > MAX_DEPTH {
        return Err(io::Error::other(
            "the directories of the image are too deep",
        ));
    }
    let dir = fs::metadata(from)?;
    chown(to, Some(dir.uid()), Some(dir.gid()))?;
    fs::set_permissions(to, dir.permissions())?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        let found = entry.metadata()?;
        if found.is_dir() {
            fs::create_dir(&to)?;
            copy(&from, &to, depth + 1)?;
        } else if found.is_symlink() {
            symlink(fs::read_link(&from)?, &to)?;
            lchown(&to, Some(found.uid()), Some(found.gid()))?;
        } else if found.is_file() {
            fs::copy(&from, &to)?;
            chown(&to, Some(found.uid()), Some(found.gid()))?;
            // A change of owner clears some permissions.
            fs::set_permissions(&to, found.permissions())?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_volume_has_the_content_of_the_image() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("root");
        fs::create_dir_all(root.join("data/deep")).unwrap();
        fs::write(root.join("data/deep/a"), "1").unwrap();
        fs::set_permissions(root.join("data"), Permissions::from_mode(0o700)).unwrap();
        symlink("/data", root.join("link")).unwrap();
        symlink("/etc", root.join("data/etc")).unwrap();
        let volume = dir.path().join("volumes/db");
        let create = |path: &str| {
            create(&[Source::Volume(volume.clone(), Some(path.into()))], &root).unwrap();
        };
        create("/link");
        assert_eq!(fs::read(volume.join("deep/a")).unwrap(), b"1");
        assert_eq!(
            fs::read_link(volume.join("etc")).unwrap(),
            Path::new("/etc")
        );
        assert_eq!(fs::metadata(&volume).unwrap().mode() & 0o777, 0o700);
        fs::write(volume.join("deep/a"), "2").unwrap();
        create("/data");
        assert_eq!(
            fs::read(volume.join("deep/a")).unwrap(),
            b"2",
            "the volume keeps its content"
        );
        let parent = fs::read_dir(dir.path().join("volumes")).unwrap();
        assert_eq!(parent.count(), 1, "no temporary directory is left");
    }

    #[test]
    fn no_link_leads_out_of_the_image() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("root");
        fs::create_dir(&root).unwrap();
        fs::create_dir(dir.path().join("secret")).unwrap();
        fs::write(dir.path().join("secret/key"), "hunter2").unwrap();
        symlink("../secret", root.join("up")).unwrap();
        symlink(dir.path().join("secret"), root.join("absolute")).unwrap();
        for path in ["/up", "/absolute", "/none", "/../secret"] {
            let volume = dir.path().join("volume");
            let source = Source::Volume(volume.clone(), Some(path.into()));
            create(&[source], &root).unwrap();
            assert_eq!(fs::read_dir(&volume).unwrap().count(), 0, "{path}");
            fs::remove_dir(&volume).unwrap();
        }
        let missing = Source::Host(dir.path().join("none"), false);
        assert!(
            create(&[missing], &root)
                .unwrap_err()
                .contains("does not exist")
        );
    }

    #[test]
    fn replicas_create_a_volume_together_and_keep_other_volumes() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("root");
        fs::create_dir_all(root.join("data")).unwrap();
        for number in 0..200 {
            fs::write(root.join(format!("data/{number}")), "1").unwrap();
        }
        let (volume, other) = (dir.path().join("db"), dir.path().join("db.new"));
        fs::create_dir(&other).unwrap();
        let sources = [Source::Volume(volume.clone(), Some("/data".into()))];
        std::thread::scope(|scope| {
            for _ in 0..8 {
                scope.spawn(|| create(&sources, &root).unwrap());
            }
        });
        assert_eq!(fs::read_dir(&volume).unwrap().count(), 200);
        assert!(other.exists());
    }
}
