//! Jobs on a schedule. Each scheduled time must get one run, unless a rule of its job excuses that.

use std::{collections::BTreeMap, sync::Arc};

use rand::{RngExt as _, rngs::StdRng};
use skep_model::{
    labels::{CONCURRENCY, MISSED, SCHEDULE, TIME_ZONE},
    resource,
};
use skep_orchestrator::{reconciler::Write, time::Time};
use skep_proto::{
    Timestamp,
    skep::{ScheduleRecord, job_run::State},
    v1::{
        GlobalJob, Node, ReplicatedJob, Resource, Service, ServiceSpec, TaskState,
        service_spec::Mode,
    },
};
use skep_store::{AnyObject, By, Change, Snapshot, Task};

use super::{
    calendar::{Calendar, SCHEDULES, Times},
    facts::{is_down, is_on_node, is_wanted, state},
    text::line,
};
use crate::{Mutation, Summary, Violation, broken};

/// The seconds after which a time counts as missed.
const LATENESS: i64 = 60;

const DOUBLED: &str = "a scheduled time has one run at most";
const DROPPED: &str = "a scheduled time has a run unless a rule excuses it";
const TIMES: &str = "a job runs at the times of its schedule";

/// Returns a change that makes a new service a job with a random schedule.
pub(super) fn draw(
    calendar: Calendar,
    mutation: Option<Mutation>,
    rng: &mut StdRng,
) -> impl Fn(&mut ServiceSpec) + Copy + use<> {
    let (text, times) = SCHEDULES[rng.random_range(0..SCHEDULES.len())];
    let zone = match mutation {
        Some(Mutation::IgnoreSummerTime) => calendar.constant_zone,
        _ => calendar.zone,
    };
    let labels = [
        (SCHEDULE.name, text),
        (
            CONCURRENCY.name,
            ["forbid", "queue", "replace"][rng.random_range(0..3)],
        ),
        (MISSED.name, ["one", "skip"][rng.random_range(0..2)]),
        (TIME_ZONE.name, zone),
    ];
    let count = labels.len() - usize::from(matches!(times, Times::Every(_)));
    let mode = match rng.random_range(0..4) {
        0 => Mode::GlobalJob(GlobalJob {}),
        total_completions => Mode::ReplicatedJob(ReplicatedJob {
            max_concurrent: 2,
            total_completions,
        }),
    };
    move |spec| {
        spec.mode = Some(mode);
        let labels = labels[..count]
            .iter()
            .map(|it| (it.0.to_owned(), it.1.to_owned()));
        spec.annotations_mut().labels.extend(labels);
    }
}

/// Returns the ID of the job and the record, if the object is one.
fn record(object: &AnyObject) -> Option<(&str, ScheduleRecord)> {
    let stored = object.get::<Resource>()?;
    let (_, id) = stored.annotations().name.split_once('/')?;
    Some((id, resource::read(stored).ok()?))
}

fn stored_record(snapshot: &Snapshot, service_id: &str) -> Option<ScheduleRecord> {
    let name = resource::name::<ScheduleRecord>(service_id);
    resource::read(snapshot.find::<Resource>(By::name(&name)).next()?).ok()
}

fn seconds(time: Option<Timestamp>) -> i64 {
    time.map_or(0, |it| it.seconds)
}

fn iteration(service: &Service) -> u64 {
    service.job_status.map_or(0, |it| it.job_iteration().index)
}

/// A scheduled job in a snapshot.
struct Job<'a> {
    snapshot: &'a Snapshot,
    service: &'a Service,
    calendar: Calendar,
}

