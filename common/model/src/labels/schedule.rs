//! The values of the labels of a schedule, and their check.

use skep_proto::v1::{ServiceSpec, service_spec::Mode};

use super::{CONCURRENCY, Labels, MISSED, SCHEDULE, TIME_ZONE, Value};
use crate::service::is_job;

/// The labels that only have a meaning beside [`SCHEDULE`].
pub const OPTIONS: [&str; 3] = [TIME_ZONE.name, CONCURRENCY.name, MISSED.name];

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
