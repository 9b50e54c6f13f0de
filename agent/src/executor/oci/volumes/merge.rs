//! Moves the data of an anonymous volume into the named volume that it has covered. Everything here blocks.
//!
//! Nothing is lost: if both have files, the ones that were used last stay in the named volume, and the others become a
//! volume of their own. After a crash at any point, the same call continues the work.

use std::{
    fs::{self, File, Metadata},
    io::{self, ErrorKind},
    os::{
        fd::{AsFd as _, AsRawFd as _},
        unix::fs::MetadataExt as _,
    },
    path::{Path, PathBuf},
    time::SystemTime,
};

use skep_host::walk::Walk;
use skep_model::{executor::HIDDEN_VOLUME, labels::Labels, volume::is_name};
use skep_volumes::beside;

use super::{has_entries, lock, nested::open_dir};
use crate::disk;

/// The part of a volume's name that marks it as data that tasks no longer see.
const HIDDEN: &str = ".hidden-by-upgrade-";
/// The suffix of data that is on its way into the named volume.
const CHOSEN: &str = "~chosen";
/// The largest number of such volumes that a node reports.
const MAX_REPORTED: usize = 50;

/// An anonymous volume, and the directory that it has covered.
#[derive(Debug)]
pub(super) struct Merge {
    pub anonymous: PathBuf,
    /// The time until which a task has used it, if that is known.
    pub used_until: Option<SystemTime>,
    /// The directory of the named volume, and the path below it. `None` if that must not be changed.
    pub covered: Option<(PathBuf, PathBuf)>,
    /// The volume for the files that were not used last.
    pub hidden: PathBuf,
}

/// Returns the directory for hidden files of `owner`. `id` distinguishes them from others.
pub(super) fn hidden_dir(volumes: &Path, owner: &str, id: &str) -> PathBuf {
    let owner: String = owner.chars().take(100).collect();
    let owner = if is_name(&owner) { &owner } else { "data" };
    volumes.join(format!("{owner}{HIDDEN}{id}"))
}

/// Returns the engine labels that name the volumes with hidden files.
pub(in super::super) fn hidden_labels(volumes: &Path) -> Labels {
    let entries = fs::read_dir(volumes).into_iter().flatten().flatten();
    let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    let labels: Labels = names
        .filter(|name| name.contains(HIDDEN) && is_name(name))
        .map(|name| {
            let path = volumes.join(&name).display().to_string();
            (format!("{HIDDEN_VOLUME}{name}"), path)
        })
        .collect();
    labels.into_iter().take(MAX_REPORTED).collect()
}

impl Merge {
    /// Returns the time at which the anonymous volume was last used. Files that only came from the image do not count.
    pub fn last_use(&self) -> Option<SystemTime> {
        let changed = last_change(&self.anonymous)?;
        let created = fs::metadata(&self.anonymous).and_then(|dir| dir.created());
        let is_written = created.is_ok_and(|created| changed >= created);
        Some(changed).max(self.used_until.filter(|_| is_written))
    }

    /// Moves the data. If a container `is_running` on it, the files cannot be copied, and stay unless they were used last.
    pub fn run(&self, is_running: bool) -> io::Result<()> {
        let chosen = beside(&self.hidden, CHOSEN);
        let lock = self.covered.as_ref().map(|(volume, _)| lock(volume));
        let _held = lock.as_ref().map(|lock| lock.lock());
        let parent = match &self.covered {
            Some((volume, path)) => open_dir(volume, path.parent().unwrap_or(path))?,
            None => None,
        };
        let name = self.covered.as_ref().and_then(|(_, path)| path.file_name());
        let place = parent.as_ref().zip(name).map(|(parent, name)| {
            Path::new(&format!("/proc/self/fd/{}", parent.as_raw_fd())).join(name)
        });
        let place =
            place.filter(|place| fs::symlink_metadata(place).map_or(true, |found| found.is_dir()));
        let Some(place) = place else {
            if !is_running && chosen.exists() {
                hide(&chosen, &self.hidden)?;
            } else if !is_running && has_entries(&self.anonymous) {
                hide(&self.anonymous, &self.hidden)?;
            }
            return Ok(());
        };
        if !chosen.exists() {
            if !has_more(&self.anonymous, &place) {
                return Ok(());
            }
            let is_last =
                !has_more(&place, &self.anonymous) || self.last_use() >= last_change(&place);
            match (is_last, is_running) {
                (true, true) => rename_in_use(&self.anonymous, &chosen, &place)?,
                (true, false) => transfer(&self.anonymous, &chosen)?,
                (false, true) => return Ok(()),
                (false, false) => return hide(&self.anonymous, &self.hidden),
            }
        }
        // A crash can have left it after the copy. It must not be chosen a second time.
        discard(&self.anonymous)?;
        if has_more(&place, &chosen) {
            hide(&place, &self.hidden)?;
        } else if has_entries(&place) {
            discard(&place)?;
        }
        transfer(&chosen, &place)
    }
}

