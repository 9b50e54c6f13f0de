//! The socket in the state directory on which `swarmd leave` tells a running node to leave its cluster.

use std::time::Duration;

use skep_proto::skep::{
    LeaveRequest, LeaveResponse,
    local_server::{Local, LocalServer},
};
use skep_security::{Tls, control_incoming};
use tokio::{
    sync::{mpsc, oneshot},
    task::JoinHandle,
    time::timeout,
};
use tonic::{Request, Response, Status, transport::Server};
use tracing::warn;

use crate::{control_socket, state_dir::StateDir};

/// The time limit for connections to end when the socket is closed.
const GRACE: Duration = Duration::from_secs(1);

/// A request to leave the cluster.
pub(crate) struct Leave {
    /// Whether the node leaves even if its manager cannot leave the Raft group.
    pub(crate) force: bool,
    /// Receives the result, which the client gets.
    pub(crate) done: oneshot::Sender<Result<(), Status>>,
}

/// Tells a node to leave its cluster.
#[derive(Clone, Debug)]
pub(crate) struct Leaver(mpsc::WeakSender<Leave>);

impl Leaver {
    /// Returns after the node has left its cluster, and its state is deleted.
    ///
    /// # Errors
    /// Fails if the node is still a member, or if it is stopping.
    pub(crate) async fn leave(&self, force: bool) -> Result<(), Status> {
        let stopping = || Status::unavailable("this node is stopping");
        let (done, result) = oneshot::channel();
        let requests = self.0.upgrade().ok_or_else(stopping)?;
        let sent = requests.send(Leave { force, done }).await;
        sent.map_err(|_| stopping())?;
        result.await.map_err(|_| stopping())?
    }
}

/// The open socket.
#[derive(Debug)]
pub(crate) struct LocalSocket {
    leaver: Leaver,
    requests: mpsc::Receiver<Leave>,
    stop: oneshot::Sender<()>,
    serving: JoinHandle<()>,
}

impl LocalSocket {
    /// Opens the socket in `state_dir`. If that fails, the node runs without it.
    pub(crate) fn open(state_dir: &StateDir, tls: Tls) -> Self {
        // The node handles one request at a time. A second client waits, and then finds no node.
        let (sender, requests) = mpsc::channel(1);
        // The socket has the only strong sender. So the channel closes if the socket fails.
        let leaver = Leaver(sender.downgrade());
        let service = Service(leaver.clone());
        let (stop, stopped) = oneshot::channel();
        let listener = control_socket::bind(&state_dir.local_socket());
        let serving = tokio::spawn(async move {
            let listener = match listener {
                Ok(listener) => listener,
                Err(error) => {
                    warn!(%error, "this node cannot be told to leave while it runs");
                    // A closed channel would stop the node.
                    return sender.closed().await;
                }
            };
            let served = Server::builder()
                .add_service(LocalServer::new(service))
                .serve_with_incoming_shutdown(control_incoming(listener, tls), async {
                    let _ = stopped.await;
                })
                .await;
            if let Err(error) = served {
                warn!(%error, "the local socket has closed");
            }
            drop(sender);
        });
        Self {
            leaver,
            requests,
            stop,
            serving,
        }
    }

    /// Returns a handle that does the same as a client of the socket.
    pub(crate) fn leaver(&self) -> Leaver {
        self.leaver.clone()
    }

    /// Waits for the next request. Returns `None` if the socket has failed.
    pub(crate) async fn next(&mut self) -> Option<Leave> {
        self.requests.recv().await
    }

    /// Closes the socket after all clients have received their responses.
    pub(crate) async fn close(self) {
        let Self {
            leaver: _,
            requests,
            stop,
            mut serving,
        } = self;
        drop((requests, stop));
        if timeout(GRACE, &mut serving).await.is_err() {
            serving.abort();
        }
    }
}

#[derive(Debug)]
struct Service(Leaver);

#[tonic::async_trait]
impl Local for Service {
    async fn leave(
        &self,
        request: Request<LeaveRequest>,
    ) -> Result<Response<LeaveResponse>, Status> {
        self.0.leave(request.into_inner().force).await?;
        Ok(Response::new(LeaveResponse {}))
    }
}
