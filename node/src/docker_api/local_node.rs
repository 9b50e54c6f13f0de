//! The interface through which the Docker API reads and changes the membership, the volumes and the containers of this node.

use std::{collections::BTreeSet, sync::Arc};

use futures_util::{future::BoxFuture, stream::BoxStream};
use http::StatusCode;
use skep_gateway::{Change, Error, Member, NodeContainers, NodeVolumes, State};
use skep_model::{node_container::NodeContainer, volume::NodeVolume};
use skep_proto::{
    skep::{ExecRequest, UsageCounters},
    v1::{LogMessage, LogSubscriptionOptions},
};
use tokio::sync::{mpsc, oneshot, watch};

use crate::{
    daemon::{Request, Status},
    monitoring::Observer,
};

/// The node as the Docker API sees it.
pub(crate) struct LocalNode {
    status: watch::Receiver<Status>,
    requests: mpsc::Sender<Request>,
}

impl LocalNode {
    /// Creates the interface from the daemon's status and request channels.
    pub(crate) fn new(status: watch::Receiver<Status>, requests: mpsc::Sender<Request>) -> Self {
        Self { status, requests }
    }
}

impl skep_gateway::LocalNode for LocalNode {
    fn state(&self) -> State {
        match &*self.status.borrow() {
            Status::Idle => State::Idle,
            Status::Starting => State::Starting,
            Status::Locked => State::Locked,
            Status::Member(observer) => State::Member(member(observer)),
        }
    }

    fn change(&self, change: Change) -> BoxFuture<'_, Result<(), Error>> {
        let stopping = || Error::new(StatusCode::SERVICE_UNAVAILABLE, "this node is stopping");
        let (requests, mut status) = (self.requests.clone(), self.status.clone());
        Box::pin(async move {
            let is_leaving = matches!(change, Change::Leave { .. });
            let (done, result) = oneshot::channel();
            let sent = requests.send(Request { change, done }).await;
            sent.map_err(|_| stopping())?;
            result.await.map_err(|_| stopping())??;
            if is_leaving {
                // The next request of the client must find the new state. An error means that the daemon has ended.
                let left = status.wait_for(|status| !matches!(status, Status::Member(_)));
                let _ = left.await;
            }
            Ok(())
        })
    }

    fn volumes(&self) -> Option<Arc<dyn NodeVolumes>> {
        match &*self.status.borrow() {
            Status::Member(observer) => Some(Arc::new(Volumes(observer.volumes.clone()?))),
            _ => None,
        }
    }

    fn containers(&self) -> Option<Arc<dyn NodeContainers>> {
        match &*self.status.borrow() {
            Status::Member(observer) => Some(Arc::new(Containers(observer.containers.clone()?))),
            _ => None,
        }
    }
}

struct Containers(skep_agent::Containers);

#[tonic::async_trait]
impl NodeContainers for Containers {
    async fn list(&self) -> Vec<NodeContainer> {
        self.0.list().await
    }

    async fn logs(
        &self,
        task_id: &str,
        options: LogSubscriptionOptions,
    ) -> Result<BoxStream<'static, Result<LogMessage, tonic::Status>>, tonic::Status> {
        self.0.logs(task_id, options).await
    }

    async fn usage(&self, task_id: &str) -> Option<(UsageCounters, u64)> {
        self.0.usage(task_id).await
    }

    async fn exec(
        &self,
        task_id: &str,
        request: ExecRequest,
    ) -> Result<skep_access::Stream, tonic::Status> {
        self.0.exec(task_id, request).await
    }

    fn images(&self) -> skep_images::Store {
        self.0.images.clone()
    }
}

struct Volumes(skep_agent::volumes::Volumes);

#[tonic::async_trait]
impl NodeVolumes for Volumes {
    async fn list(&self, name: &str) -> Result<Vec<NodeVolume>, tonic::Status> {
        self.0.list(name).await
    }

    async fn create(&self, volume: NodeVolume) -> Result<NodeVolume, tonic::Status> {
        self.0.create(volume).await
    }

    async fn remove(&self, name: &str) -> Result<(), tonic::Status> {
        self.0.remove(name).await.map(drop)
    }

    fn tasks(&self, name: &str) -> Vec<String> {
        self.0.tasks(name)
    }

    async fn awaiting_first_task(&self) -> Result<BTreeSet<String>, tonic::Status> {
        self.0.awaiting_first_task().await
    }
}

fn member(observer: &Observer) -> Member {
    let session = observer.session.borrow().clone().unwrap_or_default();
    let managers = session.managers.iter();
    Member {
        id: observer.tls.current().identity().node_id.clone(),
        is_manager: observer.manager.borrow().is_some(),
        addr: session
            .node
            .as_ref()
            .map_or_else(String::new, |node| node.status().addr.clone()),
        managers: managers.filter_map(|it| it.peer.clone()).collect(),
    }
}
