//! The services `LocalVolumes` and `VolumeCopies`. The decisions are in [`skep_orchestrator::volumes`].

mod archives;
mod copying;
mod exports;
mod inventory;
mod lifecycle;
mod moving;
mod operation;
mod restoring;
pub(crate) mod standbys;
mod unwritten;

use std::sync::Arc;

use futures_util::StreamExt as _;
use skep_model::volume::{account::Account, check_name, directory::is_directory};
use skep_orchestrator::volumes;
use skep_proto::skep::{
    BindLocalVolumesRequest, BindLocalVolumesResponse, CheckpointChunk, CreateLocalVolumeRequest,
    ExportLocalVolumeRequest, ImportLocalVolumeRequest, ListLocalVolumesRequest,
    ListLocalVolumesResponse, LocalVolumeResponse, MoveLocalVolumeRequest, MoveLocalVolumeResponse,
    RemoveLocalVolumeRequest, UseLocalVolumeRequest, local_volumes_server::LocalVolumes,
};
use skep_proto_internal::inventory::{
    CopyVolumesRequest, CopyVolumesResponse, ExportVolumesRequest, ExportVolumesResponse,
    GetInventoryRequest, Inventory, InventoryDepth, RemovePointRequest, RemovePointResponse,
    RestoreVolumesRequest, RestoreVolumesResponse, volume_copies_server::VolumeCopies,
};
use tonic::{Request, Response, Status, Streaming, async_trait};

pub(crate) use self::{operation::release_all, unwritten::watch_unwritten};
use crate::{
    broker::Messages,
    node_commands::{CommandBroker, Term},
};

/// The largest number of names in a request for an inventory.
const MAX_NAMES: usize = 1000;

/// Sends its records to a node that has begun to listen, and asks it for its standbys.
pub(crate) fn greet(term: Arc<Term>, node_id: String) {
    tokio::spawn(operation::keep_settling(
        term.clone(),
        node_id.clone(),
        None,
    ));
    tokio::spawn(standbys::discovery::discover(term, node_id));
}

fn check(name: &str) -> Result<(), Status> {
    if is_directory(name) {
        let text =
            format!("{name} is a directory of a node; copy its files there with your own tools");
        return Err(Status::invalid_argument(text));
    }
    check_name(name).map_err(Status::invalid_argument)
}

/// Like [`check`], for the calls that also take a directory of a host.
fn check_recorded(name: &str) -> Result<(), Status> {
    match is_directory(name) {
        true => Ok(()),
        false => check(name),
    }
}

fn on(node_id: String) -> Response<LocalVolumeResponse> {
    Response::new(LocalVolumeResponse { node_id })
}

#[async_trait]
impl LocalVolumes for CommandBroker {
    type MoveLocalVolumeStream = Messages<MoveLocalVolumeResponse>;
    type ExportLocalVolumeStream = Messages<CheckpointChunk>;

    async fn list_local_volumes(
        &self,
        request: Request<ListLocalVolumesRequest>,
    ) -> Result<Response<ListLocalVolumesResponse>, Status> {
        let request = request.into_inner();
        if !request.name.is_empty() {
            check_recorded(&request.name)?;
        }
        let volumes = inventory::list(&self.term()?, request).await;
        Ok(Response::new(ListLocalVolumesResponse { volumes }))
    }

    async fn create_local_volume(
        &self,
        request: Request<CreateLocalVolumeRequest>,
    ) -> Result<Response<LocalVolumeResponse>, Status> {
        check_recorded(&request.get_ref().name)?;
        lifecycle::create(&self.term()?, request.into_inner())
            .await
            .map(on)
    }

    async fn remove_local_volume(
        &self,
        request: Request<RemoveLocalVolumeRequest>,
    ) -> Result<Response<LocalVolumeResponse>, Status> {
        check_recorded(&request.get_ref().name)?;
        lifecycle::remove(&self.term()?, request.into_inner())
            .await
            .map(on)
    }

    async fn use_local_volume(
        &self,
        request: Request<UseLocalVolumeRequest>,
    ) -> Result<Response<LocalVolumeResponse>, Status> {
        check_recorded(&request.get_ref().name)?;
        archives::choose(&self.term()?, request.into_inner())
            .await
            .map(on)
    }

