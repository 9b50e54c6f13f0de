//! The times of the rounds for one standby. They count from the start of a term.

use std::time::Duration;

use skep_model::volume::standby::age;
use skep_proto::skep::StandbyPoint;
use skep_store::Snapshot;

use super::Protected;
use crate::time::Time;

/// The pause after the first failed round. It doubles up to the interval.
const RETRY: Duration = Duration::from_secs(5);
/// The number of intervals after which a standby on a node that cannot run the tasks is lost, and the limits of that time.
const PATIENCE: u32 = 5;
const PATIENCE_LIMITS: [Duration; 2] = [Duration::from_secs(30), Duration::from_secs(600)];

/// The next step for the standby of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// Nothing is due for this time, unless the store changes.
    Wait(Duration),
    /// A sync is due.
    Sync,
    /// The standby is lost, so the sync should go to another node.
    Replace,
}

/// Decides when the next round begins, and when a standby is lost.
#[derive(Clone, Debug, Default)]
pub struct Pace {
    /// The start of the last round that has succeeded, or the end of one that has failed.
    last: Option<Duration>,
    failures: u32,
    unfit_since: Option<Duration>,
    standby_id: Option<String>,
}

impl Pace {
    /// Returns the next step. `point` is the newest recovery point of the group's standby, and `time` the wall clock.
    pub fn next(
        &mut self,
        snapshot: &Snapshot,
        protected: &Protected,
        point: Option<&StandbyPoint>,
        now: Duration,
        time: Time,
    ) -> Next {
        let (standby, interval) = (protected.standby(snapshot), protected.protection.interval);
        let id = standby.as_ref().map(|standby| standby.id.clone());
        if std::mem::replace(&mut self.standby_id, id.clone()) != id {
            self.unfit_since = None;
        }
        self.observe(
            now,
            standby.is_none_or(|standby| protected.group.fits(snapshot, &standby.node_id, time)),
        );
        let point = point.filter(|point| point.sources == protected.sources(snapshot));
        match self.due_at(now, interval, point.map(|point| age(point, time.into()))) {
            due if due > now => Next::Wait(due - now),
            _ if self.is_lost(now, interval) => Next::Replace,
            _ => Next::Sync,
        }
    }

    /// Returns the time of the next sync. `age` is the age of the newest recovery point of the present primaries.
    fn due_at(&self, now: Duration, interval: Duration, age: Option<Duration>) -> Duration {
        match (self.last, self.failures, age) {
            (Some(last), 1.., _) => {
                last + RETRY
                    .saturating_mul(1 << (self.failures - 1).min(16))
                    .min(interval)
            }
            (_, _, None) => now,
            (Some(last), 0, Some(_)) => self.lost_at(interval).min(last + interval),
            // The clock of the last leader may have been ahead.
            (None, _, Some(age)) => self
                .lost_at(interval)
                .min(now + interval.saturating_sub(age.max(now))),
        }
    }

    /// Notes a round that has begun at this time and has succeeded. If its standby was lost, no other node has suited.
    pub fn succeeded(&mut self, began: Duration, interval: Duration) {
        let was_lost = self.is_lost(began, interval);
        (self.last, self.failures) = (Some(began), 0);
        self.unfit_since = self.unfit_since.filter(|_| !was_lost);
    }

    /// Notes a round that has just failed.
    pub fn failed(&mut self, now: Duration) {
        (self.last, self.failures) = (Some(now), self.failures.saturating_add(1));
    }

    /// Notes whether the node of the standby could run the tasks.
    fn observe(&mut self, now: Duration, fits: bool) {
        self.unfit_since = (!fits).then(|| self.unfit_since.unwrap_or(now));
    }

    fn is_lost(&self, now: Duration, interval: Duration) -> bool {
        now >= self.lost_at(interval)
    }

    /// Returns the time from which another node should get the standby. A reboot is no reason to copy everything again.
    fn lost_at(&self, interval: Duration) -> Duration {
        let patience = (interval * PATIENCE).clamp(PATIENCE_LIMITS[0], PATIENCE_LIMITS[1]);
        self.unfit_since
            .map_or(Duration::MAX, |since| since + patience)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    fn next(pace: &Pace, from: u64, interval: Duration, age: Option<u64>) -> u64 {
        let age = age.map(Duration::from_secs);
        pace.due_at(Duration::from_secs(from), interval, age)
            .as_secs()
    }

    #[test]
    fn rounds_keep_their_interval_and_failures_back_off() {
        let mut pace = Pace::default();
        assert_eq!(next(&pace, 0, MINUTE, None), 0);
        assert_eq!(next(&pace, 0, MINUTE, Some(70)), 0);
        assert_eq!(next(&pace, 0, MINUTE, Some(0)), 60);
        pace.succeeded(MINUTE, MINUTE);
        assert_eq!(next(&pace, 65, MINUTE, Some(0)), 120);
        assert_eq!(next(&pace, 65, MINUTE, None), 65, "the volume has moved");
        for delay in [5, 10, 20, 40, 60, 60] {
            pace.failed(Duration::from_secs(200));
            assert_eq!(next(&pace, 200, MINUTE, None), 200 + delay);
        }
    }

    #[test]
    fn a_standby_is_lost_only_after_some_intervals() {
        let (mut pace, day) = (Pace::default(), 24 * 60 * MINUTE);
        pace.succeeded(Duration::ZERO, day);
        for (minutes, fits) in [(0, false), (2, true), (3, false), (7, false)] {
            pace.observe(minutes * MINUTE, fits);
            assert!(!pace.is_lost(minutes * MINUTE, MINUTE));
        }
        assert!(pace.is_lost(8 * MINUTE, MINUTE));
        assert_eq!(next(&pace, 0, day, Some(0)), 13 * 60);
        pace.succeeded(13 * MINUTE, day);
        pace.observe(13 * MINUTE, false);
        assert_eq!(
            next(&pace, 13 * 60, day, Some(0)),
            23 * 60,
            "no other node suits"
        );
    }
}
