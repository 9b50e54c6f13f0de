//! The directories of the standbys on this node.

use std::{
    fs,
    io::{self},
    path::{Path, PathBuf},
};

use skep_host::disk;
use skep_model::volume::standby;
use skep_proto::id;

use tonic::Status;

use crate::driver::blocking;

/// Checks that the ID of a standby, a round or a point is safe as the name of a file.
pub(super) fn check_id(id: String) -> Result<String, Status> {
    match id::is_valid(id.strip_prefix(Places::TEMPORARY).unwrap_or(&id)) {
        true => Ok(id),
        false => Err(Status::invalid_argument("an ID is not valid")),
    }
}

pub(super) fn unknown_step() -> Status {
    Status::unimplemented(
        "this version of swarmd does not support this step of a volume sync; upgrade the node",
    )
}

/// The directories of the standbys on this node. They are not in that of the worker, which goes when the node leaves.
#[derive(Clone, Debug)]
pub(crate) struct Places(PathBuf);

impl Places {
    pub(super) const TEMPORARY: &str = standby::TEMPORARY;

    pub fn new(state_dir: &Path) -> Self {
        Self(state_dir.to_owned())
    }

    pub(super) fn standby(&self, id: &str) -> PathBuf {
        self.0.join("standbys").join(id)
    }

    pub(super) fn spools(&self) -> PathBuf {
        self.0.join("worker")
    }

    /// Returns the IDs of all standbys. Blocks.
    pub(super) fn ids(&self) -> io::Result<Vec<String>> {
        let dirs = super::store::entries(&self.standby(""))?;
        let names = dirs.iter().filter_map(|dir| dir.file_name()?.to_str());
        Ok(names.map(str::to_owned).collect())
    }

    /// Deletes the copies that exports of earlier sessions have left.
    pub fn clean(&self) {
        let left = self
            .ids()
            .unwrap_or_default()
            .into_iter()
            .filter(|id| id.starts_with(Self::TEMPORARY));
        for dir in left.map(|id| self.standby(&id)) {
            tokio::spawn(blocking(move || {
                // A cancelled export can still write for a moment.
                let _lock = fs::File::open(&dir).and_then(|lock| lock.lock().map(|()| lock));
                disk::remove_dir(&dir)
            }));
        }
    }
}
