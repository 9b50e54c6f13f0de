//! The stored record of a schedule, and the runs in it.

use std::sync::Arc;

use skep_model::{
    labels::STACK,
    resource::{self, Kind as _, Record},
};
use skep_proto::{
    Timestamp,
    skep::{JobRun, ScheduleRecord, job_run::State},
    v1::{Resource, Service},
};
use skep_store::{By, Object as _, Snapshot, Task};

use crate::{facts::is_live, reconciler::Write, time::Time};

/// The number of runs that a record keeps.
const HISTORY: usize = 10;

/// The record of a job as the store has it, if there is one.
pub(super) struct Stored(Option<Record<ScheduleRecord>>);

impl Stored {
    pub fn new(resource: Option<&Arc<Resource>>) -> Self {
        Self(resource.map(Record::of))
    }

    pub fn find(snapshot: &Snapshot, service_id: &str) -> Self {
        Self::new(snapshot.find(By::name(&name(service_id))).next())
    }

    /// Is empty if there is none, or if it cannot be read. The schedule then begins anew, which repeats no run.
    pub fn value(&self) -> ScheduleRecord {
        self.0.as_deref().cloned().unwrap_or_default()
    }

    pub fn check_writable(&self) -> Result<(), resource::Error> {
        self.0.as_ref().map_or(Ok(()), Record::check_writable)
    }

    /// Returns the write that stores `record`, unless nothing changes or may change. The teams of the job's stack can
    /// see it.
    pub fn change(&self, service: &Service, record: &ScheduleRecord) -> Option<Write> {
        let stack = service
            .spec()
            .annotations()
            .labels
            .get(STACK)
            .map(String::as_str);
        let Some(old) = &self.0 else {
            return Some(Write::Create(
                resource::new(name(&service.id), record, stack).into(),
            ));
        };
        let mut resource = old
            .with(record)
            .ok()
            .filter(|_| **old != *record || old.stack() != stack)?;
        let labels = &mut resource.annotations_mut().labels;
        labels.remove(STACK);
        labels.extend(stack.map(|stack| (STACK.to_owned(), stack.to_owned())));
        Some(Write::Update(resource.into()))
    }

    /// Returns the removal of the record of a job without a schedule. `service` is `None` after its removal.
    pub fn removal(self, service: Option<&Service>) -> Option<Write> {
        // A newer version may find a schedule in labels that this one cannot parse.
        let is_kept = self.check_writable().is_err() && service.is_some();
        let record = self.0.filter(|_| !is_kept)?;
        Some(Write::Remove(record.resource().clone().wrap()))
    }
}

/// Returns the name of the resource with the record of a job.
pub(super) fn name(service_id: &str) -> String {
    resource::name::<ScheduleRecord>(service_id)
}

/// Returns the ID of the job, if the resource is the record of a schedule.
pub(crate) fn service_of(resource: &Arc<Resource>) -> Option<&str> {
    let name = &resource.annotations().name;
    let id = name.strip_prefix(ScheduleRecord::NAME)?.strip_prefix('/');
    id.filter(|_| resource.kind == ScheduleRecord::NAME)
}

fn iteration(service: &Service) -> u64 {
    let status = service.job_status.as_ref();
    status.map_or(0, |it| it.job_iteration().index)
}

/// Returns the run that has not ended.
pub(super) fn open_run(record: &mut ScheduleRecord) -> Option<&mut JobRun> {
    let last = record.runs.last_mut();
    last.filter(|run| run.state() == State::Running)
}

/// Whether the current iteration of a job is a run that has not ended.
pub(crate) fn is_open(snapshot: &Snapshot, service: &Service) -> bool {
    let mut record = Stored::find(snapshot, &service.id).value();
    open_run(&mut record).is_some_and(|run| run.iteration == iteration(service))
}

/// Returns why a scheduled job cannot run, if a newer version has written its record.
pub(crate) fn refusal(snapshot: &Snapshot, service: &Service) -> Option<resource::Error> {
    Stored::find(snapshot, &service.id).check_writable().err()
}

/// Raises the iteration of the job, and records that as a run.
pub(super) fn start(
    record: &mut ScheduleRecord,
    service: &mut Service,
    scheduled_at: Option<Timestamp>,
    now: Time,
) {
    let iteration = iteration(service).saturating_add(1);
    let status = service.job_status.get_or_insert_default();
    status.job_iteration_mut().index = iteration;
    status.last_execution = Some(now.into());
    close(record, now);
    push(record, iteration, scheduled_at, Some(now.into()));
}

/// Makes the record agree with an iteration that was not started here. The job may have had no schedule then, or its
/// leader may have ignored the schedule. Such an iteration is a run only while it has live tasks.
pub(super) fn adopt<'a>(
    record: &mut ScheduleRecord,
    service: &Service,
    mut tasks: impl Iterator<Item = &'a Arc<Task>>,
    now: Time,
) {
    let current = iteration(service);
    let is_current = |task: &Task| task.job_iteration.unwrap_or_default().index == current;
    let has_live_tasks = tasks.any(|task| is_live(task) && is_current(task));
    match record.runs.last_mut().filter(|it| it.iteration == current) {
        // A task that was planned before the end of the run can be committed after it.
        Some(run) if has_live_tasks => {
            run.set_state(State::Running);
            run.ended_at = None;
        }
        Some(_) => {}
        None => {
            close(record, now);
            if has_live_tasks {
                let started_at = service.job_status.and_then(|it| it.last_execution);
                push(record, current, None, started_at);
            }
        }
    }
}

fn close(record: &mut ScheduleRecord, now: Time) {
    if let Some(run) = open_run(record) {
        run.set_state(State::Replaced);
        run.ended_at = Some(now.into());
    }
}

fn push(
    record: &mut ScheduleRecord,
    iteration: u64,
    scheduled_at: Option<Timestamp>,
    started_at: Option<Timestamp>,
) {
    record.runs.push(JobRun {
        iteration,
        scheduled_at,
        started_at,
        ..JobRun::default()
    });
    let surplus = record.runs.len().saturating_sub(HISTORY);
    record.runs.drain(..surplus);
}
