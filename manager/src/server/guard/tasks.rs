//! The look into tasks: their use, what they wait for, and streams into them.

use futures_util::{StreamExt as _, future::ready, stream};
use skep_model::{rights::Level, team};
use skep_proto::{
    skep::{
        AccessFrame, ExplainServiceRequest, ReadUsageHistoryRequest, ReadUsageRequest,
        ReadUsageResponse, task_access_client::TaskAccessClient, usage_client::UsageClient,
    },
    v1::{GetTaskRequest, ListServicesRequest, ServiceSpec},
};
use skep_proto_internal::reachability::{
    ListChecksRequest, ListChecksResponse, reachability_client::ReachabilityClient,
};
use tonic::{Request, Response, Status, Streaming};

use super::{Guard, denied, objects::not_found, sight::Owned as _};
use crate::task_access::first_frame;

impl Guard {
    /// A team gets the figures of its tasks, and none of machines.
    pub(super) async fn read_usage(
        &self,
        mut request: ReadUsageRequest,
    ) -> Result<ReadUsageResponse, Status> {
        let mut client = UsageClient::new(self.inner.clone()).max_decoding_message_size(usize::MAX);
        if self.sees_all() {
            return Ok(client.read_usage(request).await?.into_inner());
        }
        request.service_ids = self.visible(&request.service_ids).await?;
        // An empty list would mean all services.
        if request.service_ids.is_empty() {
            return Ok(ReadUsageResponse::default());
        }
        let mut response = client.read_usage(request).await?.into_inner();
        for node in &mut response.nodes {
            (node.machine, node.used_space, node.total_space) = (None, 0, 0);
        }
        Ok(response)
    }

    /// Returns the IDs of those wanted services that the caller sees. An empty list asks for all.
    async fn visible(&self, wanted: &[String]) -> Result<Vec<String>, Status> {
        let own = Guard::list_services(self, ListServicesRequest::default()).await?;
        let own = own.services.into_iter().map(|service| service.id);
        Ok(own
            .filter(|id| wanted.is_empty() || wanted.contains(id))
            .collect())
    }

    /// A viewer gets the last results, and cannot make the leader send requests.
    pub(super) async fn list_checks(
        &self,
        mut request: ListChecksRequest,
    ) -> Result<ListChecksResponse, Status> {
        if request.is_fresh {
            self.require_any(Level::Deployer)?;
        }
        if !self.sees_all() {
            request.service_ids = self.visible(&request.service_ids).await?;
            if request.service_ids.is_empty() {
                return Ok(ListChecksResponse::default());
            }
        }
        let mut client =
            ReachabilityClient::new(self.inner.clone()).max_decoding_message_size(usize::MAX);
        Ok(client.list_checks(request).await?.into_inner())
    }

    pub(super) async fn check_usage_history(
        &self,
        request: ReadUsageHistoryRequest,
    ) -> Result<(), Status> {
        if self.sees_all() || !request.node_id.is_empty() || request.service_ids.is_empty() {
            return self.require(Level::Viewer, None);
        }
        let own = Guard::list_services(self, ListServicesRequest::default())
            .await?
            .services;
        let other = request
            .service_ids
            .iter()
            .find(|id| own.iter().all(|service| service.id != **id));
        other.map_or(Ok(()), |id| Err(not_found("service", id)))
    }

    pub(super) async fn check_explain(&self, request: ExplainServiceRequest) -> Result<(), Status> {
        self.service(request.service_id).await.map(drop)
    }

    /// A team enters only tasks that it could have created itself.
    pub(super) async fn enter_task(
        &self,
        request: Request<Streaming<AccessFrame>>,
    ) -> Result<Response<Streaming<AccessFrame>>, Status> {
        self.require_any(Level::Deployer)?;
        let mut frames = request.into_inner();
        let first = first_frame(&mut frames).await?;
        let task_id = first.id.clone();
        let task = Guard::get_task(self, GetTaskRequest { task_id }).await?;
        let task = task.task.unwrap_or_default();
        let spec = ServiceSpec {
            task: Some(task.spec().clone()),
            ..Default::default()
        };
        // `swarmctl run` enters the job that it has created.
        let level = if team::is_one_off(&task.service_annotations().name) {
            Level::Deployer
        } else {
            Level::Admin
        };
        let facts = self.facts(self.require_for(level, task.labels())?).await?;
        facts
            .check_stored(&spec, "enter this task")
            .map_err(denied)?;
        let rest = frames.scan((), |(), frame| ready(frame.ok()));
        let mut client = TaskAccessClient::new(self.inner.clone());
        let answer = client.enter_task(stream::iter([first]).chain(rest)).await?;
        Ok(Response::new(answer.into_inner()))
    }
}
