//! Pins the volumes of this node's tasks, so that a prune cannot delete one between two tasks or after a reboot.

use std::{collections::BTreeSet, time::Duration};

use skep_model::volume;
use skep_volumes::Volumes;
use tokio::{
    sync::watch,
    time::{MissedTickBehavior, interval},
};

use super::storage::Storage;
use crate::local_tasks::LocalTasks;

/// The time between two repairs of the pins. A user may have removed them, or the last change may have failed.
const REPAIR_PERIOD: Duration = Duration::from_secs(60);

/// Returns the volumes of all tasks. Ended tasks count, because their successors may wait for a manager or a schedule.
fn wanted(tasks: &LocalTasks) -> BTreeSet<String> {
    let tasks = tasks.lock();
    let mounts = tasks
        .values()
        .flat_map(|local| volume::named(local.task.spec()));
    mounts.map(|mount| mount.source.clone()).collect()
}

/// Pins exactly these volumes, and logs a failure.
pub(crate) async fn pin(volumes: &Volumes, names: BTreeSet<String>) {
    if let Err(status) = volumes.driver().pin(names).await {
        tracing::warn!(
            error = status.message(),
            "cannot update the container that protects volumes from `docker volume prune`"
        );
    }
}

/// Keeps the pins up to date. `changes` reports each added or removed task.
pub(crate) async fn follow_tasks(storage: Storage, mut changes: watch::Receiver<usize>) {
    let mut repairs = interval(REPAIR_PERIOD);
    repairs.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut last = BTreeSet::new();
    loop {
        tokio::select! {
            _ = repairs.tick() => {}
            () = storage.provided.notified() => {}
            Ok(()) = changes.changed() => {
                if wanted(&storage.tasks) == last {
                    continue;
                }
            }
        }
        last = wanted(&storage.tasks);
        pin(&storage.volumes, last.clone()).await;
    }
}
