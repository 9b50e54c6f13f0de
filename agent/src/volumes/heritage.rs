//! Passes the anonymous volumes of a task with the rules of Swarm on to the first task of its slot that keeps them.

use skep_model::volume::{self, anonymous};
use skep_proto::v1::Task;
use skep_volumes::{blocking, replace};
use tonic::Status;

use super::storage::Storage;
use crate::local_tasks::created;

/// Moves the data of the last task that has run in the slot of `heir`. The heir must not have begun.
pub(super) async fn inherit(storage: &Storage, heir: &Task) -> Result<(), Status> {
    let (driver, tasks) = (storage.volumes.driver(), &storage.tasks);
    let last = tasks.newest(|local| {
        local.shares_slot(heir) && local.has_begun && created(&local.task) <= created(heir)
    });
    let Some(last) = last else { return Ok(()) };
    for mount in volume::named(heir.spec()).filter(|mount| anonymous::is_kept(mount)) {
        if volume::named(last.task.spec()).any(|old| old.target == mount.target) {
            continue;
        }
        let Some(from) = driver.anonymous(&last.task, &mount.target).await? else {
            continue;
        };
        if !last.has_ended() {
            return Err(Status::unavailable(format!(
                "the earlier task {} must stop first, because it has the data of {}",
                last.task.id, mount.target
            )));
        }
        let name = mount.source.clone();
        let new = volume::NodeVolume {
            name: name.clone(),
            ..Default::default()
        };
        driver.create(new).await?;
        let found = driver.list(name).await?.pop();
        let to = found
            .ok_or_else(|| {
                Status::internal("the new volume was not found right after it was created")
            })?
            .path;
        // Another empty directory in its place would look like a missing disk.
        storage.volumes.forget(&mount.source).await;
        let id = heir.id.clone();
        blocking(move || replace(&from, &to, &id)).await?;
    }
    Ok(())
}
