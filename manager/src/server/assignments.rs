//! Serves the call `Assignments` with a new buffer for each message.
//!
//! With tonic, a stream keeps the buffer of its largest message. The first message of this one has all tasks of a node, so
//! these buffers would take almost as much memory as the store.

use std::{convert::Infallible, future::ready};

use bytes::{BufMut as _, Bytes};
use futures_util::{StreamExt as _, stream};
use http::{HeaderValue, Request, Response, header::CONTENT_TYPE};
use http_body::Frame;
use http_body_util::StreamBody;
use prost::Message;
use skep_proto::v1::{AssignmentsRequest, dispatcher_server::Dispatcher as _};
use tonic::{Status, Streaming, body::Body, codec::Codec as _, service::Routes};
use tonic_prost::ProstCodec;
use tower::service_fn;

use super::response::trailers;
use crate::dispatcher::Dispatcher;

const PATH: &str = "/docker.swarmkit.v1.Dispatcher/Assignments";

/// Adds the call to `routes`. It takes precedence over that of the whole service.
pub(crate) fn route(routes: Routes, dispatcher: Dispatcher) -> Routes {
    let service = service_fn(move |request: Request<_>| {
        let (dispatcher, request) = (dispatcher.clone(), request.map(Body::new));
        async move {
            let response = serve(&dispatcher, request).await;
            Ok::<_, Infallible>(response.unwrap_or_else(Status::into_http))
        }
    });
    routes
        .into_axum_router()
        .route_service(PATH, service)
        .into()
}

async fn serve(dispatcher: &Dispatcher, request: Request<Body>) -> Result<Response<Body>, Status> {
    let (parts, body) = request.into_parts();
    let decoder = ProstCodec::<(), AssignmentsRequest>::default().decoder();
    let asked = Streaming::new_request(decoder, body, None, None)
        .message()
        .await?;
    let asked = asked.ok_or_else(|| Status::internal("the request has no message"))?;
    let request = tonic::Request::from_http(Request::from_parts(parts, asked));
    let messages = dispatcher.assignments(request).await?.into_inner();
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
            .map_err(|_| Status::resource_exhausted("the node has too many tasks"))?,
    );
    message.encode_raw(&mut bytes);
    Ok(bytes.into())
}
