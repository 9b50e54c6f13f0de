//! Remembers which volumes this node has had, in the file `worker/volumes.json`.
//!
//! The volumes can be on another disk. If that is not mounted, a task would start on a new, empty one.

use std::{
    collections::BTreeMap,
    fs, io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use skep_host::disk;
use skep_model::volume::directory::is_directory;

use crate::copy::LocalCopy;

const MAX_FILE: u64 = 64 << 20;

/// The directory that proves that the disk of a volume is there. The default is one that is never found.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Witness {
    pub path: PathBuf,
    pub inode: u64,
}

impl Witness {
    /// Returns the witness for the directory of a volume, or for one above it.
    pub fn of(path: &Path) -> io::Result<Self> {
        Ok(Self {
            path: path.to_owned(),
            inode: fs::metadata(path)?.ino(),
        })
    }

    fn is_there(&self) -> bool {
        fs::metadata(&self.path).is_ok_and(|dir| dir.ino() == self.inode)
    }

    /// Whether a task would miss the data. A copy with files can be on a new disk.
    pub fn misses(&self, copy: Option<&LocalCopy>) -> bool {
        !self.is_there() && !copy.is_some_and(LocalCopy::has_files)
    }
}

/// The volumes by name. All methods block.
#[derive(Debug)]
pub struct Known {
    /// `None` if nothing is stored.
    file: Option<PathBuf>,
    volumes: Mutex<BTreeMap<String, Witness>>,
}

impl Known {
    /// Reads the file of a state directory. A damaged one counts as empty, and is written again from the volumes.
    pub fn open(state_dir: Option<&Path>) -> Self {
        let file = state_dir.map(|dir| dir.join("worker").join("volumes.json"));
        let volumes = file.as_deref().and_then(|file| {
            disk::read_json(file, MAX_FILE).unwrap_or_else(|error| {
                tracing::warn!(%error, "the list of this node's volumes is made again");
                None
            })
        });
        let volumes = Mutex::new(volumes.unwrap_or_default());
        Self { file, volumes }
    }

    /// Whether this node has had a volume.
    pub fn has(&self, name: &str) -> bool {
        self.volumes.lock().contains_key(name)
    }

    /// Returns the paths of the directories of the host among them.
    pub(crate) fn directories(&self) -> Vec<String> {
        let volumes = self.volumes.lock();
        volumes
            .keys()
            .filter(|name| is_directory(name))
            .cloned()
            .collect()
    }

    /// Returns those of these volumes, or of all, whose data a task would miss. `find` returns the copy of a volume.
    pub(crate) fn missed(
        &self,
        names: &[String],
        find: impl Fn(&str) -> Option<LocalCopy>,
    ) -> Vec<String> {
        let mut volumes = self.volumes.lock().clone();
        volumes.retain(|name, witness| {
            (names.is_empty() || names.contains(name)) && witness.misses(find(name).as_ref())
        });
        volumes.into_keys().collect()
    }

    pub(crate) fn get(&self, name: &str) -> Option<Witness> {
        self.volumes.lock().get(name).cloned()
    }

    /// Changes the list durably. An error is only logged, because a task must also start on a full disk.
    pub(crate) fn change(&self, change: impl FnOnce(&mut BTreeMap<String, Witness>)) {
        let mut volumes = self.volumes.lock();
        let before = volumes.clone();
        change(&mut volumes);
        if let Some(file) = self.file.as_ref().filter(|_| *volumes != before) {
            let bytes = serde_json::to_vec(&*volumes).map_err(io::Error::from);
            if let Err(error) = bytes.and_then(|bytes| disk::write(file, &bytes)) {
                tracing::warn!(file = %file.display(), %error, "cannot store the list of this node's volumes");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_missing_or_another_empty_directory_keeps_a_task_waiting() {
        let dir = tempfile::tempdir().unwrap();
        let copy = LocalCopy::at(dir.path().join("db"));
        fs::create_dir(&copy.dir).unwrap();
        let own = Witness::of(&copy.dir).unwrap();
        let of_engine = Witness::of(dir.path()).unwrap();
        assert!(!own.misses(Some(&copy)), "it has always been empty");
        fs::rename(&copy.dir, dir.path().join("unmounted")).unwrap();
        assert!(own.misses(None));
        assert!(!of_engine.misses(None), "`docker volume rm` removed it");
        fs::create_dir(&copy.dir).unwrap();
        assert!(own.misses(Some(&copy)), "only its mount point is left");
        fs::create_dir_all(copy.dir.join("dumps/daily")).unwrap();
        assert!(
            own.misses(Some(&copy)),
            "another task has created its bind mount"
        );
        fs::write(copy.dir.join("dumps/file"), "").unwrap();
        assert!(!own.misses(Some(&copy)), "it was copied to a new disk");
    }

    #[test]
    fn the_list_survives_a_restart_and_a_damaged_one_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("worker/volumes.json");
        fs::create_dir(dir.path().join("worker")).unwrap();
        let open = || Known::open(Some(dir.path()));
        for damaged in ["", r#"{"db":{"pa"#] {
            fs::write(&file, damaged).unwrap();
            assert!(!open().has("db"));
            open().change(|volumes| drop(volumes.insert("db".to_owned(), Witness::default())));
            assert!(open().has("db"));
        }
    }
}
