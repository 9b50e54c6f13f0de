//! The part of the fake manager that sends commands, and passes checkpoints on between nodes.

use std::{
    collections::HashMap,
    sync::{Arc, LazyLock},
};

use parking_lot::Mutex;
use skep_proto::skep::{
    CheckpointChunk, ListenCommandsRequest, NodeCommand, NodeCommandResult,
    ReceiveCheckpointRequest, ReportCommandRequest, ReportCommandResponse, SendCheckpointResponse,
    node_command::Command, node_commands_server::NodeCommands,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::{ReceiverStream, UnboundedReceiverStream};
use tonic::{Request, Response, Status};

use super::{super::support::until, Answer, Sent};

type Chunk = Result<CheckpointChunk, Status>;
/// Both ends of a transfer, until the nodes take them.
type Ends = (Option<mpsc::Sender<Chunk>>, Option<mpsc::Receiver<Chunk>>);

/// The transfers between all nodes of this process, by ID. Nodes can have different managers.
static TRANSFERS: LazyLock<Mutex<HashMap<String, Ends>>> = LazyLock::new(Mutex::default);

fn ends<T>(id: &str, take: impl FnOnce(&mut Ends) -> Option<T>) -> Result<T, Status> {
    let mut transfers = TRANSFERS.lock();
    let ends = transfers.entry(id.to_owned()).or_insert_with(|| {
        let (sender, receiver) = mpsc::channel(2);
        (Some(sender), Some(receiver))
    });
    take(ends).ok_or_else(|| Status::failed_precondition("this end of the transfer is in use"))
}

/// The commands for the nodes of a manager.
#[derive(Clone, Default)]
pub(crate) struct Commands {
    stream: Arc<Mutex<Option<Sent<NodeCommand>>>>,
    reports: Arc<Mutex<Vec<ReportCommandRequest>>>,
}

impl Commands {
    /// Sends a command when the node listens.
    pub async fn send(&self, id: &str, command: impl Into<Option<Command>>) {
        let command = NodeCommand {
            id: id.to_owned(),
            command: command.into(),
        };
        self.stream().await.send(Ok(command)).unwrap();
    }

    /// Sends a command and waits for its result.
    pub async fn run(&self, id: &str, command: impl Into<Option<Command>>) -> NodeCommandResult {
        self.send(id, command).await;
        self.result(id).await
    }

    pub async fn result(&self, id: &str) -> NodeCommandResult {
        let find = || {
            let reports = self.reports.lock();
            let last = reports
                .iter()
                .find(|it| it.command_id == id && it.result.is_some());
            last.and_then(|report| report.result.clone())
        };
        until(&format!("command {id} ends"), || find().is_some()).await;
        find().unwrap()
    }

    /// Waits until the node listens, and returns its stream.
    pub async fn stream(&self) -> Sent<NodeCommand> {
        until("the node listens for commands", || {
            self.stream.lock().is_some()
        })
        .await;
        self.stream.lock().clone().unwrap()
    }

    pub fn close(&self) {
        self.stream.lock().take();
    }
}

#[tonic::async_trait]
impl NodeCommands for Commands {
    type ListenCommandsStream = Answer<NodeCommand>;
    type ReceiveCheckpointStream = Answer<CheckpointChunk>;

    async fn listen_commands(
        &self,
        _: Request<ListenCommandsRequest>,
    ) -> Result<Response<Self::ListenCommandsStream>, Status> {
        let (sender, receiver) = mpsc::unbounded_channel();
        *self.stream.lock() = Some(sender);
        Ok(Response::new(Box::pin(UnboundedReceiverStream::new(
            receiver,
        ))))
    }

    async fn report_command(
        &self,
        request: Request<ReportCommandRequest>,
    ) -> Result<Response<ReportCommandResponse>, Status> {
        self.reports.lock().push(request.into_inner());
        Ok(Response::new(ReportCommandResponse {}))
    }

    async fn send_checkpoint(
        &self,
        request: Request<tonic::Streaming<CheckpointChunk>>,
    ) -> Result<Response<SendCheckpointResponse>, Status> {
        let mut chunks = request.into_inner();
        let mut sender = None;
        while let Some(chunk) = chunks.message().await? {
            if sender.is_none() {
                sender = Some(ends(&chunk.transfer_id, |ends| ends.0.take())?);
            }
            let sent = sender.as_ref().unwrap().send(Ok(chunk)).await;
            sent.map_err(|_| Status::aborted("the receiver has gone"))?;
        }
        Ok(Response::new(SendCheckpointResponse {}))
    }

    async fn receive_checkpoint(
        &self,
        request: Request<ReceiveCheckpointRequest>,
    ) -> Result<Response<Self::ReceiveCheckpointStream>, Status> {
        let receiver = ends(&request.into_inner().transfer_id, |ends| ends.1.take())?;
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }
}
