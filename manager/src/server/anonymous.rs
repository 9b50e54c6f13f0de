//! The layer that reads the requests of anonymous callers before any service gets them.
//!
//! A caller without a certificate may only send a short message. This layer reads it into one small
//! buffer, which bounds its memory. A message that is too long, or never ends, reaches no service and no
//! other manager. The time limit is that of the connection.

use bytes::{Bytes, BytesMut};
use futures_util::future::Either;
use http::Request;
use http_body_util::{BodyExt as _, Full};
use skep_security::{Activity, Caller};
use tonic::{Status, body::Body};
use tower::{ServiceExt as _, service_fn};

use super::Api;
use crate::ca::MAX_REQUEST_BYTES;

/// The size of the header of a gRPC message in bytes: a flag and the length.
const FRAME_BYTES: usize = 5;

/// Returns `inner` with the limit. The layer comes after the admission, which identifies the caller.
pub(crate) fn layer(mut inner: impl Api) -> impl Api {
    service_fn(move |request: Request<Body>| {
        let caller = request.extensions().get::<Caller>();
        if caller.is_some_and(|caller| caller.identity.is_some()) {
            return Either::Left(inner.call(request));
        }
        let inner = inner.clone();
        Either::Right(Box::pin(async move {
            let (parts, body) = request.into_parts();
            match read(body).await {
                Ok(body) => {
                    let activity = parts.extensions.get::<Activity>();
                    let _answering = activity.map(Activity::begin);
                    let request = Request::from_parts(parts, Body::new(Full::new(body)));
                    inner.oneshot(request).await
                }
                Err(status) => Ok(status.into_http()),
            }
        }))
    })
}

async fn read(mut body: Body) -> Result<Bytes, Status> {
    let mut request = BytesMut::new();
    while let Some(frame) = body.frame().await {
        let Ok(data) = frame?.into_data() else {
            continue;
        };
        if request.len() + data.len() > FRAME_BYTES + MAX_REQUEST_BYTES {
            return Err(Status::resource_exhausted(format!(
                "a request without a client certificate may have {MAX_REQUEST_BYTES} bytes at most"
            )));
        }
        request.extend_from_slice(&data);
    }
    Ok(request.freeze())
}
