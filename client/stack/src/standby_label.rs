//! Checks that the label of a standby has the effect that its user expects. This module does no I/O.

use std::collections::BTreeSet;

use skep_model::{
    features::STANDBYS,
    labels::{FAILOVER, STANDBY},
    node,
    service::{container, is_global},
    volume::{self, directory::is_directory, standby::MANAGERS, writers},
};
use skep_proto::v1::{NodeRole, ServiceSpec};

use crate::{rules::first_task, state::State, step::Step};

pub(crate) fn asks(spec: &ServiceSpec) -> bool {
    STANDBY.get(&spec.annotations().labels).is_some()
}

/// Returns the volumes that have a standby: those of the services with the label, and of all that share one with them.
pub(crate) fn replicated<'a>(specs: impl Iterator<Item = &'a ServiceSpec>) -> BTreeSet<String> {
    let names_of = |spec| {
        BTreeSet::from_iter(
            volume::of_task(&first_task(spec), None)
                .into_iter()
                .map(|mounted| mounted.name),
        )
    };
    let mut waiting = Vec::from_iter(
        specs
            .filter(|spec| !is_global(spec))
            .map(|spec| (spec, names_of(spec))),
    );
    let mut names = BTreeSet::new();
    while let Some(index) = waiting
        .iter()
        .position(|(spec, own)| asks(spec) || !own.is_disjoint(&names))
    {
        let (_, own) = waiting.swap_remove(index);
        names.extend(own.into_iter().filter(|name| !is_directory(name)));
    }
    names
}

fn has_asked(step: &Step) -> bool {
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

/// Returns a warning for each volume that has had a standby only through another service, and loses it. `left` are the
/// services that stay without being a part of the deploy.
pub(crate) fn dropped(state: &State, steps: &[Step], left: &[&ServiceSpec]) -> BTreeSet<String> {
    let before = replicated(state.own_services().map(|service| service.spec()));
    let after = replicated(
        steps
            .iter()
            .map(|step| &step.spec)
            .chain(left.iter().copied()),
    );
    let others = steps.iter().filter(|step| !has_asked(step));
    others
        .flat_map(|step| writers::written(&first_task(&step.spec)))
        .filter(|name| before.contains(name) && !after.contains(name))
        .map(|name| {
            format!("{name} loses its standby; to keep one, give its service the label {STANDBY}")
        })
        .collect()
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
