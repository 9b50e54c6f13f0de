//! Reads logs across changes of the leader.
//!
//! The leader distributes the logs, so a stream breaks when the leader changes. The lines are still on the nodes. So the
//! reader subscribes again, starting shortly before the last line, and skips the lines that it has already returned.

use std::time::{Duration, SystemTime};

use skep_proto::{
    Timestamp,
    v1::{
        LogMessage, LogSelector, LogSubscriptionOptions, SubscribeLogsMessage, SubscribeLogsRequest,
    },
};
use tokio::time::{Instant, sleep};
use tonic::{Status, Streaming};

use crate::{Client, Error, SeenLines};

/// How long the reader retries when no manager answers, and the pause between attempts. A change of the leader takes
/// seconds.
const MAX_OUTAGE: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// The value of `tail` that means no existing lines.
const NO_LINES: i64 = -1;

/// A reader of the logs of some tasks. It returns no line twice, however often it subscribes.
#[derive(Debug)]
pub struct LogReader {
    client: Client,
    selector: LogSelector,
    /// The options for subscribing again if no line has arrived.
    options: LogSubscriptionOptions,
    /// `None` before the start and after an error.
    stream: Option<Streaming<SubscribeLogsMessage>>,
    seen: SeenLines,
}

impl LogReader {
    /// Creates a reader. It has no lines before [`Self::subscribe`].
    pub fn new(client: &Client, selector: LogSelector) -> Self {
        Self {
            client: client.clone(),
            selector,
            options: LogSubscriptionOptions::default(),
            stream: None,
            seen: SeenLines::default(),
        }
    }

    /// Subscribes, in place of an earlier subscription.
    ///
    /// # Errors
    /// Fails if the managers refuse that, or if none answers.
    pub async fn subscribe(&mut self, mut options: LogSubscriptionOptions) -> Result<(), Status> {
        self.stream = None;
        let request = SubscribeLogsRequest {
            selector: Some(self.selector.clone()),
            options: Some(options.clone()),
        };
        self.stream = Some(
            self.client
                .logs()
                .subscribe_logs(request)
                .await?
                .into_inner(),
        );
        self.seen.rewind();
        if options.tail == NO_LINES {
            (options.tail, options.since) = (0, Some(SystemTime::now().into()));
        }
        self.options = options;
        Ok(())
    }

    /// Notes a line that has come another way, so that no subscription returns it.
    pub fn skip(&mut self, line: &LogMessage) {
        self.seen.take(line);
    }

    /// Returns the time from which the logs must be read again. `None` if no line has arrived.
    pub fn resume_at(&self) -> Option<Timestamp> {
        self.seen.resume_at()
    }

    /// Returns the next new lines of this subscription, or `None` after its end. No line is lost if the future is
    /// dropped.
    ///
    /// # Errors
    /// Fails if the stream breaks.
    pub async fn receive(&mut self) -> Result<Option<Vec<LogMessage>>, Status> {
        while let Some(stream) = &mut self.stream {
            let received = stream.message().await.inspect_err(|_| self.stream = None)?;
            let Some(SubscribeLogsMessage { mut messages }) = received else {
                break;
            };
            messages.retain(|line| self.seen.take(line));
            if !messages.is_empty() {
                return Ok(Some(messages));
            }
        }
        Ok(None)
    }

    /// Like [`Self::receive`], but subscribes again if a stream that follows new lines breaks.
    ///
    /// # Errors
    /// Fails if the error is not transient, or if no manager answers for a minute. Lines may be missing then.
    pub async fn next(&mut self) -> Result<Option<Vec<LogMessage>>, Status> {
        loop {
            match self.receive().await {
                Err(status) if self.options.follow => self.resume(status).await?,
                received => return received,
            }
        }
    }

    async fn resume(&mut self, mut status: Status) -> Result<(), Status> {
        let mut options = self.options.clone();
        if let Some(seen) = self.resume_at() {
            let times = options.since.into_iter().chain([seen]);
            (options.tail, options.since) = (0, times.max_by_key(|it| (it.seconds, it.nanos)));
        }
        let broken = Instant::now();
        while Error::from(status.clone()).is_transient() && broken.elapsed() < MAX_OUTAGE {
            sleep(RETRY_PAUSE).await;
            match self.subscribe(options.clone()).await {
                Ok(()) => return Ok(()),
                Err(error) => status = error,
            }
        }
        Err(status)
    }
}
