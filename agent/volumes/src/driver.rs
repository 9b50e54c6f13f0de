//! The operations on volumes that each executor provides.

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering},
};

use futures_util::future::BoxFuture;
use skep_model::volume::NodeVolume;
use skep_proto::v1::Task;
use skep_proto_internal::inventory::ForeignContainer;
use tokio::{task::spawn_blocking, time::Instant};
use tonic::Status;

/// A running container of a Docker engine that has a writable mount.
#[derive(Debug)]
pub struct Writer {
    /// The ID of its task, which can be one of another cluster.
    pub task_id: Option<String>,
    /// Its description.
    pub container: ForeignContainer,
}

/// Finds, creates and removes the volumes of an executor. Their directories must be reachable for the daemon.
pub trait VolumeDriver: Send + Sync + 'static {
    /// Returns the volume with this name, or all that have a name if it is empty.
    fn list(&self, name: String) -> BoxFuture<'_, Result<Vec<NodeVolume>, Status>>;

    /// Creates a volume unless it exists. Its path and time do not matter.
    fn create(&self, volume: NodeVolume) -> BoxFuture<'_, Result<(), Status>>;

    /// Deletes a volume that no task uses.
    fn remove(&self, name: String) -> BoxFuture<'_, Result<(), Status>>;

    /// Whether other programs can delete volumes without asking the daemon.
    fn needs_pins(&self) -> bool {
        false
    }

    /// Keeps other programs from deleting exactly these volumes as unused, also while the daemon does not run.
    fn pin(&self, names: BTreeSet<String>) -> BoxFuture<'_, Result<(), Status>> {
        let _ = names;
        Box::pin(async { Ok(()) })
    }

    /// Returns the name of a container that runs with the volume, if the executor can have other containers than tasks.
    fn container_on(&self, name: String) -> BoxFuture<'_, Result<Option<String>, Status>> {
        let _ = name;
        Box::pin(async { Ok(None) })
    }

    /// Returns the containers of this host's Docker engine that can write to a volume or a host directory.
    fn writers<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Vec<Writer>, Status>>;

    /// Returns the volume with this name in the host's Docker engine, if tasks cannot mount it. After the deadline, it
    /// no longer waits for the engine.
    fn in_unused_engine<'a>(
        &'a self,
        name: &'a str,
        deadline: Instant,
    ) -> BoxFuture<'a, Option<NodeVolume>> {
        let _ = (name, deadline);
        Box::pin(async { None })
    }

    /// Returns the directory of the anonymous volume that a task has or had at `target`.
    fn anonymous<'a>(
        &'a self,
        task: &'a Task,
        target: &'a str,
    ) -> BoxFuture<'a, Result<Option<PathBuf>, Status>> {
        let _ = (task, target);
        Box::pin(async { Ok(None) })
    }

    /// Returns the state directory, in which the node remembers its volumes. Without one, a restart forgets them.
    fn state_dir(&self) -> Option<&Path> {
        None
    }

    /// Returns a directory that only disappears with the disk of the volume in `dir`, or by [`Self::remove`].
    fn witness<'a>(&self, dir: &'a Path) -> &'a Path {
        dir
    }
}

/// Makes [`blocking`] run its work on the calling thread. The simulator needs that for a repeatable order.
pub static RUNS_INLINE: AtomicBool = AtomicBool::new(false);

/// Runs work on the disk.
pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, Status> {
    if RUNS_INLINE.load(Ordering::Relaxed) {
        return work().map_err(status);
    }
    let done = spawn_blocking(work).await;
    done.map_err(io::Error::from).flatten().map_err(status)
}

pub(crate) fn status(error: io::Error) -> Status {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Status::resource_exhausted(
            format!("{error}; free up space on the disk, or choose another node"),
        ),
        io::ErrorKind::InvalidInput => Status::invalid_argument(error.to_string()),
        _ => Status::internal(error.to_string()),
    }
}
