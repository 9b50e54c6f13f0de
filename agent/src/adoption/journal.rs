//! The file in which a node records an adoption, so that each step can continue after a crash.

use std::{
    io,
    path::{Path, PathBuf},
};

use prost::Message as _;
use skep_model::rights::is_stack;
use skep_proto_internal::adoption::AdoptionJournal;
use skep_volumes::blocking;
use tonic::Status;

use crate::disk;

/// The size of the largest journal in bytes.
const MAX_BYTES: u64 = 16 << 20;

/// The place of the journals in a state directory.
const DIRECTORY: &str = "worker/adoptions";

pub(super) struct JournalFile(PathBuf);

impl JournalFile {
    /// `project` must be the name of a stack.
    pub fn of(state_dir: &Path, project: &str) -> Self {
        Self(state_dir.join(DIRECTORY).join(project))
    }

    /// Returns the names of the projects that have a journal.
    pub async fn projects(state_dir: &Path) -> Result<Vec<String>, Status> {
        let directory = state_dir.join(DIRECTORY);
        blocking(move || match std::fs::read_dir(directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            entries => {
                let names = entries?.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
                Ok(names.filter(|name| is_stack(name)).collect())
            }
        })
        .await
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
