//! Finds the domains of a deploy or a rollback that another service would keep. This module does no I/O.

use std::collections::BTreeMap;

use skep_model::https;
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
    errors
}
