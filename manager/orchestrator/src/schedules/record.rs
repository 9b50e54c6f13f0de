//! The stored record of a schedule, and the runs in it.

use std::sync::Arc;

use skep_model::{
    labels::STACK,
    resource::{self, Kind as _},
};
use skep_proto::{
    Timestamp, id,
    skep::{JobRun, ScheduleRecord, job_run::State},
    v1::{Resource, Service},
};
use skep_store::{By, Object as _, Snapshot, Task};

use crate::{facts::is_live, reconciler::Write, time::Time};

/// The number of runs that a record keeps.
const HISTORY: usize = 10;

/// The record of a job as the store has it.
pub(super) struct Stored {
    resource: Option<Arc<Resource>>,
    /// Empty if there is none, or if it cannot be read. The schedule then begins anew, which repeats no run.
    pub record: ScheduleRecord,
    /// The reason why the record must not be written, if a newer version has written it.
    pub refusal: Option<resource::Error>,
}

impl Stored {
    pub fn new(resource: Option<&Arc<Resource>>) -> Self {
        let known = resource.map(|stored| resource::read_known(stored));
        let (record, refusal) = known.unwrap_or_default();
        Self {
            resource: resource.cloned(),
            record,
            refusal,
        }
    }

    /// Returns the write that stores `record`, unless nothing changes or may change. The teams of the job's stack can
    /// see it.
    pub fn change(&self, service: &Service, record: &ScheduleRecord) -> Option<Write> {
        let stack = service.spec().annotations().labels.get(STACK);
        let mut resource = match self.resource.as_deref() {
            _ if self.refusal.is_some() => return None,
            Some(it) if *record == self.record && it.annotations().labels.get(STACK) == stack => {
                return None;
            }
            Some(it) => it.clone(),
            None => Resource {
                id: id::random(),
                kind: ScheduleRecord::NAME.to_owned(),
                ..Resource::default()
            },
        };
        resource.payload = Some(resource::payload(record));
        let annotations = resource.annotations_mut();
        annotations.name = name(&service.id);
        let label = stack.map(|it| (STACK.to_owned(), it.clone()));
        annotations.labels.remove(STACK);
        annotations.labels.extend(label);
        Some(match self.resource {
            Some(_) => Write::Update(resource.into()),
            None => Write::Create(resource.into()),
        })
    }

    /// Returns the removal of the record of a job without a schedule. `service` is `None` after its removal.
    pub fn removal(self, service: Option<&Service>) -> Option<Write> {
        // A newer version may find a schedule in labels that this one cannot parse.
        let is_kept = self.refusal.is_some() && service.is_some();
        let resource = self.resource.filter(|_| !is_kept)?;
        Some(Write::Remove(resource.wrap()))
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
    let mut stored = Stored::new(snapshot.find(By::name(&name(&service.id))).next());
    open_run(&mut stored.record).is_some_and(|run| run.iteration == iteration(service))
}

/// Returns why a scheduled job cannot run, if a newer version has written its record.
pub(crate) fn refusal(snapshot: &Snapshot, service: &Service) -> Option<resource::Error> {
    Stored::new(snapshot.find(By::name(&name(&service.id))).next()).refusal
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
