//! Reads the times of `--since`. The forms are those of the `docker` command line.

use jiff::{Timestamp, civil::DateTime, tz::TimeZone};

/// Reads a time. Accepts a duration before now, an RFC 3339 timestamp, or Unix seconds with an optional fraction. Also
/// accepts a local date with an optional time of day.
pub(crate) fn parse(text: &str) -> Result<skep_proto::Timestamp, String> {
    let at = unix(text)
        .or_else(|| text.parse().ok())
        .or_else(|| local(text))
        .or_else(|| {
            let ago = humantime::parse_duration(text).ok()?;
            Timestamp::now().checked_sub(ago).ok()
        });
    let at = at.ok_or(
        "expected a time such as 2026-01-02T03:04:05Z, a date, Unix seconds, or a time span such as 42m",
    )?;
    Ok(skep_proto::Timestamp {
        seconds: at.as_second(),
        nanos: at.subsec_nanosecond(),
    })
}

/// Reads Unix seconds as `SECONDS[.FRACTION]`.
fn unix(text: &str) -> Option<Timestamp> {
    let (seconds, fraction) = text.split_once('.').unwrap_or((text, "0"));
    let digits = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    if !digits(seconds) || !digits(fraction) || fraction.len() > 9 {
        return None;
    }
    let nanos = format!("{fraction:0<9}").parse().ok()?;
    Timestamp::new(seconds.parse().ok()?, nanos).ok()
}

/// Reads a date, or a date and a time whose last parts may be missing.
fn local(text: &str) -> Option<Timestamp> {
    let at = match text.split_once('T') {
        // jiff does not accept an hour without minutes.
        Some((_, hour)) if hour.len() == 2 => format!("{text}:00").parse::<DateTime>(),
        _ => text.parse(),
    };
    Some(
        at.ok()?
            .to_zoned_datetime(TimeZone::system())
            .ok()?
            .timestamp(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn n20_since_takes_the_times_of_the_docker_command_line() {
        let at = |text: &str| {
            let at = parse(text).unwrap();
            (at.seconds, at.nanos)
        };
        assert_eq!(at("2026-01-02T03:04:05.5Z"), (1_767_323_045, 500_000_000));
        assert_eq!(at("2026-01-02T05:04:05+02:00"), (1_767_323_045, 0));
        assert_eq!(at("1700000000"), (1_700_000_000, 0));
        assert_eq!(at("1700000000.25"), (1_700_000_000, 250_000_000));
        let (midnight, _) = at("2026-12-17");
        for (text, later) in [
            ("2026-12-17T16", 16 * 3600),
            ("2026-12-17T16:30", 16 * 3600 + 1800),
            ("2026-12-17T16:30:07", 16 * 3600 + 1807),
        ] {
            assert_eq!(at(text).0 - midnight, later, "{text}");
        }
        let hour = parse("1h").unwrap().seconds;
        let now = Timestamp::now().as_second();
        assert!((now - 3700..=now - 3500).contains(&hour), "{hour}");
        for wrong in ["", "yesterday", "9999999999999999h", "1.", "-5"] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }
}
