//! Follows a service until it has converged.
//!
//! [`Convergence`] reads the service, its tasks and the nodes several times per second. Polling works with
//! every manager and survives a change of leader. The module `tracker` decides what each observation means.

mod count;
mod observe;
mod tracker;

use std::{fmt, time::Duration};

use skep_model::service::is_job;
use skep_proto::v1::{Service, TaskState};
use tokio::time::{Instant, sleep_until, timeout};
use tonic::{Code, Status};
use tracker::Tracker;

use crate::{Client, Error};

/// The time between two observations. Docker's clients use the same.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The time limit for one observation.
const POLL_TIMEOUT: Duration = Duration::from_secs(5);

/// How long failed observations are retried. This is enough for a change of leader and for the restart of a manager.
const MAX_OUTAGE: Duration = Duration::from_secs(30);

/// Follows one service until it has converged.
///
/// A replicated or global service has converged when all its tasks run with the newest spec and no older task runs.
/// This state must last for the monitor period of its update configuration. A job has converged when all its tasks have
/// completed. A job with a schedule has converged at once, because a change of its spec starts no run.
///
/// There is no time limit. Wrap the calls in [`tokio::time::timeout`] if one is needed.
pub struct Convergence {
    client: Client,
    service_id: String,
    tracker: Tracker,
    next_look: Instant,
    last_answer: Option<Instant>,
    /// The result, once there is one. It is returned after the last progress.
    result: Option<Result<(), NotConverged>>,
}

impl Convergence {
    /// Starts to follow the service with the full ID `service_id`.
    pub fn new(client: &Client, service_id: &str) -> Self {
        Self {
            client: client.clone(),
            service_id: service_id.to_owned(),
            tracker: Tracker::default(),
            next_look: Instant::now(),
            last_answer: None,
            result: None,
        }
    }

    /// Treats a completed rollback as success, because the user asked for it. Without this, it is the error
    /// [`NotConverged::RolledBack`].
    #[must_use]
    pub fn expect_rollback(mut self) -> Self {
        self.tracker.expect_rollback();
        self
    }

    /// Waits for the next observation. Returns `None` after the service has converged.
    ///
    /// # Errors
    /// Fails when the service will not converge without help, and when the managers do not answer for 30
    /// seconds.
    pub async fn next(&mut self) -> Result<Option<Progress>, NotConverged> {
        if let Some(result) = self.result.take() {
            return result.map(|()| None);
        }
        loop {
            sleep_until(self.next_look).await;
            let now = Instant::now();
            self.next_look = now + POLL_INTERVAL;
            let last_answer = *self.last_answer.get_or_insert(now);
            let look = timeout(
                POLL_TIMEOUT,
                observe::observe(&self.client, &self.service_id),
            )
            .await;
            let look = look.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer in time")));
            match look {
                Ok(observation) => {
                    let now = Instant::now();
                    self.last_answer = Some(now);
                    let (progress, result) = self.tracker.step(observation, now.into_std());
                    self.result = result;
                    return Ok(Some(progress));
                }
                Err(status) if status.code() == Code::NotFound => {
                    return Err(NotConverged::Removed(self.service_id.clone()));
                }
                Err(status) => {
                    let error = Error::from(status);
                    if !error.is_transient() || last_answer.elapsed() >= MAX_OUTAGE {
                        return Err(NotConverged::Unknown(error));
                    }
                }
            }
        }
    }
}

/// The reason why a service did not converge.
#[derive(Debug, Clone, thiserror::Error)]
pub enum NotConverged {
    /// The managers paused the update because tasks failed.
    #[error("service update paused: {0}")]
    Paused(String),
    /// The managers paused the rollback because tasks failed.
    #[error("service rollback paused: {0}")]
    RollbackPaused(String),
    /// The update failed, and the service has its previous spec again.
    #[error("service rolled back: {0}")]
    RolledBack(String),
    /// Tasks failed, and the restart policy does not start them again.
    #[error("{count} task{} failed and will not be started again: {first}", if *.count == 1 { "" } else { "s" })]
    TasksFailed {
        /// The number of tasks that are missing for this reason.
        count: usize,
        /// The error of one of them.
        first: String,
    },
    /// Another client removed the service with this ID.
    #[error("service {0} was removed")]
    Removed(String),
    /// The managers did not answer for too long, or refused to. The service may have converged.
    #[error("cannot follow the progress of the service: {0}")]
    Unknown(Error),
}

/// The state of a service at one moment, compared with its spec.
///
/// Its text is a summary such as `2 out of 3 tasks`, or `2 out of 3 complete` for a job.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Progress {
    /// The service as it was read.
    pub service: Service,
    /// The number of tasks that run, or that have completed and will not be started again.
    pub ready: u64,
    /// The number of tasks that the service should have. For a global service this is the number of nodes
    /// that get a task.
    pub wanted: u64,
    /// The newest task of each slot. A slot is missing until it has a task with the newest spec.
    pub slots: Vec<Slot>,
    /// The reason for a rollback, while it is in progress.
    pub rollback: Option<String>,
    /// The reason why the service has not converged.
    pub stage: Stage,
    /// How long `ready` has been the same.
    pub unchanged_for: Duration,
}

/// The newest task of a slot. A global service has a slot on each of its nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Slot {
    /// `2/3`, or the name of the node for a global service.
    pub name: String,
    /// The state of the task.
    pub state: TaskState,
    /// The reason why the task waits, or why the task before it failed. This text can come from a node, so
    /// it may contain control characters.
    pub error: Option<String>,
}

/// The reason why a service has not converged.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Stage {
    /// Tasks are missing.
    #[default]
    Tasks,
    /// All tasks are ready, and this number of old tasks must stop.
    OldTasks(usize),
    /// All tasks are ready, but the monitor period has not ended yet.
    Stability {
        /// The monitor period of the service.
        period: Duration,
        /// The remaining part of the period.
        left: Duration,
    },
    /// All tasks are ready, and the managers have not yet ended the update.
    Update,
    /// The service has converged.
    Converged,
}

impl Progress {
    /// Whether the service is a job, whose tasks complete instead of running for ever.
    pub fn is_job(&self) -> bool {
        is_job(self.service.spec())
    }
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if skep_model::schedule::is_scheduled(self.service.spec()) {
            return f.write_str("scheduled");
        }
        let unit = if self.is_job() { "complete" } else { "tasks" };
        write!(f, "{} out of {} {unit}", self.ready, self.wanted)
    }
}

#[cfg(test)]
mod tests;
