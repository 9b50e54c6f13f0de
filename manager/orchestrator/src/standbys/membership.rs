//! The standbys of servers that leave the cluster, or join it again under a new node ID.

use std::collections::BTreeMap;

use skep_proto::{
    skep::{PointSource, StandbyPoint, StandbyRecord, standby_record::State},
    v1::{Node, node_status},
};
use skep_store::Snapshot;

use super::records::{Standby, all, change, create};
use crate::{
    facts::is_down,
    reconciler::Plan,
    restored,
    volumes::{self, Users},
};

/// Returns a standby on this node whose primary is lost, so that it may be the last copy of its volumes.
pub fn last_copy_on(snapshot: &Snapshot, node_id: &str) -> Option<Standby> {
    let is_ready = |id: &str| {
        let node = snapshot.get::<Node>(id);
        node.is_some_and(|node| node.status().state() == node_status::State::Ready)
    };
    let mut own = all(snapshot);
    own.retain(|standby| standby.node_id == node_id && standby.state() != State::Discarded);
    // A restore removes all lost nodes, and takes the data from its archive.
    if own.is_empty() || restored::is_waiting(snapshot) && !is_ready(node_id) {
        return None;
    }
    let users = Users::of(snapshot);
    own.into_iter().find(|standby| {
        let primaries = Vec::from_iter(
            standby
                .volumes
                .iter()
                .filter_map(|name| users.main(name).transpose()),
        );
        primaries.is_empty()
            || primaries
                .iter()
                .flatten()
                .any(|primary| primary.node_id != node_id && !is_ready(&primary.node_id))
    })
}

/// Records the standbys that a node has kept from an earlier membership. `found` has their newest points, by their IDs.
///
/// Only standbys of current primaries count. Those of another cluster or of replaced data are neither used nor deleted.
pub fn rediscover(
    snapshot: &Snapshot,
    node_id: &str,
    found: &BTreeMap<String, StandbyPoint>,
) -> Plan {
    let is_current = |source: &PointSource| {
        volumes::copies(snapshot, &source.name).iter().any(|copy| {
            !copy.outdated && copy.id() == source.record_id && copy.generation == source.generation
        })
    };
    let (known, mut new, mut plan) = (all(snapshot), Vec::new(), Plan::default());
    for (id, point) in found {
        if point.sources.is_empty() || !point.sources.iter().all(is_current) {
            continue;
        }
        let Some(standby) = known.iter().find(|standby| standby.id == *id) else {
            let volumes = Vec::from_iter(point.sources.iter().map(|source| source.name.clone()));
            new.push(StandbyRecord {
                id: id.clone(),
                node_id: node_id.to_owned(),
                state: State::Replaced.into(),
                // The primary may have been emptied while this standby had no record. This keeps its last point.
                emptied: volumes.clone(),
                volumes,
                ..StandbyRecord::default()
            });
            continue;
        };
        if is_down(snapshot.get::<Node>(&standby.node_id).map(|node| &**node)) {
            // The record of a newer version stays as it is.
            let _ = change(&mut plan, standby, |record| {
                node_id.clone_into(&mut record.node_id)
            });
        }
    }
    create(snapshot, &mut plan, &new);
    plan
}
