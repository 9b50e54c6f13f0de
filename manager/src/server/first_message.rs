//! Reads the start of a request, for layers that pass it on unchanged.

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use http_body::Frame;
use http_body_util::{BodyExt as _, BodyStream, Full, StreamBody};
use skep_security::{CallType, Rpc};
use tonic::{Status, body::Body};

use super::proxy::{MAX_REQUEST_BYTES, request::read};

/// The bytes that gRPC puts before a message: a flag for compression, and the length.
const HEAD: usize = 5;

fn end(read: &[u8]) -> Option<usize> {
    Some(u32::from_be_bytes(*read.get(1..)?.first_chunk()?) as usize + HEAD)
}

/// Returns the first message of a request, and the whole request again. There is none if it is compressed or not whole.
pub(super) async fn split(rpc: &Rpc, mut body: Body) -> Result<(Option<Bytes>, Body), Status> {
    let first = |read: &Bytes| {
        let end = end(read).filter(|end| *end <= read.len() && read[0] == 0)?;
        Some(read.slice(HEAD..end))
    };
    if rpc.call != CallType::ClientStream {
        let whole = read(body, MAX_REQUEST_BYTES).await?;
        return Ok((first(&whole), Body::new(Full::new(whole))));
    }
    let mut read = Vec::new();
    while end(&read).is_none_or(|end| read.len() < end.min(MAX_REQUEST_BYTES))
        && let Some(frame) = body.frame().await
    {
        read.extend_from_slice(&frame?.into_data().unwrap_or_default());
    }
    let read = Bytes::from(read);
    let first = first(&read);
    let frames = stream::iter([Ok(Frame::data(read))]).chain(BodyStream::new(body));
    Ok((first, Body::new(StreamBody::new(frames))))
}
