//! `swarmctl events`.

mod event;
mod past;

use std::{pin::pin, time::Duration};

use clap::Args;
use jiff::Timestamp;
use skep_client::{Changes, History};
use skep_proto::v1::ListNodesRequest;
use tokio::time::timeout;

use self::{event::Event, past::Past};
use super::{Session, list::FilterFlags, logs::since};
use crate::{
    Error,
    output::{Format, node_name},
};

/// The kinds of objects whose changes are events.
const KINDS: [&str; 8] = [
    "service", "task", "node", "network", "secret", "config", "volume", "cluster",
];

/// The keys that `--filter` accepts.
const FILTERS: [&str; 9] = [
    "type", "event", "id", "name", "label", "service", "node", "state", "role",
];

/// The minimum time to wait for the next change. It lets the replay finish when `--until` is in the past.
const SILENCE: Duration = Duration::from_millis(500);

/// Shows the changes of services, tasks, nodes and all other objects while they happen.
///
/// A manager keeps the changes since one of its last snapshots. With --since, these are shown first. Changes that
/// nobody can see, such as the allocation of an address, are left out.
#[derive(Debug, Args)]
pub(crate) struct Events {
    #[command(flatten)]
    filters: FilterFlags,
    /// First show older events since this time (2026-01-02T03:04:05Z, 2026-01-02, Unix seconds), or from this last
    /// period (42m)
    #[arg(long, value_name = "TIME", value_parser = since::parse)]
    since: Option<skep_proto::Timestamp>,
    /// End after this time
    #[arg(long, value_name = "TIME", value_parser = since::parse)]
    until: Option<skep_proto::Timestamp>,
    /// Continue after this version of the cluster. In JSON, each event has its version
    #[arg(long, value_name = "VERSION", conflicts_with = "since")]
    after: Option<u64>,
}

impl Events {
    pub(crate) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        self.filters.check(&FILTERS)?;
        let client = session.connect().await?;
        let history = History::read(&client).await?;
        let start = self.start(history)?;
        let mut follower = Follower {
            changes: Changes::new(&client, &KINDS, start),
            past: Past::new(start.is_some()),
            end_of_replay: history.map_or(0, |history| history.end),
            since: self.since.as_ref().and_then(moment),
            until: self.until.as_ref().and_then(moment),
            has_begun: false,
        };
        let nodes = client
            .control()
            .list_nodes(ListNodesRequest::default())
            .await?;
        let nodes = nodes.into_inner().nodes.into_iter();
        follower.past.nodes = nodes
            .map(|node| (node.id.clone(), node_name(&node)))
            .collect();
        let mut interrupted = pin!(tokio::signal::ctrl_c());
        let result = tokio::select! {
            result = follower.run(session, &self.filters) => result,
            signal = &mut interrupted => signal.map_err(Error::from),
        };
        session.io.out.flush()?;
        let version = follower
            .changes
            .version()
            .filter(|_| session.is_for_people());
        let note =
            version.map(|version| format!("Continue with: swarmctl events --after {version}"));
        session.print_note(note)?;
        result
    }

    /// Returns the version after which the events start. `None` means now.
    fn start(&self, history: Option<History>) -> Result<Option<u64>, Error> {
        match (self.after, self.since.as_ref(), history) {
            (Some(after), _, Some(history)) if after < history.start => {
                let text = format!(
                    "the changes after version {after} are no longer available; the history begins after version {}",
                    history.start
                );
                Err(Error::Usage(text))
            }
            (Some(after), ..) => Ok(Some(after)),
            (None, None, _) => Ok(None),
            (None, Some(_), Some(history)) => Ok(Some(history.start)),
            (None, Some(_), None) => Err(Error::Usage(
                "this manager is not one of Skep and does not tell where its history begins; leave out --since"
                    .to_owned(),
            )),
        }
    }
}

fn moment(time: &skep_proto::Timestamp) -> Option<Timestamp> {
    Timestamp::new(time.seconds, time.nanos).ok()
}

/// Reads changes and prints events.
struct Follower {
    changes: Changes,
    past: Past,
    /// The newest version when this command started.
    end_of_replay: u64,
    since: Option<Timestamp>,
    until: Option<Timestamp>,
    /// Whether the beginning of the history was compared with `since`.
    has_begun: bool,
}

impl Follower {
    async fn run(&mut self, session: &mut Session<'_>, filters: &FilterFlags) -> Result<(), Error> {
        loop {
            let message = match self.left() {
                None => self.changes.next().await?,
                Some(left) => match timeout(left, self.changes.next()).await {
                    Ok(message) => message?,
                    Err(_) => return Ok(()),
                },
            };
            let version = message.version.as_ref().map_or(0, |version| version.index);
            if version > self.end_of_replay {
                self.past.end_replay();
            }
            for change in message.events {
                let Some(event) = Event::new(change, version, &mut self.past) else {
                    continue;
                };
                self.tell_beginning(session, &event)?;
                if self.until.is_some_and(|until| event.time > until) {
                    return Ok(());
                }
                let is_old = self.since.is_some_and(|since| event.time < since);
                if !is_old && filters.passes(&event.properties()) {
                    print(session, &event)?;
                }
            }
            session.io.out.flush()?;
        }
    }

    /// Returns how long to wait for the next changes.
    fn left(&self) -> Option<Duration> {
        let left = self.until?.duration_since(Timestamp::now());
        Some(Duration::try_from(left).unwrap_or_default().max(SILENCE))
    }

    /// Prints where the history begins if the first event is later than `--since`.
    fn tell_beginning(&mut self, session: &mut Session<'_>, first: &Event) -> Result<(), Error> {
        let is_first = !std::mem::replace(&mut self.has_begun, true);
        match self.since {
            Some(since) if is_first && first.time > since => {
                let (time, version) = (first.time_text(), first.version);
                let text = format!("The history begins at {time}, with version {version}.");
                Ok(writeln!(session.io.err, "{text}")?)
            }
            _ => Ok(()),
        }
    }
}

fn print(session: &mut Session<'_>, event: &Event) -> Result<(), Error> {
    let text = match &session.format {
        Format::Table => event.to_string(),
        Format::Json => event.to_json().to_string(),
        Format::Template(template) => template.expand(&event.to_json())?,
    };
    Ok(writeln!(session.io.out, "{text}")?)
}
