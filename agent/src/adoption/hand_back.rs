//! Returns the data of a stack to its Compose project, and finds out whether tasks have changed it.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use skep_proto_internal::adoption::{
    AdoptionJournal, DataTransfer, adoption_journal::Phase, compose_mount::Kind,
    data_transfer::Stage,
};
use skep_volumes::{
    adopted::{Places, has_changed},
    blocking,
};
use tonic::Status;
use tracing::info;

use super::{Adoption, on_disk};
use crate::executor::{
    Failure,
    docker::{compose_names, compose_networks, compose_project, volumes::status},
};

impl Adoption {
    pub(super) async fn is_written(&self) -> Result<bool, Status> {
        if self.journal.phase() == Phase::Stopping {
            return Ok(false);
        }
        let mut paths = Vec::new();
        for transfer in &self.journal.transfers {
            let found = self.volumes.list(&transfer.volume).await?.pop();
            paths.push(found.map(|volume| volume.path).unwrap_or_default());
        }
        let mounts = self
            .journal
            .containers
            .iter()
            .flat_map(|container| &container.mounts);
        for mount in mounts.filter(|mount| mount.is_writable) {
            if mount.kind() == Kind::External {
                return Ok(true);
            }
            let is_moved =
                |transfer: &DataTransfer| Path::new(&mount.source).starts_with(&transfer.source);
            paths.extend(
                (!self.journal.transfers.iter().any(is_moved))
                    .then(|| PathBuf::from(&mount.source)),
            );
        }
        let switched = self.switched_at();
        blocking(move || Ok(paths.iter().any(|path| has_changed(path, switched)))).await
    }

    /// Decides where the data of each transfer goes. It moves nothing, so tasks may still run.
    pub(super) async fn plan_return(&self) -> Result<ReturnPlan, Status> {
        let (switched, mut plan) = (self.switched_at(), ReturnPlan::default());
        // A volume that the stack has used in place must not come back empty.
        let moved = self
            .journal
            .transfers
            .iter()
            .filter(|transfer| transfer.stage() != Stage::InPlace);
        let sources = Vec::from_iter(moved.map(|transfer| &transfer.source));
        let mounts = self
            .journal
            .containers
            .iter()
            .flat_map(|container| &container.mounts);
        let mounts = Vec::from_iter(mounts.filter(|mount| sources.contains(&&mount.source)));
        compose_project::restore_volumes(&self.engine, &self.name, &mounts)
            .await
            .map_err(status)?;
        let dangling = compose_project::dangling_sources(&self.engine, &mounts).await?;
        for (position, transfer) in self.journal.transfers.clone().into_iter().enumerate() {
            let (stage, name) = (transfer.stage(), transfer.volume.clone());
            if matches!(stage, Stage::InVolume | Stage::InPlace) {
                self.volumes.check_current(&name).await?;
                plan.used.push(name.clone());
            }
            let places = self.places(&transfer).await?;
            let is_away = move |places: &Places| match stage {
                Stage::AtSource | Stage::InPlace => Ok(false),
                // Until the switch ends, the source of a copy has the newest data.
                Stage::Leaving if !places.is_volume_filled() || !places.can_rename()? => {
                    Ok(places.has_left())
                }
                Stage::Leaving | Stage::InVolume => places.check_return(switched).map(|()| true),
                Stage::ComingBack => Ok(true),
            };
            let is_away = on_disk(&places, is_away).await?;
            // An interrupted hand-back may have emptied the volume.
            let is_dangling = stage != Stage::ComingBack && dangling.contains(&transfer.source);
            let can_return = on_disk(&places, |places| Ok(places.can_return())).await?;
            if is_away && (is_dangling || !can_return) {
                plan.kept.push(name);
            } else if stage == Stage::AtSource {
                plan.unmoved.push(places);
            } else if stage != Stage::InPlace {
                plan.returning.push(Return {
                    position,
                    places,
                    is_away,
                });
            }
        }
        Ok(plan)
    }

    /// Returns the names of the volumes that keep their data.
    pub(super) async fn hand_back(&mut self, starts: bool) -> Result<Vec<String>, Status> {
        let (switched, plan) = (self.switched_at(), self.plan_return().await?);
        for name in &plan.used {
            self.volumes.check_no_task(name)?;
        }
        for places in &plan.unmoved {
            on_disk(places, Places::discard_copy).await?;
        }
        self.enter(Phase::Returning).await?;
        for Return {
            position,
            places,
            is_away,
        } in plan.returning
        {
            if is_away {
                self.set_stage(position, Stage::ComingBack).await?;
                on_disk(&places, move |places| places.give_back(switched)).await?;
            }
            self.set_stage(position, Stage::AtSource).await?;
            self.volumes
                .forget(&self.journal.transfers[position].volume)
                .await;
            on_disk(&places, Places::clear_volume).await?;
        }
        self.release(starts && plan.kept.is_empty())
            .await
            .map_err(status)?;
        info!(
            project = self.name,
            "handed the data back to a Compose project"
        );
        Ok(plan.kept)
    }

    /// Lets the engine start the containers again. With `starts`, also starts those that have run.
    async fn release(&self, starts: bool) -> Result<(), Failure> {
        let AdoptionJournal {
            networks,
            containers,
            ..
        } = &self.journal;
        compose_names::release(&self.engine, &self.name, containers).await?;
        compose_networks::restore(&self.engine, &self.name, networks).await?;
        match compose_networks::reconnect(&self.engine, networks, containers).await {
            Ok(()) if starts => compose_project::resume(&self.engine, containers).await,
            Err(failure) if starts => Err(failure),
            // The user creates new containers.
            _ => Ok(()),
        }
    }
}

#[derive(Default)]
pub(super) struct ReturnPlan {
    /// The volumes that tasks may have used.
    used: Vec<String>,
    /// The volumes that keep their data, because no container would find it at their sources.
    kept: Vec<String>,
    /// The transfers whose data is at its source.
    unmoved: Vec<Arc<Places>>,
    returning: Vec<Return>,
}

/// A transfer that is undone.
struct Return {
    /// Its position in the journal.
    position: usize,
    places: Arc<Places>,
    /// Whether only the volume has the newest data.
    is_away: bool,
}
