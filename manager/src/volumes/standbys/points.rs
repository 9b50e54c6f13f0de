//! Takes a point on request, and returns to one.

use std::sync::Arc;

use skep_model::{
    labels::STANDBY,
    reason::Hold,
    volume::standby::{
        DEFAULT_PAUSE,
        point_kind::{PointKind, REVERT},
        retention::MAX_MANUAL,
    },
};
use skep_orchestrator::{
    standbys::{self, Purpose},
    volumes::{Switch, replacements},
};
use skep_proto::skep::{
    NoArguments, StandbyPoint, VolumeContent, standby_call::Step, standby_record::State,
};
use tokio::sync::OwnedMutexGuard;
use tonic::Status;

use super::{
    calls::{self, Damage, Ends, pipe},
    keeper,
    round::Round,
    state::Memory,
};
use crate::{
    node_commands::{Term, relay::STALLED},
    volumes::operation::{Operation, refused},
};

pub(super) async fn take(
    term: &Arc<Term>,
    volume: &str,
    note: String,
) -> Result<StandbyPoint, Status> {
    let group = || {
        let mut all = standbys::protected(&term.store.snapshot()).into_iter();
        all.find(|protected| protected.group.names.iter().any(|name| name == volume))
    };
    // The first regular sync may not have begun yet, or the volumes may just have moved to the node of their standby.
    if let Some(protected) = group() {
        let placed = keeper::place(term, &protected, false).await;
        // If no other node suits, a recovery point beside the primary still allows a revert.
        if protected
            .standby(&term.store.snapshot())
            .is_none_or(|standby| standby.volumes != protected.group.names)
        {
            placed?;
        }
    }
    let find = || {
        let found = group()
            .and_then(|protected| Some((protected.standby(&term.store.snapshot())?, protected)));
        found.ok_or_else(|| {
            Status::failed_precondition(format!(
                "no service keeps a standby of {volume:.255}; check that name with `swarmctl volume ls`, and that its service has the label {STANDBY}"
            ))
        })
    };
    let first = find()?.0;
    let _turn = Memory::await_turn(term, &first.id).await?;
    let (standby, protected) = find()?;
    if standby.id != first.id || standby.volumes != protected.group.names {
        return Err(Status::aborted(
            "the standby copy of the volume is being reconfigured; try again",
        ));
    }
    if PointKind::of_note(&note) == PointKind::Manual {
        let kept = calls::points(term, &standby).await?.answer.kept;
        if kept
            .iter()
            .filter(|point| PointKind::of(point) == PointKind::Manual)
            .count()
            >= MAX_MANUAL
        {
            return Err(Status::resource_exhausted(format!(
                "the standby has {MAX_MANUAL} snapshots; remove one with `swarmctl volume rm --point POINT {volume}`"
            )));
        }
    }
    let round = Round {
        standby: &standby,
        source: &protected.group.node_id,
        pause: protected.protection.pause,
        purpose: Purpose::Replicate,
        note,
    };
    Box::pin(round.run(term)).await
}

/// The newest recovery point of a standby. No sync changes it while this exists.
pub(in crate::volumes) struct HeldPoint {
    pub id: String,
    pub node_id: String,
    _turn: OwnedMutexGuard<()>,
}

/// Returns the newest recovery point, unless it is damaged.
pub(in crate::volumes) async fn hold_newest(
    term: &Arc<Term>,
    standby_id: &str,
) -> Result<HeldPoint, Status> {
    let standby = standbys::find(&term.store.snapshot(), standby_id).map_err(Status::not_found)?;
    let turn = Memory::take_turn(term, standby_id).await?;
    let point = calls::points(term, &standby).await?.answer.point;
    let point = point.ok_or_else(|| Status::not_found("the standby has no recovery point"))?;
    let ends = Ends {
        term,
        standby_id,
        round_id: &point.id,
    };
    ends.verify(&standby.node_id, STALLED, Damage::Refused)
        .await?;
    Ok(HeldPoint {
        id: point.id,
        node_id: standby.node_id.clone(),
        _turn: turn,
    })
}

pub(in crate::volumes) async fn remove(
    term: &Arc<Term>,
    standby_id: &str,
    point_id: &str,
) -> Result<(), Status> {
    let standby = standbys::find(&term.store.snapshot(), standby_id).map_err(Status::not_found)?;
    // A revert to this point must finish first.
    let _turn = Memory::await_turn(term, standby_id).await?;
    let ends = Ends {
        term,
        standby_id,
        round_id: point_id,
    };
    ends.ask(
        &standby.node_id,
        ends.standby(Step::RemovePoint(NoArguments {})),
    )
    .await
    .map(drop)
}

/// Returns the point that has the replaced content. It is empty if the volumes were.
pub(super) async fn revert(
    term: &Arc<Term>,
    standby_id: &str,
    point_id: &str,
    damage: Damage,
) -> Result<StandbyPoint, Status> {
    let find = || standbys::find(&term.store.snapshot(), standby_id).map_err(Status::not_found);
    // A round for another standby of these volumes would end ours on the node of the original. Two returns cannot block
    // each other, because both take the turns in the order of the IDs.
    let (volumes, mut related) = (
        find()?.volumes.clone(),
        standbys::all(&term.store.snapshot()),
    );
    related.retain(|standby| {
        standby.state() != State::Discarded
            && standby.volumes.iter().any(|name| volumes.contains(name))
    });
    let mut turns = Vec::new();
    for standby in related {
        turns.push(Memory::take_turn(term, &standby.id).await?);
    }
    let standby = find()?;
    let listed = calls::points(term, &standby).await?.answer;
    let point = listed
        .point
        .into_iter()
        .chain(listed.kept)
        .find(|point| point.id == point_id);
    let point = point.ok_or_else(|| {
        Status::not_found(
            "the standby no longer has this recovery point; see `swarmctl volume points`",
        )
    })?;
    let mut switches =
        replacements::revert(&term.store.snapshot(), &standby, &point).map_err(refused)?;
    let node_id = switches
        .first()
        .ok_or_else(|| Status::internal("the recovery point has no volumes"))?
        .to
        .clone();
    let operation = Operation::of_switches(term, &switches).await?;
    let ends = Ends {
        term,
        standby_id,
        round_id: point_id,
    };
    ends.verify(&standby.node_id, STALLED, damage).await?;
    for Switch { name, .. } in &switches {
        let export = |id| ends.standby(Step::Export(pipe(name, id)));
        let stage = |id: String| operation.stage(name, VolumeContent::Archive, &id, 0);
        ends.relay((&standby.node_id, export), (&node_id, stage))
            .await?;
    }
    operation.stop_tasks(&Hold::Replacement).await?;
    let mut has_data = false;
    for switch in &mut switches {
        let stored = operation
            .find(&node_id, &switch.name, false)
            .await?
            .unwrap_or_default();
        has_data |= !stored.empty;
        switch.stored = stored.generation;
    }
    let round = Round {
        standby: &standby,
        source: &node_id,
        pause: DEFAULT_PAUSE,
        purpose: Purpose::Revert,
        note: format!("{REVERT}{point_id:.12}"),
    };
    let unkept = |status: Status| {
        let text = format!(
            "nothing was changed, because the standby cannot keep the present data: {}",
            status.message()
        );
        Status::new(status.code(), text)
    };
    let replaced = match has_data {
        true => Box::pin(round.run(term)).await.map_err(unkept)?,
        false => StandbyPoint::default(),
    };
    operation.switch(&switches, true).await?;
    Ok(replaced)
}
