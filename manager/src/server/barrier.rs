//! Linearizable reads. This layer delays reads of the control API until a quorum has confirmed that
//! this manager still leads, and its store is up to date. So a read sees every write that was
//! acknowledged before.
//!
//! The layer comes after the proxy, which forwards the calls of followers. A former leader that
//! does not know of its successor yet gets no confirmation.

use std::task::{Context, Poll};

use futures_util::future::{BoxFuture, Either};
use http::{Request, Response};
use skep_raft::Reader;
use skep_security::{CallType, Rpc};
use tonic::{Status, body::Body};
use tower::{Layer, Service};

/// The layer that delays reads.
#[derive(Clone, Debug)]
pub struct ReadBarrier {
    reader: Reader,
}

impl ReadBarrier {
    /// Creates the layer for the store of this `reader`.
    pub fn new(reader: Reader) -> Self {
        Self { reader }
    }
}

impl<S> Layer<S> for ReadBarrier {
    type Service = Current<S>;
    fn layer(&self, inner: S) -> Current<S> {
        Current {
            barrier: self.clone(),
            inner,
        }
    }
}

/// The services behind a [`ReadBarrier`].
#[derive(Clone, Debug)]
pub struct Current<S> {
    barrier: ReadBarrier,
    inner: S,
}

impl<S> Service<Request<Body>> for Current<S>
where
    S: Service<Request<Body>, Response = Response<Body>> + Clone + Send + 'static,
    S::Future: Send,
    S::Error: Send,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = Either<S::Future, BoxFuture<'static, Result<Response<Body>, S::Error>>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let rpc = Rpc::find(request.uri().path());
        if rpc.is_none_or(|rpc| rpc.call != CallType::Read) {
            return Either::Left(self.inner.call(request));
        }
        // The service that was polled as ready handles this call. The clone handles the next call.
        let clone = self.inner.clone();
        let mut inner = std::mem::replace(&mut self.inner, clone);
        let reader = self.barrier.reader.clone();
        Either::Right(Box::pin(async move {
            match reader.barrier().await {
                Ok(_) => inner.call(request).await,
                Err(error) => Ok(Status::unknown(error.to_string()).into_http()),
            }
        }))
    }
}
