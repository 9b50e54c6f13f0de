//! Reports what this node has on its disks, whatever the cluster has recorded.

use std::{
    collections::HashMap,
    io,
    mem::take,
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::{StreamExt as _, future::join_all, stream};
use parking_lot::Mutex;
use skep_model::volume::{NodeVolume, directory::is_directory, is_name, writers};
use skep_proto::skep::{ListLocalVolumesRequest, StoredVolume};
use skep_proto_internal::{
    inventory::{ForeignContainer, GetInventoryRequest, InventoryDepth, VolumeReport},
    reply::Reply,
};
use tokio::time::{timeout, timeout_at};
use tonic::Status;

use crate::{content, copy::LocalCopy, description, driver::blocking, volumes::Volumes};

/// The time in which the sizes of all listed volumes are counted, and the same for an estimate.
const COUNTING: Duration = Duration::from_secs(5);
const ESTIMATING: Duration = Duration::from_millis(2);
/// The time for which an estimate waits for a new count.
const RECOUNTING: Duration = Duration::from_millis(200);
/// The time for which the size of a large volume serves as its estimate before it is counted again.
const ESTIMATE_AGE: Duration = Duration::from_secs(600);
/// The time in which an engine must list the containers on the volumes, and the same for its own volumes. The leader waits
/// for both, or for the first and [`COUNTING`].
const ENGINE_TIMEOUT: Duration = Duration::from_millis(2500);
/// The number of open requests to the engine.
const PARALLEL: usize = 4;
/// The largest number of volumes in an answer. More would not fit into a message.
const MAX_LISTED: usize = 5000;

/// The size of a volume that takes too long to count during a call.
#[derive(Clone, Copy)]
struct Estimate {
    size: Option<u64>,
    counted_at: Instant,
}

/// Inspects the volumes of this node.
pub(crate) struct Inspector {
    volumes: Volumes,
    /// By the directory of the volume.
    estimates: Arc<Mutex<HashMap<String, Estimate>>>,
}

impl Inspector {
    pub fn new(volumes: Volumes) -> Self {
        Self {
            volumes,
            estimates: Arc::default(),
        }
    }

    pub async fn list(
        &self,
        request: ListLocalVolumesRequest,
    ) -> Result<Vec<StoredVolume>, Status> {
        let names = Vec::from_iter(Some(request.name).filter(|name| !name.is_empty()));
        self.find(names, request.sizes.then_some(COUNTING)).await
    }

    pub async fn inspect(
        &self,
        request: GetInventoryRequest,
        reply: &mut Reply,
    ) -> Result<(), Status> {
        let (depth, is_named) = (request.depth(), !request.names.is_empty());
        let counting = match depth {
            InventoryDepth::Describe | InventoryDepth::Search | InventoryDepth::Compare => None,
            InventoryDepth::Estimate => Some(ESTIMATING),
            InventoryDepth::Measure | InventoryDepth::Verify => Some(COUNTING),
        };
        reply.answer.volumes = self.find(request.names.clone(), counting).await?;
        if depth == InventoryDepth::Estimate {
            join_all(
                reply
                    .answer
                    .volumes
                    .iter_mut()
                    .map(|stored| self.estimate(stored)),
            )
            .await;
            return Ok(());
        }
        let found = reply.answer.volumes.clone();
        let reports: Vec<VolumeReport> =
            blocking(move || found.iter().map(|stored| report(stored, depth)).collect()).await?;
        let deadline = tokio::time::Instant::now() + ENGINE_TIMEOUT;
        let reports = stream::iter(reports).map(|mut report| async move {
            if is_named || self.volumes.known.has(&report.name) {
                // A failure must not hide the volume, and each task checks again.
                let found = timeout_at(deadline, self.writers(&report.name)).await;
                report.writers = found.ok().and_then(Result::ok).unwrap_or_default();
                report.ended_writer = self
                    .volumes
                    .ended_writers
                    .recent(&report.name)
                    .unwrap_or_default();
            }
            report
        });
        reply.reports.volumes = reports.buffered(PARALLEL).collect().await;
        let (known, stored, names) = (
            Arc::clone(&self.volumes.known),
            reply.answer.volumes.clone(),
            request.names.clone(),
        );
        let missed =
            blocking(move || Ok(known.missed(&names, |name| own_copy(&stored, name)))).await?;
        for name in missed.iter().take(MAX_LISTED) {
            report_of(&mut reply.reports.volumes, name).is_missed = true;
        }
        if matches!(depth, InventoryDepth::Search | InventoryDepth::Compare) {
            self.search_engine(&request.names, &mut reply.reports.volumes)
                .await;
        }
        if depth == InventoryDepth::Compare {
            let (stored, mut reports) = (
                reply.answer.volumes.clone(),
                take(&mut reply.reports.volumes),
            );
            reply.reports.volumes = blocking(move || {
                compare_with_engine(&stored, &mut reports)?;
                Ok(reports)
            })
            .await?;
        }
        Ok(())
    }

    /// Adds the volumes with files in an engine that does not run this node's tasks.
    async fn search_engine(&self, names: &[String], reports: &mut Vec<VolumeReport>) {
        // A broken engine must not stop the deploys of a node that does not use it.
        let deadline = tokio::time::Instant::now() + ENGINE_TIMEOUT;
        for name in names.iter().filter(|name| is_name(name)) {
            let found = self.volumes.driver().in_unused_engine(name, deadline).await;
            let Some(NodeVolume { path, .. }) = found.filter(NodeVolume::is_local) else {
                continue;
            };
            let engine_path = path.display().to_string();
            // An adoption leaves a note in the place of the directory.
            if !blocking(move || Ok(path.is_dir() && LocalCopy::at(path).has_files()))
                .await
                .unwrap_or(false)
            {
                continue;
            }
            report_of(reports, name).engine_path = engine_path;
        }
    }

    /// Returns these volumes, or all. Their sizes are counted for at most the time `counting`.
    async fn find(
        &self,
        mut names: Vec<String>,
        counting: Option<Duration>,
    ) -> Result<Vec<StoredVolume>, Status> {
        let mut found = Vec::new();
        if names.is_empty() {
            let known = Arc::clone(&self.volumes.known);
            found = self.volumes.list("").await?;
            names = blocking(move || Ok(known.directories())).await?;
        }
        for name in &names {
            found.extend(self.volumes.list(name).await?);
        }
        blocking(move || {
            let deadline = counting.map(|time| Instant::now() + time);
            Ok(found
                .into_iter()
                .take(MAX_LISTED)
                .map(|volume| describe(volume, deadline))
                .collect())
        })
        .await
    }

    /// Gives a volume that was not counted in time its last known size, and counts it in the background.
    async fn estimate(&self, stored: &mut StoredVolume) {
        if stored.size.is_some() || stored.external {
            return;
        }
        let last = self.estimates.lock().get(&stored.path).copied();
        stored.size = last.and_then(|last| last.size);
        if last.is_some_and(|last| last.counted_at.elapsed() < ESTIMATE_AGE) {
            return;
        }
        let (estimates, path, counted_at) = (
            Arc::clone(&self.estimates),
            stored.path.clone(),
            Instant::now(),
        );
        estimates.lock().insert(
            path.clone(),
            Estimate {
                size: stored.size,
                counted_at,
            },
        );
        let counted = blocking(move || {
            let size = content::size(path.as_ref(), counted_at + COUNTING);
            estimates.lock().insert(path, Estimate { size, counted_at });
            Ok(size)
        });
        if let Ok(Ok(size)) = timeout(RECOUNTING, counted).await {
            stored.size = size;
        }
    }

    async fn writers(&self, name: &str) -> Result<Vec<ForeignContainer>, Status> {
        let mut containers = self.volumes.foreign_writers(name).await?;
        for container in &mut containers {
            container.conflicts = self.volumes.tasks.all().iter().any(|local| {
                local.has_begun
                    && !local.has_ended
                    && writers::guarded(&local.task).contains(name)
                    && writers::excludes(container, &local.task, name)
            });
        }
        Ok(containers)
    }
}

fn own_copy(stored: &[StoredVolume], name: &str) -> Option<LocalCopy> {
    let found = stored.iter().find(|stored| stored.name == name)?;
    Some(LocalCopy::at(PathBuf::from(&found.path)))
}

/// Returns the report of a volume, and adds one if the node has no copy.
fn report_of<'a>(reports: &'a mut Vec<VolumeReport>, name: &str) -> &'a mut VolumeReport {
    let found = reports.iter().position(|report| report.name == name);
    let index = found.unwrap_or_else(|| {
        reports.push(VolumeReport {
            name: name.to_owned(),
            ..VolumeReport::default()
        });
        reports.len() - 1
    });
    &mut reports[index]
}

