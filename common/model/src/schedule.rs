//! The schedule of a job, which its labels describe.

mod times;

use skep_proto::{
    skep::ScheduleRecord,
    v1::{Service, ServiceSpec, Version, service_spec::Mode},
};

pub use self::times::{Times, Zone};
use crate::{
    labels::{CONCURRENCY, Labels, MISSED, SCHEDULE, TIME_ZONE, Value},
    resource,
    service::is_job,
};

/// The labels that only have a meaning beside [`SCHEDULE`].
pub const OPTIONS: [&str; 3] = [TIME_ZONE.name, CONCURRENCY.name, MISSED.name];

impl resource::Kind for ScheduleRecord {
    const NAME: &'static str = "skep.schedule";
    const VERSION: u32 = 1;
}

/// How the leader treats a scheduled time if the previous run has not ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Concurrency {
    /// The time gets no run.
    #[default]
    Forbid,
    /// One run starts when the previous one has ended.
    Queue,
    /// The previous run is stopped.
    Replace,
}

impl Value for Concurrency {
    const FORM: &'static str = "one of forbid, queue, replace";

    fn parse(text: &str) -> Result<Self, String> {
        match text {
            "forbid" => Ok(Self::Forbid),
            "queue" => Ok(Self::Queue),
            "replace" => Ok(Self::Replace),
            _ => Err(format!("'{text}' is not {}", Self::FORM)),
        }
    }
}

/// How a new leader treats the scheduled times that have passed without a leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Missed {
    /// All of them together get one run.
    #[default]
    One,
    /// They get no run.
    Skip,
}

impl Value for Missed {
    const FORM: &'static str = "`one` or `skip`";

    fn parse(text: &str) -> Result<Self, String> {
        match text {
            "one" => Ok(Self::One),
            "skip" => Ok(Self::Skip),
            _ => Err(format!("'{text}' is not {}", Self::FORM)),
        }
    }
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
pub fn is_scheduled(spec: &ServiceSpec) -> bool {
    is_job(spec) && SCHEDULE.get(&spec.annotations().labels).is_some()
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

/// Returns why the labels of a schedule do not fit the service or each other. A `stored` spec with the same labels
/// excuses that.
pub(crate) fn problem(spec: &ServiceSpec, stored: Option<&ServiceSpec>) -> Option<String> {
    let labels = &spec.annotations().labels;
    let is_same = |old: &Labels| {
        let mut names = OPTIONS.iter().chain([&SCHEDULE.name]);
        names.all(|name| old.get(*name) == labels.get(*name))
    };
    if stored.is_some_and(|it| is_same(&it.annotations().labels)) {
        return None;
    }
    if !labels.contains_key(SCHEDULE.name) {
        let option = OPTIONS.iter().find(|name| labels.contains_key(**name))?;
        return Some(format!(
            "label {option}: the service has no schedule; set {SCHEDULE} too, or remove this label"
        ));
    }
    if !is_job(spec) {
        let mode = match spec.mode {
            Some(Mode::Global(_)) => "global-job",
            _ => "replicated-job",
        };
        return Some(format!(
            "label {SCHEDULE}: only a job can have a schedule; create the service with the mode {mode}"
        ));
    }
    (labels.contains_key(TIME_ZONE.name) && SCHEDULE.get(labels)?.is_interval()).then(|| {
        format!(
            "label {TIME_ZONE}: @every does not depend on a time zone; remove this label, or use a cron expression"
        )
    })
}

#[cfg(test)]
mod tests;
