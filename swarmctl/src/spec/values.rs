//! Parsers for the values of flags.

use std::{net::IpAddr, time::Duration};

pub use skep_model::units::memory;
use skep_model::{executor::ULIMITS, validate::placement};
use skep_proto::v1::{
    DiscreteGenericResource, PlacementPreference, SpreadOver, container_spec::Ulimit,
    placement_preference::Preference,
};

/// Nanoseconds of CPU time per second in one CPU.
const NANO_CPUS: f64 = 1e9;

/// Checks an environment variable, `KEY=VALUE`.
pub fn assignment(text: &str) -> Result<String, String> {
    match text.split_once('=') {
        Some((key, _)) if !key.is_empty() => Ok(text.to_owned()),
        _ => Err("expected KEY=VALUE".to_owned()),
    }
}

/// Checks an environment variable: `KEY=VALUE`, or `KEY` to use the value that swarmctl's own environment has.
pub fn variable(text: &str) -> Result<String, String> {
    if text.is_empty() || text.starts_with('=') {
        return Err("expected KEY=VALUE, or KEY to use its value from this environment".to_owned());
    }
    Ok(text.to_owned())
}

/// Reads a label: `KEY=VALUE`, or `KEY` for an empty value.
pub fn label(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').unwrap_or((text, ""));
    if key.is_empty() {
        return Err("expected KEY=VALUE".to_owned());
    }
    Ok((key.to_owned(), value.to_owned()))
}

/// Reads a number of CPUs such as `0.5` or `1/4`. Returns billionths of a CPU.
pub fn cpus(text: &str) -> Result<i64, String> {
    let (whole, part) = text.split_once('/').unwrap_or((text, "1"));
    let nano = match (whole.parse::<f64>(), part.parse::<f64>()) {
        (Ok(whole), Ok(part)) => (whole / part * NANO_CPUS).round(),
        _ => f64::NAN,
    };
    // An f64 is exact up to 2^53, which is nine million CPUs.
    if !(0.0..=9e15).contains(&nano) {
        return Err("expected a number of CPUs such as 0.5 or 1/4".to_owned());
    }
    Ok(nano as i64)
}

/// Reads the sum of memory and swap in bytes, or -1 for no limit.
pub fn swap(text: &str) -> Result<i64, String> {
    match text {
        "-1" => Ok(-1),
        text => memory(text).map_err(|error| format!("{error}, or -1 for no limit")),
    }
}

/// Checks the key of a placement constraint.
pub fn constraint(text: &str) -> Result<String, String> {
    placement::unknown_key(text).map_or_else(|| Ok(text.to_owned()), Err)
}

/// Reads a placement preference. The only strategy is to spread tasks over the values of a label.
pub fn preference(text: &str) -> Result<PlacementPreference, String> {
    match text.split_once('=') {
        Some(("spread", label)) if placement::can_spread(label) => Ok(PlacementPreference {
            preference: Some(Preference::Spread(SpreadOver {
                spread_descriptor: label.to_owned(),
            })),
        }),
        _ => Err("expected spread=node.labels.NAME or spread=engine.labels.NAME".to_owned()),
    }
}

/// Reads an octal number such as `0444`. Only the bits in `bits` may be set.
pub fn octal(text: &str, bits: u32) -> Result<u32, String> {
    match u32::from_str_radix(text, 8) {
        Ok(mode) if mode & !bits == 0 && !text.starts_with('+') => Ok(mode),
        _ => Err(format!(
            "expected an octal number from 0 to {bits:o}, not {text:?}"
        )),
    }
}

/// Checks an IP address.
pub fn address(text: &str) -> Result<String, String> {
    match text.parse::<IpAddr>() {
        Ok(_) => Ok(text.to_owned()),
        Err(_) => Err("expected an IP address such as 10.0.0.53".to_owned()),
    }
}

