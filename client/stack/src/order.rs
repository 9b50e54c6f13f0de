//! Decides when the change of a service may begin. This module does no I/O.

use std::collections::BTreeMap;

use skep_client::{Progress, convergence::Stage};
use skep_proto::{
    skep::{StackDependency, stack_dependency::Condition},
    v1::TaskState,
};

use crate::{Action, Plan, Step, watch::is_ready};

/// A service that has its new spec.
pub(crate) struct Begun<'a> {
    pub step: &'a Step,
    pub progress: &'a Progress,
    pub is_done: bool,
}

/// The services of a plan by name, and how far those are that have begun.
pub(crate) struct Stages<'a>(BTreeMap<&'a str, Option<Begun<'a>>>);

impl<'a> Stages<'a> {
    pub fn new(plan: &'a Plan, begun: impl IntoIterator<Item = Begun<'a>>) -> Self {
        let mut stages = BTreeMap::from_iter(plan.steps.iter().map(|step| (step.name(), None)));
        stages.extend(
            begun
                .into_iter()
                .map(|service| (service.step.name(), Some(service))),
        );
        Self(stages)
    }

    /// Whether all services that a step depends on are far enough.
    pub fn is_due(&self, step: &Step) -> bool {
        let is_met = |dependency: &StackDependency| match self.0.get(&*dependency.service) {
            Some(Some(other)) => {
                let is_update = matches!(other.step.action, Action::Update(_));
                other.is_done || satisfies(other.progress, dependency.condition(), is_update)
            }
            Some(None) => false,
            None => true,
        };
        step.action == Action::Keep || step.dependencies.iter().all(is_met)
    }
}

/// Whether the services that wait for this one with `condition` can begin.
fn satisfies(progress: &Progress, condition: Condition, is_update: bool) -> bool {
    match (progress.stage, condition) {
        (Stage::Converged, _) => true,
        // The managers can still roll an update back.
        _ if is_update => false,
        (_, Condition::Completed) => false,
        (_, Condition::Healthy) => is_ready(progress),
        // A task is starting until its health check passes.
        (_, Condition::Started) => {
            let started = progress
                .slots
                .iter()
                .filter(|it| (TaskState::Starting..=TaskState::Complete).contains(&it.state));
            is_ready(progress) || (progress.wanted > 0 && started.count() as u64 >= progress.wanted)
        }
    }
}
