//! The layer that logs each change with its caller, and adds it to the audit trail. So it does with refused reads.
//!
//! The manager that receives a call names the user in a header, so that the leader logs the same name. Only managers can
//! make these calls on the TCP listener, so nobody else can name a user.

use std::{convert::Infallible, sync::Arc};

use futures_util::future::Either;
use http::{HeaderName, HeaderValue, Request, Response, request::Parts};
use skep_keys::PublicKey;
use skep_model::{features::USERS, rights::Level};
use skep_proto::{skep::AuditEntry, v1::Node};
use skep_security::{Caller, Rpc};
use skep_store::Store;
use tonic::{Code, Status, body::Body, transport::server::UdsConnectInfo};
use tower::{ServiceExt as _, service_fn};
use tracing::info;

use super::{
    Api,
    callers::{Origin, Who},
    first_message,
};
use crate::audit::{Trail, subject::Subject};

/// The header with the user for whom a manager makes a call.
pub(super) const USER: HeaderName = HeaderName::from_static("skep-user");

/// The largest number of characters of a text in an entry.
const MAX_TEXT: usize = 256;

/// The layer.
#[derive(Clone)]
pub(crate) struct Auditor {
    pub store: Store,
    pub trail: Trail,
}

impl Auditor {
    /// Returns `inner` with a log of its changes.
    pub(crate) fn layer<S: Api>(self, mut inner: S) -> impl Api + use<S> {
        // Shared, because the service is cloned for every call.
        let auditor = Arc::new(self);
        service_fn(move |request: Request<Body>| {
            let has_limits = request
                .extensions()
                .get::<Arc<Who>>()
                .is_some_and(|who| !who.rights.is_full());
            match Rpc::find(request.uri().path()).filter(|rpc| rpc.is_change() || has_limits) {
                Some(rpc) => {
                    Either::Left(Box::pin(auditor.clone().watch(rpc, request, inner.clone())))
                }
                None => Either::Right(inner.call(request)),
            }
        })
    }

    async fn watch(
        self: Arc<Self>,
        rpc: &'static Rpc,
        request: Request<Body>,
        inner: impl Api,
    ) -> Result<Response<Body>, Infallible> {
        let (mut parts, mut body) = request.into_parts();
        let mut line = self.line(rpc, &mut parts);
        if rpc.is_change() || rpc.method() == "CheckDeploy" {
            let first;
            (first, body) = match first_message::split(rpc, body).await {
                Ok(split) => split,
                Err(status) => return Ok(line.end(status.into_http())),
            };
            let subject =
                first.and_then(|first| Subject::of(&self.store.snapshot(), rpc.method(), first));
            line.subject = subject.unwrap_or_default();
        }
        Ok(line.end(inner.oneshot(Request::from_parts(parts, body)).await?))
    }

    /// Begins the line of a call, and names its caller in the request.
    fn line(&self, rpc: &'static Rpc, parts: &mut Parts) -> Line {
        let node = parts
            .extensions
            .get::<Caller>()
            .and_then(|caller| caller.identity.as_ref());
        let node_id = node.map(|node| node.node_id.clone()).unwrap_or_default();
        let who = parts.extensions.get::<Arc<Who>>();
        let peer = parts
            .extensions
            .get::<UdsConnectInfo>()
            .map(|socket| socket.peer_cred);
        let uid =
            peer.map(|peer| peer.map_or_else(String::new, |peer| format!("uid {}", peer.uid())));
        let mut entry = AuditEntry::default();
        let own = match (who.map(|who| &who.origin), uid) {
            (Some(Origin::Port(visitor)), _) => {
                (entry.key, entry.address) = (
                    PublicKey(visitor.key).to_string(),
                    visitor.address.to_string(),
                );
                Some(visitor.name.clone())
            }
            (Some(Origin::Socket(caller)), uid) => {
                Some(format!("{} ({caller})", uid.unwrap_or_default()))
            }
            (None, uid) => uid,
        };
        // The manager that has received the call has the entry, if it can.
        let has_entry = own.is_none()
            && self
                .store
                .snapshot()
                .get::<Node>(&node_id)
                .is_some_and(|node| USERS.is_on(node));
        let stack = who.and_then(|who| who.rights.only_stack(Level::Viewer));
        entry.stack = stack.unwrap_or_default().to_owned();
        if let Some(own) = own {
            parts.headers.insert(
                USER,
                own.try_into()
                    .unwrap_or(HeaderValue::from_static("unknown")),
            );
        }
        let user = parts.headers.get(USER).and_then(|user| user.to_str().ok());
        entry.user = shortened(user.unwrap_or("unknown")).to_owned();
        Line {
            rpc,
            entry,
            subject: Subject::default(),
            node_id,
            result: Code::Cancelled,
            trail: (!has_entry).then(|| self.trail.clone()),
        }
    }
}

/// A line of the log. It is written when this is dropped, because a change can be committed after its caller has left.
struct Line {
    rpc: &'static Rpc,
    entry: AuditEntry,
    subject: Subject,
    /// The manager on which the caller is.
    node_id: String,
    result: Code,
    trail: Option<Trail>,
}

impl Line {
    fn end(mut self, response: Response<Body>) -> Response<Body> {
        // Only an error comes in the headers.
        let status = Status::from_header_map(response.headers());
        self.result = status.as_ref().map_or(Code::Ok, Status::code);
        // Other errors can repeat values of the request.
        if let Some(refusal) = status.filter(|status| status.code() == Code::PermissionDenied) {
            refusal.message().clone_into(&mut self.subject.detail);
        }
        response
    }
}

impl Drop for Line {
    fn drop(&mut self) {
        let (call, mut entry) = (self.rpc.method(), std::mem::take(&mut self.entry));
        let Self {
            rpc,
            subject,
            node_id,
            result,
            ..
        } = &*self;
        if rpc.is_change() {
            let (object, caller) = (shortened(&subject.given), &entry.user);
            info!(call, object, caller, node_id, ?result, "change requested");
        }
        let is_notable =
            *result == Code::PermissionDenied || rpc.is_change() && !subject.is_routine;
        if let Some(trail) = self.trail.as_ref().filter(|_| is_notable) {
            if !subject.stack.is_empty() {
                entry.stack = shortened(&subject.stack).to_owned();
            }
            trail.record(AuditEntry {
                call: call.to_owned(),
                object: shortened(&subject.name).to_owned(),
                result: format!("{result:?}"),
                detail: shortened(&subject.detail).to_owned(),
                ..entry
            });
        }
    }
}

fn shortened(text: &str) -> &str {
    let end = text.char_indices().nth(MAX_TEXT);
    end.map_or(text, |(end, _)| &text[..end])
}
