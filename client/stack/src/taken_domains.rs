//! Finds the domains of a deploy or a rollback that another service would keep, or the proxy would close. This module does no I/O.

use std::collections::BTreeMap;

use skep_model::{
    https,
    labels::STACK,
    protection::{Cause, Closed, Protection},
};
use skep_proto::v1::ServiceSpec;

use crate::{State, Step};

/// Returns an error for each such domain. `left` are the services of the stack that stay without being wanted.
pub(crate) fn conflicts(state: &State, steps: &[Step], left: &[&ServiceSpec]) -> Vec<String> {
    let (mut owners, mut errors) = (BTreeMap::new(), Vec::new());
    for step in steps.iter().filter(|_| state.has_proxy()) {
        let name = step.name();
        let others = state.services.iter().map(|service| service.spec());
        let others = others.filter(|other| other.annotations().name != name);
        let stored = step.stored.as_ref().map(|service| service.spec());
        let taken = https::check_free(&step.spec, stored, others).err();
        errors
            .extend(taken.map(|error| {
                format!("{name}: {error}. `swarmctl https status` lists the domains")
            }));
        for domain in https::domains(&step.spec) {
            if let Some(old) = left
                .iter()
                .find(|old| https::domains(old).contains(&domain))
            {
                errors.push(format!(
                    "{} would keep the domain {domain} of {name}; --prune removes that service",
                    old.annotations().name
                ));
            }
            if let Some(other) = owners
                .insert(domain.clone(), name)
                .filter(|other| *other != name)
            {
                errors.push(format!(
                    "{other} and {name} both have the domain {domain}; give it to one service"
                ));
            }
        }
    }
    if state.has_proxy() {
        errors.extend(closed_routes(state, steps));
    }
    errors
}

/// Returns an error for each router of these steps that the proxy would close.
fn closed_routes(state: &State, steps: &[Step]) -> Vec<String> {
    let stored = state.services.iter().map(|service| service.spec());
    let others = stored.filter(|spec| spec.annotations().labels.get(STACK) != Some(&state.stack));
    let specs = Vec::from_iter(others.chain(steps.iter().map(|step| &step.spec)));
    // A deployer does not see the entry points of the proxy.
    let is_certain =
        |cause: &Cause| *cause != Cause::EntryPoint || state.service(https::PROXY).is_some();
    let closed = Protection::of(&specs, |_| false).closed.into_iter();
    closed
        .filter(|closed| {
            is_certain(&closed.cause) && steps.iter().any(|step| step.name() == closed.service)
        })
        .map(
            |Closed {
                 service,
                 router,
                 cause,
             }| {
                format!(
                    "{service}: the router {router} cannot protect its route: {cause}; {}",
                    cause.remedy()
                )
            },
        )
        .collect()
}
