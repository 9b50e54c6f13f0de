//! Local volumes and their standbys. A volume belongs to the stack with whose name it begins.

use bytes::Bytes;
use skep_model::{
    labels::NEAR,
    rights::Level,
    team::{self, is_volume_of},
    volume,
};
use skep_orchestrator::standbys;
use skep_proto::{
    skep::{local_volumes_client::LocalVolumesClient, standbys_client::StandbysClient, *},
    v1::Service,
};
use skep_proto_internal::inventory::{
    CopyVolumesRequest, GetInventoryRequest, Inventory, InventoryDepth, RemovePointRequest,
    volume_copies_client::VolumeCopiesClient,
};
use skep_store::Snapshot;
use tonic::Status;

use super::{Guard, decode, denied, objects::not_found, owners::owner, sight::Owned as _};

/// Whether a service ties the data of a stack to other data, which a call for the former then affects too.
fn is_entangled(snapshot: &Snapshot, stack: &str) -> bool {
    snapshot.all::<Service>().any(|service| {
        let near = NEAR.get(service.labels());
        let names = volume::local(service.spec().task())
            .map(|(_, name)| name)
            .chain(near.as_deref());
        // Directories neither move nor have standbys.
        let names = names.filter(|name| !volume::directory::is_directory(name));
        let (own, others): (Vec<_>, Vec<_>) = names.partition(|name| is_volume_of(name, stack));
        !own.is_empty() && !others.is_empty()
    })
}

/// The volumes that a call affects.
enum Target {
    One(String),
    /// Also those that move together with it.
    Group(String),
    Standby(String),
}

impl Guard {
    /// Checks a call for volumes. Refuses any other.
    pub(super) fn check_volume_call(&self, method: &str, first: Bytes) -> Result<(), Status> {
        use Level::{Admin, Deployer};
        use Target::{Group, One, Standby};
        let (level, target) = match method {
            "CreateLocalVolume" => {
                let request: CreateLocalVolumeRequest = decode(first)?;
                if !request.options.is_empty() {
                    self.require_any(Deployer)?;
                    return Err(denied(team::needs_admin(
                        "volumes with a driver or its options",
                    )));
                }
                (Deployer, One(request.name))
            }
            "CompareUpload" => (Deployer, One(decode::<CompareUploadRequest>(first)?.volume)),
            "TakePoint" => (Deployer, One(decode::<TakePointRequest>(first)?.volume)),
            "RemoveLocalVolume" => (Admin, One(decode::<RemoveLocalVolumeRequest>(first)?.name)),
            "BindLocalVolumes" => (Admin, One(decode::<BindLocalVolumesRequest>(first)?.name)),
            "ExportLocalVolume" => (Admin, One(decode::<ExportLocalVolumeRequest>(first)?.name)),
            "ImportLocalVolume" => (Admin, One(decode::<ImportLocalVolumeRequest>(first)?.name)),
            "UseLocalVolume" => (Admin, Group(decode::<UseLocalVolumeRequest>(first)?.name)),
            "MoveLocalVolume" => (Admin, Group(decode::<MoveLocalVolumeRequest>(first)?.name)),
            "ExportFrozenVolumes" => (
                Admin,
                Group(decode::<ExportFrozenVolumesRequest>(first)?.name),
            ),
            "CopyVolumes" => return self.check_copy(decode(first)?),
            "FailOver" => (Admin, Standby(decode::<FailOverRequest>(first)?.standby_id)),
            "ReturnToPoint" => (
                Admin,
                Standby(decode::<ReturnToPointRequest>(first)?.standby_id),
            ),
            "RemoveStandby" => (
                Admin,
                Standby(decode::<RemoveStandbyRequest>(first)?.standby_id),
            ),
            "RemovePoint" => (
                Admin,
                Standby(decode::<RemovePointRequest>(first)?.standby_id),
            ),
            _ => return self.require(Admin, None),
        };
        self.check_target(level, &target)
    }

    fn check_copy(&self, request: CopyVolumesRequest) -> Result<(), Status> {
        self.require(Level::Admin, Some(&request.stack))?;
        let mut names = request.sources.into_iter().flat_map(<[String; 2]>::from);
        names.try_for_each(|name| self.check_target(Level::Admin, &Target::Group(name)))
    }

