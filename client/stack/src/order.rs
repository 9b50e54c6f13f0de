//! Decides when the change of a service may begin. This module does no I/O.

use skep_client::{Progress, convergence::Stage};
use skep_proto::{skep::stack_dependency::Condition, v1::TaskState};

use crate::{Action, Plan, Step, watch::is_ready};

/// A service that has its new spec.
pub(crate) struct Begun<'a> {
    pub step: &'a Step,
    pub progress: &'a Progress,
    pub is_done: bool,
}

/// Whether all services that a step depends on are far enough.
pub(crate) fn is_due(step: &Step, plan: &Plan, begun: &[Begun<'_>]) -> bool {
    let has_step = |name: &str| plan.steps.iter().any(|other| other.name() == name);
    let mut dependencies = step
        .dependencies
        .iter()
        .filter(|dependency| has_step(&dependency.service));
    step.action == Action::Keep
        || dependencies.all(|dependency| {
            let other = begun
                .iter()
                .find(|other| other.step.name() == dependency.service);
            other.is_some_and(|other| {
                let is_update = matches!(other.step.action, Action::Update(_));
                other.is_done || satisfies(other.progress, dependency.condition(), is_update)
            })
        })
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
