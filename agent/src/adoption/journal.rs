//! The file in which a node records an adoption, so that each step can continue after a crash.

use std::{
    io,
    path::{Path, PathBuf},
};

use prost::Message as _;
use skep_model::volume::directory;
use skep_proto_internal::adoption::{
    AdoptionJournal, ComposeMount, compose_mount::Kind, data_transfer::Stage,
};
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

/// Returns the names of the containers that are not among the IDs `blocked`, and can write to data that has not moved.
pub(super) fn startable(journal: &AdoptionJournal, blocked: &[String]) -> Vec<String> {
    let is_shared = |mount: &ComposeMount| {
        let mut moved = journal
            .transfers
            .iter()
            .filter(|transfer| transfer.stage() != Stage::InPlace);
        mount.is_writable
            && (mount.kind() != Kind::Bind || directory::name(&mount.source).is_some())
            && !moved.any(|transfer| Path::new(&mount.source).starts_with(&transfer.source))
    };
    let open = journal.containers.iter().filter(|container| {
        !blocked.contains(&container.id) && container.mounts.iter().any(is_shared)
    });
    open.map(|container| container.name.clone()).collect()
}

#[cfg(test)]
mod tests {
    use skep_proto_internal::adoption::{ComposeContainer, DataTransfer};

    use super::*;

    #[test]
    fn only_a_container_that_could_write_beside_a_task_is_named() {
        let containers = [
            ("blocked", Kind::Bind, "/srv/db", true),
            ("directory", Kind::Bind, "/srv/db", true),
            ("reader", Kind::Bind, "/srv/db", false),
            ("socket", Kind::Bind, "/var/run/docker.sock", true),
            ("moved", Kind::Bind, "/srv/shop/data/db", true),
            (
                "volume",
                Kind::Volume,
                "/var/lib/docker/volumes/db/_data",
                true,
            ),
        ];
        let containers = containers.map(|(name, kind, source, is_writable)| ComposeContainer {
            id: name.to_owned(),
            name: name.to_owned(),
            mounts: vec![ComposeMount {
                kind: kind.into(),
                source: source.to_owned(),
                is_writable,
                ..Default::default()
            }],
            ..Default::default()
        });
        let transfers = [
            ("/srv/shop/data", Stage::InVolume),
            ("/var/lib/docker/volumes/db/_data", Stage::InPlace),
        ];
        let transfers = transfers.map(|(source, stage)| DataTransfer {
            source: source.to_owned(),
            stage: stage.into(),
            ..Default::default()
        });
        let journal = AdoptionJournal {
            containers: containers.into(),
            transfers: transfers.into(),
            ..Default::default()
        };
        assert_eq!(
            startable(&journal, &["blocked".to_owned()]),
            ["directory", "volume"]
        );
    }
}
