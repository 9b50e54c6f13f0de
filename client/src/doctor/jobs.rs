//! Checks for jobs that fail, hang or do not start.

use skep_model::{
    backup,
    labels::{SCHEDULE, STOPPED},
};
use skep_proto::{
    skep::{ScheduleRecord, job_run::State, skipped_run::Reason, stack_revision::Outcome},
    v1::{Service, Task, TaskState, service_spec::Mode},
};

use super::{
    facts::Facts,
    finding::{Diagnosis, Severity},
    placement::MAX_START_SECONDS,
    restarts::{self, has_failed},
    topic::Kind,
};

/// A run hangs if it has kept another one from starting, and has lasted this many seconds.
const MAX_RUN_SECONDS: i64 = 600;

/// A failed task counts after this many seconds if no further attempt has succeeded.
const RETRY_SECONDS: i64 = 30;

/// The seconds in which a failed task gets its successor, if it gets one.
const SUCCESSOR_SECONDS: i64 = 5;

/// Only the command that has created the job of a restore removes it.
const MAX_RESTORE_SECONDS: i64 = 3600;

pub(super) fn check(facts: &Facts, job: &Service, tasks: &[&Task]) -> Option<Diagnosis> {
    let annotations = job.spec().annotations();
    let name = &annotations.name;
    let found = |problem: String, consequence: &str, remedy: String| Diagnosis {
        topic: Kind::Job.of(name),
        severity: Severity::Warning,
        problem,
        consequence: consequence.to_owned(),
        remedy,
    };
    if let Some(Mode::ReplicatedJob(mode)) = job.spec().mode
        && let (0, total @ 1..) = (mode.max_concurrent, mode.total_completions)
    {
        let problem = format!("the job {name} may run 0 tasks at a time");
        let remedy = format!("swarmctl service update --max-concurrent {total} {name}");
        return Some(found(problem, "The job never starts.", remedy));
    }
    let age = facts.seconds_since(job.meta().created_at);
    if backup::is_restore_job(job.spec()) && age > MAX_RESTORE_SECONDS {
        let problem = format!("the job {name} of a restore has existed for over an hour");
        let remedy =
            format!("unless that restore is still running, run swarmctl service rm {name}");
        return Some(found(
            problem,
            "A killed restore leaves it running.",
            remedy,
        ));
    }
    if STOPPED.get(&annotations.labels).is_some() {
        return None;
    }
    if let Some(why) = SCHEDULE.problem(&annotations.labels) {
        let problem = format!("the schedule of the job {name} cannot be read: {why}");
        let remedy = format!(
            "correct the label {SCHEDULE} and deploy again, or run swarmctl service update --schedule SCHEDULE {name}"
        );
        return Some(found(problem, "The job gets no further runs.", remedy));
    }
    let iteration = job.job_status.and_then(|status| status.job_iteration);
    let mut tasks = tasks.to_vec();
    tasks.retain(|task| task.job_iteration.unwrap_or_default() == iteration.unwrap_or_default());
    let (problem, again) = match facts.schedules.get(&job.id) {
        Some(schedule) => (
            of_tasks(facts, job, &tasks).or_else(|| of_runs(facts, name, schedule))?,
            format!("swarmctl service run --replace {name}"),
        ),
        None => (
            of_tasks(facts, job, &tasks).or_else(|| given_up(facts, job, &tasks))?,
            format!("swarmctl service update --force {name}"),
        ),
    };
    let remedy = format!(
        "find the cause (swarmctl service logs --since 48h {name}), remove it, and run the job again ({again})"
    );
    Some(found(problem, "Its work is not done.", remedy))
}

