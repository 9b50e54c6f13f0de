//! Completes the specs of a file with what only the cluster knows, so that they mean what they mean under Compose.
//!
//! [`settle`] decides which services keep the rules of Swarm. [`Questions`] names what the nodes must tell about the others,
//! and [`complete`] applies their [`Findings`]. Only `findings.rs` does I/O.

pub(crate) mod adopted;
mod answers;
mod deletions;
mod discovery;
mod domains;
mod existing;
mod findings;
mod images;
mod imports;
mod names;
mod renewals;
mod sharing;
mod storage;
mod subnets;
mod updates;
mod uploads;
mod wanted;

use std::collections::BTreeSet;

use skep_compose::Stack;
use skep_model::{
    ability::Ability, compose, features, node, routes::proxy::Proxies, service::is_global,
};
use skep_proto::v1::{NodeRole, ServiceSpec};

pub(crate) use self::existing::empty_start;
pub use self::{
    answers::{Findings, Questions},
    wanted::{Copied, Deleted, Deletion, Extras, Home, Scanned, Wishes, container_mut},
};
pub(crate) use self::{
    images::for_rollback,
    updates::has_health_check,
    wanted::{allows, first_task},
};
use crate::{Error, State, compare};

/// Returns the names of the volumes that hold data.
pub fn written(state: &State) -> BTreeSet<String> {
    let records = state.volumes.iter().filter(|record| !record.unwritten);
    records.map(|record| record.name.clone()).collect()
}

/// The reason why a stack must keep the rules of Swarm.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    /// This manager would not follow the rules of Compose as a leader.
    #[error("the manager {0} is a Docker engine or has an older swarmd")]
    Manager(String),
    /// This service needs a node that would not follow them.
    #[error("{0} needs a node that is a Docker engine or has an older swarmd")]
    Service(String),
    /// No node runs containers, so the rules make no difference.
    #[error("no node runs containers")]
    NoContainers,
}

/// Returns why the cluster cannot run a stack with the rules of Compose. A stack that has them keeps them.
pub fn obstacle(state: &State, stack: &Stack) -> Option<Obstacle> {
    if state
        .own_services()
        .any(|service| compose::follows(service.spec().task()))
    {
        return None;
    }
    if !state
        .nodes
        .iter()
        .any(|node| Ability::VolumeOptions.is_on(node))
    {
        return Some(Obstacle::NoContainers);
    }
    let mut managers = state
        .nodes
        .iter()
        .filter(|node| node.role() == NodeRole::Manager);
    if let Some(old) = managers.find(|node| !features::COMPOSE.is_on(node)) {
        return Some(Obstacle::Manager(node::name(old).to_owned()));
    }
    let is_stuck = |spec: &&ServiceSpec| {
        let allowed = state
            .nodes
            .iter()
            .filter(|node| allows(spec, node) && Ability::VolumeOptions.is_on(node));
        let (able, unable): (Vec<_>, Vec<_>) =
            allowed.partition(|node| Ability::Compose.is_on(node));
        // The data of a task is on its node, and engines have networks of their own.
        let is_there = state.unruled.iter().any(|task| {
            let mut networks = task
                .networks
                .iter()
                .flat_map(|attachment| &attachment.network);
            task.service_annotations().name == spec.annotations().name
                || networks.any(|network| {
                    let name = &network.spec().annotations().name;
                    name != "host" && spec.task().networks.iter().any(|own| own.target == *name)
                })
        });
        is_there || !unable.is_empty() && (able.is_empty() || is_global(spec))
    };
    let stuck = stack
        .spec
        .services
        .iter()
        .map(|service| service.spec())
        .find(is_stuck)?;
    Some(Obstacle::Service(stuck.annotations().name.clone()))
}

/// Leaves each unchanged service with the rules of Swarm in that form, so that it keeps running. Returns warnings.
pub fn settle(state: &State, stack: &mut Stack, wishes: &Wishes) -> Vec<String> {
    let possible = domains::possible_proxies(state, stack);
    let proxies = Proxies::of(&Vec::from_iter(&possible));
    for spec in stack.specs_mut() {
        // The stored spec has this network too. `complete` reports the error.
        let _ = domains::connect(state, &proxies, spec);
    }
    let mut kept = Vec::new();
    for service in &mut stack.spec.services {
        let name = service.spec().annotations().name.clone();
        let (Some(earlier), Some(stored)) = (stack.earlier.remove(&name), state.service(&name))
        else {
            continue;
        };
        let old = compare::by_name(state, stored.spec());
        let is_same = |spec: &ServiceSpec| compare::update(spec, &old).1.is_empty();
        let is_adopted =
            service.docker_spec.as_ref().is_some_and(is_same) && state.may_adopt(&earlier);
        if !wishes.renews(&name) && (is_same(&earlier) || is_adopted) {
            service.docker_spec.take_if(|spec| *spec == earlier);
            service.spec = Some(earlier);
            kept.push(name);
        } else {
            service.docker_spec = None;
        }
    }
    let warning = format!(
        "the rules of Swarm, by which a restart empties anonymous volumes, stay until the next change or --force in {}",
        kept.join(", ")
    );
    Vec::from_iter((!kept.is_empty()).then_some(warning))
}

/// Gives the specs their volumes, uploads, neighbours and update policies.
///
/// # Errors
/// Has each reason why the stack would lose or miss data.
pub fn complete(
    state: &State,
    stack: &mut Stack,
    wishes: &Wishes,
    findings: &Findings,
) -> Result<Extras, Error> {
    let mut extras = Extras::default();
    domains::complete(state, stack, wishes, findings, &mut extras);
    renewals::warn(state, stack, wishes, &mut extras);
    images::complete(state, stack, wishes, findings, &mut extras);
    renewals::complete(state, stack, wishes);
    extras.deletions = deletions::find(state, stack, wishes, findings);
    uploads::complete(state, stack, wishes, findings, &mut extras);
    match &wishes.adopted {
        Some(project) => adopted::complete(state, stack, project, &mut extras),
        None => adopted::check_leftovers(state, stack, wishes, findings, &mut extras),
    }
    storage::complete(state, stack, wishes, findings, &mut extras);
    let discovered = discovery::members(stack);
    sharing::complete(state, stack, &discovered, &mut extras);
    discovery::complete(state, stack, &discovered, &mut extras);
    updates::complete(state, stack, &mut extras);
    subnets::complete(state, stack, &mut extras);
    names::complete(state, stack, &mut extras);
    updates::add_canaries(state, stack, wishes);
    extras
        .errors
        .extend(wanted::ruled(stack).filter_map(storage::refusal_of_standby));
    match extras.errors.is_empty() {
        true => Ok(extras),
        false => Err(Error::mistakes(Vec::from_iter(BTreeSet::from_iter(
            extras.errors,
        )))),
    }
}
