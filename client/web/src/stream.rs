//! The stream of server-sent events that keeps a browser up to date.

use std::{convert::Infallible, sync::Arc, time::Duration};

use axum::{body::Body, response::Response};
use bytes::Bytes;
use futures_util::stream;
use http::{HeaderValue, header::CONTENT_TYPE};
use tokio::{
    sync::OwnedSemaphorePermit,
    time::{Instant, timeout_at},
};

use crate::{
    logins::{Keys, Logins},
    mirror::{Mirror, Subscription},
};

/// The interval between heartbeats. The page reconnects when they stop.
const HEARTBEAT: Duration = Duration::from_secs(5);

struct Feed {
    subscription: Subscription,
    /// The connection counts towards the limit until this value is dropped.
    _slot: OwnedSemaphorePermit,
}

/// Sends the whole state and then the changes, until the browser disconnects or its session ends.
pub fn events(
    mirror: &Arc<Mirror>,
    logins: Arc<Logins>,
    keys: Keys,
    slot: OwnedSemaphorePermit,
) -> Response {
    let feed = Feed {
        subscription: mirror.subscribe(),
        _slot: slot,
    };
    let body = stream::unfold(feed, move |mut feed| {
        let is_open = logins.rights(&keys).is_some();
        async move {
            if !is_open {
                return None;
            }
            let silence = Instant::now() + HEARTBEAT;
            let event = match timeout_at(silence, feed.subscription.next()).await {
                // The JSON contains no line breaks, so one `data` line is enough.
                Ok(message) => format!("data: {message}\n\n"),
                Err(_) => ": still here\n\n".to_owned(),
            };
            Some((Ok::<_, Infallible>(Bytes::from(event)), feed))
        }
    });
    let mut response = Response::new(Body::from_stream(body));
    let kind = HeaderValue::from_static("text/event-stream");
    response.headers_mut().insert(CONTENT_TYPE, kind);
    response
}
