//! Conversions of values that many objects have.

use skep_proto::{Duration, Timestamp, v1};

use crate::api;

const NANOS_PER_SECOND: i64 = 1_000_000_000;

/// Formats a time in RFC 3339 with full precision. An absent time becomes the Unix epoch, as in an engine.
pub(super) fn time(time: Option<&Timestamp>) -> String {
    let moment = |time: &Timestamp| jiff::Timestamp::new(time.seconds, time.nanos).ok();
    let moment = time.and_then(moment).unwrap_or(jiff::Timestamp::UNIX_EPOCH);
    moment.to_string()
}

/// Converts a duration to nanoseconds. Saturates at about 292 years.
pub(super) fn nanos(duration: &Duration) -> i64 {
    let whole = duration.seconds.saturating_mul(NANOS_PER_SECOND);
    whole.saturating_add(duration.nanos.into())
}

/// Converts nanoseconds to a duration. The value may be negative.
pub(super) fn duration(nanos: i64) -> Duration {
    Duration {
        seconds: nanos / NANOS_PER_SECOND,
        nanos: (nanos % NANOS_PER_SECOND) as i32,
    }
}

/// Converts nanoseconds to a duration. Returns `None` for zero, which means "not set".
pub(super) fn set_duration(nanos: i64) -> Option<Duration> {
    (nanos != 0).then(|| duration(nanos))
}

pub(super) fn version(version: &v1::Version) -> api::Version {
    let index = version.index;
    api::Version { index }
}

pub(super) fn annotations(name: String, labels: api::Map) -> Option<v1::Annotations> {
    let indices = Vec::new();
    Some(v1::Annotations {
        name,
        labels,
        indices,
    })
}

pub(super) fn driver(driver: &v1::Driver) -> api::Driver {
    api::Driver {
        name: driver.name.clone(),
        options: driver.options.clone(),
    }
}

pub(super) fn driver_from_json(driver: api::Driver) -> v1::Driver {
    let api::Driver { name, options } = driver;
    v1::Driver { name, options }
}

pub(super) fn topology(topology: &v1::Topology) -> api::Topology {
    let segments = topology.segments.clone();
    api::Topology { segments }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_have_as_many_digits_as_they_need() {
        let write = |seconds, nanos| time(Some(&Timestamp { seconds, nanos }));
        assert_eq!(
            write(1_795_228_860, 346_585_930),
            "2026-11-21T02:41:00.34658593Z"
        );
        assert_eq!(write(0, 0), "1970-01-01T00:00:00Z");
        assert_eq!(
            write(i64::MAX, -1),
            "1970-01-01T00:00:00Z",
            "no calendar has it"
        );
        assert_eq!(time(None), "1970-01-01T00:00:00Z");
    }

    #[test]
    fn durations_survive() {
        for number in [0, 1, -1, 5_000_000_000, -1_500_000_000, i64::MAX, i64::MIN] {
            assert_eq!(nanos(&duration(number)), number);
        }
        let seconds = i64::MAX;
        assert_eq!(nanos(&Duration { seconds, nanos: 5 }), i64::MAX);
    }
}
