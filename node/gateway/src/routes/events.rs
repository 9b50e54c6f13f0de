//! Events: the changes of the cluster, and those of the engine or of the containers of the node.
//!
//! If changes were lost, the gateway aborts the connection, so that the client notices the gap.

mod containers;
mod engine;
mod message;
mod properties;

use std::{io, sync::Arc};

use axum::{body::Body, extract::State, response::Response};
use bytes::Bytes;
use http::{Uri, uri::PathAndQuery};
use skep_client::{
    Error as ClientError,
    events::{Events, Period, Timestamp},
};
use tokio::sync::mpsc;
use tracing::warn;

use self::{message::Message, properties::properties};
use super::logs::time;
use crate::{
    error::Error,
    request::{Filters, Query},
    response::streamed,
    shared::Shared,
};

/// The kinds of objects whose changes are events.
const KINDS: [&str; 7] = [
    "node", "service", "task", "network", "secret", "config", "volume",
];

/// The number of events that wait for a slow client.
const QUEUE: usize = 256;

/// Answers `GET /events`. With `since`, it first replays past changes from the manager's log.
pub async fn stream(
    State(shared): State<Arc<Shared>>,
    query: Query,
    uri: Uri,
) -> Result<Response, Error> {
    let period = period(&query)?;
    let filters = query.filters(&message::FILTERS)?;
    let path = uri.path_and_query().map_or("/events", PathAndQuery::as_str);
    let engine = shared.engine.open(path).await;
    let mut local = None;
    if let Some(node) = shared.containers().await {
        let mut watcher = containers::Watcher::default();
        local = Some((watcher.look(&*node).await, watcher, node));
    }
    // Open the watch before the response begins, so that a failure can set the HTTP status.
    let changes = match shared.client().await {
        Ok(client) => Some(Events::start(client, &KINDS, period).await?),
        // A worker can still serve the events of its containers.
        Err(_) if engine.is_some() || local.is_some() => None,
        Err(error) => return Err(error),
    };
    let (sender, mut events) = mpsc::channel(QUEUE);
    tokio::spawn(async move {
        let cluster = async {
            match changes {
                Some(changes) => send(changes, &filters, &sender).await,
                None => Ok(()),
            }
        };
        let engine = async {
            if let Some((past, watcher, node)) = local {
                watcher.send(&*node, past, &period, &filters, &sender).await;
            }
            match engine {
                Some(body) => engine::relay(body, period.until.is_some(), &sender).await,
                None => Ok(()),
            }
        };
        let result = tokio::select! {
            result = async { tokio::try_join!(cluster, engine) } => result,
            () = sender.closed() => return,
        };
        if let Err(error) = result {
            warn!(%error, "a stream of events was cut off");
            let _ = sender.send(Err(io::Error::other(error))).await;
        }
    });
    let body = futures_util::stream::poll_fn(move |context| events.poll_recv(context));
    Ok(streamed("application/json", Body::from_stream(body)))
}

/// Reads the time range that a client asks for.
fn period(query: &Query) -> Result<Period, Error> {
    let read = |name: &str| match query.get(name) {
        "" => Ok(None),
        text => time(text)
            .and_then(|it| Timestamp::from_nanosecond(it.as_nanosecond()).ok())
            .map(Some)
            .ok_or_else(|| {
                Error::untyped(format!(
                    "strconv.ParseInt: parsing {text:?}: invalid syntax"
                ))
            }),
    };
    let (since, until) = (read("since")?, read("until")?);
    if since.zip(until).is_some_and(|(since, until)| since > until) {
        return Err(Error::invalid("`since` time cannot be after `until` time"));
    }
    Ok(Period {
        after: None,
        since,
        until,
    })
}

/// Sends events until the end of the period.
async fn send(
    mut events: Events,
    filters: &Filters,
    lines: &mpsc::Sender<Result<Bytes, io::Error>>,
) -> Result<(), ClientError> {
    while let Some(batch) = events.next(properties).await? {
        for message in batch
            .into_iter()
            .map(Message::new)
            .filter(|it| it.passes(filters))
        {
            let mut line = serde_json::to_vec(&message)
                .map_err(|error| ClientError::Answer(error.to_string()))?;
            line.push(b'\n');
            if lines.send(Ok(line.into())).await.is_err() {
                return Ok(());
            }
        }
    }
    Ok(())
}
