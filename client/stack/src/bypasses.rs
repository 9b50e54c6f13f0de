//! Finds the protected routes that a deploy would open through a published port. This module does no I/O.

use skep_model::routes::Bypass;
use skep_proto::v1::Service;

use crate::{Plan, State};

/// Returns only new bypasses, so that a stack behind a firewall needs consent once. The doctor reports all of them.
pub fn opened(state: &State, plan: &Plan) -> Vec<Bypass> {
    let mut specs = Vec::from_iter(state.services.iter().map(Service::spec));
    let existing = Bypass::find(&specs);
    specs.retain(|spec| {
        plan.steps
            .iter()
            .all(|step| step.name() != spec.annotations().name)
    });
    specs.extend(plan.steps.iter().map(|step| &step.spec));
    let mut bypasses = Bypass::find(&specs);
    bypasses.retain(|bypass| !existing.contains(bypass));
    bypasses
}
