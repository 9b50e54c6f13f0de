//! Updates of a [machine with two nodes](skep_model::machine).

use skep_model::machine::{PREFIX, swarmd_id};
use skep_proto::v1::{Node, NodeSpec};
use skep_store::Tx;

use crate::control::ApiError;

/// Keeps the labels that the leader has set. Tools such as Ansible replace all labels, which must not evict tasks.
pub fn keep_record(node: &Node, spec: &mut NodeSpec) -> Result<(), ApiError> {
    let old = &node.spec().annotations().labels;
    let mut asked = spec.annotations().labels.iter();
    if let Some((name, _)) =
        asked.find(|(name, value)| name.starts_with(PREFIX) && old.get(*name) != Some(value))
    {
        return Err(ApiError::InvalidArgument(format!(
            "only the managers set the label {name}; leave it out"
        )));
    }
    for (name, value) in old.iter().filter(|(name, _)| name.starts_with(PREFIX)) {
        spec.annotations_mut()
            .labels
            .insert(name.clone(), value.clone());
    }
    Ok(())
}

/// Applies the changes of an engine's availability and labels to the `swarmd` beside it.
pub fn update_swarmd(tx: &mut Tx, engine: &Node, spec: &NodeSpec) -> Result<(), ApiError> {
    let Some(stored) = swarmd_id(engine).and_then(|id| tx.get::<Node>(id)) else {
        return Ok(());
    };
    let mut swarmd = Node::clone(stored);
    if spec.availability != engine.spec().availability {
        swarmd.spec_mut().availability = spec.availability;
    }
    let (old, new) = (
        &engine.spec().annotations().labels,
        &spec.annotations().labels,
    );
    for name in old
        .keys()
        .chain(new.keys())
        .filter(|it| old.get(*it) != new.get(*it))
    {
        let labels = &mut swarmd.spec_mut().annotations_mut().labels;
        match new.get(name) {
            Some(value) => labels.insert(name.clone(), value.clone()),
            None => labels.remove(name),
        };
    }
    if swarmd.spec != stored.spec {
        tx.update(swarmd)?;
    }
    Ok(())
}
