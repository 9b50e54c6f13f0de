//! Limits for large answers that clients have not read yet.
//!
//! An answer is complete in memory before its first byte is sent. Without limits, clients that ask for long lists and
//! then read slowly could fill the memory.

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use axum::{
    body::{Body, HttpBody, to_bytes},
    response::{IntoResponse as _, Response},
};
use bytes::Bytes;
use http::StatusCode;
use http_body::{Frame, SizeHint};
use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    task::AbortHandle,
    time::sleep,
};

use crate::error::Error;

/// The size in bytes above which an answer is large. Larger ones are sent in pieces of this size.
const PIECE_BYTES: usize = 64 * 1024;

/// The memory for large answers of one gateway, in pieces: 512 MiB.
pub const PIECES: usize = 8 * 1024;

/// The time that a client has for reading a large answer.
const READ_TIMEOUT: Duration = Duration::from_secs(120);

/// The part of an answer that is not sent yet, and its share of [`PIECES`]. `None` after the time limit.
type Rest = Arc<Mutex<Option<(Bytes, OwnedSemaphorePermit)>>>;

/// A large answer.
struct Unread {
    rest: Rest,
    timer: AbortHandle,
}

/// Limits the memory and the time of an answer if it is large. Streams without a known size are not changed.
pub async fn limit(pieces: &Arc<Semaphore>, response: Response) -> Response {
    let size = response.body().size_hint().exact();
    let size = size.map_or(0, |size| usize::try_from(size).unwrap_or(usize::MAX));
    if size <= PIECE_BYTES {
        return response;
    }
    let needed = u32::try_from(size.div_ceil(PIECE_BYTES)).unwrap_or(u32::MAX);
    let Ok(permit) = pieces.clone().try_acquire_many_owned(needed) else {
        let message = "too many clients read large answers slowly; try again later";
        return Error::new(StatusCode::SERVICE_UNAVAILABLE, message).into_response();
    };
    let (head, body) = response.into_parts();
    let body = match to_bytes(body, size).await {
        Ok(bytes) => Body::new(Unread::new(bytes, permit)),
        Err(error) => return Error::untyped(error.to_string()).into_response(),
    };
    Response::from_parts(head, body)
}

impl Unread {
    fn new(bytes: Bytes, permit: OwnedSemaphorePermit) -> Self {
        let rest = Arc::new(Mutex::new(Some((bytes, permit))));
        let late = rest.clone();
        // The server polls the body only when the client reads. So a separate task must enforce the timeout.
        let timer = tokio::spawn(async move {
            sleep(READ_TIMEOUT).await;
            late.lock().take();
        });
        Self {
            rest,
            timer: timer.abort_handle(),
        }
    }
}

impl Drop for Unread {
    fn drop(&mut self) {
        self.timer.abort();
        // The task of the timer ends a little later. It must not keep the memory until then.
        self.rest.lock().take();
    }
}

impl HttpBody for Unread {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, io::Error>>> {
        Poll::Ready(match &mut *self.rest.lock() {
            None => Some(Err(io::ErrorKind::TimedOut.into())),
            Some((bytes, _)) if bytes.is_empty() => None,
            Some((bytes, _)) => {
                let piece = bytes.split_to(bytes.len().min(PIECE_BYTES));
                Some(Ok(Frame::data(piece)))
            }
        })
    }

    fn size_hint(&self) -> SizeHint {
        let rest = self.rest.lock();
        let size = rest.as_ref().map_or(0, |(bytes, _)| bytes.len());
        SizeHint::with_exact(size as u64)
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn slow_readers_have_little_memory_and_time() {
        let pieces = Arc::new(Semaphore::new(4));
        let answer = |bytes| limit(&pieces, Response::new(Body::from(vec![7; bytes])));
        let whole = answer(200_000).await;
        assert_eq!(whole.body().size_hint().exact(), Some(200_000));
        assert_eq!(answer(200_000).await.status(), 503, "the memory is used up");
        assert_eq!(answer(PIECE_BYTES).await.status(), 200);
        let read = whole.into_body().collect().await.unwrap().to_bytes();
        assert_eq!(read, vec![7; 200_000]);

        let mut body = answer(200_000).await.into_body();
        body.frame().await.unwrap().unwrap();
        sleep(READ_TIMEOUT + Duration::from_secs(1)).await;
        assert_eq!(answer(200_000).await.status(), 200);
        assert!(body.frame().await.unwrap().is_err());
    }
}
