//! Pins the volumes of this node's tasks, so that a prune cannot delete one between two tasks or after a reboot.

use std::{collections::BTreeSet, time::Duration};

use skep_model::volume;
use tokio::{
    sync::watch,
    time::{MissedTickBehavior, interval},
};
use tonic::Status;

use super::storage::Storage;
use crate::local_tasks::LocalTasks;

/// The time between two repairs of the pins. A user may have stopped them, or the last change may have failed.
const REPAIR_PERIOD: Duration = Duration::from_secs(10);

/// Returns the volumes of all tasks. Ended tasks count, because their successors may wait for a manager or a schedule.
fn mounted(tasks: &LocalTasks) -> BTreeSet<String> {
    let tasks = tasks.lock();
    let mounts = tasks
        .values()
        .flat_map(|local| volume::named(local.task.spec()));
    mounts.map(|mount| mount.source.clone()).collect()
}

async fn update(storage: &Storage) -> Result<(), Status> {
    // The tasks are read last, so a volume that gets its first task meanwhile is in one of the sets.
    let mut names = storage.volumes.awaiting_first_task().await?;
    names.extend(mounted(&storage.tasks));
    storage.volumes.driver().pin(names).await
}

/// Keeps the pins up to date. `changes` reports each added or removed task.
pub(crate) async fn follow_tasks(storage: Storage, mut changes: watch::Receiver<usize>) {
    let mut repairs = interval(REPAIR_PERIOD);
    repairs.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut installations = storage.volumes.installations();
    let (mut last_mounted, mut last_error) = (BTreeSet::new(), None);
    loop {
        tokio::select! {
            _ = repairs.tick() => {}
            () = storage.provided.notified() => {}
            Ok(()) = installations.changed() => {}
            Ok(()) = changes.changed() => {
                if mounted(&storage.tasks) == last_mounted {
                    continue;
                }
            }
        }
        last_mounted = mounted(&storage.tasks);
        let error = update(&storage).await.err();
        if let (Some(status), None) = (&error, &last_error) {
            tracing::warn!(
                error = status.message(),
                "cannot update the container that protects volumes from `docker volume prune`"
            );
        }
        last_error = error;
    }
}
