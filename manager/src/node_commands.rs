//! Commands that make nodes checkpoint, restore and move tasks.
//!
//! A client asks for a checkpoint, a restore or a move. The leader sends commands to the nodes, which
//! listen on a stream, and forwards their reports. For a move it also relays the checkpoint from one
//! node to the other. The modules `commands` and `requests` do no I/O.
//!
//! # Rules
//! - A command belongs to the call of a client. When the call ends early, the node receives a cancellation and the task
//!   continues as before.
//! - A node can only report on its own commands, and only use the transfers in which it takes part.
//! - A node that does not report for some time has failed. A relay holds a few chunks at a time.
//! - A moved task changes its node in one transaction. Before it, every failure leaves the old task
//!   running. After it, the restart policy of the service applies to the new task.
//!
//! There are no background tasks, with one exception: the transaction of a move is not cancelled halfway.

mod checkpoints;
mod commands;
mod listening;
mod moving;
mod operation;
mod progress;
mod relay;
mod requests;
#[cfg(test)]
mod tests;

use std::{fmt, sync::Arc};

use futures_util::stream::BoxStream;
use parking_lot::{Mutex, RwLock};
use skep_proto::skep::{
    CheckpointChunk, CheckpointProgress, CreateCheckpointRequest, ListCheckpointsRequest,
    ListCheckpointsResponse, ListenCommandsRequest, MoveTaskRequest, NodeCommand,
    ReceiveCheckpointRequest, RemoveCheckpointRequest, RemoveCheckpointResponse,
    ReportCommandRequest, ReportCommandResponse, RestoreCheckpointRequest, SendCheckpointResponse,
    checkpoints_server::Checkpoints, node_commands_server::NodeCommands,
};
use skep_store::Store;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming, async_trait};

use self::commands::Commands;
use crate::dispatcher::caller;

/// The services `Checkpoints` and `NodeCommands`. Clones share the same state. All calls fail unless this manager leads
/// (see [`Self::begin`]).
#[derive(Clone)]
pub struct CommandBroker {
    shared: Arc<Shared>,
}

struct Shared {
    store: Store,
    term: RwLock<Option<Arc<Term>>>,
}

/// The shared state of all calls of a term.
struct Term {
    store: Store,
    commands: Mutex<Commands>,
    /// Cancelled when the term ends.
    ending: CancellationToken,
}

/// A term of the broker. Dropping this ends the term and all of its calls.
#[must_use = "the term ends when this is dropped"]
pub struct Running {
    shared: Arc<Shared>,
    ending: CancellationToken,
}

impl CommandBroker {
    /// Creates a broker that is not running yet.
    pub fn new(store: Store) -> Self {
        let shared = Shared {
            store,
            term: RwLock::default(),
        };
        Self {
            shared: Arc::new(shared),
        }
    }

    /// Begins a term. It replaces an earlier one.
    pub fn begin(&self) -> Running {
        let ending = CancellationToken::new();
        let term = Term {
            store: self.shared.store.clone(),
            commands: Mutex::default(),
            ending: ending.clone(),
        };
        let before = self.shared.term.write().replace(Arc::new(term));
        if let Some(before) = before {
            before.ending.cancel();
        }
        Running {
            shared: self.shared.clone(),
            ending,
        }
    }

    fn term(&self) -> Result<Arc<Term>, Status> {
        self.shared.term.read().clone().ok_or_else(stopped)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.ending.cancel();
        let mut term = self.shared.term.write();
        if term.as_ref().is_some_and(|term| term.ending.is_cancelled()) {
            *term = None;
        }
    }
}

/// Creates the error for calls while this manager does not lead. Clients and nodes may call the next leader.
fn stopped() -> Status {
    Status::aborted("the leader has changed")
}

/// The responses to a call that takes some time.
type Answers = BoxStream<'static, Result<CheckpointProgress, Status>>;

#[async_trait]
impl Checkpoints for CommandBroker {
    type CreateCheckpointStream = Answers;
    type RestoreCheckpointStream = Answers;
    type MoveTaskStream = Answers;

    async fn create_checkpoint(
        &self,
        request: Request<CreateCheckpointRequest>,
    ) -> Result<Response<Answers>, Status> {
        let answers = checkpoints::create(&self.term()?, request.into_inner())?;
        Ok(Response::new(answers))
    }

    async fn list_checkpoints(
        &self,
        request: Request<ListCheckpointsRequest>,
    ) -> Result<Response<ListCheckpointsResponse>, Status> {
        let list = checkpoints::list(&self.term()?, request.into_inner()).await?;
        Ok(Response::new(list))
    }

    async fn restore_checkpoint(
        &self,
        request: Request<RestoreCheckpointRequest>,
    ) -> Result<Response<Answers>, Status> {
        let answers = checkpoints::restore(&self.term()?, request.into_inner())?;
        Ok(Response::new(answers))
    }

    async fn remove_checkpoint(
        &self,
        request: Request<RemoveCheckpointRequest>,
    ) -> Result<Response<RemoveCheckpointResponse>, Status> {
        checkpoints::remove(&self.term()?, request.into_inner()).await?;
        Ok(Response::new(RemoveCheckpointResponse {}))
    }

    async fn move_task(
        &self,
        request: Request<MoveTaskRequest>,
    ) -> Result<Response<Answers>, Status> {
        let answers = moving::start(self.term()?, request.into_inner())?;
        Ok(Response::new(answers))
    }
}

#[async_trait]
impl NodeCommands for CommandBroker {
    type ListenCommandsStream = BoxStream<'static, Result<NodeCommand, Status>>;
    type ReceiveCheckpointStream = BoxStream<'static, Result<CheckpointChunk, Status>>;

    async fn listen_commands(
        &self,
        request: Request<ListenCommandsRequest>,
    ) -> Result<Response<Self::ListenCommandsStream>, Status> {
        let (node_id, _) = caller(&request)?;
        Ok(Response::new(listening::stream(self.term()?, node_id)))
    }

    async fn report_command(
        &self,
        request: Request<ReportCommandRequest>,
    ) -> Result<Response<ReportCommandResponse>, Status> {
        let (node_id, _) = caller(&request)?;
        let report = request.into_inner();
        self.term()?.commands.lock().report(&node_id, report)?;
        Ok(Response::new(ReportCommandResponse {}))
    }

    async fn send_checkpoint(
        &self,
        request: Request<Streaming<CheckpointChunk>>,
    ) -> Result<Response<SendCheckpointResponse>, Status> {
        let (node_id, _) = caller(&request)?;
        relay::send(self.term()?, &node_id, request.into_inner()).await?;
        Ok(Response::new(SendCheckpointResponse {}))
    }

    async fn receive_checkpoint(
        &self,
        request: Request<ReceiveCheckpointRequest>,
    ) -> Result<Response<Self::ReceiveCheckpointStream>, Status> {
        let (node_id, _) = caller(&request)?;
        let transfer_id = request.into_inner().transfer_id;
        let chunks = relay::receive(self.term()?, &node_id, &transfer_id)?;
        Ok(Response::new(chunks))
    }
}

impl fmt::Debug for CommandBroker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let running = self.shared.term.read().is_some();
        f.debug_struct("CommandBroker")
            .field("running", &running)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for Running {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Running").finish_non_exhaustive()
    }
}
