//! The stored pairs of a `swarmd` and a Docker engine on [one machine](skep_model::machine).

use std::sync::Arc;

use skep_model::{
    features::MACHINES,
    machine::{self, Pairs},
    node::label,
};
use skep_proto::v1::Node;
use skep_store::Snapshot;

use crate::features::managers_without;

/// Returns the engine beside a `swarmd`.
pub fn engine_of<'a>(snapshot: &'a Snapshot, swarmd: &Node) -> Option<&'a Arc<Node>> {
    let engine = snapshot.get::<Node>(label(swarmd, machine::ENGINE)?);
    engine.filter(|it| machine::swarmd_id(it) == Some(&swarmd.id))
}

/// Returns the `swarmd` beside an engine.
pub fn swarmd_of<'a>(snapshot: &'a Snapshot, engine: &Node) -> Option<&'a Arc<Node>> {
    snapshot.get(machine::swarmd_id(engine)?)
}

/// Returns all pairs, also those that no leader has recorded yet.
pub fn pairs(snapshot: &Snapshot) -> Pairs {
    let claims = snapshot
        .all::<Node>()
        .filter_map(|it| Some([it, snapshot.get(label(it, machine::ENGINE)?)?]));
    Pairs::among(claims.flatten().map(AsRef::as_ref))
}

/// Returns the nodes whose record of their pair is outdated, with the right labels.
pub fn relabelled(snapshot: &Snapshot) -> Vec<Node> {
    let pairs = pairs(snapshot);
    // An older leader would evict the tasks for managers from the engine.
    let may_pair = || managers_without(snapshot.all(), MACHINES).is_none();
    let changed = snapshot.all::<Node>().filter_map(|node| {
        let swarmd = pairs
            .swarmd(&node.id)
            .filter(|_| machine::swarmd_id(node).is_some() || may_pair());
        let old = &node.spec().annotations().labels;
        let is_concerned = swarmd.is_some() || old.keys().any(|it| it.starts_with(machine::PREFIX));
        let labels = is_concerned
            .then(|| machine::labels(node, swarmd))
            .filter(|it| it != old)?;
        let mut node = Node::clone(node);
        node.spec_mut().annotations_mut().labels = labels;
        Some(node)
    });
    changed.collect()
}
