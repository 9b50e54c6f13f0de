//! The look into tasks: their use, and streams into them.

use futures_util::{StreamExt as _, future::ready, stream};
use skep_proto::{
    skep::{
        AccessFrame, ReadUsageRequest, ReadUsageResponse, task_access_client::TaskAccessClient,
        usage_client::UsageClient,
    },
    v1::{GetTaskRequest, ListServicesRequest, ServiceSpec},
};
use tonic::{Request, Response, Status, Streaming};

use super::{Guard, denied};
use crate::task_access::first_frame;

impl Guard {
    /// A team gets the figures of its tasks, and none of machines.
    pub(super) async fn read_usage(
        &self,
        mut request: ReadUsageRequest,
    ) -> Result<ReadUsageResponse, Status> {
        let mut client = UsageClient::new(self.inner.clone()).max_decoding_message_size(usize::MAX);
        if self.access.stack.is_none() {
            return Ok(client.read_usage(request).await?.into_inner());
        }
        let own = Guard::list_services(self, ListServicesRequest::default()).await?;
        let own = own.services.into_iter().map(|it| it.id);
        let wanted = &request.service_ids;
        request.service_ids = own
            .filter(|id| wanted.is_empty() || wanted.contains(id))
            .collect();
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

    /// A team enters only tasks that it could have created itself.
    pub(super) async fn enter_task(
        &self,
        request: Request<Streaming<AccessFrame>>,
    ) -> Result<Response<Streaming<AccessFrame>>, Status> {
        self.writable_stack()?;
        let mut frames = request.into_inner();
        let first = first_frame(&mut frames).await?;
        let task_id = first.id.clone();
        let task = Guard::get_task(self, GetTaskRequest { task_id }).await?;
        let task = task.task.unwrap_or_default();
        let spec = ServiceSpec {
            task: Some(task.spec().clone()),
            ..Default::default()
        };
        self.check_spec(&spec).await.map_err(|status| {
            denied(format!(
                "only an operator can enter this task, because it has more rights than this socket: {}",
                status.message()
            ))
        })?;
        let rest = frames.scan((), |(), frame| ready(frame.ok()));
        let mut client = TaskAccessClient::new(self.inner.clone());
        let answer = client.enter_task(stream::iter([first]).chain(rest)).await?;
        Ok(Response::new(answer.into_inner()))
    }
}
