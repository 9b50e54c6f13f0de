//! The calls to the two nodes of a standby.

use std::{collections::BTreeMap, pin::pin, sync::Arc, time::Duration};

use skep_model::volume::is_name;
use skep_proto::{
    id,
    skep::{
        NoArguments, SourceCall, StandbyAnswer, StandbyCall, StandbyPoint, StandbyRecord,
        VolumePipe, node_call::Call, source_call, standby_call::Step,
    },
};
use tokio::time::timeout;
use tonic::Status;

use super::state::Memory;
use crate::{
    node_commands::{Term, pipes::both, relay::Transfer},
    volumes::moving::STALLED,
};

/// The time in which a node must name its points.
const LIST_TIMEOUT: Duration = Duration::from_secs(5);

/// The addresses of the calls of one round, or about one point.
pub(in crate::volumes) struct Ends<'a> {
    pub term: &'a Arc<Term>,
    pub standby_id: &'a str,
    pub round_id: &'a str,
}

pub(in crate::volumes) fn pipe(volume: &str, transfer_id: String) -> VolumePipe {
    let volume = volume.to_owned();
    VolumePipe {
        volume,
        transfer_id,
    }
}

impl Ends<'_> {
    pub fn source(&self, step: source_call::Step) -> Call {
        Call::Source(SourceCall {
            standby_id: self.standby_id.to_owned(),
            round_id: self.round_id.to_owned(),
            step: Some(step),
        })
    }

    pub fn standby(&self, step: Step) -> Call {
        Call::Standby(StandbyCall {
            standby_id: self.standby_id.to_owned(),
            round_id: self.round_id.to_owned(),
            step: Some(step),
        })
    }

    pub async fn ask(&self, node_id: &str, call: Call) -> Result<StandbyAnswer, Status> {
        let mut answer = self
            .term
            .call(node_id, call)
            .await?
            .standby
            .unwrap_or_default();
        answer.point.take_if(|point| !is_plain(point));
        answer.kept.retain(is_plain);
        answer
            .all
            .retain(|id, point| id::is_valid(id) && is_plain(point));
        Ok(answer)
    }

    /// Joins the pipes of two calls, which get their IDs. Returns the number of bytes.
    pub async fn relay(
        &self,
        (from, send): (&str, impl FnOnce(String) -> Call),
        (to, receive): (&str, impl FnOnce(String) -> Call),
    ) -> Result<u64, Status> {
        let mut transfer = Transfer::open(self.term, from, to)?;
        let (send, receive) = (
            send(transfer.from.id.clone()),
            receive(transfer.to.id.clone()),
        );
        let mut relayed = pin!(both(
            self.term.call(from, send),
            self.term.call(to, receive)
        ));
        loop {
            tokio::select! {
                result = &mut relayed => return result.map(|()| transfer.state().done),
                changed = timeout(STALLED, transfer.changed()) => if changed.is_err() {
                    return Err(Status::deadline_exceeded(format!("no data has arrived for {} minutes", STALLED.as_secs() / 60)));
                },
            }
        }
    }
}

/// Whether the names in a node's answer can be stored, and passed to other nodes.
fn is_plain(point: &StandbyPoint) -> bool {
    id::is_valid(&point.id) && point.sources.iter().all(|source| is_name(&source.name))
}

async fn list(term: &Arc<Term>, node_id: &str, standby_id: &str) -> Result<StandbyAnswer, Status> {
    let ends = Ends {
        term,
        standby_id,
        round_id: "",
    };
    let answer = timeout(
        LIST_TIMEOUT,
        ends.ask(node_id, ends.standby(Step::List(NoArguments {}))),
    )
    .await;
    answer.map_err(|_| Status::deadline_exceeded("the node of the standby does not answer"))?
}

/// Asks the node of a standby for its points.
pub(super) async fn points(
    term: &Arc<Term>,
    standby: &StandbyRecord,
) -> Result<StandbyAnswer, Status> {
    let answer = list(term, &standby.node_id, &standby.id).await?;
    Memory::with(term, |memory| {
        // A round may have ended since the answer.
        if !memory.of(&standby.id).is_current {
            memory.of(&standby.id).note(answer.point.clone());
        }
    });
    Ok(answer)
}

/// Asks a node for the newest point of each of its standbys.
pub(crate) async fn list_all(
    term: &Arc<Term>,
    node_id: &str,
) -> Result<BTreeMap<String, StandbyPoint>, Status> {
    list(term, node_id, "").await.map(|answer| answer.all)
}
