//! The channel from the leader to the nodes, and the calls about tasks, volumes and images that use it.
//!
//! Each node listens on one stream for commands. An `operation` is a command with the reports of its node. A command can
//! name `pipes`, which carry bytes from its node or to it. The modules `commands` and `requests` do no I/O.
//! The released type of commands cannot get new cases, so everything newer than checkpoints is one of the `calls`.
//!
//! # Rules
//! - A command belongs to the call of a client. When the call ends early, the node receives a cancellation and the task
//!   continues as before.
//! - A node can only report on its own commands, and only use its own pipes.
//! - A node that does not report for some time has failed. A pipe holds a few chunks at a time.
//! - A moved task changes its node in one transaction. Before it, every failure leaves the old task
//!   running. After it, the restart policy of the service applies to the new task.
//!
//! Background tasks only finish or undo what a call has begun, and end with the term.

mod access;
mod backups;
mod calls;
mod checkpoints;
mod commands;
mod images;
mod moving;
mod operation;
mod pipes;
mod progress;
mod relay;
mod requests;
#[cfg(test)]
mod tests;
mod usage;
mod volumes;

use std::sync::Arc;

use futures_util::stream;
use skep_proto::skep::{
    CheckpointChunk, CheckpointProgress, CreateCheckpointRequest, ListCheckpointsRequest,
    ListCheckpointsResponse, ListenCommandsRequest, MoveTaskRequest, NodeCommand,
    ReceiveCheckpointRequest, RemoveCheckpointRequest, RemoveCheckpointResponse,
    ReportCommandRequest, ReportCommandResponse, RestoreCheckpointRequest, SendCheckpointResponse,
    checkpoints_server::Checkpoints, node_commands_server::NodeCommands,
};
use tonic::{Request, Response, Status, Streaming, async_trait};

pub(crate) use self::{
    access::{MAX_FRAME, first_frame},
    images::keep_images,
    volumes::release_all as release_volumes,
};
use self::{commands::Commands, pipes::Pipes};
use crate::{
    broker::{self, Messages},
    dispatcher::caller,
};

/// The services `Checkpoints`, `LocalVolumes`, `Images`, `Backups`, `TaskAccess`, `Usage`, `NodeCommands` and `NodeCalls`.
pub(crate) type CommandBroker = broker::Broker<Channel>;

type Term = broker::Term<Channel>;

/// The commands and pipes of a term.
#[derive(Default)]
pub(crate) struct Channel {
    commands: Commands,
    pipes: Pipes,
    streams: access::Streams,
    images: images::Transfers,
    callees: broker::Listeners<calls::Callee>,
}

/// The responses to a call that takes some time.
type Answers = Messages<CheckpointProgress>;

/// Creates the stream of commands for a node. It runs until the term ends or the node opens another one.
fn listen(term: &Arc<Term>, node_id: String) -> Messages<NodeCommand> {
    let (number, unread) = term.state.lock().commands.listen(&node_id);
    let listener = term.guard(move |state| state.commands.nodes.remove(&node_id, number));
    let ended = "this node has opened another stream, or it does not read its commands";
    let commands = stream::unfold((unread, listener), move |mut open| async move {
        let command = open.0.recv().await.map(|command| *command);
        Some((command.ok_or_else(|| Status::aborted(ended)), open))
    });
    term.stream(commands)
}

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
    type ListenCommandsStream = Messages<NodeCommand>;
    type ReceiveCheckpointStream = Messages<CheckpointChunk>;

    async fn listen_commands(
        &self,
        request: Request<ListenCommandsRequest>,
    ) -> Result<Response<Self::ListenCommandsStream>, Status> {
        let (node_id, _) = caller(&request)?;
        Ok(Response::new(listen(&self.term()?, node_id)))
    }

    async fn report_command(
        &self,
        request: Request<ReportCommandRequest>,
    ) -> Result<Response<ReportCommandResponse>, Status> {
        let (node_id, _) = caller(&request)?;
        let report = request.into_inner();
        self.term()?
            .state
            .lock()
            .commands
            .report(&node_id, report)?;
        Ok(Response::new(ReportCommandResponse {}))
    }

    async fn send_checkpoint(
        &self,
        request: Request<Streaming<CheckpointChunk>>,
    ) -> Result<Response<SendCheckpointResponse>, Status> {
        let (node_id, _) = caller(&request)?;
        pipes::accept(&*self.term()?, &node_id, request.into_inner()).await?;
        Ok(Response::new(SendCheckpointResponse {}))
    }

    async fn receive_checkpoint(
        &self,
        request: Request<ReceiveCheckpointRequest>,
    ) -> Result<Response<Self::ReceiveCheckpointStream>, Status> {
        let (node_id, _) = caller(&request)?;
        let transfer_id = request.into_inner().transfer_id;
        let chunks = pipes::deliver(&*self.term()?, &node_id, &transfer_id)?;
        Ok(Response::new(chunks))
    }
}