impl Job<'_> {
    fn label(&self, name: &str) -> &str {
        &self.service.spec().annotations().labels[name]
    }

    fn created(&self) -> i64 {
        let created = self.service.meta().created_at.unwrap_or_default();
        seconds(Some(self.calendar.time(created.into()).into()))
    }

    fn after(&self, time: i64) -> i64 {
        let known = SCHEDULES
            .iter()
            .find(|it| it.0 == self.label(SCHEDULE.name));
        known.map_or(0, |it| self.calendar.after(it.1, time, self.created()))
    }

    fn tasks(&self) -> impl Iterator<Item = &Arc<Task>> {
        self.snapshot.find::<Task>(By::service(&self.service.id))
    }

    /// Whether a task is to run, or may be running.
    fn has_active_task(&self) -> bool {
        let is_up = |task: &Task| {
            self.snapshot
                .get::<Node>(&task.node_id)
                .is_some_and(|it| !is_down(it))
        };
        self.tasks().any(|task| {
            let is_current =
                task.job_iteration.unwrap_or_default().index == iteration(self.service);
            is_current
                && (is_wanted(task) && state(task) != TaskState::Complete
                    || is_on_node(task) && is_up(task))
        })
    }

    /// Whether all tasks of the last run have succeeded, and no other one is left.
    fn is_complete(&self) -> bool {
        let Some(Mode::ReplicatedJob(job)) = self.service.spec().mode else {
            return false;
        };
        // A simulated task can also end while it is prepared. If it was never told to start, its slot runs again.
        let counts = |task: &&Arc<Task>| {
            matches!(
                task.desired_state(),
                TaskState::Complete | TaskState::Shutdown
            )
        };
        let has_succeeded = |slot| {
            self.tasks().filter(counts).any(|it| {
                (
                    it.slot,
                    it.job_iteration.unwrap_or_default().index,
                    state(it),
                ) == (slot, iteration(self.service), TaskState::Complete)
            })
        };
        // A task that has failed may get a successor, until the leader has given it up.
        let has_ended = |task: &Arc<Task>| match task.desired_state() {
            TaskState::Complete => state(task) == TaskState::Complete,
            desired => desired > TaskState::Complete && !is_on_node(task),
        };
        (0..job.total_completions).all(has_succeeded) && self.tasks().all(has_ended)
    }

    /// Checks a decision at the time `now` of the calendar.
    fn check(&self, old: &ScheduleRecord, new: &ScheduleRecord, now: i64) -> Result<(), Violation> {
        let what = || {
            let tasks = Vec::from_iter(
                self.tasks()
                    .map(|task| (task.job_iteration.unwrap_or_default().index, line(task))),
            );
            format!(
                "{} at {now}: {old:?} becomes {new:?}, with {tasks:?}",
                self.service.id
            )
        };
        let first = seconds(old.next);
        let due = std::iter::successors(Some(first), |it| Some(self.after(*it)));
        let due = Vec::from_iter(due.take_while(|it| *it <= now));
        let next = due.last().map_or(first, |last| self.after(*last));
        let is_first_right = old.decided_at.is_some() || first == self.after(self.created());
        if seconds(new.next) != next || !is_first_right {
            return broken(TIMES, format!("{}, not with {next}", what()));
        }
        let last_run = old.runs.last().map_or(0, |run| run.iteration);
        let started = new.runs.last().filter(|run| run.iteration > last_run);
        let served = Vec::from_iter(
            started
                .and_then(|run| run.scheduled_at)
                .into_iter()
                .chain(new.queued),
        );
        if old.queued.is_some_and(|it| !served.contains(&it)) {
            return broken(DROPPED, what());
        }
        let skips_missed = self.label(MISSED.name) == "skip";
        let owed = Vec::from_iter(
            due.iter()
                .filter(|it| !skips_missed || **it >= now - LATENESS),
        );
        if served
            .iter()
            .any(|it| Some(*it) != old.queued && !owed.contains(&&it.seconds))
        {
            return broken(TIMES, what());
        }
        let concurrency = self.label(CONCURRENCY.name);
        // A run that has ended with the loss of a node does not begin again if the node returns to stop its task.
        let open = |record: &ScheduleRecord| {
            let last = record.runs.last();
            last.filter(|run| run.state() == State::Running)
                .map(|run| run.iteration)
        };
        let ends = open(old).is_some() && open(old) != open(new);
        if ends && concurrency != "replace" && self.has_active_task() {
            return broken("the runs of a job do not overlap", what());
        }
        let is_running = new
            .runs
            .last()
            .is_some_and(|run| run.state() == State::Running)
            && !self.is_complete();
        let is_made_up = !skips_missed && first < now - LATENESS;
        let is_excused = concurrency == "forbid" && is_running && !is_made_up;
        let is_held_back = new.queued.is_some() && (!is_running || concurrency == "replace");
        match is_held_back || !owed.is_empty() && served.is_empty() && !is_excused {
            true => broken(DROPPED, what()),
            false => Ok(()),
        }
    }
}

