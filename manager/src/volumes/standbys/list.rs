//! Describes the standbys for users.

use std::sync::Arc;

use futures_util::{StreamExt as _, stream};
use skep_model::{labels::STANDBY, volume::standby::Protection};
use skep_orchestrator::{standbys, volumes::Users};
use skep_proto::{
    skep::{Standby, StandbyRecord, standby_record::State},
    v1::{Node, Service, TaskState, node_status},
};
use skep_proto_internal::inventory::StandbyReport;
use skep_store::{By, Snapshot, Task};

use super::{calls, state::Memory};
use crate::node_commands::{PARALLEL, Term};

/// Returns the standbys with the points that this leader remembers. This asks no node.
pub(super) fn remembered(term: &Term) -> Vec<Standby> {
    let snapshot = term.store.snapshot();
    let (protected, mut records) = (standbys::protected(&snapshot), standbys::all(&snapshot));
    records.retain(|record| record.state() != State::Discarded);
    let mut all = Vec::new();
    for protected in &protected {
        let (names, own) = (&protected.group.names, protected.standby(&snapshot));
        let trouble =
            Memory::with(term, |memory| memory.troubles.get(names).cloned()).unwrap_or_default();
        records.retain(|record| own.as_ref().is_none_or(|own| own.id != record.id));
        all.push(Standby {
            volumes: names.clone(),
            source_node_id: protected.group.node_id.clone(),
            services: protected.services.clone(),
            interval: protected.protection.interval.try_into().ok(),
            max_loss: protected
                .protection
                .max_loss
                .and_then(|loss| loss.try_into().ok()),
            error: trouble.error,
            no_failover: trouble.no_failover,
            ..own.map(|own| of_record(&own)).unwrap_or_default()
        });
    }
    let users = (!records.is_empty()).then(|| Users::of(&snapshot));
    for record in &records {
        let mut mains = record
            .volumes
            .iter()
            .filter_map(|name| users.as_ref()?.main(name).ok()?);
        let source_node_id = mains
            .next()
            .map(|copy| copy.node_id.clone())
            .unwrap_or_default();
        all.push(Standby {
            source_node_id,
            ..of_record(record)
        });
    }
    for standby in &mut all {
        let source = snapshot.get::<Node>(&standby.source_node_id);
        standby.source_is_down =
            source.is_none_or(|node| node.status().state() == node_status::State::Down);
        standby.point = Memory::with(term, |memory| memory.point(&standby.id).cloned());
    }
    let unbound = Vec::from_iter(unbound(&snapshot, &all));
    [all, unbound].concat()
}

fn of_record(record: &StandbyRecord) -> Standby {
    Standby {
        id: record.id.clone(),
        node_id: record.node_id.clone(),
        volumes: record.volumes.clone(),
        replaced: record.state() == State::Replaced,
        ..Standby::default()
    }
}

/// Returns the running services whose label has no effect.
fn unbound<'a>(snapshot: &'a Snapshot, all: &'a [Standby]) -> impl Iterator<Item = Standby> + 'a {
    snapshot.all::<Service>().filter_map(move |service| {
        let (annotations, mut tasks) = (service.spec().annotations(), snapshot.find::<Task>(By::service(&service.id)));
        let protection = Protection::of(&annotations.labels)?;
        let has_one = all.iter().any(|standby| standby.services.contains(&annotations.name));
        (!has_one && tasks.any(|task| task.status().state() == TaskState::Running)).then(|| Standby {
            services: vec![annotations.name.clone()],
            interval: protection.interval.try_into().ok(),
            error: format!("no local volume binds its tasks; give it one replica with a volume, or remove the label {STANDBY}"),
            ..Standby::default()
        })
    })
}

/// Standbys, with the reports of their nodes.
pub(in crate::volumes) struct Listed {
    pub standbys: Vec<Standby>,
    pub reports: Vec<StandbyReport>,
}

/// Returns the standbys of some volumes, or all if there are no names, with the points that their nodes have.
pub(in crate::volumes) async fn list(term: &Arc<Term>, names: &[String]) -> Listed {
    let mut all = remembered(term);
    all.retain(|standby| {
        names.is_empty() || standby.volumes.iter().any(|name| names.contains(name))
    });
    let asked = stream::iter(all).map(|mut standby| {
        let term = term.clone();
        async move {
            let record = StandbyRecord {
                id: standby.id.clone(),
                node_id: standby.node_id.clone(),
                ..Default::default()
            };
            let mut report = None;
            if !record.id.is_empty() {
                match calls::points(&term, &record).await {
                    Ok(seen) => {
                        (standby.point, standby.kept, standby.answered) =
                            (seen.answer.point, seen.answer.kept, true);
                        report = seen.standby;
                    }
                    Err(status) => status.message().clone_into(&mut standby.error),
                }
            }
            (standby, report)
        }
    });
    let (mut all, reports): (Vec<Standby>, Vec<_>) = asked.buffered(PARALLEL).unzip().await;
    all.sort_by(|one, other| (&one.volumes, one.replaced).cmp(&(&other.volumes, other.replaced)));
    Listed {
        standbys: all,
        reports: reports.into_iter().flatten().collect(),
    }
}
