//! Checks the services: their tasks, and updates that have stopped or were undone.

use std::{collections::BTreeMap, time::Duration};

use skep_model::{labels::STACK, service::is_job};
use skep_proto::v1::{Service, Task, TaskState, update_status::UpdateState};

use super::{
    advice, causes,
    facts::Facts,
    finding::{Diagnosis, Severity},
    jobs, placement, restarts,
    topic::Kind,
};

/// An update that the managers have undone is reported for this many seconds, unless another one follows.
const ROLLBACK_SECONDS: i64 = 24 * 3600;

/// While a deploy runs, its user sees what is wrong, and its failure is a finding.
const DEPLOY_PATIENCE: Duration = Duration::from_secs(15 * 60);

pub(super) fn check(facts: &Facts, findings: &mut Vec<Diagnosis>) {
    let mut tasks = BTreeMap::<_, Vec<_>>::new();
    for task in &facts.tasks {
        tasks.entry(&task.service_id).or_default().push(task);
    }
    for service in &facts.services {
        let tasks = tasks.remove(&service.id).unwrap_or_default();
        let of_tasks = match is_job(service.spec()) {
            true => jobs::check(facts, service, &tasks).map(|mut finding| {
                let pending = tasks.iter().find(|task| {
                    task.status().state() == TaskState::Pending
                        && task.desired_state() == TaskState::Complete
                });
                let cause = pending.and_then(|task| causes::of_task(facts, service, task, &tasks));
                finding.topic = finding.topic.caused_by(cause);
                finding
            }),
            // A task also waits during the delay before its restart. The failures are the better explanation.
            false => restarts::check(facts, service, &tasks)
                .or_else(|| placement::check(facts, service, &tasks)),
        };
        for mut finding in of_tasks.into_iter().chain(update(facts, service, &tasks)) {
            if facts
                .deploy_of(service)
                .is_some_and(|deploy| deploy.is_running)
            {
                finding.topic.patience = DEPLOY_PATIENCE;
            }
            findings.push(finding);
        }
    }
}

fn update(facts: &Facts, service: &Service, tasks: &[&Task]) -> Option<Diagnosis> {
    let (status, annotations) = (
        service.update_status.as_ref()?,
        service.spec().annotations(),
    );
    let name = &annotations.name;
    let failed = tasks.iter().filter(|task| restarts::has_failed(task));
    let is_undone = status.state() == UpdateState::RollbackCompleted;
    let failed = failed.filter(|task| !is_undone || task.spec() != service.spec().task());
    let failed = failed.max_by_key(|task| task.meta().version().index);
    let cause = failed.map_or(&status.message, |task| &task.status().err);
    let repair = advice::cause(name, failed.copied());
    let mixed = "Some tasks have the old settings, and some have the new ones.";
    let (problem, consequence, remedy) = match status.state() {
        UpdateState::Paused => (
            format!("the update of {name} has stopped: {cause}"),
            mixed,
            advice::rollback(facts, service),
        ),
        UpdateState::RollbackPaused => (
            format!("the rollback of {name} has stopped: {cause}"),
            mixed,
            format!("{repair}, and start again (swarmctl service update --force {name})"),
        ),
        // A rollback that a user has asked for keeps the spec that it replaces.
        UpdateState::RollbackCompleted
            if service.previous_spec.is_none()
                && facts.seconds_since(status.completed_at) < ROLLBACK_SECONDS
                && !facts
                    .deploy_of(service)
                    .is_some_and(|deploy| deploy.has_succeeded_since(service)) =>
        {
            (
                format!("the update of {name} has failed, and was rolled back: {cause}"),
                "The service runs with its earlier settings.",
                format!("{repair}, and repeat the update"),
            )
        }
        _ => return None,
    };
    let has_failed = facts
        .deploy_of(service)
        .is_some_and(|deploy| deploy.has_failed());
    let stack = annotations.labels.get(STACK).filter(|_| has_failed);
    Some(Diagnosis {
        topic: Kind::Update
            .of(name)
            .caused_by(stack.map(|stack| Kind::Deploy.of(stack))),
        severity: Severity::Warning,
        problem,
        consequence: consequence.to_owned(),
        remedy,
    })
}
