//! The state of volumes that outlives a session.

use std::{path::Path, sync::Arc};

use skep_volumes::{Standbys, VolumeDriver, Volumes, freezer::Freezers};
use tokio::sync::Notify;

use super::uploads::Uploads;
use crate::{
    adoption::Adoptions,
    cluster_images,
    leases::{Leases, freezers},
    local_tasks::LocalTasks,
};

/// The volumes of a node, and everything that works on them. Clones share it.
#[derive(Clone)]
pub(crate) struct Storage {
    pub volumes: Volumes,
    pub standbys: Standbys,
    pub tasks: LocalTasks,
    pub uploads: Arc<Uploads>,
    pub freezers: Freezers,
    pub leases: Leases,
    pub adoptions: Adoptions,
    /// Notified when a task may have created a volume.
    pub provided: Arc<Notify>,
}

impl Storage {
    pub fn new(driver: Arc<dyn VolumeDriver>, state_dir: &Path) -> Self {
        let (tasks, freezers) = (LocalTasks::default(), freezers(state_dir));
        let volumes = Volumes::new(driver, Arc::new(tasks.clone()));
        let uploads = Uploads {
            volumes: volumes.clone(),
            fetcher: Default::default(),
            blobs: cluster_images::blobs(state_dir),
            turns: Default::default(),
        };
        Self {
            adoptions: Adoptions::new(volumes.clone(), state_dir),
            volumes,
            standbys: Standbys::new(state_dir),
            tasks,
            uploads: Arc::new(uploads),
            leases: Leases::new(freezers.clone()),
            freezers,
            provided: Arc::default(),
        }
    }
}
