//! Containers outside of services, as from `docker run`. A task holds the address of each of their endpoints.

use std::{future::ready, io, sync::Arc, time::Duration};

use futures_util::future::{BoxFuture, FutureExt as _};
use skep_proto::v1::{self, resource_allocator_client::ResourceAllocatorClient};
use tokio::time::timeout;
use tonic::{Code, Status, transport::Channel};

use super::{Plugin, mirror::containers};
use crate::executor::{Adopted, Controller, Exit, Failure, docker::Engine};

/// An engine waits 30 seconds for its driver.
const CALL_TIMEOUT: Duration = Duration::from_secs(15);

impl Plugin {
    async fn call<T, F: Future<Output = Result<T, Status>>>(
        &self,
        call: impl FnOnce(ResourceAllocatorClient<Channel>) -> F,
    ) -> Result<T, Status> {
        let silent = || {
            Status::unavailable(
                "no manager answers; try again when `swarmctl node ls` shows this node as ready",
            )
        };
        let channel = self.channel.borrow().clone().ok_or_else(silent)?;
        timeout(CALL_TIMEOUT, call(ResourceAllocatorClient::new(channel)))
            .await
            .map_err(|_| silent())?
    }

    /// Asks the managers for the task of an endpoint. Returns its ID.
    pub(super) async fn request_task(
        &self,
        endpoint_id: &str,
        overlay: &str,
    ) -> io::Result<String> {
        let request = v1::AttachNetworkRequest {
            config: Some(v1::NetworkAttachmentConfig {
                target: overlay.to_owned(),
                ..Default::default()
            }),
            // The engine does not tell its drivers the container.
            container_id: endpoint_id.to_owned(),
        };
        let answer = self
            .call(|mut it| async move { it.attach_network(request).await })
            .await;
        Ok(answer
            .map_err(|it| io::Error::other(it.message()))?
            .into_inner()
            .attachment_id)
    }

    /// Returns the controller of such a task.
    pub(in super::super) fn controller(
        self: &Arc<Self>,
        engine: &Engine,
        task_id: &str,
        spec: &v1::NetworkAttachmentSpec,
    ) -> Box<dyn Controller> {
        Box::new(Attached {
            plugin: Arc::clone(self),
            engine: engine.clone(),
            task_id: task_id.to_owned(),
            endpoint_id: spec.container_id.clone(),
            name: None,
        })
    }
}

/// Follows an endpoint. It never stops the container, which belongs to its user.
struct Attached {
    plugin: Arc<Plugin>,
    engine: Engine,
    task_id: String,
    endpoint_id: String,
    /// The name of the container. The managers make it a name in the network.
    name: Option<String>,
}

impl Controller for Attached {
    fn prepare(&mut self) -> BoxFuture<'_, Result<(), Failure>> {
        ready(Ok(())).boxed()
    }

    fn start(&mut self) -> BoxFuture<'_, Result<(), Failure>> {
        async {
            let (mut state, id) = (self.plugin.state.subscribe(), &self.endpoint_id);
            let _ = state
                .wait_for(|it| it.endpoints.get(id).is_none_or(|it| it.namespace.is_some()))
                .await;
            if let Some(endpoint) = self.plugin.endpoint(id) {
                self.name = containers(&self.engine, &endpoint.network)
                    .await?
                    .remove(id);
            }
            self.plugin.complete(&self.task_id, None).await
        }
        .boxed()
    }

    fn wait(&mut self) -> BoxFuture<'_, Result<Exit, Failure>> {
        async {
            let mut state = self.plugin.state.subscribe();
            let _ = state
                .wait_for(|it| !it.endpoints.contains_key(&self.endpoint_id))
                .await;
            let request = v1::DetachNetworkRequest {
                attachment_id: self.task_id.clone(),
            };
            match self
                .plugin
                .call(|mut it| async move { it.detach_network(request).await })
                .await
            {
                Err(status) if status.code() != Code::NotFound => {
                    Err(Failure::Temporary(status.message().to_owned()))
                }
                _ => Ok(Exit {
                    code: Some(0),
                    reason: String::new(),
                }),
            }
        }
        .boxed()
    }

    fn shutdown(&mut self) -> BoxFuture<'_, Result<(), Failure>> {
        ready(Ok(())).boxed()
    }

    fn remove(&mut self) -> BoxFuture<'_, Result<(), Failure>> {
        // The managers can give the address to another container now.
        let deleted = self.plugin.delete_endpoint(&self.endpoint_id);
        deleted
            .map(|done| done.map_err(|error| Failure::Temporary(error.to_string())))
            .boxed()
    }

    fn adopt(&mut self, _last: v1::TaskState) -> BoxFuture<'_, Result<Adopted, Failure>> {
        ready(Ok(Adopted::Absent)).boxed()
    }

    fn container(&self) -> Option<v1::ContainerStatus> {
        Some(v1::ContainerStatus {
            container_id: self.name.clone()?,
            ..Default::default()
        })
    }
}
