//! The records of standbys.

use std::collections::{BTreeMap, BTreeSet};

use skep_model::resource::{self, Record};
use skep_proto::{
    skep::{StandbyPoint, StandbyRecord, standby_record::State},
    v1::{Node, Resource},
};
use skep_store::{By, Snapshot};

use crate::{extensions::register, reconciler::Plan, volumes};

/// A stored standby.
pub type Standby = Record<StandbyRecord>;

/// Returns all standbys that this version can read, ordered by their IDs.
pub fn all(snapshot: &Snapshot) -> Vec<Standby> {
    let records = snapshot.find::<Resource>(By::name_prefix(&resource::name::<StandbyRecord>("")));
    let mut all = Vec::from_iter(
        records
            .map(Standby::of)
            .filter(|standby| standby.value().is_ok()),
    );
    all.sort_by(|one, other| one.id.cmp(&other.id));
    all
}

/// Returns a standby that has not been discarded.
///
/// # Errors
/// Fails if there is none with this ID.
pub fn find(snapshot: &Snapshot, id: &str) -> Result<Standby, String> {
    let mut all = all(snapshot).into_iter();
    all.find(|standby| standby.id == id && standby.state() != State::Discarded)
        .ok_or_else(|| {
            "the standby copy of the volume no longer exists; see `swarmctl volume points`"
                .to_owned()
        })
}

/// Whether a member of the cluster other than `node_id` has a standby of a volume.
pub fn exists_for(snapshot: &Snapshot, volume: &str, node_id: &str) -> bool {
    all(snapshot).iter().any(|standby| {
        standby.state() != State::Discarded
            && standby.node_id != node_id
            && standby.volumes.iter().any(|name| name == volume)
            && snapshot.get::<Node>(&standby.node_id).is_some()
    })
}

pub(super) fn overlaps(standby: &StandbyRecord, names: &[String]) -> bool {
    standby.volumes.iter().any(|name| names.contains(name))
}

pub(super) fn create(snapshot: &Snapshot, plan: &mut Plan, records: &[StandbyRecord]) {
    if !records.is_empty() {
        register::<StandbyRecord>(snapshot, plan);
    }
    for record in records {
        plan.create(resource::new(
            resource::name::<StandbyRecord>(&record.id),
            record,
            None,
        ));
    }
}

/// Adds a change to a plan, if it is one.
pub(super) fn change(
    plan: &mut Plan,
    standby: &Standby,
    edit: impl FnOnce(&mut StandbyRecord),
) -> Result<(), String> {
    let mut record = StandbyRecord::clone(standby);
    edit(&mut record);
    if record != **standby {
        plan.update(
            standby
                .with(&record)
                .map_err(|refusal| refusal.to_string())?,
        );
    }
    Ok(())
}

/// Adds to a plan that a standby is never used again.
///
/// # Errors
/// Fails if it is gone, or a newer version has written it.
pub fn discard(snapshot: &Snapshot, id: &str, plan: &mut Plan) -> Result<(), String> {
    change(plan, &find(snapshot, id)?, |record| {
        record.set_state(State::Discarded)
    })
}

/// Adds to a plan that the newest point of a standby has become the volumes. It is not used until [`cleared`].
///
/// # Errors
/// Fails if it is gone, or a newer version has written it.
pub fn promote(snapshot: &Snapshot, id: &str, plan: &mut Plan) -> Result<(), String> {
    change(plan, &find(snapshot, id)?, |record| {
        (record.state, record.promoted) = (State::Discarded.into(), true)
    })
}

/// Offers the older points of a promoted standby again, after its node has deleted the newest one.
///
/// # Errors
/// Fails if a newer version has written it.
pub fn cleared(snapshot: &Snapshot, id: &str) -> Result<Plan, String> {
    let mut plan = Plan::default();
    for standby in all(snapshot)
        .iter()
        .filter(|standby| standby.id == id && standby.promoted)
    {
        change(&mut plan, standby, |record| {
            (record.state, record.promoted) = (State::Replaced.into(), false)
        })?;
    }
    Ok(plan)
}

