//! The changes of records that belong to the request of a user.

use std::sync::Arc;

use skep_model::{
    resource::{self, Kind as _},
    schedule::Schedule,
};
use skep_proto::{
    skep::ScheduleRecord,
    v1::{Extension, Service, update_status::UpdateState},
};
use skep_store::{By, Error, Snapshot, Task, Tx};

use super::{
    record::{self, Stored, open_run},
    timing,
};
use crate::{extensions, reconciler::Plan, time::Time};

fn stored(tx: &Tx, service: &Service) -> Stored {
    Stored::new(tx.find(By::name(&record::name(&service.id))).next())
}

/// Stores a service with `write`, together with the record of its schedule, if it has one. So the schedule counts from
/// `now`, even if the leader fails next. With `is_requested`, a run of a scheduled job starts and replaces the open one.
/// The caller must run [`check_writable`] first.
///
/// # Errors
/// Those of the store. The transaction must then be given up.
pub fn store(
    tx: &mut Tx,
    mut service: Service,
    is_requested: bool,
    now: Time,
    write: fn(&mut Tx, Service) -> Result<Arc<Service>, Error>,
) -> Result<Arc<Service>, Error> {
    let stored = stored(tx, &service);
    let change = match Schedule::of(service.spec()) {
        None => stored.removal(Some(&service)),
        Some(schedule) => {
            let mut record = stored.value();
            let tasks = tx.find::<Task>(By::service(&service.id));
            record::adopt(&mut record, &service, tasks, now);
            timing::follow(&mut record, &schedule, now);
            if is_requested {
                record::start(&mut record, &mut service, None, now);
            }
            // No task is replaced, so a rollback is complete at once.
            let status = service.update_status.as_mut();
            if let Some(status) = status.filter(|it| it.state() == UpdateState::RollbackStarted) {
                status.set_state(UpdateState::RollbackCompleted);
                status.completed_at = status.started_at;
            }
            if tx
                .find::<Extension>(By::name(ScheduleRecord::NAME))
                .next()
                .is_none()
            {
                tx.create(extensions::new::<ScheduleRecord>())?;
            }
            stored.change(&service, &record)
        }
    };
    let service = write(tx, service)?;
    change.map_or(Ok(()), |change| change.apply(tx))?;
    Ok(service)
}

/// Checks that a run of a job can be recorded.
///
/// # Errors
/// Fails if a newer version has written its record.
pub fn check_writable(tx: &Tx, service: &Service) -> Result<(), resource::Error> {
    stored(tx, service).check_writable()
}

/// Whether a scheduled job has a run that has not ended.
pub fn is_running(tx: &Tx, service: &Service) -> bool {
    open_run(&mut stored(tx, service).value()).is_some()
}

/// Adds the writes that let the schedules of a restored cluster continue at `now`. The backup does not know which later
/// times have had their runs, so none of them gets one.
pub(crate) fn resume(
    snapshot: &Snapshot,
    now: Time,
    plan: &mut Plan,
) -> Result<(), resource::Error> {
    for service in snapshot.all::<Service>() {
        let stored = Stored::find(snapshot, &service.id);
        stored.check_writable()?;
        if let Some(schedule) = Schedule::of(service.spec()) {
            let mut record = stored.value();
            timing::skip_restored(&mut record, &schedule, now);
            if record != stored.value() {
                plan.writes.extend(stored.change(service, &record));
            }
        }
    }
    Ok(())
}
