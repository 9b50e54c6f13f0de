//! Finds the protected routes that a deploy would open through a published port, or a rollback through old labels.
//! This module does no I/O.

use skep_model::routes::{
    Bypass,
    rollback::{has_other_guards, may_weaken},
};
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

#[cfg(test)]
mod tests {
    use skep_proto::v1::ServiceSpec;

    use super::*;
    use crate::{Action, Step};

    fn spec(more: &[(&str, &str)]) -> ServiceSpec {
        let site = [("skep.domain", "a.example"), ("skep.domain.port", "80")];
        let labels = site.iter().chain(more);
        let mut spec = ServiceSpec::default();
        spec.annotations_mut().labels = labels
            .map(|(label, value)| ((*label).into(), (*value).into()))
            .collect();
        spec
    }

    #[test]
    fn a_rollback_asks_about_skeps_labels_and_warns_about_traefiks() {
        let password = |secret| spec(&[("skep.domain.password", secret)]);
        let users = |users| spec(&[("traefik.http.middlewares.m.basicauth.users", users)]);
        for (present, old, expected) in [
            (password("staff"), spec(&[]), (1, 0)),
            (password("staff-2"), password("staff-1"), (1, 0)),
            (password("staff"), password("staff"), (0, 0)),
            (spec(&[]), password("staff"), (0, 0)),
            (users("a:b"), users("a:b,c:d"), (0, 1)),
        ] {
            let step = Step {
                action: Action::Update(Vec::new()),
                spec: old,
                stored: Some(Service {
                    spec: Some(present),
                    ..Default::default()
                }),
                dependencies: Vec::new(),
            };
            let found = OldProtection::of(&Plan {
                steps: vec![step],
                ..Default::default()
            });
            assert_eq!((found.certain.len(), found.possible.len()), expected);
        }
    }
}
