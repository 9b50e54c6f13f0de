//! Serves the calls `Assignments` and `WatchTable` with a new buffer for each message.
//!
//! With tonic, a stream keeps the buffer of its largest message. The first message of these has all tasks or all endpoints
//! of a node, so the buffers would take more memory than the store.

use std::{convert::Infallible, future::ready, sync::Arc};

use bytes::{BufMut as _, Bytes};
use futures_util::{Stream, StreamExt as _, stream};
use http::{HeaderValue, Request, Response, header::CONTENT_TYPE};
use http_body::Frame;
use http_body_util::StreamBody;
use prost::Message;
use skep_proto::{skep::overlays_server::Overlays as _, v1::dispatcher_server::Dispatcher as _};
use tonic::{Status, Streaming, body::Body, codec::Codec as _, service::Routes};
use tonic_prost::ProstCodec;
use tower::service_fn;

use super::response::trailers;
use crate::{dispatcher::Dispatcher, overlays::Overlays};

/// Adds the call `Assignments` to `routes`. It takes precedence over that of the whole service.
pub(crate) fn assignments(routes: Routes, dispatcher: Dispatcher) -> Routes {
    let service = service_fn(move |request: Request<_>| {
        let (dispatcher, request) = (dispatcher.clone(), request.map(Body::new));
        answer(async move { dispatcher.assignments(read(request).await?).await })
    });
    let path = "/docker.swarmkit.v1.Dispatcher/Assignments";
    routes
        .into_axum_router()
        .route_service(path, service)
        .into()
}

/// Adds the call `WatchTable` in the same way.
pub(crate) fn table(routes: Routes, overlays: Arc<Overlays>) -> Routes {
    let service = service_fn(move |request: Request<_>| {
        let (overlays, request) = (overlays.clone(), request.map(Body::new));
        answer(async move { overlays.watch_table(read(request).await?).await })
    });
    let path = "/skep.v1.Overlays/WatchTable";
    routes
        .into_axum_router()
        .route_service(path, service)
        .into()
}

async fn read<T: Message + Default + 'static>(
    request: Request<Body>,
) -> Result<tonic::Request<T>, Status> {
    let (parts, body) = request.into_parts();
    let decoder = ProstCodec::<(), T>::default().decoder();
    let asked = Streaming::new_request(decoder, body, None, None)
        .message()
        .await?;
    let asked = asked.ok_or_else(|| Status::internal("the request has no message"))?;
    Ok(tonic::Request::from_http(Request::from_parts(parts, asked)))
}

async fn answer<T, S>(
    call: impl Future<Output = Result<tonic::Response<S>, Status>>,
) -> Result<Response<Body>, Infallible>
where
    T: Message + 'static,
    S: Stream<Item = Result<T, Status>> + Send + 'static,
{
    let messages = match call.await {
        Ok(response) => response.into_inner(),
        Err(status) => return Ok(status.into_http()),
    };
    // A status ends the response. So the client gets this OK only if no error came before.
    let frames = messages
        .chain(stream::once(ready(Err(Status::ok("")))))
        .map(|next| match next.and_then(|it| framed(&it)) {
            Ok(bytes) => Ok(Frame::data(bytes)),
            Err(status) => trailers(&status),
        });
    let mut response = Response::new(Body::new(StreamBody::new(frames)));
    let grpc = HeaderValue::from_static("application/grpc");
    response.headers_mut().insert(CONTENT_TYPE, grpc);
    Ok(response)
}

/// Encodes a message after the header of gRPC: no compression, and its size.
fn framed(message: &impl Message) -> Result<Bytes, Status> {
    let size = message.encoded_len();
    let mut bytes = Vec::with_capacity(5 + size);
    bytes.put_u8(0);
    bytes.put_u32(
        u32::try_from(size)
            .map_err(|_| Status::resource_exhausted("the node has too many tasks or endpoints"))?,
    );
    message.encode_raw(&mut bytes);
    Ok(bytes.into())
}
