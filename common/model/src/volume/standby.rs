//! The settings of a standby copy, and the times on which the leader and the nodes must agree.

pub mod point_kind;
pub mod retention;

use std::time::Duration;

use humantime::format_duration;
use skep_proto::{
    Timestamp,
    skep::{BackupRecord, StandbyPoint, StandbyRecord},
    v1::ServiceSpec,
};
use skep_proto_internal::inventory::DamagedFile;

use crate::{
    labels::{FAILOVER, Labels, PAUSE, STANDBY, START_EMPTY},
    resource,
    service::is_global,
};

/// The time for which a task with an automatic failover may run after its node has asked a confirmed leader.
pub const LEASE: Duration = Duration::from_secs(25);
/// The label of a task that must get a lease before it starts.
pub const NEEDS_LEASE: &str = "skep.lease";
/// The time that a leader waits beyond a lease. In it, the node notices the end and freezes the task.
pub const MARGIN: Duration = Duration::from_secs(2);
/// The number of managers that an automatic failover needs. With fewer, the loss of one would freeze the tasks.
pub const MANAGERS: usize = 3;

/// The longest pause of a round, unless a service has the label [`PAUSE`].
pub const DEFAULT_PAUSE: Duration = Duration::from_secs(1);
const PAUSES: [Duration; 2] = [Duration::from_millis(200), Duration::from_secs(60)];
const INTERVALS: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(7 * 24 * 3600)];
/// The least time by which the accepted loss exceeds the interval. A node that is cut off writes until its lease ends.
const DETECTION: Duration = Duration::from_secs(30);

/// The start of the ID of a standby that exists only for one export, on the node of the original.
pub const TEMPORARY: &str = "export-";

/// The largest number of passes while the tasks run.
const MAX_PASSES: usize = 5;
/// The size of a pass in bytes after which another one would hardly shorten the pause.
const SMALL_PASS: u64 = 16 << 20;

/// The name of the only [`BackupRecord`].
pub const BACKUPS: &str = "volumes";

impl resource::Kind for StandbyRecord {
    const NAME: &'static str = "skep.standby";
    const VERSION: u32 = 1;
}

impl resource::Kind for BackupRecord {
    const NAME: &'static str = "skep.backups";
    const VERSION: u32 = 1;
}

/// The wishes of a service that has a standby.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Protection {
    /// The time between two rounds.
    pub interval: Duration,
    /// The longest time for which a round freezes the tasks.
    pub pause: Duration,
    /// The largest loss of an automatic failover. `None` if the user has not allowed one.
    pub max_loss: Option<Duration>,
}

impl Protection {
    /// Returns `None` for a service without a standby.
    pub fn of(labels: &Labels) -> Option<Self> {
        Some(Self {
            interval: STANDBY.get(labels)?.clamp(INTERVALS[0], INTERVALS[1]),
            pause: pause(labels).unwrap_or(DEFAULT_PAUSE),
            max_loss: FAILOVER.get(labels),
        })
    }

    /// Returns the settings for data that two services share: the stricter of each.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self {
            interval: self.interval.min(other.interval),
            pause: self.pause.min(other.pause),
            max_loss: self.max_loss.into_iter().chain(other.max_loss).min(),
        }
    }
}

/// Returns the longest pause that a service has named.
pub fn pause(labels: &Labels) -> Option<Duration> {
    Some(PAUSE.get(labels)?.clamp(PAUSES[0], PAUSES[1]))
}

/// Checks the longest pause of a round or an export.
///
/// # Errors
/// Names the limits.
pub fn check_pause(pause: Duration) -> Result<(), String> {
    within(pause, PAUSES)
}

fn within(value: Duration, [least, most]: [Duration; 2]) -> Result<(), String> {
    match (least..=most).contains(&value) {
        true => Ok(()),
        false => Err(format!(
            "use a time from {} to {}",
            format_duration(least),
            format_duration(most)
        )),
    }
}