/// Describes tasks of the present run that keep failing or do not start.
fn of_tasks(facts: &Facts, job: &Service, tasks: &[&Task]) -> Option<String> {
    let (name, slots) = (&job.spec().annotations().name, restarts::slots(job, tasks));
    if let Some(task) = slots
        .iter()
        .find_map(|slot| restarts::repeated(facts, slot))
    {
        let cause = &task.status().err;
        return Some(format!("tasks of the job {name} keep failing: {cause}"));
    }
    let retried = slots.iter().find_map(|slot| {
        let (newest, earlier) = slot.split_last()?;
        let first = earlier.iter().find(|task| has_failed(task))?;
        let is_open = newest.desired_state() <= TaskState::Complete
            && newest.status().state() < TaskState::Complete;
        (is_open && facts.seconds_since(first.meta().updated_at) > RETRY_SECONDS).then_some(first)
    });
    if let Some(task) = retried {
        return Some(format!(
            "the job {name} has failed, and no further attempt has succeeded yet: {}",
            task.status().err
        ));
    }
    let waiting = tasks.iter().find(|task| {
        task.desired_state() == TaskState::Complete
            && task.status().state() < TaskState::Running
            && !task.status().err.is_empty()
            && facts.seconds_since(task.meta().created_at) > MAX_START_SECONDS
    });
    waiting.map(|task| format!("the job {name} does not start: {}", task.status().err))
}

/// Describes a job without a schedule that gets no further attempt. A deploy that has waited for it reports it itself.
fn given_up(facts: &Facts, job: &Service, tasks: &[&Task]) -> Option<String> {
    if facts
        .deploy_of(job)
        .is_some_and(|deploy| deploy.revision.outcome() != Outcome::Detached)
    {
        return None;
    }
    let slots = restarts::slots(job, tasks);
    let task = slots.iter().filter_map(|slot| slot.last()).find(|task| {
        has_failed(task) && facts.seconds_since(task.meta().updated_at) > SUCCESSOR_SECONDS
    })?;
    let (name, cause) = (&job.spec().annotations().name, &task.status().err);
    Some(format!("the job {name} has given up: {cause}"))
}

fn of_runs(facts: &Facts, name: &str, schedule: &ScheduleRecord) -> Option<String> {
    let ended = schedule.runs.iter().rev();
    let ended = Vec::from_iter(ended.filter(|run| run.state() != State::Running));
    let last = schedule.runs.last();
    let age = facts.seconds_since(last.and_then(|run| run.started_at));
    let skipped = schedule.skipped;
    let skipped = skipped.filter(|skipped| facts.seconds_since(skipped.scheduled_at) < age);
    let is_open = last.is_some_and(|run| run.state() == State::Running);
    Some(
        match (&ended[..], skipped.map(|skipped| skipped.reason())) {
            ([run, ..], _) if run.state() == State::Failed => {
                format!("the last run of the job {name} has failed: {}", run.error)
            }
            ([a, b, ..], _) if [a.state(), b.state()] == [State::Replaced; 2] => {
                format!("each run of the job {name} is stopped by the next one")
            }
            (_, Some(Reason::Overlap)) if is_open && age > MAX_RUN_SECONDS => format!(
                "a run of the job {name} has lasted {} minutes, so the next one was skipped",
                age / 60
            ),
            (_, Some(Reason::Missed)) => {
                format!("the job {name} has missed a scheduled run while the cluster had no leader")
            }
            _ => return None,
        },
    )
}

#[cfg(test)]
mod tests {
    use skep_proto::{
        Timestamp,
        skep::{JobRun, SkippedRun},
        v1::{ContainerSpec, Mount, task_spec::Runtime},
    };

    use super::*;

    const NOW: i64 = 100_000;

    fn ago(seconds: i64) -> Option<Timestamp> {
        Some(Timestamp {
            seconds: NOW - seconds,
            nanos: 0,
        })
    }

