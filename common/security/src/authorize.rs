//! Authorisation of calls.
//!
//! There are two checks. [`authorize`] checks the certificate where a call arrives.
//! [`check_standing`] checks the role in the store where the call is answered. A certificate is
//! valid for up to 90 days, and its node may have been demoted or removed since then. The lower one
//! of the two roles counts.
//!
//! A follower forwards calls to the leader with its own certificate. It names the original caller
//! in metadata. The leader accepts this metadata only from managers. The texts of refusals are
//! those of SwarmKit, if it has them.

use std::sync::Arc;

use http::{HeaderMap, HeaderValue, Request};
use tonic::Status;

use crate::{Callers, Identity, Role, Rpc, identity::Subject, incoming::Peer};

const FORWARDED: &str = "forwarded_cert";
const FORWARDED_CN: &str = "forwarded_cert_cn";
const FORWARDED_ORG: &str = "forwarded_cert_org";
const FORWARDED_OU: &str = "forwarded_cert_ou";
const REMOTE_ADDR: &str = "remote_addr";

/// The standing of a node in the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    /// The store does not contain the node. Then only the certificate counts. The store of a new
    /// cluster is empty, and that of a manager that lags behind does not contain the newest nodes.
    Unknown,
    /// The node was removed. Its certificate is not accepted any more.
    Removed,
    /// The node has this role.
    Is(Role),
}

/// The caller of an RPC. Its identity comes from its certificate, or from the manager that forwards the call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Caller {
    /// The identity of the caller, if it is a member of this cluster. It is `None` only for RPCs
    /// that are open to [`Callers::Anyone`].
    pub identity: Option<Identity>,
    /// The address of the caller (`host:port`). Empty if it is unknown.
    pub remote_addr: String,
    /// The node ID of the manager that forwarded the call.
    pub forwarded_by: Option<String>,
}

impl Caller {
    /// Returns the ID of the node whose certificate was used for the connection: the manager that
    /// forwards the call, or else the caller itself.
    pub fn connected_node(&self) -> Option<&str> {
        let itself = self.identity.as_ref().map(|identity| &identity.node_id);
        self.forwarded_by.as_ref().or(itself).map(String::as_str)
    }
}

/// Checks whether the caller of `request` may use the RPC at the path of the request. Returns the
/// caller. `standing` returns the standing of a node ID in the store. Removed nodes are refused,
/// and only a node that is still a manager may forward calls.
///
/// An RPC that is open to anyone accepts all callers. A caller without a usable certificate has no
/// identity then. This includes the certificates of other clusters and of removed nodes.
///
/// # Errors
/// `PermissionDenied` with SwarmKit's text. `Unavailable` if the manager that forwards the call was
/// demoted. `Unimplemented` for an unknown path.
#[allow(
    clippy::result_large_err,
    reason = "a Status is what the caller answers with"
)]
pub fn authorize<B>(
    request: &Request<B>,
    cluster_id: &str,
    standing: &dyn Fn(&str) -> Standing,
) -> Result<Caller, Status> {
    let cluster = Cluster {
        id: cluster_id,
        standing,
    };
    let peer = request.extensions().get::<Arc<Peer>>().map(Arc::as_ref);
    cluster.decide(request.uri().path(), peer, request.headers())
}

/// Checks with the store whether a caller that [`authorize`] has accepted may use this RPC. The
/// result can change while a call is open.
///
/// # Errors
/// `PermissionDenied` if the caller was removed or demoted. `Unavailable` if the manager that
/// forwards the call was removed or demoted. Another manager can forward the call then.
#[allow(clippy::result_large_err, reason = "as for `authorize`")]
pub fn check_standing(
    rpc: &Rpc,
    caller: &Caller,
    standing: &dyn Fn(&str) -> Standing,
) -> Result<(), Status> {
    if let Some(forwarder) = &caller.forwarded_by {
        check_forwarder(forwarder, standing)?;
    }
    let (Some(who), Some(roles)) = (&caller.identity, rpc.callers.roles()) else {
        return Ok(());
    };
    match standing(&who.node_id) {
        Standing::Removed => Err(Status::permission_denied(removed(&who.node_id))),
        Standing::Is(role)
            if rpc.callers.need_role_in_store() && !roles.contains(&role.min(who.role)) =>
        {
            Err(Status::permission_denied(format!(
                "Permission denied: node {} is a worker now, expecting: {}",
                who.node_id,
                list(roles)
            )))
        }
        _ => Ok(()),
    }
}

