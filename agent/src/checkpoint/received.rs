//! Checkpoints that other nodes have sent, for tasks that are not assigned to this node yet.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use super::{
    Checkpoints, MOVE,
    files::{DESCRIPTION, key_file, remove},
};
use crate::{disk, task_store::is_safe};

/// How long a received checkpoint is kept if its task is not assigned to this node.
const KEEP: Duration = Duration::from_secs(600);

/// The received checkpoints of a node. All methods block.
#[derive(Clone, Debug)]
pub(crate) struct Received {
    state_dir: PathBuf,
}

impl Received {
    pub(crate) fn new(state_dir: &Path) -> Self {
        let state_dir = state_dir.to_owned();
        Self { state_dir }
    }

    fn root(&self) -> PathBuf {
        self.state_dir.join("worker").join("received")
    }

    pub(super) fn key(&self) -> PathBuf {
        key_file(&self.state_dir)
    }

    /// Returns the directory for the checkpoint of a task. `None` if the ID is malformed.
    pub(super) fn dir(&self, task_id: &str) -> Option<PathBuf> {
        is_safe(task_id).then(|| self.root().join(task_id))
    }

    /// Whether a checkpoint was received for this task.
    pub(crate) fn has(&self, task_id: &str) -> bool {
        self.dir(task_id).is_some_and(|dir| dir.join(MOVE).exists())
    }

    /// Gives a new task its checkpoint, if one was received for it. The task continues from it.
    pub(crate) fn take(&self, task_id: &str, task_dir: &Path) -> io::Result<()> {
        let Some(dir) = self.dir(task_id).filter(|dir| dir.join(MOVE).exists()) else {
            return Ok(());
        };
        disk::create_dir(task_dir)?;
        Checkpoints::new(&self.state_dir, task_dir).take_over(&dir.join(MOVE))?;
        remove(&dir)
    }

    /// Removes the checkpoint for a task.
    pub(crate) fn discard(&self, task_id: &str) -> io::Result<()> {
        self.dir(task_id).map_or(Ok(()), |dir| remove(&dir))
    }

    /// Removes the checkpoints whose tasks were not assigned in time. With `is_start`, also removes incomplete
    /// checkpoints.
    pub(crate) fn clean(&self, is_start: bool) -> io::Result<()> {
        let entries = match fs::read_dir(self.root()) {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            Err(error) => return Err(error),
        };
        for entry in entries {
            let dir = entry?.path();
            let complete = fs::metadata(dir.join(MOVE).join(DESCRIPTION));
            let is_old = match complete.and_then(|file| file.modified()) {
                Ok(since) => since.elapsed().is_ok_and(|age| age > KEEP),
                Err(_) => is_start,
            };
            if is_old {
                tracing::warn!(dir = %dir.display(), "removing a received checkpoint that no task uses");
                remove(&dir)?;
            }
        }
        Ok(())
    }
}