/// Returns why the labels of a standby contradict each other or the service.
pub(crate) fn problem(spec: &ServiceSpec) -> Option<String> {
    let labels = &spec.annotations().labels;
    if let Some(Err(why)) = PAUSE.get(labels).map(check_pause) {
        return Some(format!("label {PAUSE}: {why}"));
    }
    let Some(interval) = STANDBY.get(labels) else {
        return FAILOVER.get(labels).map(|_| {
            format!(
                "label {FAILOVER}: the service has no standby; set {STANDBY} too, for example to 1m"
            )
        });
    };
    if let Err(why) = within(interval, INTERVALS) {
        return Some(format!("label {STANDBY}: {why}"));
    }
    if is_global(spec) || START_EMPTY.get(labels) == Some(true) {
        return Some(format!(
            "label {STANDBY}: a global service, or one with {START_EMPTY}, does not stay with its data; remove one of the two"
        ));
    }
    let least = interval + DETECTION;
    FAILOVER.get(labels).filter(|loss| *loss < least).map(|_| {
        format!(
            "label {FAILOVER}: a failover can lose a whole interval and {} more; accept at least {}, or shorten {STANDBY}",
            format_duration(DETECTION),
            format_duration(least)
        )
    })
}

/// Whether the tasks should run on for a further pass, after passes of these sizes.
pub fn is_worth_another_pass(sizes: &[u64]) -> bool {
    match sizes {
        [] => true,
        [.., last] if *last < SMALL_PASS || sizes.len() >= MAX_PASSES => false,
        [.., before, last] => *last <= before / 4 * 3,
        [_] => true,
    }
}

/// Returns the time since a point was taken.
pub fn age(point: &StandbyPoint, now: Timestamp) -> Duration {
    let taken = point.time.unwrap_or_default();
    let nanos = |time: Timestamp| i128::from(time.seconds) * 1_000_000_000 + i128::from(time.nanos);
    Duration::from_nanos(u64::try_from((nanos(now) - nanos(taken)).max(0)).unwrap_or(u64::MAX))
}

/// Returns the time for which the tasks were frozen for a point.
pub fn pause_of(point: &StandbyPoint) -> Duration {
    let pause = point.pause.and_then(|pause| pause.try_into().ok());
    pause.unwrap_or_default()
}

/// Says which file is damaged.
pub fn describe_damage(file: &DamagedFile) -> String {
    match &*String::from_utf8_lossy(&file.path) {
        "" => format!("files of {} are missing", file.volume),
        path => format!(
            "{:?} in {} differs from its checksum",
            format!("/{path:.300}"),
            file.volume
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(text: &str) -> Labels {
        let pairs = text
            .split_whitespace()
            .filter_map(|pair| pair.split_once('='));
        Labels::from_iter(
            pairs.map(|(name, value)| (format!("skep.volumes.{name}"), value.to_owned())),
        )
    }

    #[test]
    fn labels_that_cannot_be_honoured_are_refused_with_a_remedy() {
        for (text, expected) in [
            ("standby=1m failover=90s pause=2s", None),
            ("pause=2s", None),
            ("pause=10ms", Some("from 200ms to 1m")),
            ("standby=0s", Some("from 1s to 7days")),
            ("failover=2m", Some("set skep.volumes.standby too")),
            ("standby=1m failover=1m", Some("at least 1m 30s")),
            ("standby=1m start-empty=true", Some("remove one")),
        ] {
            let mut spec = ServiceSpec::default();
            spec.annotations_mut().labels = labels(text);
            let found = problem(&spec);
            assert_eq!(found.is_some(), expected.is_some(), "{text}: {found:?}");
            assert!(
                found
                    .iter()
                    .zip(expected)
                    .all(|(found, part)| found.contains(part)),
                "{found:?}"
            );
        }
    }

    #[test]
    fn passes_are_repeated_while_they_shrink() {
        let is_worth = |sizes: &[u64]| {
            is_worth_another_pass(&Vec::from_iter(sizes.iter().map(|mib| mib << 20)))
        };
        assert!(is_worth(&[]) && is_worth(&[100]) && is_worth(&[100, 75]));
        assert!(!is_worth(&[15]) && !is_worth(&[100, 76]) && !is_worth(&[800, 400, 200, 100, 50]));
    }

    #[test]
    fn shared_data_gets_the_stricter_of_each_setting() {
        let of = |text| Protection::of(&labels(text)).unwrap();
        assert_eq!(
            of("standby=1m pause=3s failover=5m").and(of("standby=5m")),
            of("standby=1m failover=5m")
        );
        assert_eq!(Protection::of(&labels("pause=3s")), None);
    }
}
