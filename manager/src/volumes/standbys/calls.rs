//! The calls to the two nodes of a standby.

use std::{collections::BTreeMap, pin::pin, sync::Arc, time::Duration};

use skep_model::volume::{is_name, standby::describe_damage};
use skep_orchestrator::standbys::Seen;
use skep_proto::{
    ALLOW_DAMAGED, id,
    skep::{
        NoArguments, SourceCall, StandbyCall, StandbyPoint, StandbyRecord, VolumePipe,
        node_call::Call, source_call, standby_call::Step,
    },
};
use skep_proto_internal::reply::Reply;
use tokio::time::timeout;
use tonic::{Code, Request, Status};

use super::state::Memory;
use crate::node_commands::{
    Term,
    pipes::both,
    relay::{STALLED, Transfer},
};

/// The time in which a node must name its points.
const LIST_TIMEOUT: Duration = Duration::from_secs(5);

/// Whether a recovery point with damaged files may become the live data.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Damage {
    Refused,
    Allowed,
}

impl Damage {
    pub fn of<T>(request: &Request<T>) -> Self {
        match request.metadata().contains_key(ALLOW_DAMAGED) {
            true => Self::Allowed,
            false => Self::Refused,
        }
    }
}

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

    pub async fn ask(&self, node_id: &str, call: Call) -> Result<Seen, Status> {
        let Reply {
            answer,
            mut reports,
        } = self.term.call_with_reports(node_id, call).await?;
        let mut answer = answer.standby.unwrap_or_default();
        if let Some(report) = &mut reports.standby {
            self.standby_id.clone_into(&mut report.standby_id);
            report.damaged.retain(|file| {
                is_name(&file.volume) && (file.point_id.is_empty() || id::is_valid(&file.point_id))
            });
        }
        answer.point.take_if(|point| !is_plain(point));
        answer.kept.retain(is_plain);
        answer
            .all
            .retain(|id, point| id::is_valid(id) && is_plain(point));
        Ok(Seen {
            answer,
            standby: reports.standby,
            volumes: reports.volumes,
        })
    }

    /// Has a standby compare the point with its checksums, before it becomes the live data.
    pub(super) async fn verify(
        &self,
        node_id: &str,
        budget: Duration,
        damage: Damage,
    ) -> Result<(), Status> {
        if damage == Damage::Allowed {
            return Ok(());
        }
        let verify = self.standby(Step::Verify(budget.try_into().unwrap_or_default()));
        let seen = match self.ask(node_id, verify).await {
            // An older node has no checksums.
            Err(status) if status.code() == Code::Unimplemented => return Ok(()),
            seen => seen?,
        };
        refuse_damage(&seen, self.round_id)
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

async fn list(term: &Arc<Term>, node_id: &str, standby_id: &str) -> Result<Seen, Status> {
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
pub(super) async fn points(term: &Arc<Term>, standby: &StandbyRecord) -> Result<Seen, Status> {
    let seen = list(term, &standby.node_id, &standby.id).await?;
    Memory::with(term, |memory| {
        // A round may have ended since the answer.
        if !memory.of(&standby.id).is_current {
            memory.of(&standby.id).note(seen.answer.point.clone());
        }
    });
    Ok(seen)
}

/// Asks a node for the newest point of each of its standbys.
pub(crate) async fn list_all(
    term: &Arc<Term>,
    node_id: &str,
) -> Result<BTreeMap<String, StandbyPoint>, Status> {
    list(term, node_id, "").await.map(|seen| seen.answer.all)
}

/// Fails if a standby has found damage in one of its points.
pub(super) fn refuse_damage(seen: &Seen, point_id: &str) -> Result<(), Status> {
    seen.damage(point_id).map_or(Ok(()), |file| Err(Status::failed_precondition(format!(
                "the recovery point is damaged: {}; wait for the primary, restore a backup, or run the command by hand \
                 with --allow-damaged", describe_damage(file)))))
}
