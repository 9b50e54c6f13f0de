//! Finds the data that nodes have without a record: in external volumes, in their directories, and in anonymous volumes.

use std::collections::BTreeSet;

use skep_compose::Stack;
use skep_model::{
    ability::Ability,
    compose,
    labels::{SHARED, STACK, STANDBY},
    service::{container, is_global, is_job},
    template,
    volume::{self, anonymous, directory},
};
use skep_proto::{
    skep::LocalVolume,
    v1::{ServiceSpec, Task, TaskState},
};

use super::{
    answers::Findings,
    wanted::{Extras, Home, container_mut, data, ruled, ruled_mut},
};
use crate::State;

/// Returns the external volumes and the directories of a service that it does not have with the rules of Compose yet.
fn new_places(state: &State, spec: &ServiceSpec) -> Vec<String> {
    let stored = state
        .service(&spec.annotations().name)
        .map(|service| service.spec().task());
    let stored = stored
        .filter(|task| compose::follows(task))
        .and_then(container);
    let is_new = |source: &String| {
        stored.is_none_or(|old| old.mounts.iter().all(|mount| mount.source != *source))
    };
    let places = volume::local(spec.task())
        .filter(|(mount, _)| is_new(&mount.source))
        .filter_map(|(mount, source)| {
            let is_external = mount
                .volume_options
                .iter()
                .all(|options| !options.labels.contains_key(STACK));
            directory::name(source)
                .or_else(|| (is_external && volume::is_name(source)).then(|| source.to_owned()))
        });
    places
        .filter(|name| state.copies(name).next().is_none())
        .collect()
}

pub(super) fn questions(state: &State, stack: &Stack) -> BTreeSet<String> {
    ruled(stack)
        .flat_map(|spec| new_places(state, spec))
        .collect()
}

pub(super) fn complete(state: &State, stack: &mut Stack, findings: &Findings, extras: &mut Extras) {
    let mut shared = BTreeSet::from_iter(
        state
            .own_services()
            .flat_map(|service| found_shared(service.spec())),
    );
    let mut decided = BTreeSet::new();
    for spec in ruled(stack) {
        let tasks = last_tasks(state, spec);
        for name in new_places(state, spec) {
            let copies = findings.places.get(&name).map_or(&[][..], Vec::as_slice);
            if copies
                .iter()
                .flat_map(|copy| &copy.stored)
                .any(|stored| stored.external)
            {
                shared.extend(directory::is_directory(&name).then_some(name));
            } else if !is_global(spec) && decided.insert(name.clone()) {
                locate(state, name, copies, &tasks, extras);
            }
        }
        keep_anonymous(state, spec, &tasks, extras);
    }
    for container in ruled_mut(&mut stack.spec.services).filter_map(container_mut) {
        let mut own = BTreeSet::from_iter(SHARED.get(&container.labels).unwrap_or_default());
        for mount in &mut container.mounts {
            own.extend(
                directory::of(mount)
                    .and_then(directory::name)
                    .filter(|name| shared.contains(name)),
            );
            // A node that has not mounted the storage must not give the task an empty directory.
            if let Some(options) = mount.bind_options.as_mut().filter(|_| {
                own.iter()
                    .any(|path| std::path::Path::new(&mount.source).starts_with(path))
            }) {
                options.createmountpoint = false;
            }
        }
        if !own.is_empty() {
            container
                .labels
                .insert(SHARED.name.to_owned(), Vec::from_iter(own).join(","));
        }
    }
}

/// Returns the directories that count as shared storage in a stored service.
fn found_shared(spec: &ServiceSpec) -> Vec<String> {
    let labels = container(spec.task()).map(|container| &container.labels);
    let mut names = labels
        .and_then(|labels| SHARED.get(labels))
        .unwrap_or_default();
    names.retain(|name| directory::is_directory(name));
    names
}

/// Returns the last task of each slot of the stored service that has run.
fn last_tasks<'a>(state: &'a State, spec: &ServiceSpec) -> Vec<&'a Task> {
    let stored = state
        .service(&spec.annotations().name)
        .filter(|_| !is_global(spec) && !is_job(spec));
    let tasks = stored
        .into_iter()
        .flat_map(|service| state.tasks_of(service));
    let mut tasks = Vec::from_iter(tasks.filter(|task| {
        task.status().runtime_status.is_some() && task.desired_state() < TaskState::Remove
    }));
    tasks.sort_by_key(|task| {
        (
            task.slot,
            std::cmp::Reverse(
                task.meta()
                    .created_at
                    .map(|time| (time.seconds, time.nanos)),
            ),
        )
    });
    tasks.dedup_by_key(|task| task.slot);
    tasks
}

/// Chooses the node whose copy a service gets.
fn locate(
    state: &State,
    name: String,
    copies: &[LocalVolume],
    tasks: &[&Task],
    extras: &mut Extras,
) {
    // An engine does not tell which volumes it has.
    let is_known = state
        .nodes
        .iter()
        .all(|node| Ability::Compose.is_on(node) || !Ability::VolumeOptions.is_on(node));
    if copies.is_empty() && is_known && !directory::is_directory(&name) {
        return extras.errors.push(format!(
            "the external volume {name} does not exist on any node that answers; create it with `swarmctl volume create {name} --node NODE`"
        ));
    }
    let filled = Vec::from_iter(
        copies
            .iter()
            .filter(|copy| copy.stored.as_ref().is_some_and(|stored| !stored.empty)),
    );
    let used = copies
        .iter()
        .find(|copy| matches!(tasks, [task] if task.node_id == copy.node_id));
    match (used, &filled[..], copies) {
        (Some(copy), ..) | (_, &[copy], _) | (_, [], [copy]) => {
            extras.homes.insert(Home { name, node_id: copy.node_id.clone() });
        }
        (_, [], _) => {}
        // Each node has such a directory of its own, for example with certificates.
        _ if filled.len() == state.nodes.len() => {}
        _ => extras.warnings.push(format!(
            "{} nodes have files in {name}, and any of them may get its tasks; `swarmctl volume create {name} --node NODE` chooses one",
            filled.len()
        )),
    }
}

/// Keeps each slot on the node of the anonymous volumes that it has now.
fn keep_anonymous(state: &State, spec: &ServiceSpec, tasks: &[&Task], extras: &mut Extras) {
    for mount in volume::named(spec.task()).filter(|mount| anonymous::is_kept(mount)) {
        for task in tasks.iter().filter(|task| state.is_ready(&task.node_id)) {
            let name = template::expand_value(&mount.source, task, &Default::default())
                .unwrap_or_default();
            if state.copies(&name).next().is_none() {
                extras.homes.insert(Home {
                    name,
                    node_id: task.node_id.clone(),
                });
            }
        }
    }
}

/// Returns why a service cannot have the standby that it asks for.
pub(super) fn refusal_of_standby(spec: &ServiceSpec) -> Option<String> {
    STANDBY.get(&spec.annotations().labels)?;
    let (name, mut own) = (&spec.annotations().name, data(spec));
    own.retain(|volume| volume.belongs_to_slot(spec));
    match own.iter().find(|volume| directory::is_directory(&volume.name)) {
        Some(directory) => Some(format!(
            "{name} asks for a standby, and {} is a directory of the host, which cannot have one; use a volume or a relative path",
            directory.name
        )),
        None => own.is_empty().then(|| format!("{name} asks for a standby, and no local volume binds its tasks; remove the label {STANDBY}")),
    }
}
