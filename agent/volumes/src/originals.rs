//! The volumes of this node as the original or the target of a standby.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use skep_host::disk;
use skep_model::{
    labels::BACKUP_EXCLUDE,
    volume::{
        self, NodeVolume,
        directory::{self, is_directory},
    },
};
use tonic::Status;

use crate::{
    copy::{self, LocalCopy},
    description::Description,
    driver::blocking,
    volumes::Volumes,
};

/// The number of characters of a name that stay in that of its earlier content.
const MAX_STEM: usize = 200;

impl Volumes {
    /// Returns the directory of a volume, if it has this generation and its data is there.
    pub(crate) async fn original(&self, name: &str, generation: u64) -> Result<PathBuf, Status> {
        if is_directory(name) {
            return self.host_directory(name).await;
        }
        let copy = LocalCopy::at(local_dir(self.find_present(name).await?)?);
        let dir = copy.dir.clone();
        let problem = blocking(move || match copy::has_generation(&copy.dir, generation)? {
            true => copy::problem(Some(&copy), generation),
            false => Ok(Some("is not the one that the cluster expects".to_owned())),
        });
        problem.await?.map_or(Ok(dir), |problem| {
            Err(Status::failed_precondition(format!(
                "the copy of the volume {name} {problem}; see `swarmctl volume inspect {name}`"
            )))
        })
    }

    async fn host_directory(&self, name: &str) -> Result<PathBuf, Status> {
        // An empty mount point would become the backup.
        self.check_present(name, Some(LocalCopy::at(name.into())))
            .await?;
        let found = self.list(name).await?.pop().filter(NodeVolume::is_local);
        let real = blocking(move || {
            let real = found.and_then(|found| found.path.canonicalize().ok());
            Ok(real.filter(|path| path.is_dir()))
        });
        real.await?.ok_or_else(|| {
            Status::failed_precondition(format!(
                "{name} is not a directory on a local disk; mount its directory instead of one file, or exclude it with the \
                 label {BACKUP_EXCLUDE}"
            ))
        })
    }

    /// Returns the IDs of the tasks that have begun to write to one of these volumes, and whether each still may.
    pub(crate) fn writers(&self, names: &[String]) -> BTreeMap<String, bool> {
        let tasks = self.tasks.all();
        let writers = tasks.iter().filter(|local| {
            let mut mounts = volume::named(local.task.spec());
            let overlaps = |path: String| {
                let path = Path::new(&path);
                let mut names = names.iter().map(Path::new);
                names.any(|name| name.starts_with(path) || path.starts_with(name))
            };
            local.has_begun
                && (mounts.any(|mount| !mount.readonly && names.contains(&mount.source))
                    || directory::written(local.task.spec()).any(overlaps))
        });
        writers
            .map(|local| (local.task.id.clone(), !local.has_ended))
            .collect()
    }

    /// Moves the content of a volume to a new one whose name ends with `aside`, because a failover must not delete it.
    /// Returns the directory that is staged under this ID.
    pub(crate) async fn make_way(
        &self,
        name: &str,
        aside: &str,
        staging_id: &str,
    ) -> Result<PathBuf, Status> {
        let copy = LocalCopy::at(local_dir(self.find(name).await?)?);
        let (staged, dir) = (copy.staged(staging_id), copy.dir.clone());
        if blocking(move || Ok(copy.has_no_entries())).await? {
            return Ok(staged);
        }
        self.check_unused(name).await?;
        let name = format!("{name:.MAX_STEM$}{aside}");
        let to = self
            .create(NodeVolume {
                name,
                ..NodeVolume::default()
            })
            .await?
            .path;
        let id = staging_id.to_owned();
        blocking(move || {
            Description::load(&dir)?.store(&to, disk::write)?;
            copy::replace(&dir, &to, &id)?;
            fs::create_dir(&dir)
        })
        .await?;
        Ok(staged)
    }
}

fn local_dir(volume: NodeVolume) -> Result<PathBuf, Status> {
    match volume.is_local() {
        true => Ok(volume.path),
        false => Err(Status::failed_precondition(format!(
            "the volume {} has a plugin or options, so Skep cannot copy its data",
            volume.name
        ))),
    }
}