/// Renames a directory that a container has mounted. It must also be possible to rename it to `place` afterwards.
fn rename_in_use(from: &Path, to: &Path, place: &Path) -> io::Result<()> {
    if fs::metadata(from)?.dev() != fs::metadata(place.parent().unwrap_or(place))?.dev() {
        return Err(ErrorKind::CrossesDevices.into());
    }
    fs::rename(from, to)
}

/// Moves a directory durably, also to another file system. Fails if `to` has entries.
fn transfer(from: &Path, to: &Path) -> io::Result<()> {
    let parent = to.parent().unwrap_or(to);
    fs::create_dir_all(parent)?;
    match fs::rename(from, to) {
        Err(error) if error.kind() == ErrorKind::CrossesDevices => {
            // Otherwise the unfinished copy could be taken for the remainder of a crash.
            let lock = lock(to);
            let _held = lock.lock();
            disk::build_dir(to, |new| {
                skep_images::copy_tree(File::open(from)?.as_fd(), new.as_fd())?;
                Ok(rustix::fs::syncfs(new)?)
            })?;
            discard(from)
        }
        renamed => renamed.and_then(|()| disk::sync_dir(parent)),
    }
}

/// Makes a directory the volume `hidden`. If that exists with other files, the new one gets a longer name.
fn hide(dir: &Path, hidden: &Path) -> io::Result<()> {
    match hidden.exists() {
        false => transfer(dir, hidden),
        true if has_more(dir, hidden) => hide(dir, &beside(hidden, "-2")),
        true => discard(dir),
    }
}

/// Deletes a directory, if it exists. No crash leaves a part of it under its name.
fn discard(dir: &Path) -> io::Result<()> {
    let old = beside(dir, "~old");
    disk::remove_dir(&old)?;
    match fs::rename(dir, &old) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        renamed => renamed?,
    }
    disk::sync_dir(dir.parent().unwrap_or(dir))?;
    disk::remove_dir(&old)
}

/// Returns a directory and everything below it. Follows no link.
fn walk(dir: &Path) -> impl Iterator<Item = io::Result<(PathBuf, Metadata)>> {
    let (walk, error) = match Walk::open(dir) {
        Ok(walk) => (Some(walk), None),
        Err(error) => (None, Some(Err(error))),
    };
    walk.into_iter().flatten().chain(error).map(|entry| {
        let path = dir.join(entry?.path);
        fs::symlink_metadata(&path).map(|found| (path, found))
    })
}

fn last_change(dir: &Path) -> Option<SystemTime> {
    let times = walk(dir).filter_map(|entry| entry.ok()?.1.modified().ok());
    times.max()
}

/// Whether `dir` has a file that `other` lacks, or has with another size or time. An unreadable file counts as such.
fn has_more(dir: &Path, other: &Path) -> bool {
    let facts = |file: &Metadata| (file.file_type(), file.len(), file.modified().ok());
    let is_in_other = |path: &Path, file: &Metadata| {
        let twin = other.join(path.strip_prefix(dir).unwrap_or(path));
        fs::symlink_metadata(twin).is_ok_and(|twin| facts(&twin) == facts(file))
    };
    walk(dir).any(|entry| match entry {
        Ok((path, file)) => !file.is_dir() && !is_in_other(&path, &file),
        Err(error) => error.kind() != ErrorKind::NotFound,
    })
}

#[cfg(test)]
mod tests {
    use std::{os::unix::fs::symlink, time::Duration};

    use super::*;

