use jiff::Timestamp;
use proptest::prelude::*;
use skep_proto::{
    v1::service_spec::Mode,
    v1::{GlobalJob, GlobalService},
};

use super::*;
use crate::{labels::Value as _, validate};

fn job(labels: &[(&str, &str)]) -> ServiceSpec {
    let mut spec = ServiceSpec {
        mode: Some(Mode::GlobalJob(GlobalJob {})),
        ..ServiceSpec::default()
    };
    let labels = labels.iter().map(|it| (it.0.to_owned(), it.1.to_owned()));
    spec.annotations_mut().labels.extend(labels);
    spec
}

fn schedule(times: &str, zone: &str) -> Schedule {
    Schedule::of(&job(&[(SCHEDULE.name, times), (TIME_ZONE.name, zone)])).unwrap()
}

/// Checks the times after `start`, as the clocks of the zone show them.
#[track_caller]
fn check(times: &str, zone: &str, start: &str, expected: &[&str]) {
    let schedule = schedule(times, zone);
    let start = start.parse::<Timestamp>().unwrap().as_second();
    let all = std::iter::successors(Some(start), |it| schedule.after(*it, start));
    let shown = all.skip(1).map(|it| schedule.zone.format(it).unwrap());
    assert_eq!(Vec::from_iter(shown.take(expected.len())), expected);
}

#[test]
fn expressions_mean_what_they_mean_in_a_crontab() {
    // This is a Thursday.
    let start = "2026-01-01T00:00Z";
    for (times, expected) in [
        ("5 0 * * *", ["01-01 00:05", "01-02 00:05"]),
        ("15 14 1 * *", ["01-01 14:15", "02-01 14:15"]),
        ("0 22 * * 1-5", ["01-01 22:00", "01-02 22:00"]),
        ("23 0-23/2 * * *", ["01-01 00:23", "01-01 02:23"]),
        ("0/20 * * * *", ["01-01 00:20", "01-01 00:40"]),
        ("5 4 * * sun", ["01-04 04:05", "01-11 04:05"]),
        ("5 4 * * 7", ["01-04 04:05", "01-11 04:05"]),
        ("30 4 1,15 * 5", ["01-01 04:30", "01-02 04:30"]),
        ("0 0 31 * *", ["01-31 00:00", "03-31 00:00"]),
        ("0 0 L feb,apr *", ["02-28 00:00", "04-30 00:00"]),
        ("@hourly", ["01-01 01:00", "01-01 02:00"]),
        ("@midnight", ["01-02 00:00", "01-03 00:00"]),
        ("@weekly", ["01-04 00:00", "01-11 00:00"]),
        ("@monthly", ["02-01 00:00", "03-01 00:00"]),
        ("@every 1h 30m", ["01-01 01:30", "01-01 03:00"]),
    ] {
        let expected = expected.map(|it| format!("2026-{it}:00 UTC"));
        check(times, "UTC", start, &[&expected[0], &expected[1]]);
    }
    check("0 0 29 2 *", "UTC", start, &["2028-02-29 00:00:00 UTC"]);
}

const BERLIN: &str = "Europe/Berlin";
const SPRING: &str = "2026-03-29T01:15+01";
const AUTUMN: &str = "2026-10-25T01:45+02";

#[test]
fn fixed_times_that_the_clocks_skip_run_once_after_the_gap() {
    let expected = ["2026-03-29 03:00:00 CEST", "2026-03-29 14:00:00 CEST"];
    check("0,30 2,14 * * *", BERLIN, SPRING, &expected);
    let expected = ["2026-03-29 03:00:00 CEST", "2026-03-30 02:00:00 CEST"];
    check("0 2,3 * * *", BERLIN, SPRING, &expected);
    // This zone has no midnight on that day.
    let expected = ["2026-09-06 01:00:00 -03", "2026-09-07 00:00:00 -03"];
    check("@daily", "America/Santiago", "2026-09-05T12:00Z", &expected);
}

#[test]
fn fixed_times_that_the_clocks_repeat_run_once() {
    let expected = ["2026-10-25 02:30:00 CEST", "2026-10-25 14:30:00 CET"];
    check("30 2,14 * * *", BERLIN, AUTUMN, &expected);
    let repeated = "2026-10-25T02:10+01";
    check("30 2,14 * * *", BERLIN, repeated, &expected[1..]);
}

