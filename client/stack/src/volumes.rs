//! Finds the changes of a deploy that endanger the data in volumes. This module does no I/O.

use std::collections::BTreeMap;

use skep_model::{
    compose,
    labels::{COMPOSE, STACK},
    service::is_job,
    volume::{self, Sharing, anonymous, writers},
};
use skep_proto::v1::{Mount, ServiceSpec, Task, service_spec::Mode};

use crate::{
    State,
    rules::{container_mut, first_task},
    step::{Action, Step},
};

/// Returns a task of a service with the rules of Compose, by which directories count too.
fn ruled_task(spec: &ServiceSpec) -> Task {
    let mut spec = spec.clone();
    if let Some(container) = container_mut(&mut spec) {
        container
            .labels
            .insert(COMPOSE.name.to_owned(), "true".to_owned());
    }
    Task {
        slot: 1,
        ..first_task(&spec)
    }
}

/// Returns the names of the volumes and directories to which a service writes all the time.
fn written(spec: &ServiceSpec) -> Vec<String> {
    if is_job(spec) || matches!(&spec.mode, Some(Mode::Replicated(it)) if it.replicas == 0) {
        return Vec::new();
    }
    let task = ruled_task(spec);
    let named = volume::named_of_task(&task, None)
        .into_iter()
        .filter(|mounted| !mounted.is_readonly);
    named
        .map(|mounted| mounted.name)
        .chain(writers::written(&task))
        .collect()
}

/// The services beside a deploy, by the data to which they write.
pub(crate) struct Writers<'a> {
    /// Those of the stack that the file no longer has.
    left: BTreeMap<String, &'a ServiceSpec>,
    /// Those of other stacks.
    foreign: BTreeMap<String, &'a ServiceSpec>,
}

impl<'a> Writers<'a> {
    pub fn of(state: &'a State, left: &[&'a ServiceSpec]) -> Self {
        let by_data =
            |spec: &'a ServiceSpec| written(spec).into_iter().map(move |name| (name, spec));
        let specs = state.services.iter().map(|service| service.spec());
        let foreign = specs.filter(|spec| {
            spec.annotations()
                .labels
                .get(STACK)
                .is_some_and(|stack| *stack != state.stack)
        });
        Self {
            left: left.iter().copied().flat_map(by_data).collect(),
            foreign: foreign.flat_map(by_data).collect(),
        }
    }

    /// Returns an error if a service begins to write to their data. That is usually the same database under its old name.
    pub fn conflicts(&self, step: &Step) -> Option<String> {
        let before = step
            .stored
            .as_ref()
            .map(|service| written(service.spec()))
            .unwrap_or_default();
        let name = step.name();
        written(&step.spec).iter().filter(|volume| !before.contains(volume)).find_map(|volume| {
            if let Some(left) = self.left.get(volume).map(|spec| &spec.annotations().name) {
                return Some(format!(
                    "{name} and {left} would both write to the volume {volume}, which destroys most databases; --prune removes {left} first. If they can share it, deploy them together"
                ));
            }
            let other = self.foreign.get(volume).filter(|_| compose::follows(step.spec.task()))?;
            let volume = writers::conflict(&ruled_task(&step.spec), &ruled_task(other), false)?;
            let (other, stack) = (&other.annotations().name, &other.annotations().labels[STACK]);
            Some(format!(
                "{name} and {other} would both write to {volume}, which destroys most databases; if this is the stack {stack} under a new name, deploy it with --name {stack}. \
                 If they can share it, declare the volume `external`, or name the directory in the label skep.volumes.shared"
            ))
        })
    }
}

/// Returns an error if a changed service would stop, and then wait because its volumes are on several nodes.
pub(crate) fn stranded(state: &State, step: &Step) -> Option<String> {
    let spec = &step.spec;
    if step.action == Action::Keep || !volume::is_single(spec) || volume::starts_empty(spec) {
        return None;
    }
    let mounted = volume::of_task(&first_task(spec), None);
    let bound = mounted
        .iter()
        .filter(|mounted| mounted.belongs_to_slot(spec) && mounted.sharing != Sharing::Apart);
    let split = state.split(bound.map(|mounted| &mounted.name))?;
    Some(format!("{} cannot start, because {split}", step.name()))
}

/// Returns a warning for each directory of a service that gets another volume, or none.
pub(crate) fn left_behind(state: &State, step: &Step) -> impl Iterator<Item = String> {
    let before = step
        .stored
        .iter()
        .flat_map(|it| volume::named(it.spec().task()));
    let now = || volume::named(step.spec.task());
    before
        .filter(move |old| !old.readonly && now().all(|it| it.source != old.source))
        .map(move |old| {
            warning(
                state,
                step.name(),
                old,
                now().find(|new| new.target == old.target),
            )
        })
}

/// Returns the same for the anonymous volumes of a new service that looks like one of `gone` under another name.
pub(crate) fn renamed(state: &State, step: &Step, gone: &[&ServiceSpec]) -> Vec<String> {
    let kept =
        |spec| volume::named(ServiceSpec::task(spec)).filter(|mount| anonymous::is_kept(mount));
    let new = kept(&step.spec).filter(|_| step.stored.is_none());
    let warnings = new.filter_map(|new| {
        let old = gone
            .iter()
            .flat_map(|spec| kept(spec))
            .find(|old| old.target == new.target)?;
        Some(warning(state, step.name(), old, Some(new)))
    });
    warnings.collect()
}

fn warning(state: &State, service: &str, old: &Mount, new: Option<&Mount>) -> String {
    let name = |mount: &Mount| mount.source.replace(anonymous::SLOT, "1");
    let (target, old) = (&old.target, name(old));
    match new.map(name) {
        None => {
            format!("{service} gets no named volume at {target}; its data stays behind in {old}")
        }
        // An import would overwrite the data to which a rollback returns.
        Some(new) if state.copies(&new).next().is_some() => format!(
            "{service} gets the existing volume {new} at {target}; its data so far stays behind in {old}"
        ),
        Some(new) => format!(
            "{service} gets the volume {new} at {target}; its data stays behind in {old}. To carry it over, run `swarmctl volume export {old} {old}.tar` and `swarmctl volume import {new} {old}.tar` afterwards"
        ),
    }
}
