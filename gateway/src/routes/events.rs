//! Events: the changes of the cluster, and those of the engine if there is one.
//!
//! If changes were lost, the gateway aborts the connection, so that the client notices the gap.

mod engine;
mod message;
mod past;
mod properties;

use std::{io, pin::pin, sync::Arc, time::Duration};

use axum::{body::Body, extract::State, response::Response};
use bytes::Bytes;
use http::{HeaderValue, StatusCode, Uri, header::CONTENT_TYPE, uri::PathAndQuery};
use jiff::Timestamp;
use skep_client::{Changes, Client, Error as ClientError, History};
use tokio::{sync::mpsc, time::timeout};
use tracing::warn;

use self::{message::Message, past::Past};
use super::logs::time;
use crate::{
    error::Error,
    request::{Filters, Query},
    response::empty,
    shared::Shared,
};

/// The kinds of objects whose changes are events.
const KINDS: [&str; 7] = [
    "node", "service", "task", "network", "secret", "config", "volume",
];

/// The number of events that wait for a slow client.
const QUEUE: usize = 256;

/// How long a stream waits for late events before it ends. A Raft follower applies changes slightly later than the
/// leader.
const MAX_DELAY: Duration = Duration::from_millis(250);

/// Answers `GET /events`. With `since`, it first replays past changes from the manager's log.
pub async fn stream(
    State(shared): State<Arc<Shared>>,
    query: Query,
    uri: Uri,
) -> Result<Response, Error> {
    let period = Period::read(&query)?;
    let filters = query.filters(&message::FILTERS)?;
    let path = uri.path_and_query().map_or("/events", PathAndQuery::as_str);
    let engine = shared.engine.open(path).await;
    // Open the watch before the response begins, so that a failure can set the HTTP status.
    let changes = match shared.client().await {
        Ok(client) => Some(follow(client, &period).await?),
        // A worker can still serve the events of its engine.
        Err(_) if engine.is_some() => None,
        Err(error) => return Err(error),
    };
    let (sender, mut events) = mpsc::channel(QUEUE);
    tokio::spawn(async move {
        let cluster = async {
            match changes {
                Some(changes) => send(changes, &period, &filters, &sender).await,
                None => Ok(()),
            }
        };
        let engine = async {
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
    let mut response = empty(StatusCode::OK);
    *response.body_mut() = Body::from_stream(body);
    let json = HeaderValue::from_static("application/json");
    response.headers_mut().insert(CONTENT_TYPE, json);
    Ok(response)
}

/// The time range that a client asks for.
struct Period {
    since: Option<Timestamp>,
    until: Option<Timestamp>,
}

impl Period {
    fn read(query: &Query) -> Result<Self, Error> {
        let read = |name: &str| match query.get(name) {
            "" => Ok(None),
            text => match time(text) {
                Some(time) => Ok(Some(time)),
                None => Err(Error::untyped(format!(
                    "strconv.ParseInt: parsing {text:?}: invalid syntax"
                ))),
            },
        };
        let (since, until) = (read("since")?, read("until")?);
        if since.zip(until).is_some_and(|(since, until)| since > until) {
            return Err(Error::invalid("`since` time cannot be after `until` time"));
        }
        Ok(Self { since, until })
    }

    /// Returns the time that is left until the end, or `None` if there is no end.
    fn left(&self) -> Option<Duration> {
        let left = self.until?.duration_since(Timestamp::now());
        Some(left.try_into().unwrap_or_default())
    }
}

/// Starts to follow the changes at the beginning of the period, as far as the log reaches back.
async fn follow(client: &Client, period: &Period) -> Result<Changes, Error> {
    let start = match period.since {
        Some(_) => History::read(client).await?.map(|history| history.start),
        None => None,
    };
    let mut changes = Changes::new(client, &KINDS, start);
    changes.start().await?;
    Ok(changes)
}

/// Sends events until the end of the period.
async fn send(
    mut changes: Changes,
    period: &Period,
    filters: &Filters,
    events: &mpsc::Sender<Result<Bytes, io::Error>>,
) -> Result<(), ClientError> {
    let mut past = Past::new(period.since.is_some());
    loop {
        let next = pin!(changes.next());
        // The deadline does not apply during the replay, so that the client receives all past events.
        let left = period.left().filter(|_| !past.is_replay());
        let message = match left {
            None => next.await?,
            Some(left) => match timeout(left.max(MAX_DELAY), next).await {
                Ok(message) => message?,
                Err(_) => return Ok(()),
            },
        };
        // The manager marks the end of the replay with an empty message that has a version.
        if message.events.is_empty() && message.version.is_some() {
            past.end_replay();
        }
        for change in message.events {
            let Some(event) = Message::new(change, &mut past) else {
                continue;
            };
            if period.until.is_some_and(|until| event.time > until) {
                return Ok(());
            }
            if period.since.is_some_and(|since| event.time < since) || !event.passes(filters) {
                continue;
            }
            let mut line = serde_json::to_vec(&event)
                .map_err(|error| ClientError::Answer(error.to_string()))?;
            line.push(b'\n');
            if events.send(Ok(line.into())).await.is_err() {
                return Ok(());
            }
        }
    }
}
