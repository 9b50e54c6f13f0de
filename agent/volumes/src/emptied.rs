//! Holds back the tasks of a group of volumes that has lost all its files, while a standby or a stale copy has them.

use skep_model::volume::{NodeVolume, has_stale_copy, history::OtherCopy};
use skep_proto::v1::Task;
use tonic::Status;

use crate::{
    copy::LocalCopy,
    description::history,
    driver::{VolumeDriver, blocking},
};

/// The group of a copy that has lost its files.
struct Group {
    /// The copy that still has those files.
    other: OtherCopy,
    /// The copies of the group on this node.
    members: Vec<LocalCopy>,
}

/// Returns `None` unless this copy has lost its files.
async fn group(driver: &dyn VolumeDriver, copy: &LocalCopy) -> Result<Option<Group>, Status> {
    let copy = copy.clone();
    let Some(other) = blocking(move || Ok(copy.emptied_beside())).await? else {
        return Ok(None);
    };
    let all = driver.list(String::new()).await?;
    blocking(move || {
        let members = all
            .into_iter()
            .filter(NodeVolume::is_local)
            .filter(|volume| matches!(history(&volume.path), Ok(Some(own)) if other.includes(&own)))
            .map(|volume| LocalCopy::at(volume.path))
            .collect();
        Ok(Some(Group { other, members }))
    })
    .await
}

/// Fails if the whole group of a copy has lost its files. One empty volume of several may be a queue.
pub(crate) async fn check(
    driver: &dyn VolumeDriver,
    task: &Task,
    name: &str,
    copy: &LocalCopy,
) -> Result<(), Status> {
    let Some(Group { other, members }) = group(driver, copy).await? else {
        return Ok(());
    };
    let way_back = match other {
        OtherCopy::Standby(_) => {
            format!("its last sync; continue on its standby with `swarmctl volume failover {name}`")
        }
        OtherCopy::BeforeMove(_) if has_stale_copy(task, name) => {
            format!(
                "its move; go back to its stale copy with `swarmctl volume use {name} --node NODE`"
            )
        }
        OtherCopy::BeforeMove(_) => return Ok(()),
    };
    match blocking(move || Ok(members.iter().all(LocalCopy::is_empty))).await? {
        true => Err(Status::failed_precondition(format!(
            "the volume {name} has lost all files since {way_back}, or start empty with \
             `swarmctl volume use {name} --empty --node NODE`"
        ))),
        false => Ok(()),
    }
}

/// Releases the group of a copy if a command is about to replace that copy. A standby then follows the whole group.
pub(crate) async fn release(
    driver: &dyn VolumeDriver,
    copy: &LocalCopy,
    staging_id: &str,
) -> Result<(), Status> {
    let Some(Group { members, .. }) = group(driver, copy).await? else {
        return Ok(());
    };
    let (copy, staging_id) = (copy.clone(), staging_id.to_owned());
    blocking(move || match copy.is_staged(&staging_id) {
        true => members.iter().try_for_each(LocalCopy::accept_if_emptied),
        false => Ok(()),
    })
    .await
}
