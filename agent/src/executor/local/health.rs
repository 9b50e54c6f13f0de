//! Runs the health checks of a task and decides whether the task is healthy.

use std::time::SystemTime;

use skep_model::reason::Notice;
use tokio::time::{Instant, sleep_until};

use super::{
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
    healthy_once: bool,
    failures: u32,
}

impl HealthMonitor {
    pub(crate) fn new(check: HealthCheck) -> Self {
        let now = Instant::now();
        Self {
            check,
            start: now,
            last: now,
            healthy_once: false,
            failures: 0,
        }
    }

    fn is_starting(&self, now: Instant) -> bool {
        !self.healthy_once && now < self.start + self.check.start_period
    }

    /// Waits until the next check is due and runs it. `start` starts its command on a thread that may block. Dropping
    /// this future ends the check.
    pub(crate) async fn next(
        &mut self,
        rest: &Rest,
        start: impl FnOnce(Vec<String>) -> Result<Probe, String> + Send + 'static,
    ) -> Health {
        let pause = if self.is_starting(self.last) {
            self.check.start_interval.min(self.check.interval)
        } else {
            self.check.interval
        };
        sleep_until(self.last + pause).await;
        let (command, began) = (self.check.command.clone(), SystemTime::now());
        let result = probe::run(self.check.timeout, move || start(command)).await;
        self.last = Instant::now();
        if result.is_err() && rest.since(began) {
            return Health::Unknown;
        }
        self.judge(self.last, result)
    }

    /// Records that a check has passed.
    pub(crate) fn pass(&mut self) -> Health {
        self.healthy_once = true;
        self.failures = 0;
        Health::Healthy
    }

    fn judge(&mut self, now: Instant, result: Result<(), String>) -> Health {
        match result {
            Ok(()) => self.pass(),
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
        monitor.healthy_once = true;
        let fails = |_| Err("the container is paused".to_owned());
        assert_eq!(
            monitor.next(&Rest::new(|_| true), fails).await,
            Health::Unknown
        );
        assert!(matches!(
            monitor.next(&Rest::default(), fails).await,
            Health::Unhealthy(_)
        ));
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
