//! The layer that identifies callers and checks their certificates. It adds the [`Caller`] to each
//! request.
//!
//! The role that the store records is checked where the call is answered ([`super::rights`]), because
//! the store of a follower may be out of date.

use std::{cell::Cell, future::ready, sync::Arc};

use futures_util::future::Either;
use http::Request;
use skep_proto::v1::{Cluster, Node};
use skep_security::{Caller, Callers, Identity, Rpc, Standing, authorize};
use skep_store::{Snapshot, Store};
use tonic::body::Body;
use tower::service_fn;

use super::Api;

/// Looks up whether the node is removed or unknown. Otherwise returns its role.
pub(super) fn standing(snapshot: &Snapshot, cluster_id: &str, node_id: &str) -> Standing {
    let cluster = snapshot.get::<Cluster>(cluster_id);
    if cluster.is_some_and(|it| it.blacklisted_certificates.contains_key(node_id)) {
        return Standing::Removed;
    }
    let node = snapshot.get::<Node>(node_id);
    node.map_or(Standing::Unknown, |node| Standing::Is(node.role().into()))
}

/// The layer that identifies callers.
#[derive(Clone, Debug)]
pub enum Admission {
    /// Callers need a certificate with a role that may use the RPC.
    Certificate {
        /// The cluster that must have issued the certificate.
        cluster_id: Arc<str>,
        /// Contains the removed nodes, and the managers that may forward calls.
        store: Store,
    },
    /// The operating system has already checked who may open the control socket. Calls have the identity
    /// of the manager itself.
    Socket(Identity),
}

impl Admission {
    #[allow(clippy::result_large_err)] // The error is sent as the response.
    fn admit<B>(&self, request: &Request<B>) -> Result<Caller, tonic::Status> {
        match self {
            Self::Certificate { cluster_id, store } => {
                let (snapshot, removed) = (store.snapshot(), Cell::new(false));
                let standing = |node_id: &str| {
                    let standing = standing(&snapshot, cluster_id, node_id);
                    removed.set(standing == Standing::Removed);
                    standing
                };
                authorize(request, cluster_id, &standing).map_err(|refusal| {
                    let rpc = Rpc::find(request.uri().path());
                    match rpc.filter(|_| removed.get()) {
                        Some(rpc) if rpc.callers == Callers::RaftMembers => removed_from_raft(),
                        _ => refusal,
                    }
                })
            }
            Self::Socket(identity) => Ok(Caller {
                identity: Some(identity.clone()),
                remote_addr: String::new(),
                forwarded_by: None,
            }),
        }
    }
}

/// The refusal of a Raft message from a removed node. Its text makes the manager of that node stop.
pub(super) fn removed_from_raft() -> tonic::Status {
    tonic::Status::not_found(skep_raft::REMOVED)
}

impl Admission {
    /// Returns `inner` for the callers that are admitted.
    pub(crate) fn layer<S: Api>(self, mut inner: S) -> impl Api + use<S> {
        // Shared, because the service is cloned for every call.
        let admission = Arc::new(self);
        service_fn(
            move |mut request: Request<Body>| match admission.admit(&request) {
                Ok(caller) => {
                    request.extensions_mut().insert(caller);
                    Either::Left(inner.call(request))
                }
                Err(refusal) => Either::Right(ready(Ok(refusal.into_http()))),
            },
        )
    }
}
