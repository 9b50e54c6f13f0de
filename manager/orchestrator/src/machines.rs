//! The stored pairs of a `swarmd` and a Docker engine on [one machine](skep_model::machine).

use std::sync::Arc;

use skep_model::{
    features::MACHINES,
    machine::{self, Pairs},
    node::label,
};
use skep_proto::v1::Node;
use skep_store::{By, Snapshot, Task};

use crate::{
    facts::{is_live, meets_constraints},
    features::managers_without,
};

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

/// Returns the nodes whose record of their pair is outdated, with the right labels. The nodes of a new pair also get each
/// other's labels.
pub fn relabelled(snapshot: &Snapshot) -> Vec<Node> {
    let pairs = pairs(snapshot);
    // An older leader would evict the tasks for managers from the engine.
    let may_pair = || managers_without(snapshot.all(), MACHINES).is_none();
    let mut changed = Vec::new();
    for node in snapshot.all::<Node>() {
        let recorded = machine::swarmd_id(node);
        let swarmd = pairs
            .swarmd(&node.id)
            .filter(|_| recorded.is_some() || may_pair());
        let old = &node.spec().annotations().labels;
        let is_concerned = swarmd.is_some() || old.keys().any(|it| it.starts_with(machine::PREFIX));
        let labels = is_concerned.then(|| machine::labels(node, swarmd));
        let Some(labels) = labels.filter(|it| it != old) else {
            continue;
        };
        let mut node = Node::clone(node);
        node.spec_mut().annotations_mut().labels = labels;
        if let Some(swarmd) = swarmd.filter(|it| recorded != Some(&it.id)) {
            changed.extend(with_labels_of(snapshot, swarmd, &node));
            node = with_labels_of(snapshot, &node, swarmd).unwrap_or(node);
        }
        changed.push(node);
    }
    changed
}

/// Returns a node with the labels that only the other node of its machine has, except those that would evict a task.
/// `None` if there are none.
fn with_labels_of(snapshot: &Snapshot, node: &Node, other: &Node) -> Option<Node> {
    let mut result = None;
    for (name, value) in &other.spec().annotations().labels {
        let mut tried = Node::clone(result.as_ref().unwrap_or(node));
        let labels = &mut tried.spec_mut().annotations_mut().labels;
        if name.starts_with(machine::PREFIX) || labels.insert(name.clone(), value.clone()).is_some()
        {
            continue;
        }
        let mut tasks = snapshot
            .find::<Task>(By::node(&node.id))
            .filter(|it| is_live(it));
        if tasks.all(|it| meets_constraints(snapshot, &tried, it)) {
            result = Some(tried);
        }
    }
    result
}