/// Records for all standbys of these volumes that their primaries are empty or lack data, so each keeps its last point.
///
/// Their nodes may learn of it only much later.
///
/// # Errors
/// Fails if a newer version has written one of them.
pub fn note_empty(snapshot: &Snapshot, names: &[String]) -> Result<Plan, String> {
    let mut plan = Plan::default();
    for standby in all(snapshot) {
        let own = names.iter().filter(|name| standby.volumes.contains(name));
        let emptied = BTreeSet::from_iter(own.chain(&standby.emptied).cloned());
        change(&mut plan, &standby, |record| {
            record.emptied = Vec::from_iter(emptied)
        })?;
    }
    Ok(plan)
}

/// Records that a standby has a new point, in which these volumes are `empty`.
///
/// # Errors
/// Fails if it is gone, or a newer version has written it.
pub fn note_point(snapshot: &Snapshot, id: &str, empty: &[String]) -> Result<Plan, String> {
    let mut plan = Plan::default();
    change(&mut plan, &find(snapshot, id)?, |record| {
        record.emptied.retain(|name| empty.contains(name))
    })?;
    Ok(plan)
}

/// Discards a standby that another one has surpassed, unless it has become the active one again.
///
/// # Errors
/// Fails if it is gone, or a newer version has written it.
pub fn retire(snapshot: &Snapshot, id: &str) -> Result<Plan, String> {
    let mut plan = Plan::default();
    if find(snapshot, id)?.state() == State::Replaced {
        discard(snapshot, id, &mut plan)?;
    }
    Ok(plan)
}

/// Discards the standbys of a volume whose copy on a node was deleted, if none of their volumes has another copy.
///
/// # Errors
/// Fails if a newer version has written one of them.
pub fn discard_orphans(
    snapshot: &Snapshot,
    name: &str,
    node_id: &str,
    plan: &mut Plan,
) -> Result<(), String> {
    let is_gone = |volume: &String| {
        let copies = volumes::copies(snapshot, volume);
        copies
            .iter()
            .all(|copy| copy.name == name && copy.node_id == node_id)
    };
    for standby in all(snapshot) {
        if overlaps(&standby, &[name.to_owned()]) && standby.volumes.iter().all(is_gone) {
            change(plan, &standby, |record| {
                (record.state, record.promoted) = (State::Discarded.into(), false)
            })?;
        }
    }
    Ok(())
}

/// Removes the record of a standby that its node has deleted.
pub fn forget(snapshot: &Snapshot, id: &str) -> Plan {
    let mut plan = Plan::default();
    for standby in all(snapshot).iter().filter(|standby| standby.id == id) {
        plan.remove(standby.resource());
    }
    plan
}

/// Corrects the records of a restored cluster. `found` has the newest points of the standbys on each node.
pub fn adopt(
    snapshot: &Snapshot,
    found: &BTreeMap<String, BTreeMap<String, StandbyPoint>>,
    plan: &mut Plan,
) {
    let (known, mut new) = (all(snapshot), Vec::new());
    for standby in &known {
        // The nodes may have been released since the backup.
        let _ = change(plan, standby, |record| record.fenced_task_ids.clear());
    }
    for (node_id, points) in found {
        let unknown = points
            .iter()
            .filter(|(id, _)| known.iter().all(|standby| standby.id != **id));
        new.extend(unknown.map(|(id, point)| {
            StandbyRecord {
                id: id.clone(),
                node_id: node_id.clone(),
                volumes: point
                    .sources
                    .iter()
                    .map(|source| source.name.clone())
                    .collect(),
                state: State::Replaced.into(),
                ..StandbyRecord::default()
            }
        }));
    }
    create(snapshot, plan, &new);
}