/// Turns `NAME:ADDRESS` into a line of a hosts file, `ADDRESS NAME`.
pub fn host(text: &str) -> Result<String, String> {
    let (name, ip) = text.split_once([':', '=']).unwrap_or_default();
    // IPv6 addresses may be in brackets.
    let ip = ip
        .strip_prefix('[')
        .and_then(|ip| ip.strip_suffix(']'))
        .unwrap_or(ip);
    if name.is_empty() || name.contains(char::is_whitespace) || ip.parse::<IpAddr>().is_err() {
        return Err("expected NAME:ADDRESS such as db:10.0.0.7".to_owned());
    }
    Ok(format!("{ip} {name}"))
}

/// Splits `KEY=VALUE`.
pub fn pair(text: &str) -> Result<(String, String), String> {
    assignment(text).and_then(|text| label(&text))
}

/// Reads a limit for processes, `TYPE=SOFT[:HARD]`. -1 means no limit.
pub fn ulimit(text: &str) -> Result<Ulimit, String> {
    let expected = || "expected TYPE=SOFT[:HARD] such as nofile=1024:2048".to_owned();
    let (name, limits) = text.split_once('=').ok_or_else(expected)?;
    if !ULIMITS.contains(&name) {
        return Err(format!(
            "unknown type {name:?}, expected one of {}",
            ULIMITS.join(", ")
        ));
    }
    let (soft, hard) = limits.split_once(':').unwrap_or((limits, limits));
    let limit = |text: &str| match text.parse::<i64>() {
        Ok(limit) if limit >= -1 => Ok(limit),
        _ => Err(expected()),
    };
    let (soft, hard) = (limit(soft)?, limit(hard)?);
    if hard != -1 && (soft == -1 || soft > hard) {
        return Err(format!(
            "the soft limit of {name} is above its hard limit: {}",
            expected()
        ));
    }
    Ok(Ulimit {
        name: name.to_owned(),
        soft,
        hard,
    })
}

/// Reads a number of user-defined resources, `KIND=COUNT`.
pub fn generic_resource(text: &str) -> Result<DiscreteGenericResource, String> {
    match text.split_once('=') {
        Some((kind, count)) if !kind.is_empty() => match count.parse::<i64>() {
            Ok(value) if value > 0 => Ok(DiscreteGenericResource {
                kind: kind.to_owned(),
                value,
            }),
            _ => Err(format!(
                "{count:?} is not a positive number: expected KIND=COUNT such as gpu=2"
            )),
        },
        _ => Err("expected KIND=COUNT such as gpu=2".to_owned()),
    }
}

/// Splits `text` into words as a shell does.
pub fn words(text: &str) -> Result<Words, String> {
    shlex::split(text)
        .map(Words)
        .ok_or_else(|| "expected words as in a shell; a quote is not closed".to_owned())
}

/// The result of [`words`]. clap would treat a plain `Vec` as several values of the flag.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Words(pub Vec<String>);

/// Reads a time span such as `10s`, `1m30s`, `500ms` or `1.5h`.
pub fn duration(text: &str) -> Result<Duration, String> {
    // The wire format has signed seconds. This limit is far below their maximum.
    const LONGEST: Duration = Duration::from_secs(100 * 366 * 24 * 3600);
    let span = match fraction(text) {
        Some(span) => span,
        None => humantime::parse_duration(text)
            .map_err(|error| format!("expected a time span such as 10s or 1m30s: {error}"))?,
    };
    if span > LONGEST {
        Err("expected at most 100 years".to_owned())
    } else {
        Ok(span)
    }
}

/// Reads a number with a decimal point and one unit. Docker accepts this form too.
fn fraction(text: &str) -> Option<Duration> {
    let (number, unit) = text.split_at(text.find(|c: char| c.is_ascii_alphabetic())?);
    if !number.contains('.') {
        return None;
    }
    let seconds = match unit {
        "h" => 3600.0,
        "m" => 60.0,
        "s" => 1.0,
        "ms" => 1e-3,
        _ => return None,
    };
    Duration::try_from_secs_f64(number.parse::<f64>().ok()? * seconds).ok()
}

