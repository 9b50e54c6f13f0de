//! Checks the routes that the proxy would have after a deploy or a rollback. This module does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use skep_model::{
    features::ROUTES,
    https,
    labels::{DOMAIN, DOMAIN_REDIRECT, address::Address},
    routes::{Fault, Table, settings},
    service::container,
    team::proxies,
    volume,
};
use skep_proto::v1::{Service, ServiceSpec, update_config::UpdateOrder};

use crate::{State, Step, compare, state::has_old_manager};

/// The mistakes in the routes of a plan.
#[derive(Default)]
pub(crate) struct Mistakes {
    /// A domain would stay with another service, or a route would lose its protection.
    pub errors: Vec<String>,
    /// The other routes that the proxy would not serve.
    pub warnings: Vec<String>,
}

/// Returns the addresses in the labels of a service, with those that redirect.
fn addresses(spec: &ServiceSpec) -> Vec<Address> {
    let redirects = DOMAIN_REDIRECT
        .get(&spec.annotations().labels)
        .unwrap_or_default();
    let redirects = redirects.into_iter().map(|domain| Address {
        domain,
        path: Default::default(),
    });
    https::addresses(spec)
        .into_iter()
        .chain(redirects)
        .collect()
}

/// Checks the steps of a plan. `left` are the services of the stack that stay without being wanted.
pub(crate) fn check(
    state: &State,
    steps: &[Step],
    left: &[&ServiceSpec],
    removed: &[Service],
) -> Mistakes {
    let mut mistakes = Mistakes::default();
    if !state.has_proxy() {
        return mistakes;
    }
    mistakes.errors = taken(state, steps, left);
    let is_planned = |spec: &ServiceSpec| {
        steps
            .iter()
            .any(|step| step.name() == spec.annotations().name)
    };
    let staying = state.services.iter().filter(|service| {
        !is_planned(service.spec()) && removed.iter().all(|old| old.id != service.id)
    });
    let staying = Vec::from_iter(staying.map(|service| compare::by_name(state, service.spec())));
    let specs = Vec::from_iter(staying.iter().chain(steps.iter().map(|step| &step.spec)));
    let table = Table::of(&specs, &());
    mistakes.errors.extend(table.gaps(&state.stack));
    for (route, fault) in table.faults() {
        let is_caused = match fault {
            Fault::Shadowed(by) => steps.iter().any(|step| step.name() == by),
            _ => false,
        };
        let text = format!("{}; {}", route.problem(fault), fault.remedy());
        match fault {
            // The rules of a deploy report this, once they know the image.
            Fault::NoPort => {}
            // Another stack can define the middleware later.
            Fault::Missing(..) if is_planned(route.service) => mistakes.warnings.push(text),
            _ if is_planned(route.service) && route.is_protected() => mistakes.errors.push(text),
            _ if is_planned(route.service) || is_caused => mistakes.warnings.push(text),
            _ => {}
        }
    }
    mistakes
}

/// Returns an error for each address that a step would not get.
fn taken(state: &State, steps: &[Step], left: &[&ServiceSpec]) -> Vec<String> {
    let (mut owners, mut errors) = (BTreeMap::new(), Vec::new());
    for step in steps {
        let name = step.name();
        let others = state.services.iter().map(|service| service.spec());
        let others = others.filter(|other| other.annotations().name != name);
        let stored = step.stored.as_ref().map(|service| service.spec());
        let taken = https::check_free(&step.spec, stored, others).err();
        errors
            .extend(taken.map(|error| {
                format!("{name}: {error}. `swarmctl https status` lists the domains")
            }));
        // An older leader accepts a password, and ignores it.
        if settings::has_new_labels(&step.spec) && has_old_manager(&state.nodes, ROUTES) {
            errors.push(format!(
                "{name}: a manager has an older swarmd, which would misread the labels {DOMAIN}*; upgrade all managers first"
            ));
        }
        for address in addresses(&step.spec) {
            if let Some(old) = left.iter().find(|old| addresses(old).contains(&address)) {
                errors.push(format!(
                    "{} would keep the domain {address} of {name}; --prune removes that service",
                    old.annotations().name
                ));
            }
            if let Some(other) = owners
                .insert(address.clone(), name)
                .filter(|other| *other != name)
            {
                errors.push(format!(
                    "{other} and {name} both have the domain {address}; give it to one service"
                ));
            }
        }
    }
    errors
}

/// Whether a service that a plan removes should serve until its successor runs, as the old task of an update does.
pub(crate) fn serves_until_replaced(old: &ServiceSpec, steps: &[Step]) -> bool {
    let hosts = |spec: &ServiceSpec| {
        BTreeSet::from_iter(https::domains(spec).into_iter().chain(proxies::hosts(spec)))
    };
    let has_ports = old
        .endpoint
        .iter()
        .any(|endpoint| !endpoint.ports.is_empty());
    let mut mounts = container(old.task())
        .into_iter()
        .flat_map(|container| &container.mounts);
    let starts_first = |spec: &ServiceSpec| {
        spec.update
            .is_some_and(|update| update.order() == UpdateOrder::StartFirst)
    };
    !has_ports
        && !mounts.any(volume::holds_data)
        && steps.iter().any(|step| {
            step.stored.is_none()
                && starts_first(&step.spec)
                && !hosts(&step.spec).is_disjoint(&hosts(old))
        })
}