    /// Writes a file whose last change was in this second of 1970. So was that of its directory.
    fn put(dir: &Path, text: &str, second: u64) {
        fs::create_dir_all(dir).unwrap();
        fs::write(dir.join("file"), text).unwrap();
        for path in [&dir.join("file"), dir] {
            let time = SystemTime::UNIX_EPOCH + Duration::from_secs(second);
            File::open(path).unwrap().set_modified(time).unwrap();
        }
    }

    fn read(dir: &Path) -> Option<String> {
        fs::read_to_string(dir.join("file")).ok()
    }

    /// Returns a merge and the directory that it covers, both without files.
    fn empty(tasks: &Path, volumes: &Path) -> (Merge, PathBuf) {
        let merge = Merge {
            anonymous: tasks.join("image-0"),
            used_until: Some(SystemTime::now()),
            covered: Some((volumes.join("db"), "lib/data".into())),
            hidden: hidden_dir(volumes, "db", "task-0"),
        };
        let place = volumes.join("db/lib/data");
        fs::create_dir_all(&place).unwrap();
        fs::create_dir_all(&merge.anonymous).unwrap();
        (merge, place)
    }

    #[test]
    fn the_files_that_were_used_last_stay_and_the_others_are_kept() {
        for (anonymous, named, stays, hidden) in [
            (None, None, None, None),
            (None, Some(("old", 1)), Some("old"), None),
            (Some(("new", 2)), None, Some("new"), None),
            (Some(("new", 2)), Some(("old", 1)), Some("new"), Some("old")),
            (
                Some(("image", 1)),
                Some(("own", 2)),
                Some("own"),
                Some("image"),
            ),
            (Some(("image", 1)), Some(("image", 1)), Some("image"), None),
        ] {
            // The second one is another file system.
            for parent in [std::env::temp_dir(), "/dev/shm".into()] {
                let tasks = tempfile::tempdir().unwrap();
                let volumes = tempfile::tempdir_in(parent).unwrap();
                let (merge, place) = empty(tasks.path(), volumes.path());
                for (dir, file) in [(&merge.anonymous, anonymous), (&place, named)] {
                    if let Some((text, second)) = file {
                        put(dir, text, second);
                    }
                }
                for _ in 0..2 {
                    merge.run(false).unwrap();
                    assert_eq!(read(&place).as_deref(), stays);
                    assert_eq!(read(&merge.hidden).as_deref(), hidden);
                    let count = usize::from(hidden.is_some());
                    assert_eq!(hidden_labels(volumes.path()).len(), count);
                    assert_eq!(fs::read_dir(volumes.path()).unwrap().count(), 1 + count);
                }
            }
        }
    }

    #[test]
    fn an_interrupted_merge_is_finished() {
        // Each step is that of a copy to another file system, which leaves its source for a moment.
        for steps in 1..=6 {
            let dir = tempfile::tempdir().unwrap();
            let (merge, place) = empty(dir.path(), dir.path());
            let chosen = beside(&merge.hidden, CHOSEN);
            put(&merge.anonymous, "new", 2);
            put(&place, "old", 1);
            let all: [&dyn Fn(); 6] = [
                &|| put(&chosen, "new", 2),
                &|| fs::remove_dir_all(&merge.anonymous).unwrap(),
                &|| put(&merge.hidden, "old", 1),
                &|| fs::remove_dir_all(&place).unwrap(),
                &|| put(&place, "new", 2),
                &|| fs::remove_dir_all(&chosen).unwrap(),
            ];
            all[..steps].iter().for_each(|step| step());
            merge.run(false).unwrap();
            assert_eq!(read(&place).unwrap(), "new", "after {steps} steps");
            assert_eq!(read(&merge.hidden).unwrap(), "old", "after {steps} steps");
            assert!(!chosen.exists());
        }
    }

    #[test]
    fn a_link_in_the_volume_is_not_followed() {
        for link in ["db/lib", "db/lib/data"] {
            let dir = tempfile::tempdir().unwrap();
            let (merge, _) = empty(dir.path(), dir.path());
            let outside = dir.path().join("outside");
            put(&outside.join("data"), "host", 1);
            put(&merge.anonymous, "new", 2);
            fs::remove_dir_all(dir.path().join(link)).unwrap();
            symlink(&outside, dir.path().join(link)).unwrap();
            merge.run(false).unwrap();
            assert_eq!(read(&outside.join("data")).unwrap(), "host");
            assert_eq!(read(&merge.hidden).unwrap(), "new");
        }
    }
}
