//! Reads the rest of a request that was answered early.
//!
//! The server closes a connection whose request has an unread body. The client then fails to send that body, and
//! reports a broken pipe instead of the refusal.

use std::{
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use axum::body::{Body, HttpBody};
use bytes::Bytes;
use http_body::{Frame, SizeHint};
use http_body_util::BodyExt as _;
use tokio::{runtime::Handle, time::timeout};

/// The time that a client has for the rest of its request.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The body of a request. What its handler leaves is read and discarded.
pub(crate) struct Drained(pub(crate) Body);

impl Drop for Drained {
    fn drop(&mut self) {
        if !self.0.is_end_stream()
            && let Ok(runtime) = Handle::try_current()
        {
            let mut rest = std::mem::take(&mut self.0);
            let discard = async move { while let Some(Ok(_)) = rest.frame().await {} };
            runtime.spawn(timeout(TIMEOUT, discard));
        }
    }
}

impl HttpBody for Drained {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.0).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use tokio::{sync::mpsc, time::Instant};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_rest_is_read_for_a_limited_time() {
        let (sender, mut receiver) = mpsc::channel::<std::io::Result<Bytes>>(1);
        let body = futures_util::stream::poll_fn(move |context| receiver.poll_recv(context));
        let start = Instant::now();
        drop(Drained(Body::from_stream(body)));
        for piece in ["{", "}"] {
            sender.send(Ok(piece.into())).await.unwrap();
        }
        sender.closed().await;
        assert_eq!(start.elapsed(), TIMEOUT);
    }
}
