//! The operations on volumes that each executor provides.

use std::path::Path;

use futures_util::future::BoxFuture;
use skep_model::volume::NodeVolume;
use tonic::Status;

/// Finds, creates and removes the volumes of an executor. Their directories must be reachable for the daemon.
pub trait VolumeDriver: Send + Sync + 'static {
    /// Returns the volume with this name, or all that have a name if it is empty.
    fn list(&self, name: String) -> BoxFuture<'_, Result<Vec<NodeVolume>, Status>>;

    /// Creates a volume unless it exists. Its path and time do not matter.
    fn create(&self, volume: NodeVolume) -> BoxFuture<'_, Result<(), Status>>;

    /// Deletes a volume that no task uses.
    fn remove(&self, name: String) -> BoxFuture<'_, Result<(), Status>>;

    /// Returns the name of a container that runs with the volume, if the executor can have other containers than tasks.
    fn container_on(&self, name: String) -> BoxFuture<'_, Result<Option<String>, Status>> {
        let _ = name;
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
