//! The layers between the two listeners of a manager and its services.
//!
//! The TCP listener is for nodes and other managers, and the control socket is for local users. Both have
//! the same layers, in this order:
//!
//! 1. [`admission`] identifies the caller and checks its certificate.
//! 2. `audit` logs each change with its caller.
//! 3. `anonymous` limits the requests of callers without a certificate (TCP only).
//! 4. `guard` holds teams and readers to their limits (socket only).
//! 5. [`proxy`] forwards the calls that only the leader answers.
//! 6. `barrier` delays reads until the store is up to date.
//! 7. [`rights`] checks the rights of the caller against the store (TCP only).
//!
//! [`skep_security::Rpc`] is the table that says how each layer treats an RPC.

pub mod admission;
pub(crate) mod anonymous;
pub(crate) mod assignments;
pub(crate) mod audit;
pub(crate) mod barrier;
pub(crate) mod guard;
mod health;
pub mod proxy;
mod raft_status;
mod response;
pub mod rights;
pub mod services;
mod serving;
pub(crate) mod surroundings;
mod unlocked;

use std::convert::Infallible;

use http::{Request, Response};
use tonic::body::Body;
use tower::Service;

pub use health::Health;
pub use raft_status::RaftStatusService;
pub(crate) use response::resource_exhausted;
pub(crate) use serving::serve;
pub(crate) use unlocked::Unlocked;
pub use unlocked::WebLogin;

/// The services of a listener, or a layer in front of them. They are always ready for a call.
pub(crate) trait Api:
    Service<Request<Body>, Response = Response<Body>, Error = Infallible, Future: Send>
    + Clone
    + Send
    + Sync
    + 'static
{
}

impl<S> Api for S where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible, Future: Send>
        + Clone
        + Send
        + Sync
        + 'static
{
}
