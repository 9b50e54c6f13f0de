//! The schedule of a job, which its labels describe.

use skep_proto::{
    skep::ScheduleRecord,
    v1::{Service, ServiceSpec, Version},
};

pub use crate::labels::{
    schedule::{Concurrency, Missed, OPTIONS},
    times::{Times, Zone},
};
use crate::{
    labels::{CONCURRENCY, MISSED, SCHEDULE, TIME_ZONE},
    resource,
    service::is_job,
};

impl resource::Kind for ScheduleRecord {
    const NAME: &'static str = "skep.schedule";
    const VERSION: u32 = 1;
}

/// The schedule of a job.
#[derive(Clone, Debug)]
pub struct Schedule {
    /// The value of [`SCHEDULE`].
    pub times: Times,
    /// The value of [`TIME_ZONE`].
    pub zone: Zone,
    /// The value of [`CONCURRENCY`].
    pub concurrency: Concurrency,
    /// The value of [`MISSED`].
    pub missed: Missed,
}

impl Schedule {
    /// Returns the schedule of a stored spec. `None` if it is not a scheduled job.
    pub fn of(spec: &ServiceSpec) -> Option<Self> {
        let labels = is_job(spec).then(|| &spec.annotations().labels)?;
        Some(Self {
            times: SCHEDULE.get(labels)?,
            zone: TIME_ZONE.get(labels).unwrap_or_default(),
            concurrency: CONCURRENCY.get(labels).unwrap_or_default(),
            missed: MISSED.get(labels).unwrap_or_default(),
        })
    }

    /// Returns the first scheduled time later than `time`. Intervals count from `origin`. All are Unix times in seconds.
    pub fn after(&self, time: i64, origin: i64) -> Option<i64> {
        self.times.after(time, origin, &self.zone)
    }
}

/// Whether the service is a job that runs on a schedule, instead of after each change of its spec.
///
/// Another version may have stored a schedule that is invalid for this one. Such a job counts too, and gets no runs.
pub fn is_scheduled(spec: &ServiceSpec) -> bool {
    is_job(spec) && spec.annotations().labels.contains_key(SCHEDULE.name)
}

/// Whether an update that has read the service at `version` has seen its current spec.
///
/// Each run of a scheduled job gives it a new version. That alone must not fail a deploy, because Docker's command line
/// does not retry. A rollback records no version, so only the newest one counts after it.
pub fn has_seen_spec(service: &Service, version: Version) -> bool {
    let newest = service.meta().version().index;
    let last_change = service.spec_version.map_or(newest, |it| it.index);
    version.index == newest
        || service.update_status.is_none()
            && (last_change.saturating_add(1)..newest).contains(&version.index)
            && is_scheduled(service.spec())
}

#[cfg(test)]
mod tests;
