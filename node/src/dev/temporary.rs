//! The temporary directories of development clusters. A cluster that was killed cannot remove its directory.
//! The next cluster removes it.

use std::{
    fs, io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use skep_agent::end_leftovers;
use tempfile::TempDir;
use tracing::warn;

use crate::state_dir::{self, StateDir};

/// The prefix of the names of the directories.
const PREFIX: &str = "skep-dev-";

/// Creates a directory for a new cluster, and removes the directories of killed clusters.
pub fn directory() -> io::Result<TempDir> {
    let all = std::env::temp_dir();
    for path in abandoned(&all) {
        if let Err(error) = remove(&path) {
            warn!(path = %path.display(), %error, "cannot remove the directory of an earlier cluster");
        }
    }
    tempfile::Builder::new().prefix(PREFIX).tempdir_in(all)
}

/// Returns this user's cluster directories in `all` that no running process uses.
fn abandoned(all: &Path) -> Vec<PathBuf> {
    let own = rustix::process::geteuid().as_raw();
    let entries = fs::read_dir(all).into_iter().flatten().flatten();
    entries
        .filter(|entry| entry.file_name().to_string_lossy().starts_with(PREFIX))
        .filter(|entry| {
            let metadata = entry.metadata();
            metadata.is_ok_and(|metadata| metadata.is_dir() && metadata.uid() == own)
        })
        .map(|entry| entry.path())
        // A directory without a lock file may belong to a cluster that is starting.
        .filter(|path| state_dir::lock_path(path).exists() && is_free(path))
        .collect()
}

/// Whether neither `swarmd dev` nor one of its nodes runs in `dir`.
fn is_free(dir: &Path) -> bool {
    let nodes = fs::read_dir(dir).into_iter().flatten().flatten();
    state_dir::owner(dir).is_none()
        && !nodes
            .into_iter()
            .any(|node| state_dir::owner(&node.path()).is_some())
}

fn remove(dir: &Path) -> anyhow::Result<()> {
    // Keep the lock until the end, so that no other cluster removes the directory at the same time.
    let _lock = StateDir::open(dir)?;
    for entry in fs::read_dir(dir)? {
        let node = entry?.path();
        if node.is_dir() {
            end_leftovers(&node)?;
        }
    }
    Ok(fs::remove_dir_all(dir)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_nobody_uses_is_abandoned() {
        let all = tempfile::tempdir().unwrap();
        let used = all.path().join("skep-dev-used");
        let node = all.path().join("skep-dev-node");
        let dead = all.path().join("skep-dev-dead");
        let other = all.path().join("other");
        let _used = StateDir::open(&used).unwrap();
        drop(StateDir::open(&node).unwrap());
        let _node = StateDir::open(&node.join("worker-1")).unwrap();
        drop(StateDir::open(&dead.join("worker-1")).unwrap());
        drop(StateDir::open(&dead).unwrap());
        drop(StateDir::open(&other).unwrap());
        fs::create_dir(all.path().join("skep-dev-new")).unwrap();
        assert_eq!(abandoned(all.path()), std::slice::from_ref(&dead));
        remove(&dead).unwrap();
        assert!(!dead.exists());
        assert!(abandoned(all.path()).is_empty());
    }
}
