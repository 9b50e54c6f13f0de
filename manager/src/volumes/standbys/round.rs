//! One round: copies the changes while the tasks run, has the last ones read while they are frozen, and commits.

use std::{sync::Arc, time::Duration};

use skep_model::{
    node,
    volume::{history::Conflict, standby::is_worth_another_pass},
};
use skep_orchestrator::standbys::{self, Behind, Purpose};
use skep_proto::{
    id,
    skep::{
        CommitPoint, NoArguments, RoundSources, StandbyPoint, StandbyRecord, VolumePipe,
        source_call::Step as AtSource, standby_call::Step as AtStandby,
    },
};
use tonic::Status;

use super::{
    calls::{Ends, pipe},
    state::Memory,
};
use crate::{commit::commit_if_needed, node_commands::Term, time};

/// The order for a round.
pub(super) struct Round<'a> {
    pub standby: &'a StandbyRecord,
    /// The ID of the node of the original.
    pub source: &'a str,
    pub pause: Duration,
    pub purpose: Purpose,
    /// The standby keeps the point if this is not empty.
    pub note: String,
}

impl Round<'_> {
    /// Returns the new point. The caller has the turn of the standby.
    pub async fn run(self, term: &Arc<Term>) -> Result<StandbyPoint, Status> {
        let (source, keeper, round_id) = (self.source, &*self.standby.node_id, id::random());
        let ends = Ends {
            term,
            standby_id: &self.standby.id,
            round_id: &round_id,
        };
        let sources = standbys::sources(&term.store.snapshot(), &self.standby.volumes, source);
        if sources.is_empty() {
            return Err(Status::aborted(
                "the sync to the standby was cancelled because the volumes have moved",
            ));
        }
        // The source comes first, because the standby gives up a damaged point for a new round.
        let open = AtSource::Open(RoundSources {
            sources: sources.clone(),
        });
        let opened = ends.ask(source, ends.source(open)).await?;
        // A database that starts again fills an empty volume, maybe before this round or a later one reaches the standby.
        commit_if_needed(&term.store, |snapshot| {
            standbys::note_empty(snapshot, &opened.answer.empty)
        })
        .await?;
        let last = ends
            .ask(keeper, ends.standby(AtStandby::Begin(NoArguments {})))
            .await?;
        Memory::with(term, |memory| {
            memory.of(ends.standby_id).note(last.answer.point.clone())
        });
        let node = term.node(source)?;
        let plan = last
            .plan_sync(&opened, &sources, self.purpose)
            .map_err(|Behind(volume)| {
                let conflict = Conflict {
                    volume: &volume,
                    node: node::name(&node),
                };
                Status::failed_precondition(format!("{conflict}; {}", conflict.remedy()))
            })?;
        commit_if_needed(&term.store, |snapshot| {
            standbys::note_empty(snapshot, &plan.newer)
        })
        .await?;
        let mut sent = 0;
        if plan.compares_all {
            for volume in sources.iter().map(|source| &*source.name) {
                let describe = |id| ends.standby(AtStandby::Describe(pipe(volume, id)));
                let learn = |id| ends.source(AtSource::Learn(pipe(volume, id)));
                sent += ends.relay((keeper, describe), (source, learn)).await?;
            }
        }
        let pass = async |step: fn(VolumePipe) -> AtSource| {
            let mut size = 0;
            for volume in &sources {
                let send = |id| ends.source(step(pipe(&volume.name, id)));
                let store = |id| ends.standby(AtStandby::Store(pipe(&volume.name, id)));
                size += ends.relay((source, send), (keeper, store)).await?;
            }
            Ok::<u64, Status>(size)
        };
        let mut passes = Vec::new();
        while is_worth_another_pass(&passes) {
            passes.push(pass(AtSource::SendChanges).await?);
        }
        let (time, budget) = (time::now(), self.pause.try_into().unwrap_or_default());
        let frozen = ends
            .ask(source, ends.source(AtSource::Freeze(budget)))
            .await?
            .answer;
        commit_if_needed(&term.store, |snapshot| {
            standbys::note_empty(snapshot, &frozen.empty)
        })
        .await?;
        passes.push(pass(AtSource::SendFrozen).await?);
        let record =
            standbys::find(&term.store.snapshot(), ends.standby_id).map_err(Status::aborted)?;
        let point = StandbyPoint {
            id: round_id.clone(),
            time: Some(time.into()),
            pause: frozen.point.and_then(|point| point.pause),
            sources: sources.clone(),
            note: self.note,
            sent: sent + passes.iter().sum::<u64>(),
        };
        // The commit may succeed although its answer is lost.
        Memory::with(term, |memory| memory.of(ends.standby_id).is_current = false);
        let commit = AtStandby::Commit(CommitPoint {
            point: Some(point.clone()),
            empty: frozen.empty.clone(),
            emptied: [record.emptied.clone(), plan.unrelated].concat(),
        });
        ends.ask(keeper, ends.standby(commit)).await?;
        Memory::with(term, |memory| {
            memory.of(ends.standby_id).note(Some(point.clone()))
        });
        commit_if_needed(&term.store, |snapshot| {
            standbys::note_point(snapshot, ends.standby_id, &frozen.empty)
        })
        .await?;
        Ok(point)
    }
}
