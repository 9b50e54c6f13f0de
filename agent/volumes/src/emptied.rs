//! Holds back the tasks of a group of volumes that has lost all its files, while its standby has them.

use skep_model::volume::NodeVolume;
use tonic::Status;

use crate::{
    copy::LocalCopy,
    description::last_sync,
    driver::{VolumeDriver, blocking},
};

/// If a copy has lost its files, returns all copies of its group on this node.
async fn group(
    driver: &dyn VolumeDriver,
    copy: &LocalCopy,
) -> Result<Option<Vec<LocalCopy>>, Status> {
    let copy = copy.clone();
    let Some(standby_id) = blocking(move || Ok(copy.emptied_beside())).await? else {
        return Ok(None);
    };
    let all = driver.list(String::new()).await?;
    blocking(move || {
        let members = all
            .into_iter()
            .filter(NodeVolume::is_local)
            .filter(|volume| {
                last_sync(&volume.path).is_some_and(|sync| sync.standby_id == standby_id)
            });
        Ok(Some(
            members.map(|volume| LocalCopy::at(volume.path)).collect(),
        ))
    })
    .await
}

/// Fails if the whole group of a copy has lost its files. One empty volume of several may be a queue.
pub(crate) async fn check(
    driver: &dyn VolumeDriver,
    name: &str,
    copy: &LocalCopy,
) -> Result<(), Status> {
    if let Some(members) = group(driver, copy).await?
        && blocking(move || Ok(members.iter().all(LocalCopy::is_empty))).await?
    {
        return Err(Status::failed_precondition(format!(
            "the volume {name} has lost all files since its last sync; continue on its standby with \
             `swarmctl volume failover {name}`, or start empty with `swarmctl volume use {name} --empty --node NODE`"
        )));
    }
    Ok(())
}

/// Releases the group of a copy if a command is about to replace that copy. The standby then follows the whole group.
pub(crate) async fn release(
    driver: &dyn VolumeDriver,
    copy: &LocalCopy,
    staging_id: &str,
) -> Result<(), Status> {
    let Some(members) = group(driver, copy).await? else {
        return Ok(());
    };
    let (copy, staging_id) = (copy.clone(), staging_id.to_owned());
    blocking(move || match copy.is_staged(&staging_id) {
        true => members.iter().try_for_each(LocalCopy::accept_if_emptied),
        false => Ok(()),
    })
    .await
}
