//! The allowed streams, and the status that a watch needs.

use futures_util::{Stream, StreamExt as _};
use skep_proto::{
    skep::{
        GetRaftStatusRequest, GetRaftStatusResponse, LogPage, LogQuery,
        kept_logs_client::KeptLogsClient, raft_status_client::RaftStatusClient,
    },
    v1::{
        GetServiceRequest, GetTaskRequest, LogSelector, SubscribeLogsMessage, SubscribeLogsRequest,
        WatchMessage, WatchRequest, logs_client::LogsClient, object::Object,
        watch_client::WatchClient,
    },
};
use tonic::{Request, Response, Status, Streaming};

use super::{Guard, denied};

impl Guard {
    pub(super) async fn subscribe_logs(
        &self,
        request: Request<SubscribeLogsRequest>,
    ) -> Result<Response<Streaming<SubscribeLogsMessage>>, Status> {
        let request = request.into_inner();
        let selector = request.selector.clone().unwrap_or_default();
        let LogSelector {
            service_ids,
            node_ids,
            task_ids,
        } = selector;
        if !node_ids.is_empty() && self.access.stack.is_some() {
            return Err(denied("this socket does not have the logs of whole nodes"));
        }
        // Both calls fail if the client does not see the object.
        for service_id in service_ids {
            let insert_defaults = false;
            let request = GetServiceRequest {
                service_id,
                insert_defaults,
            };
            Guard::get_service(self, request).await?;
        }
        for task_id in task_ids {
            Guard::get_task(self, GetTaskRequest { task_id }).await?;
        }
        let mut logs = LogsClient::new(self.inner.clone()).max_decoding_message_size(usize::MAX);
        let messages = logs.subscribe_logs(request).await?;
        Ok(Response::new(messages.into_inner()))
    }

    /// A team reads only what tasks with the label of its stack have written.
    pub(super) async fn read_kept_logs(
        &self,
        request: Request<LogQuery>,
    ) -> Result<Response<Streaming<LogPage>>, Status> {
        let mut query = request.into_inner();
        if let Some(stack) = &self.access.stack {
            if ![stack, ""].contains(&&*query.stack) {
                return Err(denied(format!(
                    "this socket has only the logs of the stack {stack}"
                )));
            }
            query.stack.clone_from(stack);
        }
        let mut logs =
            KeptLogsClient::new(self.inner.clone()).max_decoding_message_size(usize::MAX);
        Ok(Response::new(
            logs.read_kept_logs(query).await?.into_inner(),
        ))
    }

    pub(super) async fn watch(
        &self,
        request: Request<WatchRequest>,
    ) -> Result<Response<impl Stream<Item = Result<WatchMessage, Status>> + use<>>, Status> {
        let mut client = WatchClient::new(self.inner.clone()).max_decoding_message_size(usize::MAX);
        // Forward the whole request, because its gRPC metadata contains a watch option.
        let messages = client.watch(request).await?.into_inner();
        let guard = self.clone();
        // Keep a message even if all its events are filtered out. The client needs its version to resume the watch.
        Ok(Response::new(messages.map(move |message| {
            let mut message = message?;
            message.events.retain_mut(|event| {
                let mut objects = event.object.iter_mut().chain(&mut event.old_object);
                objects.all(|object| {
                    if let Some(Object::Secret(secret)) = &mut object.object {
                        secret.spec_mut().data.clear();
                    }
                    guard.sees_object(object)
                })
            });
            Ok(message)
        })))
    }

    /// A team gets only the versions that a watch can replay.
    pub(super) async fn get_raft_status(
        &self,
        request: GetRaftStatusRequest,
    ) -> Result<GetRaftStatusResponse, Status> {
        let mut client = RaftStatusClient::new(self.inner.clone());
        let status = client.get_raft_status(request).await?.into_inner();
        Ok(match self.access.stack {
            None => status,
            Some(_) => GetRaftStatusResponse {
                first_index: status.first_index,
                applied_index: status.applied_index,
                ..Default::default()
            },
        })
    }
}
