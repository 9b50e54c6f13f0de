//! Linearizable reads. This layer delays reads of the control API until a quorum has confirmed that
//! this manager still leads, and its store is up to date. So a read sees every write that was
//! acknowledged before.
//!
//! The layer comes after the proxy, which forwards the calls of followers. A former leader that
//! does not know of its successor yet gets no confirmation.

use futures_util::future::Either;
use http::Request;
use skep_raft::Reader;
use skep_security::{CallType, Rpc};
use tonic::{Status, body::Body};
use tower::service_fn;

use super::Api;

/// Returns `inner` with reads that wait for the store of `reader`.
pub(crate) fn layer(reader: Reader, mut inner: impl Api) -> impl Api {
    service_fn(move |request: Request<Body>| {
        let rpc = Rpc::find(request.uri().path());
        if rpc.is_none_or(|rpc| rpc.call != CallType::Read) {
            return Either::Left(inner.call(request));
        }
        let (reader, mut inner) = (reader.clone(), inner.clone());
        Either::Right(Box::pin(async move {
            match reader.barrier().await {
                Ok(_) => inner.call(request).await,
                Err(error) => Ok(Status::unknown(error.to_string()).into_http()),
            }
        }))
    })
}