    #[test]
    fn a_job_without_a_schedule_is_reported_when_its_last_task_has_failed() {
        use TaskState::{Complete, Failed, Ready, Running};
        let facts = Facts::new(jiff::Timestamp::from_second(NOW).unwrap());
        for (states, age, expected) in [
            (&[Complete][..], 9, ""),
            (&[Failed, Complete], 9, ""),
            (&[Failed], 1, ""),
            (&[Failed, Ready], 9, ""),
            (&[Failed, Ready], 40, "succeeded yet: exit 3"),
            (&[Failed, Running], 40, "succeeded yet: exit 3"),
            (&[Failed, Complete], 40, ""),
            (&[Failed], 9, "has given up: exit 3"),
            (&[Failed; 3], 1, "keep failing: exit 3"),
        ] {
            let tasks = Vec::from_iter(states.iter().map(|state| {
                let mut task = Task::default();
                task.status_mut().set_state(*state);
                (task.status_mut().err, task.meta_mut().updated_at) = ("exit 3".into(), ago(age));
                task
            }));
            let found = check(&facts, &Service::default(), &Vec::from_iter(&tasks));
            let found = found.map(|finding| finding.problem).unwrap_or_default();
            assert!(
                found.ends_with(expected) && found.is_empty() == expected.is_empty(),
                "{states:?}: {found}"
            );
        }
    }

    #[test]
    fn the_job_of_a_killed_restore_is_reported() {
        let facts = Facts::new(jiff::Timestamp::from_second(NOW).unwrap());
        let is_reported = |source: String, age| {
            let (mut job, mut container) = (Service::default(), ContainerSpec::default());
            container.mounts.push(Mount {
                source,
                ..Mount::default()
            });
            job.spec_mut().task_mut().runtime = Some(Runtime::Container(container));
            job.meta_mut().created_at = ago(age);
            check(&facts, &job, &[]).is_some()
        };
        assert!(is_reported(backup::temporary_volume("rows"), 4000));
        assert!(!is_reported(backup::temporary_volume("rows"), 600));
        assert!(!is_reported("rows".to_owned(), 4000));
    }

    #[test]
    fn a_stored_schedule_that_cannot_be_read_is_reported() {
        let facts = Facts::new(jiff::Timestamp::from_second(NOW).unwrap());
        let problem = |schedule: &str| {
            let mut job = Service::default();
            let labels = &mut job.spec_mut().annotations_mut().labels;
            labels.insert(SCHEDULE.name.into(), schedule.into());
            check(&facts, &job, &[]).map(|finding| finding.problem)
        };
        assert_eq!(problem("0 3 * * mon"), None);
        // Version 0.2.0 took this for the first day of each month.
        let problem = problem("0 3 mon * *").unwrap();
        assert!(
            problem.contains("'0 3 mon * *' is not a schedule"),
            "{problem}"
        );
    }

    #[test]
    fn a_schedule_is_reported_until_a_run_succeeds() {
        use State::{Failed, Replaced, Running, Succeeded};
        let facts = Facts::new(jiff::Timestamp::from_second(NOW).unwrap());
        for (states, age, skipped, expected) in [
            (&[][..], 0, None, ""),
            (&[Failed, Succeeded], 9, None, ""),
            (&[Succeeded, Failed], 9, None, "has failed: exit 3"),
            (&[Failed, Running], 9, None, "has failed: exit 3"),
            (&[Succeeded, Replaced, Running], 9, None, ""),
            (&[Replaced, Replaced, Running], 9, None, "by the next one"),
            (&[Running], 9, Some((Reason::Overlap, 5)), ""),
            (&[Running], 7200, None, ""),
            (&[Running], 7200, Some((Reason::Overlap, 5)), "120 minutes"),
            (&[Succeeded], 7200, Some((Reason::Overlap, 5)), ""),
            (&[Succeeded], 9, Some((Reason::Missed, 5)), "has missed"),
            (&[Succeeded], 9, Some((Reason::Missed, 50)), ""),
        ] {
            let run = |state: &State| JobRun {
                state: (*state).into(),
                started_at: ago(age),
                error: "exit 3".into(),
                ..Default::default()
            };
            let schedule = ScheduleRecord {
                runs: states.iter().map(run).collect(),
                skipped: skipped.map(|(reason, age)| SkippedRun {
                    scheduled_at: ago(age),
                    reason: reason.into(),
                }),
                ..Default::default()
            };
            let found = of_runs(&facts, "backup", &schedule).unwrap_or_default();
            assert!(
                found.contains(expected) && found.is_empty() == expected.is_empty(),
                "{states:?} {skipped:?}: {found}"
            );
        }
    }
}
