//! Checks that the label of a standby has the effect that its user expects. This module does no I/O.

use skep_model::{
    features::STANDBYS,
    labels::{FAILOVER, STANDBY},
    node,
    service::container,
    volume,
    volume::standby::MANAGERS,
};
use skep_proto::v1::{NodeRole, ServiceSpec};

use crate::{state::State, step::Step};

pub(crate) fn asks(spec: &ServiceSpec) -> bool {
    STANDBY.get(&spec.annotations().labels).is_some()
}

pub(crate) fn has_asked(step: &Step) -> bool {
    step.stored
        .as_ref()
        .is_some_and(|stored| asks(stored.spec()))
}

/// Returns why the cluster would ignore that a service begins to ask for a standby.
pub(crate) fn refusal(state: &State, step: &Step) -> Option<String> {
    let (name, task, is_asked) = (step.name(), step.spec.task(), asks(&step.spec));
    let mut options = volume::named(task).flat_map(|mount| &mount.volume_options);
    if !is_asked && options.any(|options| options.labels.contains_key(STANDBY.name)) {
        return Some(format!(
            "{STANDBY} has no effect on a volume; move it to the labels of the service {name}"
        ));
    }
    let is_misplaced = !is_asked
        && container(task).is_some_and(|container| container.labels.contains_key(STANDBY.name));
    let mut nodes = state.nodes.iter();
    match nodes.find(|node| node.role() == NodeRole::Manager && !STANDBYS.is_on(node)) {
        Some(old) if is_misplaced || is_asked && !has_asked(step) => Some(format!(
            "{name} asks for a standby, and the manager {} is a Docker engine or has an older swarmd; upgrade it first, or remove the label {STANDBY}",
            node::name(old)
        )),
        _ => is_misplaced.then(|| format!("{name} has the rules of Swarm, so it gets a standby only if {STANDBY} is under deploy.labels; move it there")),
    }
}

/// Returns a warning if a step ends the standby of a service.
pub(crate) fn ended(step: &Step) -> Option<String> {
    (has_asked(step) && !asks(&step.spec)).then(|| {
        format!(
            "{} no longer has the label {STANDBY}, so its standby gets no new recovery points",
            step.name()
        )
    })
}

/// Returns a warning if a service allows an automatic failover that the cluster cannot make.
pub(crate) fn no_failover(state: &State, step: &Step) -> Option<String> {
    FAILOVER.get(&step.spec.annotations().labels)?;
    let managers = state
        .nodes
        .iter()
        .filter(|node| node.role() == NodeRole::Manager)
        .count();
    (managers < MANAGERS).then(|| format!(
            "{} will not fail over automatically: the label {FAILOVER} needs {MANAGERS} managers, and the cluster has {managers}; \
             add managers with `swarmctl node promote`, or remove the label", step.name()))
}
