//! Decides from observations whether a service has converged. This module does no I/O and reads no clock.

use std::time::{Duration, Instant};

use skep_model::{schedule::is_scheduled, service::is_job};
use skep_proto::v1::{Service, update_status::UpdateState};

use super::{NotConverged, Progress, Stage, count::Count, observe::Observation};

/// The default monitor period, used if the update configuration sets none.
const DEFAULT_MONITOR: Duration = Duration::from_secs(5);

/// Compares each observation with the earlier ones.
#[derive(Default)]
pub(super) struct Tracker {
    /// The user asked for a rollback, so its completion is a success.
    expects_rollback: bool,
    /// The reason for the rollback that was seen last. Managers drop it when the rollback completes.
    rollback: Option<String>,
    is_rolling_back: bool,
    /// The time since which all tasks have been ready.
    stable_since: Option<Instant>,
    /// The time since which the service has been stuck: all missing tasks have failed and have no replacement.
    stuck_since: Option<Instant>,
    /// The largest number of ready tasks, and the time at which it was reached.
    ready: Option<(u64, Instant)>,
}

/// The final result, or `None` while the service is still converging.
type Verdict = Option<Result<(), NotConverged>>;

impl Tracker {
    pub(super) fn expect_rollback(&mut self) {
        self.expects_rollback = true;
    }

    /// Evaluates `seen`, which was observed at `now`.
    pub(super) fn step(&mut self, seen: Observation, now: Instant) -> (Progress, Verdict) {
        if is_scheduled(seen.service.spec()) {
            let progress = Progress {
                service: seen.service,
                stage: Stage::Converged,
                ..Progress::default()
            };
            return (progress, Some(Ok(())));
        }
        let count = Count::new(&seen);
        let service = seen.service;
        let status = service.update_status.as_ref();
        let state = status.map_or(UpdateState::Unknown, |status| status.state());
        let message = || status.map_or_else(String::new, |status| status.message.clone());
        let is_rolling_back = state == UpdateState::RollbackStarted;
        let was_rolling_back = std::mem::replace(&mut self.is_rolling_back, is_rolling_back);
        if is_rolling_back {
            self.rollback = Some(message());
        }
        let ready = count.ready();
        // A task that ends and starts again is no progress. A rollback begins anew.
        let (most, unchanged_since) = match self.ready {
            Some((most, since)) if ready <= most && is_rolling_back == was_rolling_back => {
                (most, since)
            }
            _ => (ready, now),
        };
        self.ready = Some((most, unchanged_since));
        let (stage, end) = match state {
            UpdateState::Paused => (Stage::Tasks, Some(Err(NotConverged::Paused(message())))),
            UpdateState::RollbackPaused => {
                let error = NotConverged::RollbackPaused(message());
                (Stage::Tasks, Some(Err(error)))
            }
            _ => self.judge(&service, state, &count, now),
        };
        let progress = Progress {
            ready,
            wanted: count.wanted,
            slots: count.slots,
            rollback: self.rollback.clone().filter(|_| is_rolling_back),
            stage,
            unchanged_for: now.saturating_duration_since(unchanged_since),
            service,
        };
        (progress, end)
    }

    fn judge(
        &mut self,
        service: &Service,
        state: UpdateState,
        count: &Count,
        now: Instant,
    ) -> (Stage, Verdict) {
        let monitor = monitor(service);
        if !count.is_complete() {
            self.stable_since = None;
            return (Stage::Tasks, self.judge_stuck(count, monitor, now));
        }
        self.stuck_since = None;
        if count.old > 0 {
            self.stable_since = None;
            return (Stage::OldTasks(count.old), None);
        }
        let stable = now.saturating_duration_since(*self.stable_since.get_or_insert(now));
        // Completed tasks cannot fail any more, so a job has no monitor period.
        let period = if is_job(service.spec()) {
            Duration::ZERO
        } else {
            monitor
        };
        match state {
            // The managers have already watched the tasks for the monitor period.
            UpdateState::Completed => (Stage::Converged, Some(Ok(()))),
            UpdateState::RollbackCompleted if self.expects_rollback => {
                (Stage::Converged, Some(Ok(())))
            }
            UpdateState::RollbackCompleted => {
                let reason = self.rollback.clone();
                let reason = reason.unwrap_or_else(|| "the update failed".to_owned());
                (Stage::Tasks, Some(Err(NotConverged::RolledBack(reason))))
            }
            _ if stable < period => {
                let left = period - stable;
                (Stage::Stability { period, left }, None)
            }
            UpdateState::Updating | UpdateState::RollbackStarted => (Stage::Update, None),
            _ => (Stage::Converged, Some(Ok(()))),
        }
    }

    /// Fails if the service has been stuck for `period`. The delay is needed because a service also looks stuck between
    /// the failure of a task and the creation of its replacement.
    fn judge_stuck(&mut self, count: &Count, period: Duration, now: Instant) -> Verdict {
        let Some(first) = count.failed.first().filter(|_| count.is_stuck()) else {
            self.stuck_since = None;
            return None;
        };
        let since = *self.stuck_since.get_or_insert(now);
        if now.saturating_duration_since(since) < period {
            return None;
        }
        Some(Err(NotConverged::TasksFailed {
            count: count.failed.len(),
            first: first.clone(),
        }))
    }
}

/// Returns how long the tasks of `service` must stay ready.
fn monitor(service: &Service) -> Duration {
    let update = service.spec().update.as_ref();
    let monitor = update.and_then(|update| update.monitor);
    let monitor = monitor.and_then(|monitor| Duration::try_from(monitor).ok());
    monitor.unwrap_or(DEFAULT_MONITOR)
}