    fn check_target(&self, level: Level, target: &Target) -> Result<(), Status> {
        use Target::{Group, One, Standby};
        self.require_any(level)?;
        let snapshot = self.shared.store.snapshot();
        let names = match target {
            One(name) | Group(name) => vec![name.clone()],
            Standby(id) => standbys::find(&snapshot, id)
                .map(|standby| standby.volumes.clone())
                .unwrap_or_default(),
        };
        if matches!(target, Standby(_))
            && !names.iter().any(|name| self.sees_volume(&snapshot, name))
        {
            return Err(not_found("standby", "with this ID"));
        }
        for name in &names {
            let stack = owner(&snapshot, self.rights(), name);
            let stack = stack.ok_or_else(|| {
                denied(team::needs_admin(&format!(
                    "the volume {name:.300?}, which does not belong to your stacks"
                )))
            })?;
            self.require(level, Some(stack))?;
            if matches!(target, Group(_)) && is_entangled(&snapshot, stack) {
                return Err(denied(team::needs_admin(&format!(
                    "{name} in this way, because a service ties its stack to volumes of other stacks"
                ))));
            }
        }
        Ok(())
    }

    fn sees_volume(&self, snapshot: &Snapshot, name: &str) -> bool {
        self.sees_all() || owner(snapshot, self.rights(), name).is_some()
    }

    pub(super) async fn list_local_volumes(
        &self,
        request: ListLocalVolumesRequest,
    ) -> Result<ListLocalVolumesResponse, Status> {
        // A read-only socket sees the records. Asking all nodes is work that it has never been able to cause.
        if self.rights().user().is_none() {
            self.require(Level::Admin, None)?;
        }
        if !request.name.is_empty()
            && !self.sees_volume(&self.shared.store.snapshot(), &request.name)
        {
            return Ok(ListLocalVolumesResponse::default());
        }
        let mut client =
            LocalVolumesClient::new(self.inner.clone()).max_decoding_message_size(usize::MAX);
        let (mut found, snapshot) = (
            client.list_local_volumes(request).await?.into_inner(),
            self.shared.store.snapshot(),
        );
        found
            .volumes
            .retain(|volume| self.sees_volume(&snapshot, &volume.name));
        Ok(found)
    }

    pub(super) async fn list_standbys(
        &self,
        request: ListStandbysRequest,
    ) -> Result<ListStandbysResponse, Status> {
        let mut client =
            StandbysClient::new(self.inner.clone()).max_decoding_message_size(usize::MAX);
        let (mut found, snapshot) = (
            client.list_standbys(request).await?.into_inner(),
            self.shared.store.snapshot(),
        );
        found
            .standbys
            .retain(|standby| self.sees_standby(&snapshot, standby));
        Ok(found)
    }

    fn sees_standby(&self, snapshot: &Snapshot, standby: &Standby) -> bool {
        self.sees_all()
            || standby
                .volumes
                .iter()
                .any(|name| self.sees_volume(snapshot, name))
    }

    pub(super) async fn get_inventory(
        &self,
        mut request: GetInventoryRequest,
    ) -> Result<Inventory, Status> {
        if self.rights().user().is_none() {
            self.require(Level::Admin, None)?;
        }
        if request.depth() == InventoryDepth::Verify {
            self.require_any(Level::Admin)?;
        }
        let is_named = !request.names.is_empty();
        request
            .names
            .retain(|name| self.sees_volume(&self.shared.store.snapshot(), name));
        if is_named && request.names.is_empty() {
            return Ok(Inventory::default());
        }
        let mut client =
            VolumeCopiesClient::new(self.inner.clone()).max_decoding_message_size(usize::MAX);
        let mut found = client.get_inventory(request).await?.into_inner();
        let snapshot = self.shared.store.snapshot();
        let sees = |name: &String| self.sees_volume(&snapshot, name);
        found.volumes.retain(|copy| sees(&copy.name));
        found.volume_reports.retain(|report| sees(&report.name));
        found
            .standbys
            .retain(|standby| self.sees_standby(&snapshot, standby));
        found.standby_reports.retain_mut(|report| {
            report.histories.retain(|history| sees(&history.volume));
            report.damaged.retain(|file| sees(&file.volume));
            found
                .standbys
                .iter()
                .any(|standby| standby.id == report.standby_id)
        });
        found.groups.retain_mut(|group| {
            group.members.retain(|member| sees(&member.name));
            !group.members.is_empty()
        });
        Ok(found)
    }
}