/// Marks the volumes that a container has gone on using in the engine, after their import.
fn compare_with_engine(stored: &[StoredVolume], reports: &mut [VolumeReport]) -> io::Result<()> {
    for report in reports
        .iter_mut()
        .filter(|report| !report.engine_path.is_empty())
    {
        if let Some(time) = own_copy(stored, &report.name).and_then(|own| own.installed_at()) {
            report.engine_is_newer = content::has_changed_since(report.engine_path.as_ref(), time)?;
        }
    }
    Ok(())
}

fn describe(volume: NodeVolume, deadline: Option<Instant>) -> StoredVolume {
    let (external, copy) = (!volume.is_local(), LocalCopy::at(volume.path));
    let state = copy.state().unwrap_or_default();
    // A bind mount of a single file needs the file beforehand, on each node.
    let is_placeholder = || {
        copy.dir
            .metadata()
            .is_ok_and(|file| file.is_file() && file.len() == 0)
    };
    StoredVolume {
        name: volume.name,
        path: copy.dir.display().to_string(),
        driver: volume.driver,
        external,
        size: deadline
            .filter(|_| !external)
            .and_then(|deadline| content::size(&copy.dir, deadline)),
        generation: state.generation,
        outdated: state.outdated,
        empty: !external && (copy.is_empty() || is_placeholder()),
    }
}

fn report(stored: &StoredVolume, depth: InventoryDepth) -> io::Result<VolumeReport> {
    let mut report = VolumeReport {
        name: stored.name.clone(),
        ..VolumeReport::default()
    };
    if stored.external || is_directory(&stored.name) {
        return Ok(report);
    }
    let dir = PathBuf::from(&stored.path);
    match description::history(&dir) {
        Ok(history) => report.history = history,
        // A deletion may follow.
        Err(error) if depth == InventoryDepth::Verify && stored.outdated => return Err(error),
        Err(_) => {}
    }
    let seal = report
        .history
        .as_ref()
        .and_then(|history| history.seal.as_ref());
    if let Some(seal) = seal.filter(|_| depth == InventoryDepth::Verify && stored.outdated) {
        report.modified =
            !content::fingerprint(&dir).is_ok_and(|now| now.to_le_bytes() == *seal.fingerprint);
    }
    Ok(report)
}