/// Refuses a forwarded call if the node that forwards it is not a manager any more. After
/// `Unavailable`, the agent of the caller connects to another manager. After `PermissionDenied`, it
/// would discard the report that it was sending.
#[allow(clippy::result_large_err, reason = "as for `authorize`")]
fn check_forwarder(node_id: &str, standing: &dyn Fn(&str) -> Standing) -> Result<(), Status> {
    match standing(node_id) {
        Standing::Removed | Standing::Is(Role::Worker) => Err(Status::unavailable(format!(
            "node {node_id} is not a manager any more and cannot forward calls; use another manager"
        ))),
        Standing::Unknown | Standing::Is(Role::Manager) => Ok(()),
    }
}

fn removed(node_id: &str) -> String {
    format!("Permission denied: node {node_id} was removed from swarm")
}

/// Adds metadata that names the original caller of a forwarded call. Removes the client's own
/// metadata of the same names. For a caller without a certificate the values are empty. Without any
/// values, the leader would treat the call as the manager's own.
pub fn forward_headers(caller: &Caller, headers: &mut HeaderMap) {
    for name in [
        FORWARDED,
        FORWARDED_CN,
        FORWARDED_ORG,
        FORWARDED_OU,
        REMOTE_ADDR,
    ] {
        headers.remove(name);
    }
    let identity = caller.identity.as_ref();
    headers.insert(FORWARDED, HeaderValue::from_static("true"));
    headers.insert(FORWARDED_CN, value(identity.map_or("", |who| &who.node_id)));
    headers.insert(
        FORWARDED_ORG,
        value(identity.map_or("", |who| &who.cluster_id)),
    );
    if let Some(who) = identity {
        headers.insert(FORWARDED_OU, HeaderValue::from_static(who.role.as_ou()));
    }
    headers.insert(REMOTE_ADDR, value(&caller.remote_addr));
}

/// Returns a header value, or an empty one if `text` is not valid in a header. The leader refuses
/// an empty value.
fn value(text: &str) -> HeaderValue {
    HeaderValue::from_str(text).unwrap_or(HeaderValue::from_static(""))
}

/// Returns the text of a refusal as part of another one.
fn nested(message: &str) -> String {
    format!("rpc error: code = PermissionDenied desc = {message}")
}

struct Cluster<'a> {
    id: &'a str,
    standing: &'a dyn Fn(&str) -> Standing,
}

