//! Reads logs in two steps that alternate. The first step reads the existing lines and sorts them by time. The
//! second step follows new lines.
//!
//! With `--follow`, the reader returns to the first step when its stream breaks, for example because the leader
//! changed. It also does so once after the task has ended.

use std::{pin::pin, time::Duration};

use skep_client::{Client, LogReader};
use skep_model::{kept_logs::Filter, reason::Notice};
use skep_proto::{
    Timestamp,
    skep::LogQuery,
    v1::{
        GetServiceRequest, GetTaskRequest, LogMessage, LogSelector, LogSubscriptionOptions,
        TaskState,
    },
};
use tokio::time::{Instant, sleep, sleep_until};
use tonic::{Code, Status};

use super::{Options, Tail, Wanted, backlog::Backlog, kept, print::Printer};
use crate::{Error, commands::Session, output::one_line};

/// How long `--follow` collects existing lines before it prints them. The limit is needed because a node may not
/// answer.
const BACKLOG_TIME: Duration = Duration::from_secs(5);

/// The time between two checks whether the followed task has ended.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How long `--follow` retries when no manager answers. A leader change takes seconds.
const MAX_OUTAGE: Duration = Duration::from_secs(30);
const RETRY: Duration = Duration::from_millis(250);

/// Prints logs until they end.
pub(super) async fn read(
    session: &mut Session<'_>,
    client: &Client,
    wanted: Wanted,
    options: &Options,
) -> Result<(), Error> {
    let Wanted {
        selector,
        kept,
        missing,
    } = wanted;
    if let Some((since, until)) = options.since.zip(options.until)
        && since.seconds > until.seconds
    {
        return Err(Error::Usage(
            "--until is before --since, so no line could match; swap them".to_owned(),
        ));
    }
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
        kept,
        filter: Filter::of(&options.query()),
        floor: None,
        rounds: 0,
        is_complete: true,
        warning: String::new(),
        printer: Printer::new(client, options),
    };
    if let Some(missing) = missing {
        return match Box::pin(reader.kept(session)).await? {
            Some(1..) => Ok(()),
            // The conditions may be what leaves no line.
            _ if reader.has_any_kept().await? => Ok(()),
            _ => Err(missing),
        };
    }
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
    kept: Option<LogQuery>,
    filter: Filter,
    /// The time before which `--tail` has left out kept lines.
    floor: Option<Timestamp>,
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
        if self.rounds > 0 || Box::pin(self.kept(session)).await?.is_none() {
            self.backlog(session).await?;
        }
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
        self.logs.subscribe(self.wire(follow, tail, since)).await
    }

    fn wire(&self, follow: bool, tail: Tail, since: Option<Timestamp>) -> LogSubscriptionOptions {
        // The last lines that a filter leaves can be anywhere.
        let is_whole = self.options.is_filtered() && tail != Tail::Last(0);
        LogSubscriptionOptions {
            streams: Vec::new(),
            follow,
            tail: if is_whole { Tail::All } else { tail }.on_wire(),
            since,
        }
    }

    /// Returns the time since which lines may be missing.
    fn resume_at(&self) -> Option<Timestamp> {
        let first = match self.options.tail {
            // The lines that `--tail` skipped are unknown. Resume at the command's start time to leave them out.
            Tail::Last(lines) if lines == 0 || !self.is_complete => Some(self.started),
            _ => self.options.since,
        };
        let seen = self.logs.resume_at().filter(|_| self.is_complete);
        [first, seen, self.floor]
            .into_iter()
            .flatten()
            .max_by_key(|at| (at.seconds, at.nanos))
    }

    /// Prints the lines that nodes keep, with those of present tasks. Returns their number, or `None` if they are not
    /// wanted or the leader has none.
    async fn kept(&mut self, session: &mut Session<'_>) -> Result<Option<usize>, Error> {
        let Some(query) = self.kept.clone() else {
            return Ok(None);
        };
        let Some(mut pages) = kept::open(self.client, query).await? else {
            return Ok(None);
        };
        let (mut backlog, mut count) = (Backlog::new(self.options.tail), 0);
        let mut problems = Vec::new();
        if let Some(selector) = kept::left_out(self.client, &self.selector.service_ids).await? {
            let mut others = LogReader::new(self.client, selector);
            others
                .subscribe(self.wire(false, self.options.tail, self.options.since))
                .await?;
            loop {
                match others.receive().await {
                    Ok(Some(lines)) => {
                        self.take(session, &mut backlog, self.filtered(lines))
                            .await?
                    }
                    Ok(None) => break,
                    Err(status) if is_incomplete(&status) => {
                        problems.push(status.message().to_owned())
                    }
                    Err(status) => return Err(status.into()),
                }
            }
        }
        // From here on, a new attempt continues with the present tasks, so that no line is repeated.
        (self.rounds, self.is_complete) = (1, false);
        while let Some(page) = pages.message().await? {
            let lines = Vec::from_iter(
                page.lines
                    .into_iter()
                    .filter_map(|line| self.printer.learn(line)),
            );
            count += lines.len();
            problems.extend(
                page.problems
                    .iter()
                    .map(|problem| format!("some logs are missing: {problem}")),
            );
            self.take(session, &mut backlog, lines).await?;
        }
        let lines = backlog.finish();
        if self.options.tail == Tail::Last(lines.len() as i64) {
            self.floor = lines.first().and_then(|line| line.timestamp);
        }
        self.printer.print(session, &lines).await?;
        self.is_complete = problems.is_empty();
        session.print_warnings(&problems)?;
        Ok(Some(count))
    }

    async fn has_any_kept(&self) -> Result<bool, Status> {
        let LogQuery { stack, service, .. } = self.kept.clone().unwrap_or_default();
        let query = LogQuery {
            stack,
            service,
            tail: Some(1),
            ..Default::default()
        };
        let Some(mut pages) = kept::open(self.client, query).await? else {
            return Ok(false);
        };
        Ok(pages
            .message()
            .await?
            .is_some_and(|page| !page.lines.is_empty()))
    }

    /// Adds lines that have not come from the subscription.
    async fn take(
        &mut self,
        session: &mut Session<'_>,
        backlog: &mut Backlog,
        lines: Vec<LogMessage>,
    ) -> Result<(), Error> {
        lines.iter().for_each(|line| self.logs.skip(line));
        self.printer.print(session, &backlog.add(lines)).await
    }

    fn filtered(&self, mut lines: Vec<LogMessage>) -> Vec<LogMessage> {
        lines.retain(|line| {
            self.filter
                .passes(line.timestamp.unwrap_or_default(), &line.data)
        });
        lines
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
                    let ready = backlog.add(self.filtered(lines));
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
            let lines = self.filtered(lines);
            self.printer.print(session, &lines).await?;
        }
    }
}

fn is_incomplete(status: &Status) -> bool {
    status.code() == Code::Unknown && Notice::IncompleteLogs.begins(status.message())
}
