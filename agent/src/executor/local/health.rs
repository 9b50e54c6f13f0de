//! Runs the health checks of a task and decides whether the task is healthy.

use std::time::SystemTime;

use rustix::process::Pid;
use skep_model::reason::Notice;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::{
    early_probe,
    health_check::HealthCheck,
    probe::{self, Probe},
};
use crate::executor::Rest;

/// The health of a task after a check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Health {
    Healthy,
    /// Checks have failed, but not often enough yet, or only during the start period.
    Unknown,
    /// The text is the reason.
    Unhealthy(String),
}

/// The results of a task's health checks.
#[derive(Debug)]
pub(crate) struct HealthMonitor {
    check: HealthCheck,
    /// The time at which the process was started, or found after a restart of the daemon.
    start: Instant,
    /// The end of the last check.
    last: Instant,
    passed: Passed,
    failures: u32,
}

/// The kind of check that a task has passed so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Passed {
    None,
    Early,
    Regular,
}

impl HealthMonitor {
    pub(crate) fn new(check: HealthCheck) -> Self {
        let now = Instant::now();
        Self {
            check,
            start: now,
            last: now,
            passed: Passed::None,
            failures: 0,
        }
    }

    fn is_starting(&self, now: Instant) -> bool {
        self.passed != Passed::Regular && now < self.start + self.check.start_period
    }

    /// Waits until the next check is due and runs it. `start` starts its command on a thread that may block. Dropping
    /// this future ends the check. With the task's process in `early`, an [early probe](early_probe) can pass before.
    pub(crate) async fn next(
        &mut self,
        rest: &Rest,
        early: Option<Pid>,
        start: impl FnOnce(Vec<String>) -> Result<Probe, String> + Clone + Send + Sync + 'static,
    ) -> Health {
        let pause = if self.is_starting(self.last) {
            self.check.start_interval.min(self.check.interval)
        } else {
            self.check.interval
        };
        let (due, check) = (self.last + pause, &self.check);
        let run = || {
            let (start, command) = (start.clone(), check.command.clone());
            probe::run(check.timeout, move || start(command))
        };
        if let Some(process) = early.filter(|_| self.passed == Passed::None) {
            sleep_until(self.last + pause.saturating_sub(early_probe::LEAD)).await;
            let passed = early_probe::until_passed(process, || async { run().await.is_ok() });
            if timeout_at(due, Box::pin(passed)).await.is_ok() {
                self.passed = Passed::Early;
                return Health::Healthy;
            }
        }
        sleep_until(due).await;
        let began = SystemTime::now();
        let result = run().await;
        self.last = Instant::now();
        if result.is_err() && rest.since(began) {
            return Health::Unknown;
        }
        self.judge(self.last, result)
    }

    fn judge(&mut self, now: Instant, result: Result<(), String>) -> Health {
        match result {
            Ok(()) => {
                self.passed = Passed::Regular;
                self.failures = 0;
                Health::Healthy
            }
            // The task has traffic, and its old one must not stop.
            Err(why) if self.passed == Passed::Early => Health::Unhealthy(format!(
                "unhealthy: it passed an early health check and failed the next regular one ({why}); \
                 if it does that during a good start, set start_interval"
            )),
            Err(_) if self.is_starting(now) => Health::Unknown,
            Err(why) => {
                self.failures += 1;
                if self.failures < self.check.retries {
                    return Health::Unknown;
                }
                let times = self.failures;
                Health::Unhealthy(format!("unhealthy: {times} {}{why}", Notice::FailedChecks))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// A monitor whose start period is 100 s.
    fn monitor(retries: u32) -> HealthMonitor {
        let second = Duration::from_secs(1);
        HealthMonitor::new(HealthCheck {
            command: vec!["check".to_owned()],
            interval: second,
            timeout: second,
            start_period: 100 * second,
            start_interval: second,
            retries,
        })
    }

    #[tokio::test]
    async fn failures_count_after_the_start_and_only_in_a_row() {
        let mut monitor = monitor(2);
        let early = monitor.start + Duration::from_secs(50);
        let late = monitor.start + Duration::from_secs(101);
        let no = || Err("no".to_owned());
        for _ in 0..5 {
            assert_eq!(monitor.judge(early, no()), Health::Unknown);
        }
        assert_eq!(monitor.judge(late, no()), Health::Unknown);
        assert_eq!(monitor.judge(late, Ok(())), Health::Healthy);
        assert_eq!(monitor.judge(late, no()), Health::Unknown);
        let Health::Unhealthy(why) = monitor.judge(late, no()) else {
            panic!("the second failure in a row")
        };
        assert!(why.contains("unhealthy") && why.ends_with("no"), "{why}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_check_that_fails_while_the_task_is_frozen_does_not_count() {
        let mut monitor = monitor(1);
        monitor.passed = Passed::Regular;
        let fails = |_| Err("the container is paused".to_owned());
        assert_eq!(
            monitor.next(&Rest::new(|_| true), None, fails).await,
            Health::Unknown
        );
        assert!(matches!(
            monitor.next(&Rest::default(), None, fails).await,
            Health::Unhealthy(_)
        ));
    }

    #[tokio::test]
    async fn the_next_regular_check_must_confirm_an_early_success() {
        for is_confirmed in [false, true] {
            let mut monitor = monitor(3);
            let now = monitor.start + Duration::from_secs(1);
            monitor.passed = Passed::Early;
            if is_confirmed {
                assert_eq!(monitor.judge(now, Ok(())), Health::Healthy);
            }
            let health = monitor.judge(now, Err("no".to_owned()));
            assert_eq!(health == Health::Unknown, is_confirmed, "{health:?}");
        }
    }

    #[tokio::test]
    async fn the_first_success_ends_the_start_period() {
        let mut monitor = monitor(1);
        let early = monitor.start + Duration::from_secs(50);
        assert_eq!(monitor.judge(early, Ok(())), Health::Healthy);
        let health = monitor.judge(early, Err("no".to_owned()));
        assert!(matches!(health, Health::Unhealthy(_)));
    }
}
