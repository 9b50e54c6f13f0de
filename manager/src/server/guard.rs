//! The layer that holds callers to their limits: they may only read, or only see and change their own stack.
//!
//! The guard refuses each call of such a caller, or makes it in its name. It removes from the responses everything that
//! the caller must not see. Calls are refused unless the table of RPCs allows them. This happens before a call is
//! forwarded, because an older leader or an engine checks nothing. `SECURITY.md` has the threat model.

mod changes;
mod objects;
mod streams;
mod tasks;

use std::{
    convert::{Infallible, identity},
    sync::Arc,
};

use futures_util::future::Either;
use http::{Request, Response, header::USER_AGENT};
use skep_model::{
    caller::{Access, Caller},
    labels::{Labels, STACK},
};
use skep_proto::v1::{Annotations, control_client::ControlClient};
use skep_security::{Limited, Rpc};
use tonic::{Status, body::Body, server::Grpc};
use tonic_prost::ProstCodec;
use tower::{ServiceExt as _, service_fn, util::BoxCloneSyncService};

use super::{Api, audit::USER};

/// The answer to a change by a caller that may only read.
const READ_ONLY: &str = "this socket or link is read-only";

/// The layers behind the guard.
type Inner = BoxCloneSyncService<Request<Body>, Response<Body>, Infallible>;

/// Answers one call of a caller with limits.
#[derive(Clone)]
struct Guard {
    inner: Inner,
    access: Arc<Access>,
}

/// Returns `inner` with the limits of its callers.
pub(crate) fn layer(mut inner: impl Api) -> impl Api {
    service_fn(move |request: Request<Body>| {
        let agent = request.headers().get(USER_AGENT);
        let caller = agent.map_or(Ok(None), |agent| Caller::parse(agent.as_bytes()));
        let access = caller.map(|caller| caller.unwrap_or_default().access);
        if access.as_ref().is_ok_and(Access::is_full) {
            return Either::Left(inner.call(request));
        }
        let inner = inner.clone();
        Either::Right(Box::pin(async move {
            Ok(match access {
                Ok(access) => Guard::new(inner, access, &request).answer(request).await,
                Err(reason) => Status::invalid_argument(reason).into_http(),
            })
        }))
    })
}

fn denied(message: impl Into<String>) -> Status {
    Status::permission_denied(message)
}

impl Guard {
    fn new(inner: impl Api, access: Access, call: &Request<Body>) -> Self {
        let (extensions, user) = (call.extensions().clone(), call.headers().get(USER).cloned());
        let inner = inner.map_request(move |mut request: Request<Body>| {
            *request.extensions_mut() = extensions.clone();
            request
                .headers_mut()
                .extend(user.clone().map(|user| (USER, user)));
            request
        });
        Self {
            inner: Inner::new(inner),
            access: Arc::new(access),
        }
    }