impl Cluster<'_> {
    #[allow(clippy::result_large_err, reason = "as for `authorize`")]
    fn decide(
        &self,
        path: &str,
        peer: Option<&Peer>,
        headers: &HeaderMap,
    ) -> Result<Caller, Status> {
        let rpc = Rpc::find(path).filter(|rpc| rpc.callers != Callers::LocalUsers);
        let Some(rpc) = rpc else {
            return Err(Status::unimplemented(format!("unknown method {path}")));
        };
        let caller = match rpc.callers.roles() {
            None => self.identify(peer, headers),
            Some(roles) => self
                .admit(peer, headers, roles)
                .map_err(Status::permission_denied)?,
        };
        // Without this check, a demoted manager could make calls in the name of any node.
        if let Some(forwarder) = &caller.forwarded_by {
            check_forwarder(forwarder, self.standing)?;
        }
        Ok(caller)
    }

    /// Returns the caller of an RPC that needs one of `roles`.
    fn admit(
        &self,
        peer: Option<&Peer>,
        headers: &HeaderMap,
        roles: &[Role],
    ) -> Result<Caller, String> {
        if !is_forwarded(headers) {
            let identity = self.node(peer, roles).map_err(|error| {
                format!(
                    "Permission denied: unauthorized peer role: {}",
                    nested(&error)
                )
            })?;
            return Ok(direct(peer, Some(identity)));
        }
        let proxy = self.forwarder(peer)?;
        let forwarded = Subject {
            organizations: values(headers, FORWARDED_ORG),
            units: values(headers, FORWARDED_OU),
            common_name: values(headers, FORWARDED_CN)
                .into_iter()
                .next()
                .unwrap_or_default(),
        };
        let Some(org) = forwarded.organizations.first() else {
            return Err(missing());
        };
        if forwarded.units.is_empty() || forwarded.common_name.is_empty() {
            return Err(missing());
        }
        if !has_role(&forwarded, roles) {
            return Err(format!(
                "Permission denied: unauthorized forwarded role, expecting: {}",
                list(roles)
            ));
        }
        if org != self.id {
            return Err(format!(
                "Permission denied: organization mismatch, expecting: {}",
                self.id
            ));
        }
        let identity = forwarded.identity().map_err(|_| missing())?;
        if (self.standing)(&identity.node_id) == Standing::Removed {
            return Err(removed(&identity.node_id));
        }
        Ok(forwarded_caller(headers, proxy, Some(identity)))
    }

    /// Returns the caller of an RPC that is open to anyone.
    fn identify(&self, peer: Option<&Peer>, headers: &HeaderMap) -> Caller {
        let both = [Role::Worker, Role::Manager];
        if let Ok(caller) = self.admit(peer, headers, &both) {
            return caller;
        }
        match self.forwarder(peer) {
            Ok(proxy) if is_forwarded(headers) => forwarded_caller(headers, proxy, None),
            _ => direct(peer, None),
        }
    }

    /// Returns the identity of the peer if it may forward calls.
    fn forwarder(&self, peer: Option<&Peer>) -> Result<Identity, String> {
        self.node(peer, &[Role::Manager]).map_err(|error| {
            format!(
                "Permission denied: unauthorized forwarder role: {}",
                nested(&error)
            )
        })
    }

    /// Returns the identity of the peer if it has one of `roles` in this cluster.
    fn node(&self, peer: Option<&Peer>, roles: &[Role]) -> Result<Identity, String> {
        let subject = peer
            .ok_or("request is not using TLS")?
            .subject
            .as_ref()
            .ok_or("no client certificates in request")?;
        if !has_role(subject, roles) {
            return Err(format!(
                "Permission denied: remote certificate not part of OUs: {}",
                list(roles)
            ));
        }
        if (self.standing)(&subject.common_name) == Standing::Removed {
            return Err(removed(&subject.common_name));
        }
        let other_org = || {
            format!(
                "Permission denied: remote certificate not part of organization: {}",
                self.id
            )
        };
        match subject.organizations.first() {
            Some(org) if org == self.id => subject.identity().map_err(|_| other_org()),
            _ => Err(other_org()),
        }
    }
}

fn is_forwarded(headers: &HeaderMap) -> bool {
    let mut all = headers.get_all(FORWARDED).iter();
    matches!((all.next(), all.next()), (Some(value), None) if value == "true")
}

fn values(headers: &HeaderMap, name: &str) -> Vec<String> {
    let texts = headers
        .get_all(name)
        .iter()
        .filter_map(|value| value.to_str().ok());
    texts
        .filter(|text| !text.is_empty())
        .map(str::to_owned)
        .collect()
}

fn has_role(subject: &Subject, roles: &[Role]) -> bool {
    subject
        .units
        .iter()
        .any(|unit| roles.iter().any(|role| role.as_ou() == unit))
}

fn list(roles: &[Role]) -> String {
    let names: Vec<_> = roles.iter().map(|role| role.as_ou()).collect();
    format!("[{}]", names.join(" "))
}

fn missing() -> String {
    "Permission denied: missing information in forwarded request".to_owned()
}

fn direct(peer: Option<&Peer>, identity: Option<Identity>) -> Caller {
    Caller {
        identity,
        remote_addr: peer.map(|peer| peer.addr.clone()).unwrap_or_default(),
        forwarded_by: None,
    }
}

fn forwarded_caller(headers: &HeaderMap, proxy: Identity, identity: Option<Identity>) -> Caller {
    let addr = values(headers, REMOTE_ADDR).into_iter().next();
    Caller {
        identity,
        remote_addr: addr.unwrap_or_default(),
        forwarded_by: Some(proxy.node_id),
    }
}

#[cfg(test)]
mod tests;
