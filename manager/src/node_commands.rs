//! The channel from the leader to the nodes. The services for checkpoints, volumes, images, backups, usage and access to
//! tasks use it.
//!
//! Each node listens on two streams, because the released type of commands cannot get new cases. An `operation` is a
//! command about a checkpoint, with the reports of its node. Everything newer is one of the `calls`, which have a single
//! answer. Both wait in a `queue`, and can name `pipes`, which carry bytes from their node or to it.
//!
//! # Rules
//! - A command belongs to the call of a client. When the call ends early, the node receives a cancellation and the task
//!   continues as before.
//! - A node can only report on its own commands, and only use its own pipes.
//! - A node that does not report for some time has failed. A pipe holds a few chunks at a time.
//!
//! Background tasks only finish or undo what a call has begun, and end with the term.

mod calls;
pub(crate) mod operation;
pub(crate) mod pipes;
pub(crate) mod progress;
mod queue;
pub(crate) mod relay;
pub(crate) mod requests;
#[cfg(test)]
mod tests;

use std::{any::Any, collections::HashSet, sync::Arc};

use skep_proto::skep::{
    CheckpointChunk, CheckpointProgress, ListenCommandsRequest, NodeCall, NodeCommand,
    ReceiveCheckpointRequest, ReportCommandRequest, ReportCommandResponse, SendCheckpointResponse,
    node_commands_server::NodeCommands,
};
use skep_proto_internal::reply::Reply;
use tokio::sync::{oneshot, watch};
use tonic::{Request, Response, Status, Streaming, async_trait};

pub(crate) use self::calls::CallService;
use self::{operation::Reported, pipes::Pipes, queue::Queues};
use crate::{
    broker::{self, Messages},
    dispatcher::caller,
};

/// The number of nodes that are asked at the same time.
pub(crate) const PARALLEL: usize = 256;

/// The service `NodeCommands`, and the state of all services that use the channel.
pub(crate) type CommandBroker = broker::Broker<Channel>;

pub(crate) type Term = broker::Term<Channel>;

/// The responses to a call that takes some time.
pub(crate) type Answers = Messages<CheckpointProgress>;

/// The commands, calls and pipes of a term.
#[derive(Default)]
pub(crate) struct Channel {
    pub commands: Queues<NodeCommand, watch::Sender<Reported>>,
    calls: Queues<NodeCall, oneshot::Sender<Reply>>,
    pipes: Pipes,
    /// The tasks and volumes that a call changes at the moment.
    pub reserved: HashSet<String>,
    parts: Vec<Box<dyn Any + Send>>,
}

impl Channel {
    /// Returns the state that a service keeps for the term.
    pub fn part<T: Any + Default + Send>(&mut self) -> &mut T {
        if !self.parts.iter().any(|part| part.is::<T>()) {
            self.parts.push(Box::<T>::default());
        }
        let found = self.parts.iter_mut().find_map(|part| part.downcast_mut());
        found.expect("the part was added above")
    }
}

fn listen(term: &Arc<Term>, node_id: String) -> Messages<NodeCommand> {
    queue::listen(term, node_id, |channel| &mut channel.commands)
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
        self.term()?.report(&node_id, request.into_inner())?;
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
