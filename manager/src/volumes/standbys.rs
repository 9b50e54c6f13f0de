//! The services `Standbys` and `Leases`. The decisions are in [`skep_orchestrator::standbys`].

mod calls;
pub(super) mod discovery;
mod failover;
mod keeper;
pub(super) mod list;
mod metrics;
pub(super) mod points;
mod round;
mod state;
mod upkeep;

use skep_orchestrator::{reconciler::Plan, standbys};
use skep_proto::skep::{
    FailOverRequest, ListStandbysRequest, ListStandbysResponse, RemoveStandbyRequest,
    RemoveStandbyResponse, RenewLeasesRequest, RenewLeasesResponse, ReturnToPointRequest,
    StandbyPoint, TakePointRequest, leases_server::Leases, standbys_server::Standbys,
};
use tonic::{Request, Response, Status, async_trait};

pub(super) use self::calls::{Ends, pipe};
use self::{calls::Damage, state::Memory};
pub(crate) use self::{calls::list_all, keeper::keep_standbys, metrics::sample};
use crate::{commit::commit, dispatcher::caller, node_commands::CommandBroker};

/// The longest note of a point in bytes.
const MAX_NOTE: usize = 200;

#[async_trait]
impl Standbys for CommandBroker {
    async fn list_standbys(
        &self,
        request: Request<ListStandbysRequest>,
    ) -> Result<Response<ListStandbysResponse>, Status> {
        let names =
            Vec::from_iter(Some(request.into_inner().volume).filter(|name| !name.is_empty()));
        let standbys = list::list(&self.term()?, &names).await.standbys;
        Ok(Response::new(ListStandbysResponse { standbys }))
    }

    async fn take_point(
        &self,
        request: Request<TakePointRequest>,
    ) -> Result<Response<StandbyPoint>, Status> {
        let TakePointRequest { volume, note } = request.into_inner();
        if note.is_empty() || note.len() > MAX_NOTE || note.contains(char::is_control) {
            let text = format!("a note must be one line of 1 to {MAX_NOTE} bytes");
            return Err(Status::invalid_argument(text));
        }
        points::take(&self.term()?, &volume, note)
            .await
            .map(Response::new)
    }

    async fn fail_over(
        &self,
        request: Request<FailOverRequest>,
    ) -> Result<Response<StandbyPoint>, Status> {
        let (damage, id) = (Damage::of(&request), request.into_inner().standby_id);
        failover::by_hand(&self.term()?, &id, damage)
            .await
            .map(Response::new)
    }

    async fn return_to_point(
        &self,
        request: Request<ReturnToPointRequest>,
    ) -> Result<Response<StandbyPoint>, Status> {
        let damage = Damage::of(&request);
        let ReturnToPointRequest {
            standby_id,
            point_id,
        } = request.into_inner();
        points::revert(&self.term()?, &standby_id, &point_id, damage)
            .await
            .map(Response::new)
    }

    async fn remove_standby(
        &self,
        request: Request<RemoveStandbyRequest>,
    ) -> Result<Response<RemoveStandbyResponse>, Status> {
        let (term, id) = (self.term()?, request.into_inner().standby_id);
        let _turn = Memory::take_turn(&term, &id).await?;
        let discard = |snapshot: &_| {
            let mut plan = Plan::default();
            standbys::discard(snapshot, &id, &mut plan).map(|()| plan)
        };
        commit(&term.store, || true, discard).await?;
        Ok(Response::new(RemoveStandbyResponse {}))
    }
}

#[async_trait]
impl Leases for CommandBroker {
    async fn renew_leases(
        &self,
        request: Request<RenewLeasesRequest>,
    ) -> Result<Response<RenewLeasesResponse>, Status> {
        let (term, (node_id, _)) = (self.term()?, caller(&request)?);
        let task_ids = request.into_inner().task_ids;
        // A snapshot from before the lock could miss a failover whose revocation has just ended.
        Ok(Response::new(Memory::with(&term, |memory| {
            let now = memory.now();
            memory
                .leases
                .renew(&term.store.snapshot(), &node_id, task_ids, now)
        })))
    }
}
