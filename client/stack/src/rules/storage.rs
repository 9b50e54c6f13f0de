//! Finds the data that nodes have without a record: in named volumes, in their directories, and in anonymous volumes.

use std::collections::BTreeSet;

use skep_compose::Stack;
use skep_model::{
    compose,
    labels::{SHARED, STANDBY},
    service::{container, is_global, is_job},
    template,
    upload::Upload,
    volume::{self, anonymous, directory},
};
use skep_proto::v1::{ServiceSpec, Task, TaskState, service_spec::Mode};

use super::{
    answers::Findings,
    existing::{Existing, User},
    wanted::{Extras, Home, Wishes, container_mut, data, grouped, ruled, ruled_mut},
};
use crate::State;

/// Returns the volumes and the directories of a service on which it does not run with the rules of Compose yet.
fn new_places(state: &State, spec: &ServiceSpec) -> BTreeSet<String> {
    let stored = state
        .service(&spec.annotations().name)
        .map(|service| service.spec());
    let stored = stored.filter(|stored| {
        compose::follows(stored.task()) && (!is_stopped(stored) || is_stopped(spec))
    });
    &places(spec) - &stored.map(places).unwrap_or_default()
}

fn is_stopped(spec: &ServiceSpec) -> bool {
    matches!(&spec.mode, Some(Mode::Replicated(mode)) if mode.replicas == 0)
}

/// Returns the volumes and the directories of a service that other tools can have filled.
fn places(spec: &ServiceSpec) -> BTreeSet<String> {
    let directories = volume::local(spec.task()).filter_map(|(_, source)| directory::name(source));
    let named = volume::named(spec.task())
        .filter(|mount| volume::is_name(&mount.source) && Upload::of(mount).is_none());
    named
        .map(|mount| mount.source.clone())
        .chain(directories)
        .collect()
}

pub(super) fn questions(state: &State, stack: &Stack) -> BTreeSet<String> {
    ruled(stack)
        .flat_map(|spec| new_places(state, spec))
        .collect()
}

pub(super) fn complete(
    state: &State,
    stack: &mut Stack,
    wishes: &Wishes,
    findings: &Findings,
    extras: &mut Extras,
) {
    let mut shared = BTreeSet::from_iter(
        state
            .own_services()
            .flat_map(|service| found_shared(service.spec())),
    );
    let mut users = Vec::new();
    for spec in ruled(stack) {
        let tasks = last_tasks(state, spec);
        let user = User {
            spec,
            last_node_id: match tasks[..] {
                [task] => Some(&task.node_id),
                _ => None,
            },
        };
        users.extend(new_places(state, spec).into_iter().map(|name| (name, user)));
        keep_anonymous(state, spec, &tasks, extras);
    }
    for (name, mut users) in grouped(users) {
        let account = &findings.account;
        users.retain(|user| wishes.includes(&user.spec.annotations().name));
        let existing = Existing {
            state,
            name: &name,
            account,
        };
        let project = wishes
            .adopted
            .as_ref()
            .filter(|_| extras.adopted.contains(&name));
        let is_recorded = state.copies(&name).next().is_some();
        match project {
            Some(_) if is_recorded => continue,
            // Its containers stop before any task starts.
            Some(_) => {}
            None => existing.check_writers(&users, extras),
        }
        if is_recorded {
            match existing.check_primary(&users) {
                Some(refusal) => extras.errors.push(refusal),
                None => existing.review_primary(&users, extras),
            }
            continue;
        }
        let is_external = account
            .copies(&name)
            .flat_map(|copy| &copy.stored)
            .any(|stored| stored.external);
        if is_external {
            shared.extend(directory::is_directory(&name).then_some(name));
        } else if let Some(project) = project {
            let node_id = project.node_id.clone();
            extras.homes.insert(Home { name, node_id });
        } else {
            existing.locate(users, extras);
        }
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
            "{name} asks for a standby, and {} is a host directory, which cannot have one; use a volume or a \
             relative path",
            directory.name
        )),
        None => own.is_empty().then(|| format!("{name} asks for a standby, and no local volume binds its tasks; remove the label {STANDBY}")),
    }
}
