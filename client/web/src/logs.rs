//! The logs of services and tasks, one JSON object per line.

use std::convert::Infallible;

use axum::{body::Body, response::Response};
use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, stream};
use http::{HeaderValue, header::CONTENT_TYPE};
use serde::{Deserialize, Serialize};
use skep_client::{Client, LogReader};
use skep_proto::{
    Timestamp,
    skep::{LogPage, LogQuery},
    v1::{LogMessage, LogSelector, LogStream, LogSubscriptionOptions},
};
use tokio::sync::OwnedSemaphorePermit;
use tonic::Status;

use crate::error::Error;

/// The number of old lines of each task that the page gets first: the default, and the maximum.
const TAIL: u16 = 200;
const MAX_TAIL: u16 = 5000;

/// The maximum length of a line in bytes. The page shows the beginning of longer ones.
const MAX_LINE_BYTES: usize = 8 * 1024;

/// The parameters of a request for logs.
#[derive(Debug, Deserialize)]
pub struct Wanted {
    #[serde(default)]
    service: String,
    /// Further services, such as those of a stack.
    #[serde(default)]
    services: Vec<String>,
    /// The stack, if the lines of tasks that are gone are wanted too.
    #[serde(default)]
    stack: String,
    #[serde(default)]
    task: String,
    /// The time of the last line that the page has, if its connection was interrupted.
    #[serde(default)]
    since: Option<String>,
    /// The number of old lines of each task.
    #[serde(default)]
    tail: Option<u16>,
}

/// A line.
#[derive(Serialize)]
struct Line<'a> {
    /// The timestamp in seconds and nanoseconds, as a sortable string.
    at: String,
    service: &'a str,
    task: &'a str,
    node: &'a str,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    error: bool,
    text: &'a str,
}

/// Sends the last lines, and then new ones until the browser leaves.
pub async fn follow(
    client: &Client,
    wanted: Wanted,
    slot: OwnedSemaphorePermit,
) -> Result<Response, Error> {
    let since = wanted.since.as_deref().and_then(read_time);
    let ids = |id: &String| match id.as_str() {
        "" => Vec::new(),
        id => vec![id.to_owned()],
    };
    let selector = LogSelector {
        service_ids: [ids(&wanted.service), wanted.services].concat(),
        task_ids: ids(&wanted.task),
        node_ids: Vec::new(),
    };
    let tail = i64::from(wanted.tail.unwrap_or(TAIL).min(MAX_TAIL));
    let options = LogSubscriptionOptions {
        streams: Vec::new(),
        follow: true,
        tail: if since.is_some() { 0 } else { -(tail + 1) },
        since,
    };
    let mut reader = LogReader::new(client, selector);
    reader.subscribe(options).await?;
    let messages = stream::unfold(reader, async |mut reader| {
        Some((reader.next().await.transpose()?, reader))
    });
    // The page sorts the lines, and drops those that it has.
    let query = (!wanted.stack.is_empty() && since.is_none()).then(|| LogQuery {
        stack: wanted.stack,
        tail: Some(tail.unsigned_abs()),
        ..Default::default()
    });
    let client = client.clone();
    let kept = stream::iter(query).flat_map(move |query| kept(client.clone(), query));
    let lines = stream::select(messages, kept.map(Ok)).map(move |received| {
        // The connection counts towards the limit until this closure is dropped.
        let _slot = &slot;
        Ok::<_, Infallible>(match received {
            Ok(received) => received.iter().flat_map(line).collect(),
            Err(status) => end(&status),
        })
    });
    // The response must begin before the first line, so that the page knows that it is connected.
    let lines = stream::iter([Ok(Bytes::from_static(b"\n"))]).chain(lines);
    let mut response = Response::new(Body::from_stream(lines));
    let kind = HeaderValue::from_static("application/x-ndjson");
    response.headers_mut().insert(CONTENT_TYPE, kind);
    Ok(response)
}

/// Returns the lines that nodes keep. An older leader has none, and the other lines are shown in any case.
fn kept(client: Client, query: LogQuery) -> impl Stream<Item = Vec<LogMessage>> {
    let pages = stream::once(async move { client.kept_logs().read_kept_logs(query).await });
    let pages = pages
        .flat_map(stream::iter)
        .flat_map(tonic::Response::into_inner);
    let lines = |page: LogPage| {
        page.lines
            .into_iter()
            .filter_map(|line| line.message)
            .collect()
    };
    pages.flat_map(stream::iter).map(lines)
}

fn line(message: &LogMessage) -> Vec<u8> {
    let from = message.context();
    let data = &message.data[..message.data.len().min(MAX_LINE_BYTES)];
    let text = String::from_utf8_lossy(data);
    let time = message.timestamp.unwrap_or_default();
    to_json(&Line {
        at: format!("{}.{:09}", time.seconds, time.nanos),
        service: &from.service_id,
        task: &from.task_id,
        node: &from.node_id,
        error: message.stream() == LogStream::Stderr,
        text: text.trim_end_matches(['\n', '\r']),
    })
}

/// Returns the error line that ends a broken stream.
fn end(status: &Status) -> Bytes {
    #[derive(Serialize)]
    struct LogEnd<'a> {
        end: &'a str,
    }
    let end = status.message();
    to_json(&LogEnd { end }).into()
}

fn to_json(value: &impl Serialize) -> Vec<u8> {
    let mut line = serde_json::to_vec(value).unwrap_or_default();
    line.push(b'\n');
    line
}

/// Parses a timestamp in the format of [`Line`].
fn read_time(text: &str) -> Option<Timestamp> {
    let (seconds, nanos) = text.split_once('.')?;
    let nanos = nanos.parse().ok()?;
    (0..1_000_000_000).contains(&nanos).then_some(())?;
    Some(Timestamp {
        seconds: seconds.parse().ok()?,
        nanos,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_can_be_resumed_from_and_is_bounded() {
        let message = LogMessage {
            timestamp: Some(Timestamp {
                seconds: 1_795_229_427,
                nanos: 5,
            }),
            data: vec![b'x'; 100_000].into(),
            ..Default::default()
        };
        let line = line(&message);
        assert!(line.len() < MAX_LINE_BYTES + 200);
        let line: serde_json::Value = serde_json::from_slice(&line).unwrap();
        let time = read_time(line["at"].as_str().unwrap());
        assert_eq!(time, message.timestamp);
        assert_eq!(read_time("1.-5"), None);
        assert_eq!(read_time("now"), None);
    }
}
