//! The file in which a node records an adoption, so that each step can continue after a crash.

use std::{
    io,
    path::{Path, PathBuf},
};

use prost::Message as _;
use skep_proto_internal::adoption::AdoptionJournal;
use skep_volumes::blocking;
use tonic::Status;

use crate::disk;

/// The size of the largest journal in bytes.
const MAX_BYTES: u64 = 16 << 20;

pub(super) struct JournalFile(PathBuf);

impl JournalFile {
    /// `project` must be the name of a stack.
    pub fn of(state_dir: &Path, project: &str) -> Self {
        Self(state_dir.join("worker/adoptions").join(project))
    }

    pub async fn load(&self) -> Result<Option<AdoptionJournal>, Status> {
        let path = self.0.clone();
        blocking(move || {
            let bytes = disk::read(&path, MAX_BYTES)?;
            Ok(bytes
                .map(|bytes| AdoptionJournal::decode(&*bytes))
                .transpose()?)
        })
        .await
    }

    pub async fn store(&self, journal: &AdoptionJournal) -> Result<(), Status> {
        let (path, bytes) = (self.0.clone(), journal.encode_to_vec());
        blocking(move || {
            disk::create_dir(path.parent().unwrap_or(&path))?;
            disk::write(&path, &bytes)
        })
        .await
    }

    pub async fn remove(&self) -> Result<(), Status> {
        let path = self.0.clone();
        blocking(move || match std::fs::remove_file(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.and_then(|()| disk::sync_dir(path.parent().unwrap_or(&path))),
        })
        .await
    }
}
