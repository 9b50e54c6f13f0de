//! The times at which a job runs: a cron expression in a time zone, or an interval.

use std::{sync::LazyLock, time::Duration};

use croner::{Cron, CronError, parser::CronParser};
use jiff::{
    Timestamp,
    civil::date,
    tz::{AmbiguousOffset, TimeZone, TimeZoneDatabase},
};

use crate::labels::{TIME_ZONE, Value};

/// The longest schedule in bytes.
const MAX_BYTES: usize = 256;

/// The longest interval: ten years.
const MAX_INTERVAL: Duration = Duration::from_secs(3653 * 24 * 3600);

/// The cron expressions that have names.
const NAMED: [(&str, &str); 7] = [
    ("@hourly", "0 * * * *"),
    ("@daily", "0 0 * * *"),
    ("@midnight", "0 0 * * *"),
    ("@weekly", "0 0 * * 0"),
    ("@monthly", "0 0 1 * *"),
    ("@yearly", "0 0 1 1 *"),
    ("@annually", "0 0 1 1 *"),
];

/// A time zone. Its rules are part of the program, so they do not depend on the files of the leader's host.
#[derive(Clone, Debug)]
pub struct Zone(TimeZone);

impl Default for Zone {
    fn default() -> Self {
        Self(TimeZone::UTC)
    }
}

impl Zone {
    /// Returns the name, such as `Europe/Berlin`.
    pub fn name(&self) -> &str {
        self.0.iana_name().unwrap_or_default()
    }

    /// Formats a Unix time as the clocks of the zone show it: `2026-03-29 03:00:00 CEST`.
    pub fn format(&self, seconds: i64) -> Option<String> {
        let time = Timestamp::from_second(seconds).ok()?;
        let local = time.to_zoned_datetime(self.0.clone());
        Some(local.strftime("%F %T %Z").to_string())
    }
}

impl Value for Zone {
    const FORM: &'static str = "a time zone such as Europe/Berlin";

    fn parse(text: &str) -> Result<Self, String> {
        static ZONES: LazyLock<TimeZoneDatabase> = LazyLock::new(TimeZoneDatabase::bundled);
        let zone = ZONES.get(text).ok().filter(|it| !it.is_unknown());
        zone.map(Self)
            .ok_or_else(|| format!("'{text}' is not {}", Self::FORM))
    }
}

/// The times at which a job runs.
#[derive(Clone, Debug)]
pub struct Times {
    text: String,
    rule: Rule,
}

#[derive(Clone, Debug)]
enum Rule {
    /// An interval in seconds.
    Every(i64),
    /// An expression whose minute or hour begins with `*`. It matches whatever the clocks show.
    Wildcard(Box<Cron>),
    /// An expression with fixed times of day. Each occurs once, even if the clocks skip or repeat it.
    Fixed(Box<Cron>),
}

impl Value for Times {
    const FORM: &'static str = "a schedule such as `30 2 * * *`, `@daily` or `@every 10m`";

    fn parse(text: &str) -> Result<Self, String> {
        if text.len() > MAX_BYTES {
            return Err(format!("a schedule can have {MAX_BYTES} bytes at most"));
        }
        let words = Vec::from_iter(text.split_whitespace());
        let rule = match words[..] {
            ["@every", ref rest @ ..] => interval(&rest.join(" ")),
            [first, ..] if first.starts_with("CRON_TZ=") || first.starts_with("TZ=") => {
                Err(format!("set the time zone with the label {TIME_ZONE}"))
            }
            [name] if name.starts_with('@') => match NAMED.iter().find(|it| it.0 == name) {
                Some((_, expression)) => cron(expression),
                None => Err(format!(
                    "use @every or one of {}",
                    NAMED.map(|it| it.0).join(", ")
                )),
            },
            [_, _, _, _, _] if words.iter().any(|it| it.split(',').any(str::is_empty)) => {
                Err("put a value on both sides of each comma".to_owned())
            }
            [_, _, _, _, _] => cron(text),
            _ => Err(
                "use five fields (minute, hour, day, month, weekday) such as '30 2 * * *', or an interval such as \
                 '@every 30s'"
                    .to_owned(),
            ),
        };
        Ok(Self {
            rule: rule.map_err(|why| format!("'{text}' is not a schedule: {why}"))?,
            text: words.join(" "),
        })
    }
}

fn interval(text: &str) -> Result<Rule, String> {
    let is_usable = |it: &Duration| {
        it.subsec_nanos() == 0 && (Duration::from_secs(1)..=MAX_INTERVAL).contains(it)
    };
    let interval = humantime::parse_duration(text).ok().filter(is_usable);
    let seconds = interval.and_then(|it| i64::try_from(it.as_secs()).ok());
    seconds.map(Rule::Every).ok_or_else(|| {
        "@every needs whole seconds between 1s and 10 years, such as 90s or 1h30m".to_owned()
    })
}

fn cron(text: &str) -> Result<Rule, String> {
    let parser = CronParser::builder().sloppy_ranges(true).build();
    let cron = parser.parse(text).map_err(|error| {
        let why = match error {
            CronError::IllegalCharacters(_) => "it has an unknown name or character".to_owned(),
            CronError::ComponentError(why) | CronError::InvalidPattern(why) => why.to_lowercase(),
            other => other.to_string(),
        };
        format!(
            "{}; the fields are minute (0-59), hour (0-23), day (1-31), month (1-12) and weekday (0-7)",
            why.trim_end_matches('.')
        )
    })?;
    // The search ends in the year 5000. The 40 years before it have each date on each weekday.
    let start = date(croner::YEAR_UPPER_LIMIT as i16 - 41, 1, 1).at(0, 0, 0, 0);
    if cron.find_next_occurrence(&start, true).is_err() {
        return Err("no date matches it; check the day and the month".to_owned());
    }
    // This is the rule of Vixie cron. For croner, `30 2,14 * * *` is not fixed, so it would repeat or lose a run.
    let mut time_of_day = text.split_whitespace().take(2);
    Ok(match time_of_day.any(|field| field.starts_with('*')) {
        true => Rule::Wildcard(Box::new(cron)),
        false => Rule::Fixed(Box::new(cron)),
    })
}

impl Times {
    /// Returns the schedule as text, with single spaces.
    pub fn text(&self) -> &str {
        &self.text
    }

    pub(super) fn is_interval(&self) -> bool {
        matches!(self.rule, Rule::Every(_))
    }

    pub(crate) fn after(&self, time: i64, origin: i64, Zone(zone): &Zone) -> Option<i64> {
        let instant = Timestamp::from_second(time).ok()?;
        match &self.rule {
            Rule::Every(interval) => {
                let passed = time.checked_sub(origin)?.rem_euclid(*interval);
                Some(time - passed + interval)
            }
            Rule::Wildcard(cron) => {
                let next =
                    cron.find_next_occurrence(&instant.to_zoned_datetime(zone.clone()), false);
                Some(next.ok()?.timestamp().as_second())
            }
            Rule::Fixed(cron) => {
                let mut local = zone.to_datetime(instant);
                loop {
                    local = cron.find_next_occurrence(&local, false).ok()?;
                    let candidates = zone.to_ambiguous_timestamp(local);
                    let mut next = candidates.earlier().ok()?;
                    if let AmbiguousOffset::Gap { .. } = candidates.offset() {
                        next = zone.following(next).next()?.timestamp();
                    }
                    if next > instant {
                        return Some(next.as_second());
                    }
                }
            }
        }
    }
}
