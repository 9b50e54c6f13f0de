//! Reads logs in two steps that alternate. The first step reads the existing lines and sorts them by time. The
//! second step follows new lines.
//!
//! With `--follow`, the reader returns to the first step when its stream breaks, for example because the leader
//! changed. It also does so once after the task has ended.

use std::{pin::pin, time::Duration};

use skep_client::{Client, LogReader};
use skep_model::reason::Notice;
use skep_proto::{
    Timestamp,
    v1::{GetServiceRequest, GetTaskRequest, LogSelector, LogSubscriptionOptions, TaskState},
};
use tokio::time::{Instant, sleep, sleep_until};
use tonic::{Code, Status};

use super::{Options, Tail, backlog::Backlog, print::Printer};
use crate::{Error, commands::Session, output::one_line};

/// How long `--follow` collects existing lines before it prints them. The limit is needed because a node may not
/// answer.
const BACKLOG_TIME: Duration = Duration::from_secs(5);

/// The time between two checks whether the followed task has ended.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How long `--follow` retries when no manager answers. A leader change takes seconds.
const MAX_OUTAGE: Duration = Duration::from_secs(30);
const RETRY: Duration = Duration::from_millis(250);

/// Prints the logs of the tasks in `selector` until they end.
pub(super) async fn read(
    session: &mut Session<'_>,
    client: &Client,
    selector: LogSelector,
    options: &Options,
) -> Result<(), Error> {
    let now = jiff::Timestamp::now();
    let mut reader = Reader {
        client,
        logs: LogReader::new(client, selector.clone()),
        selector,
        options,
        started: Timestamp {
            seconds: now.as_second(),
            nanos: now.subsec_nanosecond(),
        },
        rounds: 0,
        is_complete: true,
        warning: String::new(),
        printer: Printer::new(client, options),
    };
    let mut answered = Instant::now();
    loop {
        match reader.round(session).await {
            Ok(true) => return Ok(()),
            Ok(false) => answered = Instant::now(),
            Err(Error::Client(error))
                if options.follow && error.is_transient() && answered.elapsed() < MAX_OUTAGE => {}
            Err(error) => return Err(error),
        }
        sleep(RETRY).await;
    }
}

struct Reader<'a> {
    client: &'a Client,
    selector: LogSelector,
    options: &'a Options,
    /// The time when this command started.
    started: Timestamp,
    logs: LogReader,
    /// The number of times that the existing lines were read.
    rounds: usize,
    /// Whether all nodes sent their existing lines last time.
    is_complete: bool,
    /// The last warning that was shown.
    warning: String,
    printer: Printer<'a>,
}

impl Reader<'_> {
    /// Prints the existing lines and then new ones. Returns whether the logs have ended.
    async fn round(&mut self, session: &mut Session<'_>) -> Result<bool, Error> {
        // Check this before reading the log. If the task has ended now, its last lines are in the log.
        let is_over = !self.options.follow || self.is_over().await?;
        self.backlog(session).await?;
        if is_over {
            return Ok(true);
        }
        self.follow(session).await
    }

    /// Whether no more lines will be written, because the task has ended or the service was removed.
    async fn is_over(&self) -> Result<bool, Error> {
        let mut control = self.client.control();
        let state = match (&self.selector.task_ids[..], &self.selector.service_ids[..]) {
            ([task_id, ..], _) => {
                let task_id = task_id.clone();
                let task = control.get_task(GetTaskRequest { task_id }).await;
                task.map(|found| found.into_inner().task.unwrap_or_default().status().state())
            }
            (_, [service_id, ..]) => {
                let request = GetServiceRequest {
                    service_id: service_id.clone(),
                    insert_defaults: false,
                };
                let service = control.get_service(request).await;
                service.map(|_| TaskState::Running)
            }
            _ => return Ok(false),
        };
        match state {
            Ok(state) => Ok(state > TaskState::Running),
            Err(status) if status.code() == Code::NotFound => Ok(true),
            Err(status) => Err(status.into()),
        }
    }

    async fn subscribe(&mut self, follow: bool) -> Result<(), Status> {
        // Let the nodes decide which lines are old, because their clocks may differ from this one.
        let only_new = follow && self.rounds == 1 && self.options.tail == Tail::Last(0);
        let (tail, since) = if self.rounds == 0 || only_new {
            (self.options.tail, self.options.since)
        } else {
            (Tail::All, self.resume_at())
        };
        let options = LogSubscriptionOptions {
            streams: Vec::new(),
            follow,
            tail: tail.on_wire(),
            since,
        };
        self.logs.subscribe(options).await
    }

    /// Returns the time since which lines may be missing.
    fn resume_at(&self) -> Option<Timestamp> {
        let first = match self.options.tail {
            // The lines that `--tail` skipped are unknown. Resume at the command's start time to leave them out.
            Tail::Last(lines) if lines == 0 || !self.is_complete => Some(self.started),
            _ => self.options.since,
        };
        let seen = self.logs.resume_at().filter(|_| self.is_complete);
        [first, seen]
            .into_iter()
            .flatten()
            .max_by_key(|at| (at.seconds, at.nanos))
    }

    /// Prints the existing lines that were not printed yet.
    async fn backlog(&mut self, session: &mut Session<'_>) -> Result<(), Error> {
        self.subscribe(false).await?;
        let tail = match self.rounds {
            0 => self.options.tail,
            _ => Tail::All,
        };
        let mut backlog = Backlog::new(tail);
        let mut is_complete = true;
        let mut late = pin!(sleep(BACKLOG_TIME));
        loop {
            let message = tokio::select! {
                message = self.logs.receive() => message,
                () = &mut late, if self.options.follow => {
                    is_complete = false;
                    break;
                }
            };
            match message {
                Ok(Some(lines)) => {
                    let ready = backlog.add(lines);
                    self.printer.print(session, &ready).await?;
                }
                Ok(None) => break,
                Err(status) if is_incomplete(&status) => {
                    is_complete = false;
                    // All available lines have arrived, so this is not an error.
                    if self.warning != status.message() {
                        status.message().clone_into(&mut self.warning);
                        writeln!(session.io.err, "{}", one_line(status.message()))?;
                    }
                    break;
                }
                Err(status) => return Err(status.into()),
            }
        }
        self.printer.print(session, &backlog.finish()).await?;
        self.is_complete = is_complete;
        self.rounds += 1;
        Ok(())
    }

    /// Prints new lines. Returns whether the server ended the log. If not, the stream broke or the task has
    /// ended, and the existing lines must be read again.
    async fn follow(&mut self, session: &mut Session<'_>) -> Result<bool, Error> {
        self.subscribe(true).await?;
        let mut look = Instant::now() + POLL_INTERVAL;
        loop {
            let message = tokio::select! {
                message = self.logs.receive() => message,
                () = sleep_until(look) => {
                    // If the managers do not answer, the stream will break too.
                    if self.is_over().await.unwrap_or(false) {
                        return Ok(false);
                    }
                    look = Instant::now() + POLL_INTERVAL;
                    continue;
                }
            };
            let lines = match message.map_err(skep_client::Error::from) {
                Ok(Some(lines)) => lines,
                Ok(None) => return Ok(true),
                Err(error) if error.is_transient() => return Ok(false),
                Err(error) => return Err(error.into()),
            };
            self.printer.print(session, &lines).await?;
        }
    }
}

fn is_incomplete(status: &Status) -> bool {
    status.code() == Code::Unknown && Notice::IncompleteLogs.begins(status.message())
}
