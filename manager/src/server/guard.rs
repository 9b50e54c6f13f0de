//! The layer that holds callers to their [`Rights`].
//!
//! The guard refuses each call of a caller with limits, or makes it in its name. It removes from the responses everything
//! that the caller must not see. Calls are refused unless the table of RPCs allows them. This happens before a call is
//! forwarded, because an older leader or an engine checks nothing. `SECURITY.md` has the threat model.

mod changes;
mod deploys;
mod facts;
mod images;
mod neighbours;
mod nodes;
mod objects;
mod owners;
mod records;
mod sight;
mod streams;
mod tasks;
mod volumes;

use std::{convert::identity, sync::Arc};

use bytes::Bytes;
use futures_util::future::Either;
use http::{Request, Response};
use prost::Message;
use skep_model::{
    labels::{Labels, STACK},
    rights::{Level, Rights, is_stack},
};
use skep_proto::{
    skep::{CheckDeployRequest, CheckDeployResponse, rights_server},
    v1::{Annotations, control_client::ControlClient},
};
use skep_raft::Status as RaftStatus;
use skep_security::{Callers, Limited, Rpc};
use skep_store::Store;
use tokio::sync::{Mutex, watch};
use tonic::{Status, body::Body, server::Grpc};
use tonic_prost::ProstCodec;
use tower::{ServiceExt as _, service_fn};

use self::sight::Sight;
use super::{Api, BoxedApi, audit::USER, callers::Who, first_message};

/// The state that all calls share.
struct Shared {
    store: Store,
    status: watch::Receiver<RaftStatus>,
    /// Held from the check of a service until its write, so that two changes cannot both take the same room or name.
    changing: Mutex<()>,
}

/// Answers one call.
#[derive(Clone)]
struct Guard {
    inner: BoxedApi,
    who: Arc<Who>,
    shared: Arc<Shared>,
}

/// Returns `inner` with the limits of its callers.
pub(crate) fn layer(
    store: Store,
    status: watch::Receiver<RaftStatus>,
    mut inner: impl Api,
) -> impl Api {
    let changing = Mutex::default();
    let shared = Arc::new(Shared {
        store,
        status,
        changing,
    });
    service_fn(move |request: Request<Body>| {
        let who = request.extensions().get::<Arc<Who>>();
        let Some(who) = who.filter(|who| who.rights.user().is_some() || !who.rights.is_full())
        else {
            return Either::Left(inner.call(request));
        };
        let guard = Guard::new(inner.clone(), who.clone(), shared.clone(), &request);
        Either::Right(Box::pin(async move {
            Ok(guard
                .answer(request)
                .await
                .unwrap_or_else(Status::into_http))
        }))
    })
}

/// The service `Rights` for those who have all. The guard answers the others.
pub(crate) struct AllRights;

#[tonic::async_trait]
impl rights_server::Rights for AllRights {
    async fn check_deploy(
        &self,
        _: tonic::Request<CheckDeployRequest>,
    ) -> Result<tonic::Response<CheckDeployResponse>, Status> {
        Ok(CheckDeployResponse { is_limited: false }.into())
    }
}

fn denied(message: impl Into<String>) -> Status {
    Status::permission_denied(message)
}

fn decode<M: Message + Default>(message: Bytes) -> Result<M, Status> {
    M::decode(message).map_err(|error| Status::invalid_argument(error.to_string()))
}

/// Returns the stack to which an object with these labels belongs.
fn stack_of(labels: &Labels) -> Option<&str> {
    labels
        .get(STACK)
        .map(String::as_str)
        .filter(|stack| !stack.is_empty())
}

impl Guard {
    fn new(inner: impl Api, who: Arc<Who>, shared: Arc<Shared>, call: &Request<Body>) -> Self {
        let (extensions, user) = (call.extensions().clone(), call.headers().get(USER).cloned());
        let inner = inner.map_request(move |mut request: Request<Body>| {
            *request.extensions_mut() = extensions.clone();
            request
                .headers_mut()
                .extend(user.clone().map(|user| (USER, user)));
            request
        });
        let inner = BoxedApi::new(inner);
        Self { inner, who, shared }
    }

