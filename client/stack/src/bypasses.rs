//! Finds the protected routes that a deploy would open through a published port, or a rollback through old labels.
//! This module does no I/O.

use skep_model::{
    routes::{Bypass, Route, Table, settings::Guards},
    team::proxies,
};
use skep_proto::v1::{Service, ServiceSpec};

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

fn has_other_guards(present: &ServiceSpec, old: &ServiceSpec) -> bool {
    let guards = |spec| Guards::of(spec).map(|guards| (guards.password, guards.allow));
    guards(present) != guards(old) && guards(present) != Ok(Default::default())
}

/// Whether the return to an old spec may admit a client that the present one denies.
pub(crate) fn may_weaken(present: &ServiceSpec, old: &ServiceSpec) -> bool {
    let is_protected = Table::of(&[present], &())
        .routes
        .iter()
        .any(Route::is_protected);
    // The routers of other services can use its middlewares.
    let routing = |spec: &ServiceSpec| {
        let mut settings = proxies::settings(spec);
        settings.retain(|setting| is_protected || setting.key.contains(".middlewares."));
        settings
    };
    let ports = |spec: &ServiceSpec| spec.endpoint.clone().unwrap_or_default().ports;
    let has_more_ports = ports(old).iter().any(|port| !ports(present).contains(port));
    has_other_guards(present, old)
        || routing(old) != routing(present)
        || is_protected && has_more_ports
}

/// The effects of a rollback on the protection of routes, as sentences.
#[derive(Default)]
pub struct OldProtection {
    /// A password or an allow-list of Skep's labels changes.
    pub certain: Vec<String>,
    /// Traefik's labels or the published ports of a protected service change.
    pub possible: Vec<String>,
}

impl OldProtection {
    /// Compares the steps of a rollback with the present services.
    pub fn of(plan: &Plan) -> Self {
        let mut found = Self::default();
        for step in &plan.steps {
            let (name, Some(present)) = (step.name(), step.stored.as_ref().map(Service::spec))
            else {
                continue;
            };
            if has_other_guards(present, &step.spec) {
                found.certain.push(format!(
                    "{name} would get the passwords and allow-lists of the old revision, which may open pages or accept old passwords; to keep the present ones, deploy the old version with them"
                ));
            } else if may_weaken(present, &step.spec) {
                found.possible.push(format!(
                    "{name} gets the Traefik labels and the ports of the old revision, so check its protection with `swarmctl https status`"
                ));
            }
        }
        found
    }
}
