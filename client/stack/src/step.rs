//! The change that a deploy makes to one service.

use skep_proto::{
    skep::StackDependency,
    v1::{Service, ServiceSpec},
};

/// The change of a service.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// It is new.
    Create,
    /// Has the names of the changed settings.
    Update(Vec<&'static str>),
    /// The managers cannot change the mode of a service, so it is removed and created.
    Recreate,
    /// It stays as it is.
    Keep,
}

/// One service of a plan.
#[derive(Clone, Debug)]
pub struct Step {
    /// Its change.
    pub action: Action,
    /// Its new spec, with names instead of IDs.
    pub spec: ServiceSpec,
    /// The service that has its name now.
    pub stored: Option<Service>,
    /// The services that it waits for.
    pub dependencies: Vec<StackDependency>,
}

impl Step {
    /// Returns the name of the service.
    pub fn name(&self) -> &str {
        &self.spec.annotations().name
    }
}

/// Removes the dependencies on services that stay as they are. A rollback must work while one of those is down.
pub(crate) fn ignore_kept(steps: &mut [Step]) {
    let changed = steps.iter().filter(|step| step.action != Action::Keep);
    let changed: std::collections::BTreeSet<String> =
        changed.map(|step| step.name().to_owned()).collect();
    for step in steps {
        step.dependencies
            .retain(|dependency| changed.contains(&dependency.service));
    }
}
