//! The connection from a node to one leader, with its pipes.

use std::{
    convert::Infallible,
    io::{self, Read, Write},
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use futures_util::{FutureExt as _, future::BoxFuture, stream};
use skep_proto::{
    skep::{CheckpointChunk, ReceiveCheckpointRequest, node_commands_client::NodeCommandsClient},
    v1::TaskState,
};
use skep_security::{Caller, Identity, Role};
use skep_volumes::{Pause, Session};
use tonic::{Status, body::Body, service::Routes};
use tower::{Service, ServiceExt as _};

use super::{
    managers::delay,
    node::{Node, Presence},
};

#[derive(Clone)]
pub(super) struct Link {
    pub node: Arc<Node>,
    routes: Routes,
}

impl Link {
    pub fn open(node: &Arc<Node>) -> Result<Self, Status> {
        match node.presence() {
            Presence::Online => Ok(Self {
                routes: node.managers.leader()?.routes,
                node: node.clone(),
            }),
            Presence::CutOff | Presence::PoweredOff => {
                Err(Status::unavailable("no route to a manager"))
            }
        }
    }
}

impl Service<http::Request<Body>> for Link {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        let identity = Identity {
            node_id: self.node.id.lock().clone(),
            role: Role::Worker,
            ..self.node.managers.identity.clone()
        };
        request.extensions_mut().insert(Caller {
            identity: Some(identity),
            remote_addr: String::new(),
            forwarded_by: None,
        });
        let routes = self.routes.clone();
        delay().then(|()| routes.oneshot(request)).boxed()
    }
}

fn broken(status: Status) -> Status {
    Status::aborted(format!("the transfer failed: {}", status.message()))
}

impl Session for Link {
    type Pause = Frozen;

    async fn upload<T: Send + 'static>(
        &self,
        transfer_id: String,
        write: impl FnOnce(&mut dyn Write) -> Result<T, Status> + Send + 'static,
    ) -> Result<T, Status> {
        let mut data = Vec::new();
        let written = write(&mut data)?;
        let chunks = [
            CheckpointChunk {
                transfer_id,
                size: 0,
                data: data.into(),
            },
            CheckpointChunk::default(),
        ];
        NodeCommandsClient::new(self.clone())
            .send_checkpoint(stream::iter(chunks))
            .await
            .map_err(broken)?;
        Ok(written)
    }

    async fn download<T: Send + 'static>(
        &self,
        transfer_id: String,
        read: impl FnOnce(&mut dyn Read) -> Result<T, Status> + Send + 'static,
    ) -> Result<T, Status> {
        let request = ReceiveCheckpointRequest { transfer_id };
        let mut chunks = NodeCommandsClient::new(self.clone())
            .receive_checkpoint(request)
            .await?
            .into_inner();
        let mut data = Vec::new();
        while let Some(chunk) = chunks.message().await.map_err(broken)? {
            data.extend(chunk.data);
        }
        if *self.node.is_full.lock() {
            let _ = read(&mut &data[..rand::random_range(0..=data.len() / 2)]);
            return Err(Status::resource_exhausted(
                "No space left on device; free up space on the disk",
            ));
        }
        read(&mut &data[..])
    }

    async fn pause(&self, task_ids: Vec<String>) -> Result<Frozen, Status> {
        let containers = self.node.containers.lock();
        let runs = |id| {
            containers.get(id).is_some_and(|container| {
                container.state == TaskState::Running && !container.is_frozen()
            })
        };
        task_ids
            .iter()
            .all(runs)
            .then_some(Frozen)
            .ok_or_else(|| Status::failed_precondition("a task cannot be frozen"))
    }
}

/// No task can run while the only thread reads.
pub(super) struct Frozen;

impl Pause for Frozen {
    fn run(self, _: Duration, read: impl FnOnce() -> io::Result<()>) -> io::Result<Duration> {
        read().map(|()| Duration::ZERO)
    }
}