/// Reads a ratio from 0 to 1.
pub fn ratio(text: &str) -> Result<f32, String> {
    match text.parse::<f32>() {
        Ok(ratio) if (0.0..=1.0).contains(&ratio) => Ok(ratio),
        _ => Err("expected a number from 0 to 1".to_owned()),
    }
}

/// Converts `span` to the wire format.
pub(crate) fn wire(span: Duration) -> skep_proto::Duration {
    skep_proto::Duration {
        seconds: i64::try_from(span.as_secs()).unwrap_or(i64::MAX),
        // The value is always below 1e9.
        nanos: span.subsec_nanos() as i32,
    }
}

/// Converts a time span of the wire format. Returns `None` if it is negative or out of range.
pub(crate) fn from_wire(span: &skep_proto::Duration) -> Option<Duration> {
    Duration::try_from(*span).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpus_are_counted_in_billionths() {
        assert_eq!(cpus("0.5"), Ok(500_000_000));
        assert_eq!(cpus("2"), Ok(2_000_000_000));
        assert_eq!(cpus("0.001"), Ok(1_000_000));
        for wrong in ["", "-1", "x", "NaN", "inf", "1e300", "1/0", "1/x", "/2"] {
            assert!(cpus(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn memory_units_are_powers_of_1024() {
        assert_eq!(memory("67108864"), Ok(64 << 20));
        assert_eq!(memory("64MiB"), Ok(64 << 20));
        assert_eq!(memory("64m"), Ok(64 << 20));
        assert_eq!(memory("1.5g"), Ok(3 << 29));
        assert_eq!(memory("7b"), Ok(7));
        assert_eq!(memory("512M"), Ok(512 << 20));
        assert_eq!(memory("512 Mi"), Ok(512 << 20));
        assert_eq!(memory("1P"), Ok(1 << 50));
        for wrong in [
            "",
            "MiB",
            "-1m",
            "1x",
            "1i",
            "1ib",
            "1.2.3k",
            "9223372036854775807k",
            "999999999999999t",
        ] {
            assert!(memory(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn n25_numbers_are_written_as_for_docker() {
        assert_eq!(cpus("1/4"), Ok(250_000_000));
        assert_eq!(memory("5e8"), Ok(500_000_000));
    }

    #[test]
    fn n14_a_constraint_that_no_node_can_satisfy_is_refused() {
        let refused = constraint("rack==large").unwrap_err();
        assert!(refused.contains("node.labels.rack"), "{refused}");
        for good in [
            "node.labels.rack==large",
            "Node.Role != manager",
            "engine.labels.a==b",
            "node.platform.arch == amd64",
        ] {
            assert_eq!(constraint(good).as_deref(), Ok(good));
        }
    }

    #[test]
    fn tasks_are_spread_over_labels_only() {
        let zone = preference("spread=node.labels.Zone").unwrap().preference;
        let Some(Preference::Spread(over)) = zone else {
            panic!("{zone:?}")
        };
        assert_eq!(over.spread_descriptor, "node.labels.Zone");
        assert!(preference("spread=engine.labels.disk").is_ok());
        for wrong in [
            "",
            "node.labels.zone",
            "spread=zone",
            "spread=node.labels.",
            "pack=node.labels.a",
        ] {
            let error = preference(wrong).unwrap_err();
            assert!(
                error.contains("spread=node.labels.NAME"),
                "{wrong}: {error}"
            );
        }
    }

    #[test]
    fn swap_can_be_without_limit() {
        assert_eq!(swap("-1"), Ok(-1));
        assert_eq!(swap("1g"), Ok(1 << 30));
        assert!(swap("-2").unwrap_err().contains("-1 for no limit"));
    }

    #[test]
    fn hosts_become_lines_of_a_hosts_file() {
        assert_eq!(host("db:10.0.0.7"), Ok("10.0.0.7 db".to_owned()));
        assert_eq!(host("db:::1"), Ok("::1 db".to_owned()));
        assert_eq!(host("db=[fd00::1]"), Ok("fd00::1 db".to_owned()));
        for wrong in ["db", "db:", ":10.0.0.7", "db:host", "a b:10.0.0.7"] {
            assert!(host(wrong).unwrap_err().contains("NAME:ADDRESS"), "{wrong}");
        }
        assert!(address("10.0.0.1").is_ok());
        assert!(address("resolver").is_err());
    }

    #[test]
    fn ulimits_have_a_soft_and_a_hard_limit() {
        let limit = |soft, hard| {
            Ok(Ulimit {
                name: "nofile".to_owned(),
                soft,
                hard,
            })
        };
        assert_eq!(ulimit("nofile=10:20"), limit(10, 20));
        assert_eq!(ulimit("nofile=10"), limit(10, 10));
        assert_eq!(ulimit("nofile=10:-1"), limit(10, -1));
        assert_eq!(ulimit("nofile=-1"), limit(-1, -1));
        for (wrong, problem) in [
            ("nofile", "SOFT[:HARD]"),
            ("nofile=x", "SOFT[:HARD]"),
            ("nofile=-2", "SOFT[:HARD]"),
            ("files=3", "unknown type"),
            ("nofile=20:10", "above its hard limit"),
            ("nofile=-1:10", "above its hard limit"),
        ] {
            assert!(ulimit(wrong).unwrap_err().contains(problem), "{wrong}");
        }
    }

    #[test]
    fn resources_are_counted() {
        let gpu = generic_resource("gpu=2").unwrap();
        assert_eq!((gpu.kind.as_str(), gpu.value), ("gpu", 2));
        for wrong in ["gpu", "=2", "gpu=0", "gpu=-1", "gpu=uuid"] {
            assert!(generic_resource(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn words_are_split_as_by_a_shell() {
        let split = words("sh -c 'echo a  b'").unwrap().0;
        assert_eq!(split, ["sh", "-c", "echo a  b"]);
        assert!(words("sh 'x").is_err());
    }

    #[test]
    fn modes_are_octal() {
        assert_eq!(octal("0444", 0o777), Ok(0o444));
        assert_eq!(octal("1777", 0o7777), Ok(0o1777));
        assert!(octal("1777", 0o777).is_err());
        assert!(octal("+7", 0o777).is_err() && octal("9", 0o777).is_err());
    }

    #[test]
    fn labels_may_lack_a_value_and_variables_may_not() {
        assert_eq!(label("a=b=c"), Ok(("a".to_owned(), "b=c".to_owned())));
        assert_eq!(label("a"), Ok(("a".to_owned(), String::new())));
        assert!(label("=b").is_err());
        assert_eq!(assignment("A="), Ok("A=".to_owned()));
        assert!(assignment("A").is_err());
        assert!(assignment("=A").is_err());
    }

    #[test]
    fn durations_cross_the_wire() {
        let span = duration("1m30s 5ms").unwrap();
        assert_eq!(
            wire(span),
            skep_proto::Duration {
                seconds: 90,
                nanos: 5_000_000
            }
        );
        assert_eq!(from_wire(&wire(span)), Some(span));
        assert_eq!(
            from_wire(&skep_proto::Duration {
                seconds: -1,
                nanos: 0
            }),
            None
        );
        assert_eq!(duration("1.5h"), Ok(Duration::from_secs(5400)));
        assert_eq!(duration("0.5ms"), Ok(Duration::from_micros(500)));
        assert_eq!(duration("0s"), Ok(Duration::ZERO));
        for wrong in ["soon", "-1.5s", "1.5", "1.5x", "1.5.5s", "1e400.0h"] {
            assert!(duration(wrong).is_err(), "{wrong}");
        }
        assert!(duration("9999 years").is_err());
    }
}
