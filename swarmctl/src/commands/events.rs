//! `swarmctl events`.

mod event;

use std::pin::pin;

use clap::Args;
use skep_client::{
    History,
    events::{self, Period, Timestamp},
};
use skep_proto::v1::ListNodesRequest;

use self::event::Event;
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
        self.check(History::read(&client).await?)?;
        let period = Period {
            after: self.after,
            since: self.since.as_ref().and_then(moment),
            until: self.until.as_ref().and_then(moment),
        };
        let mut events = events::Events::start(&client, &KINDS, period).await?;
        let nodes = client
            .control()
            .list_nodes(ListNodesRequest::default())
            .await?;
        let nodes = nodes.into_inner().nodes.into_iter();
        let mut nodes = nodes
            .map(|node| (node.id.clone(), node_name(&node)))
            .collect();
        let follow = async {
            let mut since = period.since;
            while let Some(batch) = events.next(|it| event::state(it, &mut nodes)).await? {
                if let Some((time, version)) = events.first()
                    && since.take().is_some_and(|since| time > since)
                {
                    let time = time.strftime("%FT%TZ");
                    writeln!(
                        session.io.err,
                        "The history begins at {time}, with version {version}."
                    )?;
                }
                for event in batch.into_iter().filter_map(|it| Event::new(it, &nodes)) {
                    if self.filters.passes(&event.properties()) {
                        print(session, &event)?;
                    }
                }
                session.io.out.flush()?;
            }
            Ok(())
        };
        let mut interrupted = pin!(tokio::signal::ctrl_c());
        let result = tokio::select! {
            result = follow => result,
            signal = &mut interrupted => signal.map_err(Error::from),
        };
        session.io.out.flush()?;
        let version = events.version().filter(|_| session.is_for_people());
        let note =
            version.map(|version| format!("Continue with: swarmctl events --after {version}"));
        session.print_note(note)?;
        result
    }

    /// Fails if the manager does not have the events that the flags ask for.
    fn check(&self, history: Option<History>) -> Result<(), Error> {
        match (self.after, self.since.as_ref(), history) {
            (Some(after), _, Some(history)) if after < history.start => {
                let text = format!(
                    "the changes after version {after} are no longer available; the history begins after version {}",
                    history.start
                );
                Err(Error::Usage(text))
            }
            (None, Some(_), None) => Err(Error::Usage(
                "this manager is not a Skep manager and does not tell where its history begins; leave out --since"
                    .to_owned(),
            )),
            _ => Ok(()),
        }
    }
}

fn moment(time: &skep_proto::Timestamp) -> Option<Timestamp> {
    Timestamp::new(time.seconds, time.nanos).ok()
}

fn print(session: &mut Session<'_>, event: &Event) -> Result<(), Error> {
    let text = match &session.format {
        Format::Table => event.to_string(),
        Format::Json => event.to_json().to_string(),
        Format::Template(template) => template.expand(&event.to_json())?,
    };
    Ok(writeln!(session.io.out, "{text}")?)
}
