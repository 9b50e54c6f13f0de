//! Describes what runs after a failed deploy. This module does no I/O.

use skep_client::reachability::{AddressCheck, State as Reached};
use skep_model::{
    image::without_digest,
    service::{container, is_job},
};
use skep_proto::v1::{Service, ServiceSpec, Task, TaskState, service_spec::Mode};

use crate::{State, compare, history};

/// Returns a line for each service of the stack: whether it is up, and its version.
pub(crate) fn lines(state: &State, checks: &[AddressCheck]) -> Vec<String> {
    let mut services = Vec::from_iter(
        state
            .own_services()
            .map(|service| (&service.spec().annotations().name, service)),
    );
    services.sort_by_key(|(name, _)| *name);
    let width = services
        .iter()
        .map(|(name, _)| name.len())
        .max()
        .unwrap_or_default();
    let line = |(name, service): (&String, &Service)| {
        format!("  {name:width$}  {}", describe(state, service, checks))
    };
    let missing = state
        .history
        .last()
        .into_iter()
        .flat_map(|revision| &revision.spec().services);
    let missing = missing
        .map(|service| &service.spec().annotations().name)
        .filter(|name| state.service(name).is_none());
    let missing = missing.map(|name| format!("  {name:width$}  down, not created"));
    services.into_iter().map(line).chain(missing).collect()
}

fn describe(state: &State, service: &Service, checks: &[AddressCheck]) -> String {
    let mut own = checks.iter().filter(|check| check.service_id == service.id);
    let answers = own.all(|check| matches!(check.state(), Reached::Up | Reached::Unused));
    let (spec, tasks) = (service.spec(), Vec::from_iter(state.tasks_of(service)));
    let is_up = |task: &&&Task| {
        task.status().state() == TaskState::Running
            && task.desired_state() <= TaskState::Complete
            && !state.is_down(&task.node_id)
    };
    let running = Vec::from_iter(tasks.iter().filter(is_up));
    let newest = tasks.iter().max_by_key(|task| {
        task.meta()
            .created_at
            .map(|time| (time.seconds, time.nanos))
    });
    let has_completed = newest.is_some_and(|task| {
        task.status().state() == TaskState::Complete
            && (is_job(spec) || task.desired_state() > TaskState::Running)
    });
    let count = match spec.mode {
        Some(Mode::Replicated(mode)) => format!("{} of {} tasks", running.len(), mode.replicas),
        _ => format!("{} tasks", running.len()),
    };
    let (word, mut versions) = match (&running[..], has_completed) {
        ([], true) => ("done".to_owned(), vec![version(state, spec)]),
        ([], false) if is_job(spec) && newest.is_none() => {
            ("idle".to_owned(), vec![version(state, spec)])
        }
        ([], false) => (format!("down, {count}"), vec![version(state, spec)]),
        _ => (
            format!("{}, {count}", if answers { "up" } else { "not answering" }),
            Vec::from_iter(
                running
                    .iter()
                    .map(|task| version(state, &as_service(spec, task))),
            ),
        ),
    };
    versions.sort();
    versions.dedup();
    format!("{word}, {}", versions.join(" and "))
}

fn as_service(spec: &ServiceSpec, task: &Task) -> ServiceSpec {
    ServiceSpec {
        task: Some(task.spec().clone()),
        ..spec.clone()
    }
}

/// Names the image, and the last revision with this task. One that has succeeded goes first.
fn version(state: &State, spec: &ServiceSpec) -> String {
    let image = without_digest(container(spec.task()).map_or("", |container| &container.image));
    match revision(state, spec) {
        Some(number) => format!("revision {number} ({image})"),
        None => format!("no revision ({image})"),
    }
}

fn revision(state: &State, spec: &ServiceSpec) -> Option<u64> {
    let present = compare::by_name(state, spec);
    let found = state.history.iter().filter(|revision| {
        let mut specs = revision
            .spec()
            .services
            .iter()
            .map(|service| service.spec());
        let old = specs.find(|old| old.annotations().name == spec.annotations().name);
        old.is_some_and(|old| compare::update(old, &present).0.task == present.task)
    });
    found
        .max_by_key(|revision| (history::has_succeeded(revision), revision.number))
        .map(|revision| revision.number)
}

/// Returns the number of the revision that has given a task its spec.
pub fn revision_of(state: &State, task: &Task) -> Option<u64> {
    let service = state.service(&task.service_annotations().name)?;
    revision(state, &as_service(service.spec(), task))
}