    async fn answer(&self, call: Request<Body>) -> Result<Response<Body>, Status> {
        macro_rules! unary {
            ($method:ident) => {
                unary!($method, tonic::Response::new)
            };
            ($method:ident, $wrap:path) => {{
                let method = service_fn(|request: tonic::Request<_>| async move {
                    Box::pin(self.$method(request.into_inner()))
                        .await
                        .map($wrap)
                });
                Box::pin(Grpc::new(ProstCodec::default()).unary(method, call)).await
            }};
        }
        let rpc = Rpc::find(call.uri().path()).filter(|rpc| rpc.callers == Callers::Managers);
        let Some(rpc) = rpc else {
            self.require(Level::Admin, None)?;
            // A login at the page of a manager would outlast the key.
            return Err(denied(
                "this call is only for the control socket; run the command on a manager",
            ));
        };
        let has_author = matches!(rpc.method(), "CreateResource" | "UpdateResource");
        let is_unchecked = match rpc.limited {
            _ if self.rights().is_full() => !has_author,
            Limited::Refused => self.require(Level::Admin, None).map(|()| true)?,
            Limited::Unfiltered => self.require(Level::Viewer, None).map(|()| true)?,
            Limited::Checked | Limited::Relayed => false,
        };
        if is_unchecked {
            return Ok(self.forward(call).await);
        }
        Ok(match rpc.method() {
            "GetNode" => unary!(get_node),
            "ListNodes" => unary!(list_nodes),
            "GetTask" => unary!(get_task),
            "ListTasks" => unary!(list_tasks),
            "GetService" => unary!(get_service),
            "ListServices" => unary!(list_services),
            "ListServiceStatuses" => unary!(list_service_statuses),
            // These three have warnings in their metadata.
            "CreateService" => unary!(create_service, identity),
            "UpdateService" => unary!(update_service, identity),
            "ForecastService" => unary!(forecast_service, identity),
            "CheckDeploy" => unary!(check_deploy),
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
            "CreateResource" => unary!(create_resource),
            "UpdateResource" => unary!(update_resource),
            "ListClusters" => unary!(list_clusters),
            "GetRaftStatus" => unary!(get_raft_status),
            "ReadUsage" => unary!(read_usage),
            "ListChecks" => unary!(list_checks),
            "ReadAudit" => unary!(read_audit),
            "PlanImage" => unary!(plan_image),
            "CreateImage" => unary!(create_image),
            "RemoveImage" => unary!(remove_image),
            "DescribeImage" => unary!(describe_image),
            "CheckService" => unary!(check_service),
            "FindProject" => unary!(find_project),
            "ListLocalVolumes" => unary!(list_local_volumes),
            "GetInventory" => unary!(get_inventory),
            "ListStandbys" => unary!(list_standbys),
            "EnterTask" => {
                let method = service_fn(|request| Box::pin(self.enter_task(request)));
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
            method => {
                let (parts, body) = call.into_parts();
                let (first, body) = first_message::split(rpc, body).await?;
                let first =
                    first.ok_or_else(|| Status::invalid_argument("the request is truncated"))?;
                Box::pin(self.check(method, first)).await?;
                self.forward(Request::from_parts(parts, body)).await
            }
        })
    }

    /// Checks a call whose request and response stay as they are.
    async fn check(&self, method: &str, first: Bytes) -> Result<(), Status> {
        match method {
            "RemoveService" => self.check_removal(decode(first)?).await,
            "RunJob" => self.check_run(decode(first)?).await,
            "ExplainService" => self.check_explain(decode(first)?).await,
            "ReadUsageHistory" => self.check_usage_history(decode(first)?).await,
            "ListVariables" => self.check_variable_list(&decode(first)?),
            "ChangeVariables" => self.check_variable_change(&decode(first)?),
            "CreateExtension" => self.check_extension(&decode(first)?),
            "RemoveResource" => self.check_resource_removal(decode(first)?).await,
            // A blob is checked against its digest, and goes unless an image gets it.
            "ImportBlob" => self.require_any(Level::Deployer),
            _ => self.check_volume_call(method, first),
        }
    }

    async fn forward(&self, call: Request<Body>) -> Response<Body> {
        let Ok(response) = self.inner.clone().oneshot(call).await;
        response
    }

    fn control(&self) -> ControlClient<BoxedApi> {
        // The lists of a large cluster exceed the default limit.
        ControlClient::new(self.inner.clone()).max_decoding_message_size(usize::MAX)
    }

    fn rights(&self) -> &Rights {
        &self.who.rights
    }

    fn sight(&self) -> Sight<'_> {
        Sight::new(self.rights(), self.shared.store.snapshot())
    }

    fn sees_all(&self) -> bool {
        self.rights().may(Level::Viewer, None)
    }

    fn require(&self, level: Level, stack: Option<&str>) -> Result<(), Status> {
        self.rights().require(level, stack).map_err(denied)
    }

    fn require_any(&self, level: Level) -> Result<(), Status> {
        self.rights().require_any(level).map_err(denied)
    }

    /// Returns the stack of an object that the caller wants to change.
    fn require_for<'a>(&self, level: Level, labels: &'a Labels) -> Result<&'a str, Status> {
        let stack = stack_of(labels);
        self.require(if stack.is_some() { level } else { Level::Admin }, stack)?;
        Ok(stack.unwrap_or_default())
    }

    /// Returns the stack of a new spec. One without a label gets that of the caller's only stack.
    fn claim(&self, annotations: &mut Annotations) -> Result<String, Status> {
        self.require_any(Level::Deployer)?;
        let stack = stack_of(&annotations.labels).or(self.rights().only_stack(Level::Deployer));
        let stack = stack.filter(|stack| is_stack(stack)).map(str::to_owned);
        let stack = stack.ok_or_else(|| {
            denied(format!(
                "name one of your stacks with the label {STACK}=STACK"
            ))
        })?;
        self.require(Level::Deployer, Some(&stack))?;
        annotations.labels.insert(STACK.to_owned(), stack.clone());
        Ok(stack)
    }
}