    async fn bind_local_volumes(
        &self,
        request: Request<BindLocalVolumesRequest>,
    ) -> Result<Response<BindLocalVolumesResponse>, Status> {
        let (term, name, mut services) = (self.term()?, request.into_inner().name, Vec::new());
        if !name.is_empty() && volumes::copies(&term.store.snapshot(), &name).is_empty() {
            check(&name)?;
            return Err(Status::not_found(format!("volume {name} not found")));
        }
        let bound = crate::commit::commit(
            &term.store,
            || true,
            |snapshot| {
                let (plan, names) = volumes::bind(snapshot, &name)?;
                services = names;
                Ok(plan)
            },
        );
        bound.await?;
        Ok(Response::new(BindLocalVolumesResponse { services }))
    }

    async fn move_local_volume(
        &self,
        request: Request<MoveLocalVolumeRequest>,
    ) -> Result<Response<Self::MoveLocalVolumeStream>, Status> {
        check_recorded(&request.get_ref().name)?;
        let ignores_quorum = request
            .metadata()
            .contains_key(skep_model::quorum::IGNORE_KEY);
        moving::start(self.term()?, &request.into_inner(), ignores_quorum)
            .await
            .map(Response::new)
    }

    async fn export_local_volume(
        &self,
        request: Request<ExportLocalVolumeRequest>,
    ) -> Result<Response<Self::ExportLocalVolumeStream>, Status> {
        check(&request.get_ref().name)?;
        archives::export(self.term()?, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn import_local_volume(
        &self,
        request: Request<Streaming<ImportLocalVolumeRequest>>,
    ) -> Result<Response<LocalVolumeResponse>, Status> {
        let mut requests = request.into_inner();
        let first = requests.message().await?.unwrap_or_default();
        check(&first.name)?;
        archives::import(&self.term()?, first, requests.boxed())
            .await
            .map(on)
    }
}

#[async_trait]
impl VolumeCopies for CommandBroker {
    type ExportVolumesStream = Messages<ExportVolumesResponse>;

    async fn export_volumes(
        &self,
        request: Request<ExportVolumesRequest>,
    ) -> Result<Response<Self::ExportVolumesStream>, Status> {
        let request = request.into_inner();
        if request.names.is_empty() || request.names.len() > MAX_NAMES {
            return Err(Status::invalid_argument(format!(
                "name 1 to {MAX_NAMES} volumes"
            )));
        }
        request
            .names
            .iter()
            .try_for_each(|name| check_recorded(name))?;
        exports::start(self.term()?, request).map(Response::new)
    }

    async fn restore_volumes(
        &self,
        request: Request<RestoreVolumesRequest>,
    ) -> Result<Response<RestoreVolumesResponse>, Status> {
        let term = self.term()?;
        // This runs apart from the call, so that a client that leaves does not stop it between two directories.
        let work =
            tokio::spawn(async move { restoring::restore(&term, request.into_inner()).await });
        let kept = work
            .await
            .map_err(|error| Status::internal(error.to_string()))??;
        Ok(Response::new(RestoreVolumesResponse { kept }))
    }

    async fn copy_volumes(
        &self,
        request: Request<CopyVolumesRequest>,
    ) -> Result<Response<CopyVolumesResponse>, Status> {
        let kept = copying::copy(self.term()?, request.into_inner().sources).await?;
        Ok(Response::new(CopyVolumesResponse { kept }))
    }

    async fn get_inventory(
        &self,
        request: Request<GetInventoryRequest>,
    ) -> Result<Response<Inventory>, Status> {
        let (term, request) = (self.term()?, request.into_inner());
        if request.names.len() > MAX_NAMES {
            return Err(Status::invalid_argument(format!(
                "name at most {MAX_NAMES} volumes, or none for all"
            )));
        }
        request
            .names
            .iter()
            .try_for_each(|name| check_recorded(name))?;
        let depth = InventoryDepth::try_from(request.depth).map_err(|_| {
            Status::invalid_argument(
                "this leader does not know the depth of the inventory; upgrade it",
            )
        })?;
        let query = inventory::Query {
            names: &request.names,
            depth,
            node_ids: &[],
        };
        let Account(inventory) = match depth {
            InventoryDepth::Estimate | InventoryDepth::Compare => query.run(&term).await,
            _ => query.with_standbys(&term).await,
        };
        Ok(Response::new(inventory))
    }

    async fn remove_point(
        &self,
        request: Request<RemovePointRequest>,
    ) -> Result<Response<RemovePointResponse>, Status> {
        let RemovePointRequest {
            standby_id,
            point_id,
        } = request.into_inner();
        standbys::points::remove(&self.term()?, &standby_id, &point_id).await?;
        Ok(Response::new(RemovePointResponse {}))
    }
}
