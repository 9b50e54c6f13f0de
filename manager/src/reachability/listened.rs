//! The record of the published ports on which a task has listened. This module does no I/O.
//!
//! Without it, a port that stays closed after a reboot would look like one that was never meant to work.

use std::collections::BTreeSet;

use skep_model::resource::{self, Record};
use skep_orchestrator::{extensions::register, reconciler::Plan};
use skep_proto::v1::Resource;
use skep_proto_internal::reachability::ListenedPorts;
use skep_store::{By, Snapshot};

fn name() -> String {
    resource::name::<ListenedPorts>("ports")
}

fn stored(snapshot: &Snapshot) -> Option<Record<ListenedPorts>> {
    snapshot
        .find::<Resource>(By::name(&name()))
        .next()
        .map(Record::of)
}

pub(super) fn read(snapshot: &Snapshot) -> BTreeSet<String> {
    stored(snapshot)
        .iter()
        .flat_map(|record| record.keys.clone())
        .collect()
}

/// Returns the writes that make the record list exactly these ports.
pub(super) fn plan(snapshot: &Snapshot, keys: &BTreeSet<String>) -> Plan {
    let (mut plan, wanted) = (
        Plan::default(),
        ListenedPorts {
            keys: keys.iter().cloned().collect(),
        },
    );
    match stored(snapshot) {
        None if keys.is_empty() => {}
        None => {
            register::<ListenedPorts>(snapshot, &mut plan);
            plan.create(resource::new(name(), &wanted, None));
        }
        Some(record) if *record == wanted => {}
        Some(record) => match record.with(&wanted) {
            Ok(_) if keys.is_empty() => plan.remove(record.resource()),
            Ok(changed) => plan.update(changed),
            // A newer leader has written it.
            Err(_) => {}
        },
    }
    plan
}
