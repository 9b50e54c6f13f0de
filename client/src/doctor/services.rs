//! Checks the services: missing tasks and stopped updates.

use skep_proto::v1::{Service, TaskState, service_spec::Mode, update_status::UpdateState};

use super::{
    facts::Facts,
    finding::{Finding, Severity},
};

/// A task is reported if it is still not running this many seconds after its creation.
const MAX_START_SECONDS: i64 = 60;

pub(super) fn check(facts: &Facts, findings: &mut Vec<Finding>) {
    for service in &facts.services {
        findings.extend(missing_tasks(facts, service));
        findings.extend(stopped_update(service));
        findings.extend(idle_job(service));
    }
}

fn missing_tasks(facts: &Facts, service: &Service) -> Option<Finding> {
    let mode = &service.spec().mode;
    let is_lasting = matches!(mode, Some(Mode::Replicated(_) | Mode::Global(_)));
    let status = facts.statuses.get(&service.id).filter(|_| is_lasting)?;
    let (running, desired) = (status.running_tasks, status.desired_tasks);
    // A service that was changed just now needs time.
    let waiting = facts.tasks.iter().filter(|task| {
        let created = task.meta().created_at.as_ref().map_or(0, |at| at.seconds);
        task.service_id == service.id
            && task.desired_state <= TaskState::Running as i32
            && task.status().state() < TaskState::Running
            && facts.now.as_second() - created > MAX_START_SECONDS
    });
    let waiting: Vec<_> = waiting.collect();
    // With start-first, all old tasks can run while an update waits for a new one.
    let has_reason = waiting.iter().any(|task| !task.status().err.is_empty());
    if waiting.is_empty() || (running >= desired && !has_reason) {
        return None;
    }
    let reason = waiting.iter().map(|task| &task.status().err);
    let reason = reason.filter(|error| !error.is_empty()).max();
    let name = &service.spec().annotations().name;
    Some(Finding {
        severity: match running {
            0 => Severity::Critical,
            _ => Severity::Warning,
        },
        check: "services",
        problem: match reason {
            Some(reason) if running >= desired => format!("a new task of {name} waits: {reason}"),
            Some(reason) => format!("{running} of {desired} tasks of {name} run: {reason}"),
            None => format!("{running} of {desired} tasks of {name} run"),
        },
        consequence: "The other tasks wait, or fail when they start.".to_owned(),
        remedy: format!("swarmctl service ps {name}"),
    })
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
                "swarmctl service ps {name}, then correct it with: swarmctl service update {name}"
            ),
        },
    })
}
