//! Checks the services: their tasks, stopped updates and jobs that cannot start.

use std::collections::BTreeMap;

use skep_model::service::is_job;
use skep_proto::v1::{Service, service_spec::Mode, update_status::UpdateState};

use super::{
    facts::Facts,
    finding::{Finding, Severity},
    placement, restarts,
};

pub(super) fn check(facts: &Facts, findings: &mut Vec<Finding>) {
    let mut tasks = BTreeMap::<_, Vec<_>>::new();
    for task in &facts.tasks {
        tasks.entry(&task.service_id).or_default().push(task);
    }
    for service in &facts.services {
        if !is_job(service.spec()) {
            let tasks = tasks.remove(&service.id).unwrap_or_default();
            // A task also waits during the delay before its restart. The failures are the better explanation.
            let failures = restarts::check(facts, service, &tasks);
            findings.extend(failures.or_else(|| placement::check(facts, service, &tasks)));
        }
        findings.extend(stopped_update(service));
        findings.extend(idle_job(service));
    }
}

fn idle_job(service: &Service) -> Option<Finding> {
    let Some(Mode::ReplicatedJob(job)) = service.spec().mode else {
        return None;
    };
    let (name, total) = (&service.spec().annotations().name, job.total_completions);
    (job.max_concurrent == 0 && total > 0).then(|| Finding {
        severity: Severity::Warning,
        check: "services",
        problem: format!("the job {name} may run 0 tasks at a time"),
        consequence: "It never starts.".to_owned(),
        remedy: format!("swarmctl service update --max-concurrent {total} {name}"),
    })
}

fn stopped_update(service: &Service) -> Option<Finding> {
    let status = service.update_status.as_ref()?;
    let what = match status.state() {
        UpdateState::Paused => "update",
        UpdateState::RollbackPaused => "rollback",
        _ => return None,
    };
    let name = &service.spec().annotations().name;
    Some(Finding {
        severity: Severity::Warning,
        check: "services",
        problem: format!("the {what} of {name} has stopped: {}", status.message),
        consequence: "Some tasks have the old settings, and some have the new ones.".to_owned(),
        remedy: match what {
            "update" => format!("swarmctl service rollback {name}"),
            _ => format!(
                "find the cause (swarmctl service ps {name}), remove it, and start again (swarmctl service update --force {name})"
            ),
        },
    })
}