    async fn answer(&self, call: Request<Body>) -> Response<Body> {
        macro_rules! unary {
            ($method:ident) => {
                unary!($method, tonic::Response::new)
            };
            ($method:ident, $wrap:path) => {{
                let method = service_fn(|request: tonic::Request<_>| async move {
                    self.$method(request.into_inner()).await.map($wrap)
                });
                Box::pin(Grpc::new(ProstCodec::default()).unary(method, call)).await
            }};
        }
        let Some(rpc) = Rpc::find(call.uri().path()) else {
            return self.refusal();
        };
        match rpc.limited {
            Limited::Unfiltered if self.access.stack.is_none() => {
                let Ok(response) = self.inner.clone().oneshot(call).await;
                return response;
            }
            Limited::Refused | Limited::Unfiltered => return self.refusal(),
            Limited::Checked | Limited::Relayed => {}
        }
        match rpc.method() {
            "GetNode" => unary!(get_node),
            "ListNodes" => unary!(list_nodes),
            "GetTask" => unary!(get_task),
            "ListTasks" => unary!(list_tasks),
            "GetService" => unary!(get_service),
            "ListServices" => unary!(list_services),
            "ListServiceStatuses" => unary!(list_service_statuses),
            // These two have warnings in their metadata.
            "CreateService" => unary!(create_service, identity),
            "UpdateService" => unary!(update_service, identity),
            "RemoveService" => unary!(remove_service),
            "GetNetwork" => unary!(get_network),
            "ListNetworks" => unary!(list_networks),
            "CreateNetwork" => unary!(create_network),
            "RemoveNetwork" => unary!(remove_network),
            "GetSecret" => unary!(get_secret),
            "ListSecrets" => unary!(list_secrets),
            "CreateSecret" => unary!(create_secret),
            "UpdateSecret" => unary!(update_secret),
            "RemoveSecret" => unary!(remove_secret),
            "GetConfig" => unary!(get_config),
            "ListConfigs" => unary!(list_configs),
            "CreateConfig" => unary!(create_config),
            "UpdateConfig" => unary!(update_config),
            "RemoveConfig" => unary!(remove_config),
            "GetVolume" => unary!(get_volume),
            "ListVolumes" => unary!(list_volumes),
            "GetResource" => unary!(get_resource),
            "ListResources" => unary!(list_resources),
            "ListClusters" => unary!(list_clusters),
            "GetRaftStatus" => unary!(get_raft_status),
            "ReadUsage" => unary!(read_usage),
            "EnterTask" => {
                let method = service_fn(|request| self.enter_task(request));
                Box::pin(Grpc::new(ProstCodec::default()).streaming(method, call)).await
            }
            "SubscribeLogs" => {
                let method = service_fn(|request| self.subscribe_logs(request));
                Box::pin(Grpc::new(ProstCodec::default()).server_streaming(method, call)).await
            }
            "ReadKeptLogs" => {
                let method = service_fn(|request| self.read_kept_logs(request));
                Box::pin(Grpc::new(ProstCodec::default()).server_streaming(method, call)).await
            }
            "Watch" => {
                let method = service_fn(|request| self.watch(request));
                Box::pin(Grpc::new(ProstCodec::default()).server_streaming(method, call)).await
            }
            _ => self.refusal(),
        }
    }

    fn refusal(&self) -> Response<Body> {
        let refusal = self.check_write().err();
        refusal
            .unwrap_or_else(|| denied(Access::FORBIDDEN))
            .into_http()
    }

    fn control(&self) -> ControlClient<Inner> {
        // The lists of a large cluster exceed the default limit.
        ControlClient::new(self.inner.clone()).max_decoding_message_size(usize::MAX)
    }

    /// Refuses a change if the socket is read-only.
    fn check_write(&self) -> Result<(), Status> {
        match self.access.is_read_only {
            true => Err(denied(READ_ONLY)),
            false => Ok(()),
        }
    }

    /// Returns the stack that the client may change. Fails if the socket is read-only or has no stack.
    fn writable_stack(&self) -> Result<&str, Status> {
        self.check_write()?;
        let stack = self.access.stack.as_deref();
        stack.ok_or_else(|| denied(Access::FORBIDDEN))
    }

    /// Whether the client sees an object with these labels.
    fn sees(&self, labels: &Labels) -> bool {
        let stack = self.access.stack.as_ref();
        stack.is_none_or(|stack| labels.get(STACK) == Some(stack))
    }

    /// Adds the label of the stack to the filter of a list, so that the manager does not send the objects of others.
    fn narrow(&self, labels: &mut Labels) {
        let Some(stack) = &self.access.stack else {
            return;
        };
        // If the client asks for another stack, it finds nothing, because all answers are filtered.
        let wanted = labels.entry(STACK.to_owned()).or_default();
        if wanted.is_empty() {
            wanted.clone_from(stack);
        }
    }

    /// Adds the label of the stack to an object.
    ///
    /// # Errors
    /// Fails if the client wants to give the object to another stack.
    fn claim(&self, annotations: &mut Annotations) -> Result<(), Status> {
        let stack = self.writable_stack()?;
        let label = annotations.labels.entry(STACK.to_owned()).or_default();
        if label.is_empty() {
            stack.clone_into(label);
        }
        match *label == stack {
            true => Ok(()),
            false => Err(denied(format!(
                "objects of this socket belong to the stack {stack}, so the label {STACK} cannot be {label:?}"
            ))),
        }
    }
}