/// Compares the writes of a reconciler with the snapshot on which it has decided.
pub(super) fn check(
    writes: &[&Write],
    snapshot: &Snapshot,
    calendar: Calendar,
    clock: Time,
) -> Result<(), Violation> {
    let now = seconds(Some(calendar.time(clock).into()));
    for write in writes {
        if let Write::Update(object) = write
            && let Some((id, new)) = record(object)
            && let Some((service, old)) =
                snapshot.get::<Service>(id).zip(stored_record(snapshot, id))
        {
            let job = Job {
                snapshot,
                service,
                calendar,
            };
            job.check(&old, &new, now)?;
        }
    }
    Ok(())
}

/// Checks that at the end no time is left undecided, and that an open run has tasks.
pub(super) fn check_end(
    snapshot: &Snapshot,
    calendar: Calendar,
    clock: Time,
) -> Result<(), String> {
    let now = seconds(Some(calendar.time(clock).into()));
    for service in snapshot.all::<Service>() {
        let job = Job {
            snapshot,
            service,
            calendar,
        };
        let record = stored_record(snapshot, &service.id).unwrap_or_default();
        let is_open = record
            .runs
            .last()
            .is_some_and(|run| run.state() == State::Running);
        if seconds(record.next) <= now
            || is_open != job.has_active_task()
            || record.queued.is_some() && !is_open
        {
            return Err(format!("{} at {now}: {record:?}", service.id));
        }
    }
    match snapshot.all::<Resource>().count() == snapshot.count::<Service>() {
        true => Ok(()),
        false => Err("a removed job has a record".to_owned()),
    }
}

/// Makes a leader forget the runs that it starts, although it moves the next times.
pub(super) fn drop_runs(writes: &mut Vec<Write>, snapshot: &Snapshot) {
    let mut jobs = Vec::new();
    for write in writes.iter_mut() {
        if let Write::Update(object) = write
            && let Some((id, mut new)) = record(object)
            && let Some(old) = stored_record(snapshot, id)
        {
            jobs.push(id.to_owned());
            new.runs = old.runs;
            if let AnyObject::Resource(stored) = object {
                Arc::make_mut(stored).payload = Some(resource::payload(&new));
            }
        }
    }
    writes.retain(
        |it| !matches!(it, Write::Update(AnyObject::Service(job)) if jobs.contains(&job.id)),
    );
}

/// The committed runs of all leaders.
#[derive(Default)]
pub(super) struct Runs {
    /// The iteration of the last run and the last scheduled time with a run, by the ID of the job.
    last: BTreeMap<String, (u64, i64)>,
    /// The iteration of each job.
    iterations: BTreeMap<String, u64>,
}

impl Runs {
    /// Checks the changes of whole transactions.
    pub(super) fn observe(
        &mut self,
        changes: &[Change],
        calendar: Calendar,
        counts: &mut Summary,
    ) -> Result<(), Violation> {
        for change in changes {
            if let Some(service) = change.current::<Service>() {
                self.iterations
                    .insert(service.id.clone(), iteration(service));
            }
            if let Some(task) = change
                .current::<Task>()
                .filter(|it| it.job_iteration.is_some_and(|it| it.index == 0))
            {
                return broken("a deploy starts no run", line(task));
            }
            let Some((id, new)) = record(change.object()) else {
                continue;
            };
            let old = change.old().and_then(record).map(|it| it.1);
            counts.runs[2] += u64::from(old.is_some_and(|old| old.skipped != new.skipped));
            let last = self.last.entry(id.to_owned()).or_default();
            let known = last.0;
            for run in new.runs.iter().filter(|run| run.iteration > known) {
                let time = run.scheduled_at.map(|it| it.seconds);
                if run.iteration != last.0 + 1 || time.is_some_and(|it| it <= last.1) {
                    return broken(DOUBLED, format!("{id}: {run:?} after {last:?}"));
                }
                *last = (run.iteration, time.unwrap_or(last.1));
                counts.runs[0] += u64::from(time.is_some());
                let repeated = calendar.change..calendar.change + 3600;
                counts.runs[1] += u64::from(time.is_some_and(|it| repeated.contains(&it)));
            }
        }
        for (id, iteration) in &self.iterations {
            let recorded = self.last.get(id).map_or(0, |it| it.0);
            if *iteration != recorded {
                return broken(
                    DOUBLED,
                    format!("{id} is in iteration {iteration} after {recorded} runs"),
                );
            }
        }
        Ok(())
    }
}
