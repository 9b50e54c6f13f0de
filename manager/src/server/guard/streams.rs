//! Logs, the audit trail, watches, and the status that a watch needs.

use futures_util::{Stream, StreamExt as _};
use skep_model::rights::{Level, Stacks};
use skep_proto::{
    skep::{
        GetRaftStatusRequest, GetRaftStatusResponse, LogPage, LogQuery, ReadAuditRequest,
        ReadAuditResponse, audit_client::AuditClient, kept_logs_client::KeptLogsClient,
        raft_status_client::RaftStatusClient,
    },
    v1::{
        GetTaskRequest, LogSelector, Service, SubscribeLogsMessage, SubscribeLogsRequest,
        WatchMessage, WatchRequest, logs_client::LogsClient, object::Object,
        watch_client::WatchClient,
    },
};
use skep_store::By;
use tonic::{Request, Response, Status, Streaming};

use super::{
    Guard, denied,
    sight::{Owned as _, Sight},
    stack_of,
};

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
        // An empty selector is refused by the leader.
        if !node_ids.is_empty() {
            self.require(Level::Viewer, None)?;
        }
        // Both calls fail if the client does not see the object.
        for service_id in service_ids {
            self.service(service_id).await?;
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
        if query.stack.is_empty() && !self.sees_all() {
            let service = self
                .shared
                .store
                .snapshot()
                .find::<Service>(By::name(&query.service))
                .next()
                .cloned();
            let stack = service
                .as_ref()
                .and_then(|service| stack_of(service.labels()));
            let stack = stack.filter(|stack| self.rights().may(Level::Viewer, Some(stack)));
            let stack = self.rights().only_stack(Level::Viewer).or(stack);
            query.stack = stack
                .ok_or_else(|| denied("name one of your stacks: `swarmctl stack logs STACK`"))?
                .to_owned();
        }
        self.require(Level::Viewer, Some(&query.stack))?;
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
            let sight = guard.sight();
            message.events.retain_mut(|event| {
                let mut objects = event.object.iter_mut().chain(&mut event.old_object);
                objects.all(|object| {
                    object
                        .object
                        .as_mut()
                        .is_some_and(|object| guard.show(object, &sight))
                })
            });
            Ok(message)
        })))
    }

    fn show(&self, object: &mut Object, sight: &Sight<'_>) -> bool {
        match object {
            Object::Service(service) => service.show(sight),
            Object::Task(task) => task.show(sight),
            Object::Network(network) => network.show(sight),
            Object::Secret(secret) => secret.show(sight),
            Object::Config(config) => config.show(sight),
            Object::Volume(volume) => volume.show(sight),
            Object::Resource(resource) => resource.show(sight),
            Object::Node(node) => {
                *node = self.outline(std::mem::take(node));
                self.sees_all() || self.rights().user().is_some()
            }
            Object::Cluster(_) | Object::Extension(_) => false,
        }
    }

    /// An admin of stacks reads the entries of those.
    pub(super) async fn read_audit(
        &self,
        mut request: ReadAuditRequest,
    ) -> Result<ReadAuditResponse, Status> {
        self.require_any(Level::Admin)?;
        let own = || self.rights().stacks(Level::Admin);
        if request.stacks.is_empty() {
            request.stacks = own().map(Stacks::to_string).collect();
        }
        for text in &request.stacks {
            if !text
                .parse()
                .is_ok_and(|wanted| own().any(|own| own.covers(&wanted)))
            {
                self.require(Level::Admin, Some(text))
                    .and(self.require(Level::Admin, None))?;
            }
        }
        let mut client = AuditClient::new(self.inner.clone()).max_decoding_message_size(usize::MAX);
        Ok(client.read_audit(request).await?.into_inner())
    }

    /// The socket of a team gets only the versions that a watch can replay, and a user also the state of the managers.
    pub(super) async fn get_raft_status(
        &self,
        request: GetRaftStatusRequest,
    ) -> Result<GetRaftStatusResponse, Status> {
        let mut client = RaftStatusClient::new(self.inner.clone());
        let mut status = client.get_raft_status(request).await?.into_inner();
        Ok(match self.sees_all() {
            true => status,
            false if self.rights().user().is_some() => {
                status
                    .members
                    .iter_mut()
                    .for_each(|member| member.addr.clear());
                status
            }
            false => GetRaftStatusResponse {
                first_index: status.first_index,
                applied_index: status.applied_index,
                ..Default::default()
            },
        })
    }
}
