//! The layers between the two listeners of a manager and its services.
//!
//! The TCP listener is for nodes and other managers, and the control socket is for local users. The port for users
//! passes its calls to the layers of the socket. These are the layers, in their order:
//!
//! 1. [`admission`] identifies the caller and checks its certificate.
//! 2. `callers` finds the rights of users, teams and readers (socket only).
//! 3. `audit` logs each change with its caller.
//! 4. `anonymous` limits the requests of callers without a certificate (TCP only).
//! 5. `guard` holds callers to their rights (socket only).
//! 6. [`proxy`] forwards the calls that only the leader answers.
//! 7. `barrier` delays reads until the store is up to date.
//! 8. [`rights`] checks the rights of the caller against the store (TCP only).
//!
//! [`skep_security::Rpc`] is the table that says how each layer treats an RPC.

pub mod admission;
pub(crate) mod anonymous;
pub(crate) mod audit;
pub(crate) mod barrier;
pub(crate) mod callers;
mod first_message;
pub(crate) mod guard;
mod health;
pub(crate) mod large_streams;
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
use tower::{Service, util::BoxCloneSyncService};

pub use health::Health;
pub use raft_status::RaftStatusService;
pub(crate) use response::resource_exhausted;
pub(crate) use serving::{Treatment, for_users, serve};
pub(crate) use unlocked::Unlocked;
pub use unlocked::WebLogin;

/// An [`Api`] of any type.
pub(crate) type BoxedApi = BoxCloneSyncService<Request<Body>, Response<Body>, Infallible>;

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
