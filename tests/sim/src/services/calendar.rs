//! The calendar of a run with schedules. It is faster than virtual time, and begins shortly before the clocks change.
//!
//! The expected times come from the offsets below and a search minute by minute. They share no code with the product.

use std::time::Duration;

use skep_orchestrator::{
    Reconciler,
    reconciler::{Plan, View},
    schedules::Schedules,
    time::Time,
};
use skep_store::Kind;

/// The seconds of the calendar in one virtual second.
const SPEED: u32 = 300;

/// How long before the change the calendar begins, in seconds.
const LEAD: i64 = 50 * 60;

/// A time zone around a change of its clocks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Calendar {
    pub zone: &'static str,
    /// A zone that keeps the first offset.
    pub constant_zone: &'static str,
    /// The Unix time of the change.
    pub change: i64,
    /// The offsets from UTC in minutes, before and after the change.
    offsets: [i64; 2],
}

/// The changes of 2026 in three zones. On Lord Howe Island, the clocks move by half an hour.
const CHANGES: [(&str, &str, i64, [i64; 2]); 5] = [
    ("Europe/Berlin", "Etc/GMT-1", 1_774_746_000, [60, 120]),
    ("Europe/Berlin", "Etc/GMT-2", 1_792_890_000, [120, 60]),
    ("America/New_York", "Etc/GMT+5", 1_772_953_200, [-300, -240]),
    ("America/New_York", "Etc/GMT+4", 1_793_512_800, [-240, -300]),
    (
        "Australia/Lord_Howe",
        "Etc/GMT-11",
        1_775_314_800,
        [660, 630],
    ),
];

/// Whether a schedule names an hour and a minute.
type Matches = fn(i64, i64) -> bool;

/// The meaning of a schedule.
#[derive(Clone, Copy)]
pub(super) enum Times {
    /// An interval in seconds.
    Every(i64),
    /// Whenever the clocks show a matching time.
    Shown(Matches),
    /// When the clocks first reach or pass a matching time.
    Reached(Matches),
}

pub(super) const SCHEDULES: [(&str, Times); 6] = [
    ("@every 7m", Times::Every(420)),
    ("*/5 * * * *", Times::Shown(|_, minute| minute % 5 == 0)),
    (
        "*/20 1-2 * * *",
        Times::Shown(|hour, minute| (1..=2).contains(&hour) && minute % 20 == 0),
    ),
    (
        "30 2 * * *",
        Times::Reached(|hour, minute| (hour, minute) == (2, 30)),
    ),
    (
        "0 1,2,3 * * *",
        Times::Reached(|hour, minute| (1..=3).contains(&hour) && minute == 0),
    ),
    (
        "15,45 1-3 * * *",
        Times::Reached(|hour, minute| (1..=3).contains(&hour) && minute % 30 == 15),
    ),
];

impl Calendar {
    pub(crate) fn of(seed: u64) -> Self {
        let (zone, constant_zone, change, offsets) = CHANGES[seed as usize % CHANGES.len()];
        Self {
            zone,
            constant_zone,
            change,
            offsets,
        }
    }

    fn start(&self) -> Time {
        Time::default() + Duration::from_secs((self.change - LEAD) as u64)
    }

    /// Converts the time of a member's clock.
    pub(super) fn time(&self, clock: Time) -> Time {
        self.start() + clock.saturating_since(Time::default()) * SPEED
    }

    /// Returns the minutes since 1970 that the clocks show at a minute of UTC.
    fn shown(&self, minute: i64) -> i64 {
        minute + self.offsets[usize::from(minute * 60 >= self.change)]
    }

    /// Returns the first scheduled time later than `time`. An interval counts from `origin`.
    pub(super) fn after(&self, times: Times, time: i64, origin: i64) -> i64 {
        let names = |matches: Matches, shown: i64| matches(shown / 60 % 24, shown % 60);
        let is_scheduled = |second: &i64| match times {
            Times::Every(interval) => (second - origin) % interval == 0,
            _ if second % 60 != 0 => false,
            Times::Shown(matches) => names(matches, self.shown(second / 60)),
            Times::Reached(matches) => {
                let before = second / 60 - 1;
                let highest = self
                    .shown(before)
                    .max(self.shown(before.min(self.change / 60 - 1)));
                (highest + 1..=self.shown(second / 60)).any(|shown| names(matches, shown))
            }
        };
        (time + 1..i64::MAX).find(is_scheduled).unwrap_or_default()
    }
}

/// The reconciler of the product, with the time of a calendar.
pub(super) struct OnCalendar(pub Schedules, pub Calendar);

impl Reconciler for OnCalendar {
    fn name(&self) -> &'static str {
        self.0.name()
    }

    fn watches(&self) -> &'static [Kind] {
        self.0.watches()
    }

    fn plan(&mut self, view: &View<'_>) -> Plan {
        let now = self.1.time(view.now);
        let mut plan = self.0.plan(&View { now, ..*view });
        let on_clock =
            |at: Time| view.now + at.saturating_since(now) / SPEED + Duration::from_nanos(1);
        plan.wake_at = plan.wake_at.map(on_clock);
        plan
    }
}
