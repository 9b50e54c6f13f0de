//! The events of the Docker engine behind the gateway.

use std::io;

use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use serde_json::Value;
use skep_client::Error;
use tokio::sync::mpsc;

/// The maximum size of an event in bytes. The labels of a container are part of its events.
const MAX_EVENT_BYTES: usize = 4 * 1024 * 1024;

/// Forwards the events of the engine, except its own swarm events.
///
/// # Errors
/// Fails if the connection breaks. Also fails if the stream ends although the client has not set `until`.
pub async fn relay(
    mut body: Incoming,
    has_end: bool,
    events: &mpsc::Sender<Result<Bytes, io::Error>>,
) -> Result<(), Error> {
    let lost =
        |reason: &str| Error::Disconnected(format!("the events of the engine ended: {reason}"));
    let mut received = BytesMut::new();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| lost(&error.to_string()))?;
        let Ok(data) = frame.into_data() else {
            continue;
        };
        received.extend_from_slice(&data);
        while let Some(end) = received.iter().position(|byte| *byte == b'\n') {
            let line = received.split_to(end + 1).freeze();
            let event: Value = serde_json::from_slice(&line).unwrap_or_default();
            // An error means that the client has disconnected, which ends this task, too.
            if event["scope"] != "swarm" && events.send(Ok(line)).await.is_err() {
                return Ok(());
            }
        }
        if received.len() > MAX_EVENT_BYTES {
            return Err(lost("an event is too large"));
        }
    }
    match has_end {
        true => Ok(()),
        false => Err(lost("it has closed the connection")),
    }
}
