//! Runs the work for a call and streams its progress to the client.

use std::time::Duration;

use futures_util::{
    future::BoxFuture,
    stream::{self, StreamExt as _},
};
use skep_proto::skep::{CheckpointProgress, CheckpointResult};
use tokio::{
    sync::watch,
    time::{Instant, sleep_until, timeout},
};
use tonic::Status;

use super::Answers;

/// The maximum duration of a call. A terabyte takes less than that in a fast network.
const LONGEST: Duration = Duration::from_secs(4 * 3600);

/// The shortest time between two responses.
const INTERVAL: Duration = Duration::from_millis(100);

/// Receives the progress of the work. Only the newest progress reaches the client.
#[derive(Debug)]
pub(crate) struct Steps(watch::Sender<CheckpointProgress>);

impl Steps {
    /// Shows a step without numbers.
    pub fn show(&self, step: &str) {
        self.update(CheckpointProgress {
            step: step.to_owned(),
            ..CheckpointProgress::default()
        });
    }

    pub fn update(&self, progress: CheckpointProgress) {
        self.0.send_if_modified(|shown| {
            let is_new = *shown != progress;
            *shown = progress;
            is_new
        });
    }
}

struct Work {
    /// `None` after its end.
    future: Option<BoxFuture<'static, Result<CheckpointResult, Status>>>,
    steps: watch::Receiver<CheckpointProgress>,
    next_at: Instant,
}

/// Creates the stream of responses. The work runs while the stream is read. Dropping the stream drops the work.
pub(crate) fn stream<F>(work: impl FnOnce(Steps) -> F) -> Answers
where
    F: Future<Output = Result<CheckpointResult, Status>> + Send + 'static,
{
    let (sender, steps) = watch::channel(CheckpointProgress::default());
    let work = work(Steps(sender));
    let limited = async {
        let result = timeout(LONGEST, work).await;
        result.unwrap_or_else(|_| Err(Status::deadline_exceeded("the operation timed out")))
    };
    let work = Work {
        future: Some(Box::pin(limited)),
        steps,
        next_at: Instant::now(),
    };
    stream::unfold(work, async |mut work| Some((work.next().await?, work))).boxed()
}

impl Work {
    async fn next(&mut self) -> Option<Result<CheckpointProgress, Status>> {
        let future = self.future.as_mut()?;
        let steps = &mut self.steps;
        let next_at = self.next_at;
        let changed = async {
            sleep_until(next_at).await;
            steps.changed().await
        };
        tokio::select! {
            biased;
            result = future => {
                self.future = None;
                Some(result.map(|result| CheckpointProgress {
                    result: Some(result),
                    ..CheckpointProgress::default()
                }))
            }
            Ok(()) = changed => {
                self.next_at = Instant::now() + INTERVAL;
                Some(Ok(self.steps.borrow_and_update().clone()))
            }
        }
    }
}
