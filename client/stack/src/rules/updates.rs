//! Chooses the order of an update, and what follows its failure, where the file does not.

use std::collections::BTreeSet;

use skep_compose::{Chosen, Stack};
use skep_model::{
    compose,
    host_access::HostAccess,
    labels::{CANARY, UNLESS_WRITTEN},
    service::{container, is_job},
    upload::{Mode, Upload},
    volume::{self, anonymous},
};
use skep_proto::v1::{
    Service, ServiceSpec, UpdateConfig,
    port_config::PublishMode,
    update_config::{FailureAction, UpdateOrder},
};

use super::{
    images::Facts,
    wanted::{Extras, Wishes, ruled, ruled_mut},
};
use crate::{State, compare};

pub(super) fn complete(state: &State, stack: &mut Stack, extras: &mut Extras) {
    let owners = network_owners(stack);
    for spec in ruled_mut(&mut stack.spec.services).filter(|spec| !is_job(spec)) {
        let name = spec.annotations().name.clone();
        let chosen = stack.chosen.get(&name).copied().unwrap_or_default();
        if inherits(state, spec) {
            // The data cannot move under the old task, and the old spec would not find it afterwards.
            if let Some(update) = &mut spec.update {
                update.set_order(UpdateOrder::StopFirst);
                update.set_failure_action(FailureAction::Pause);
            }
            if chosen.order || chosen.failure_action {
                extras.warnings.push(format!(
                    "for this update only, {name} stops first and pauses after a failure, \
                    so that it keeps its anonymous volumes"
                ));
            }
        } else if choose(spec, chosen, owners.contains(&name)) {
            extras.doubled.insert(name);
        }
    }
}

/// Gives canary updates to the stateless services that start first, unless their file sets the pace. The specs must be
/// complete otherwise, because this label alone is no reason to change a service.
pub(super) fn add_canaries(state: &State, stack: &mut Stack, wishes: &Wishes) {
    let owners = network_owners(stack);
    for spec in ruled_mut(&mut stack.spec.services).filter(|spec| !is_job(spec)) {
        let name = &spec.annotations().name;
        let is_unchanged = |stored: &Service| {
            let stored = compare::by_name(state, stored.spec());
            !wishes.renews(name) && compare::update(spec, &stored).1.is_empty()
        };
        let mut mounts = container(spec.task()).into_iter().flat_map(|it| &it.mounts);
        if spec
            .update
            .is_some_and(|update| update.order() == UpdateOrder::StartFirst)
            && !stack.chosen.get(name).is_some_and(|chosen| chosen.pace)
            && !mounts.any(volume::holds_data)
            && !owners.contains(name)
            && !is_exclusive(spec)
            && !state.service(name).is_some_and(is_unchanged)
        {
            let labels = &mut spec.annotations_mut().labels;
            labels
                .entry(CANARY.name.to_owned())
                .or_insert_with(|| "true".to_owned());
        }
    }
}

/// Returns the services whose network namespace another service shares.
fn network_owners(stack: &Stack) -> BTreeSet<String> {
    BTreeSet::from_iter(ruled(stack).filter_map(|spec| compose::network_owner(spec.task())))
}

/// Whether a service is about to get the anonymous volumes of its present tasks.
fn inherits(state: &State, spec: &ServiceSpec) -> bool {
    let stored = state.service(&spec.annotations().name);
    stored.is_some_and(|service| !compose::follows(service.spec().task()))
        && volume::named(spec.task()).any(anonymous::is_kept)
}

/// Sets the defaults. Returns whether they let the service run twice.
fn choose(spec: &mut ServiceSpec, chosen: Chosen, lends_network: bool) -> bool {
    let mounts = container(spec.task())
        .into_iter()
        .flat_map(|container| &container.mounts);
    let (uploaded, data): (Vec<_>, Vec<_>) = mounts
        .filter(|mount| volume::holds_data(mount))
        .partition(|mount| Upload::of(mount).is_some_and(|upload| upload.mode == Mode::Follow));
    let has_uploads = !uploaded.is_empty();
    if !data.is_empty() {
        return false;
    }
    // A program such as Redis may write for the first time when it stops.
    let starts_first = !chosen.order
        && !has_uploads
        && has_health_check(spec)
        && !lends_network
        && !is_exclusive(spec);
    let default = UpdateConfig {
        parallelism: 1,
        ..Default::default()
    };
    if !chosen.failure_action {
        spec.update
            .get_or_insert(default)
            .set_failure_action(FailureAction::Rollback);
    }
    if starts_first {
        spec.update
            .get_or_insert(default)
            .set_order(UpdateOrder::StartFirst);
    }
    if starts_first && !chosen.rollback_order {
        spec.rollback
            .get_or_insert(default)
            .set_order(UpdateOrder::StartFirst);
    }
    if has_uploads && !chosen.failure_action {
        spec.annotations_mut()
            .labels
            .insert(UNLESS_WRITTEN.name.to_owned(), "true".to_owned());
    }
    starts_first
}

pub(crate) fn has_health_check(spec: &ServiceSpec) -> bool {
    let check =
        container(spec.task()).and_then(|container| container.healthcheck.as_ref()?.test.first());
    check.map_or_else(
        || Facts::of(spec).is_some_and(|facts| facts.has_health_check),
        |kind| kind != "NONE",
    )
}

/// Whether a task has something that a second one cannot have beside it.
fn is_exclusive(spec: &ServiceSpec) -> bool {
    let task = spec.task();
    let mut ports = spec.endpoint.iter().flat_map(|endpoint| &endpoint.ports);
    ports.any(|port| port.publish_mode() == PublishMode::Host)
        || task.networks.iter().any(|network| network.target == "host")
        || compose::has_fixed_address(task)
        || compose::network_owner(task).is_some()
        || task
            .placement
            .as_ref()
            .is_some_and(|placement| placement.max_replicas > 0)
        || container(task).is_some_and(|container| !HostAccess::asked(container).devices.is_empty())
}