#[test]
fn wildcards_keep_their_rhythm_when_the_clocks_change() {
    let expected = ["2026-03-29 01:30:00 CET", "2026-03-29 03:30:00 CEST"];
    check("30 * * * *", BERLIN, SPRING, &expected);
    let expected = [
        "2026-10-25 02:30:00 CEST",
        "2026-10-25 02:30:00 CET",
        "2026-10-25 03:30:00 CET",
    ];
    check("30 * * * *", BERLIN, AUTUMN, &expected);
}

#[test]
fn an_interval_does_not_drift_after_a_late_run() {
    assert_eq!(schedule("@every 1m", "UTC").after(1199, 1000), Some(1240));
}

fn refusal(spec: &ServiceSpec) -> String {
    validate::labels(spec, None).unwrap_err().to_string()
}

#[test]
fn a_bad_schedule_is_refused_with_the_remedy() {
    for (times, remedy) in [
        ("", "use five fields"),
        ("0 0 2 * * *", "use five fields"),
        ("61 * * * *", "minute (0-59)"),
        ("*/0 * * * *", "minute (0-59)"),
        ("0 0 * * someday", "unknown name"),
        ("0 0 mon * *", "unknown name"),
        ("0 0 30 2 *", "no date matches"),
        (", * * * *", "each comma"),
        ("@reboot", "one of @hourly"),
        ("@every", "such as 90s"),
        ("@every 0s", "between 1s and 10 years"),
        ("@every 1500ms", "whole seconds"),
        ("@every 11years", "between 1s and 10 years"),
        ("CRON_TZ=UTC 0 0 * * *", TIME_ZONE.name),
        (&"1,".repeat(200), "256 bytes"),
    ] {
        let text = refusal(&job(&[(SCHEDULE.name, times)]));
        assert!(
            text.starts_with("label skep.schedule: ") && text.contains(remedy),
            "{text}"
        );
    }
}

#[test]
fn an_option_that_cannot_have_an_effect_is_refused() {
    let (daily, every) = ((SCHEDULE.name, "@daily"), (SCHEDULE.name, "@every 1h"));
    for (labels, remedy) in [
        (&[daily, (TIME_ZONE.name, "Berlin")][..], "Europe/Berlin"),
        (&[daily, (TIME_ZONE.name, "Etc/Unknown")], "Europe/Berlin"),
        (&[daily, (CONCURRENCY.name, "allow")], "forbid, queue"),
        (&[daily, (MISSED.name, "all")], "`one` or `skip`"),
        (&[daily, ("skep.schedule.tz", "UTC")], TIME_ZONE.name),
        (&[every, (TIME_ZONE.name, "UTC")], "use a cron expression"),
        (&[(MISSED.name, "skip")], "set skep.schedule too"),
    ] {
        let text = refusal(&job(labels));
        assert!(text.contains(remedy), "{text}");
    }
}

#[test]
fn only_a_job_gets_a_schedule_but_a_stored_label_does_not_block_updates() {
    let mut spec = job(&[(SCHEDULE.name, "@daily")]);
    assert!(is_scheduled(&spec));
    spec.mode = Some(Mode::Global(GlobalService {}));
    assert!(!is_scheduled(&spec));
    assert!(refusal(&spec).ends_with("the mode global-job"));
    assert_eq!(validate::labels(&spec, Some(&spec)), Ok(()));
    let warnings = String::from_iter(crate::labels::warnings(&spec));
    assert!(warnings.contains("only a job"), "{warnings}");
}

proptest! {
    #[test]
    fn any_expression_is_refused_or_has_a_later_time(
        fields in prop::collection::vec(r"\*|[0-9]{1,2}|[*0-9LW#?+,/é-]{1,5}", 5),
        zone in prop::sample::select(&[BERLIN, "Australia/Lord_Howe", "America/Havana"][..]),
        time in 1_700_000_000_i64..2_000_000_000,
    ) {
        if let Ok(times) = Times::parse(&fields.join(" ")) {
            prop_assert!(times.after(time, 0, &Zone::parse(zone).unwrap()) > Some(time));
        }
    }
}
