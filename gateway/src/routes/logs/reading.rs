//! A subscription to logs that survives a change of the leader.
//!
//! The leader distributes the logs, so a log stream breaks when the leader changes. The lines are still on the nodes.
//! So the gateway subscribes again, starting shortly before the last line. It skips the lines that it has already sent.

use std::time::Duration;

use jiff::Timestamp;
use skep_client::{Client, Error as ClientError, SeenLines};
use skep_proto::v1::{LogMessage, SubscribeLogsMessage, SubscribeLogsRequest};
use tokio::time::{Instant, sleep};
use tonic::{Status, Streaming};
use tracing::debug;

/// How long the gateway retries when no manager answers, and the pause between attempts. A change of the leader takes
/// seconds.
const MAX_OUTAGE: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// The value of `tail` that means no existing lines.
const NO_LINES: i64 = -1;

/// A subscription. It ends with an error if lines may be missing.
pub struct Reading {
    client: Client,
    request: SubscribeLogsRequest,
    /// `None` after the end.
    stream: Option<Streaming<SubscribeLogsMessage>>,
    seen: SeenLines,
}

impl Reading {
    /// Subscribes.
    ///
    /// # Errors
    /// Fails if the managers refuse that, or if none answers.
    pub async fn start(client: Client, mut request: SubscribeLogsRequest) -> Result<Self, Status> {
        let stream = client.logs().subscribe_logs(request.clone()).await?;
        let options = request.options.get_or_insert_default();
        if options.tail == NO_LINES {
            let now = Timestamp::now();
            options.since = Some(skep_proto::Timestamp {
                seconds: now.as_second(),
                nanos: now.subsec_nanosecond(),
            });
        }
        Ok(Self {
            client,
            request,
            stream: Some(stream.into_inner()),
            seen: SeenLines::default(),
        })
    }

    /// Returns the next lines, or `None` after the end.
    pub async fn next(&mut self) -> Option<Result<Vec<LogMessage>, Status>> {
        loop {
            match self.stream.as_mut()?.message().await {
                Ok(Some(received)) => {
                    let mut lines = received.messages;
                    lines.retain(|line| self.seen.take(line));
                    if !lines.is_empty() {
                        return Some(Ok(lines));
                    }
                }
                Ok(None) => return None,
                Err(status) => {
                    self.stream = None;
                    if let Err(status) = self.resume(status).await {
                        return Some(Err(status));
                    }
                }
            }
        }
    }

    /// Subscribes again after an error.
    ///
    /// # Errors
    /// Fails if the error is not transient, or if no manager answers for a minute.
    async fn resume(&mut self, mut status: Status) -> Result<(), Status> {
        let is_follower = self.request.options.as_ref().is_some_and(|it| it.follow);
        let broken = Instant::now();
        while is_follower
            && ClientError::from(status.clone()).is_transient()
            && broken.elapsed() < MAX_OUTAGE
        {
            debug!(
                error = status.message(),
                "a subscription to logs broke; subscribing again"
            );
            sleep(RETRY_PAUSE).await;
            match self.client.logs().subscribe_logs(self.request()).await {
                Ok(stream) => {
                    self.seen.rewind();
                    self.stream = Some(stream.into_inner());
                    return Ok(());
                }
                Err(error) => status = error,
            }
        }
        Err(status)
    }

    /// Returns the request for the lines that may be missing.
    fn request(&self) -> SubscribeLogsRequest {
        let mut request = self.request.clone();
        let options = request.options.get_or_insert_default();
        let seen = self.seen.resume_at();
        // If no line has arrived yet, repeat the original request.
        if seen.is_some() || options.tail == NO_LINES {
            options.tail = 0;
            let times = [options.since, seen].into_iter().flatten();
            options.since = times.max_by_key(|time| (time.seconds, time.nanos));
        }
        request
    }
}
