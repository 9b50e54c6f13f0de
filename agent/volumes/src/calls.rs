//! Answers the leader's calls about volumes and standbys.

use std::fmt;

use prost::Message;
use skep_proto::skep::node_call::Call;
use skep_proto_internal::{
    inventory::{RestoreVolumeCall, RestoreVolumesResponse},
    reply::Reply,
};
use tonic::Status;

use crate::{
    inspection::Inspector,
    session::Session,
    standby::{Keeper, Source, Standbys},
    transfers::Transfers,
    volumes::Volumes,
};

/// The operations in which this node takes part during one session.
pub struct Calls<S> {
    inspector: Inspector,
    transfers: Transfers<S>,
    source: Source<S>,
    keeper: Keeper<S>,
}

impl<S: Session> Calls<S> {
    /// Begins a session, and deletes the temporary copies of earlier ones.
    pub fn new(volumes: Volumes, standbys: Standbys, session: S) -> Self {
        let Standbys { places, rounds } = standbys;
        places.clean();
        Self {
            inspector: Inspector::new(volumes.clone()),
            transfers: Transfers::new(volumes.clone(), session.clone()),
            keeper: Keeper {
                volumes: volumes.clone(),
                session: session.clone(),
                places: places.clone(),
            },
            source: Source {
                volumes,
                rounds,
                session,
                places,
            },
        }
    }

    /// Executes a call, and writes its result to `reply`.
    ///
    /// # Errors
    /// The code is `Unimplemented` for a call that this crate does not know.
    pub async fn answer(&self, call: Call, reply: &mut Reply) -> Result<(), Status> {
        let (transfers, answer) = (&self.transfers, &mut reply.answer);
        match call {
            Call::CompareUpload(request) => {
                answer.changes = Some(transfers.compare(request).await?)
            }
            Call::FindWritten(call) => answer.written = transfers.written(call.names).await?,
            Call::ListVolumes(request) => answer.volumes = self.inspector.list(request).await?,
            Call::InspectVolumes(encoded) => {
                let request = Message::decode(encoded)
                    .map_err(|error| Status::invalid_argument(error.to_string()))?;
                Box::pin(self.inspector.inspect(request, reply)).await?;
            }
            Call::CreateVolume(request) => transfers.create(request).await?,
            Call::RemoveVolume(name) => transfers.remove(&name).await?,
            Call::SendVolume(call) => transfers.send(call).await?,
            Call::StageVolume(call) => transfers.stage(call).await?,
            Call::SettleVolumes(call) => transfers.settle(call).await?,
            Call::RestoreVolume(encoded) => {
                let call = RestoreVolumeCall::decode(encoded)
                    .map_err(|error| Status::invalid_argument(error.to_string()))?;
                let name = call.kept.clone();
                let is_kept = Box::pin(transfers.restore(call)).await?;
                let kept = Vec::from_iter(is_kept.then_some(name));
                reply.reports.result = RestoreVolumesResponse { kept }.encode_to_vec().into();
            }
            Call::Source(call) => {
                answer.standby = Some(Box::pin(self.source.answer(call, &mut reply.reports)).await?)
            }
            Call::Standby(call) => {
                answer.standby = Some(Box::pin(self.keeper.answer(call, &mut reply.reports)).await?)
            }
            _ => {
                return Err(Status::unimplemented(
                    "this version of swarmd does not support the call; upgrade the node",
                ));
            }
        }
        Ok(())
    }
}

impl<S> fmt::Debug for Calls<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Calls").finish_non_exhaustive()
    }
}
