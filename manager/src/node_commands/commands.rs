//! The nodes that listen for commands, the commands that they run, and the transfers between them.
//!
//! This data structure does no I/O. Dropping an entry notifies the call that waits for it.

use std::collections::{HashMap, HashSet};

use skep_proto::{
    id,
    skep::{
        CheckpointProgress, NodeCommand, NodeCommandResult, ReportCommandRequest,
        node_command::Command,
    },
};
use tokio::sync::{mpsc, watch};
use tonic::Status;

use super::{
    relay::{Sink, Source},
    requests,
};

/// The maximum number of commands that a node runs at a time.
const MAX_COMMANDS: usize = 32;

/// The maximum number of commands that a node has not read yet. Each command can be followed by its cancellation.
const MAX_UNREAD: usize = 2 * MAX_COMMANDS;

/// The maximum number of transfers at a time. It bounds the memory of their chunks to a few megabytes.
pub(super) const MAX_TRANSFERS: usize = 16;

/// All commands and transfers of a term.
#[derive(Debug, Default)]
pub(super) struct Commands {
    nodes: HashMap<String, Node>,
    transfers: HashMap<String, Transfer>,
    /// The IDs of the tasks that a call changes at the moment.
    tasks: HashSet<String>,
    last_stream: u64,
}

/// A node that listens.
#[derive(Debug)]
struct Node {
    /// The number of its stream. Only the newest stream of a node counts.
    stream: u64,
    /// Boxed, because each queue has memory for some commands, and there can be many nodes.
    queue: mpsc::Sender<Box<NodeCommand>>,
    /// The reports on its commands, by the ID of the command.
    commands: HashMap<String, watch::Sender<Reported>>,
}

/// The reports of a node on one command so far.
#[derive(Clone, Debug, Default)]
pub(super) struct Reported {
    pub progress: CheckpointProgress,
    /// Present when the command has ended.
    pub result: Option<NodeCommandResult>,
}

#[derive(Debug)]
struct Transfer {
    from: String,
    to: String,
    /// The two ends. A node takes its end when it opens its stream.
    sink: Option<Sink>,
    source: Option<Source>,
}

/// The reason why a node receives no command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    NotListening,
    Busy,
}

impl Commands {
    /// Adds the stream on which a node listens. It replaces an older one, whose commands the node has cancelled.
    pub fn listen(&mut self, node_id: &str) -> (u64, mpsc::Receiver<Box<NodeCommand>>) {
        self.last_stream += 1;
        let (queue, unread) = mpsc::channel(MAX_UNREAD);
        let node = Node {
            stream: self.last_stream,
            queue,
            commands: HashMap::new(),
        };
        self.nodes.insert(node_id.to_owned(), node);
        (self.last_stream, unread)
    }

    /// Removes a stream. Its commands have failed.
    pub fn unlisten(&mut self, node_id: &str, stream: u64) {
        if self
            .nodes
            .get(node_id)
            .is_some_and(|node| node.stream == stream)
        {
            self.nodes.remove(node_id);
        }
    }

    /// Returns the IDs of all nodes that receive commands.
    pub fn listening(&self) -> Vec<String> {
        self.nodes.keys().cloned().collect()
    }

    /// Sends a command. Returns its ID and the reports on it. The caller must call [`Self::end`] or [`Self::cancel`].
    pub fn send(
        &mut self,
        node_id: &str,
        command: Command,
    ) -> Result<(String, watch::Receiver<Reported>), Refusal> {
        let node = self.nodes.get_mut(node_id).ok_or(Refusal::NotListening)?;
        if node.commands.len() >= MAX_COMMANDS {
            return Err(Refusal::Busy);
        }
        let id = id::random();
        let message = NodeCommand {
            id: id.clone(),
            command: Some(command),
        };
        node.queue
            .try_send(Box::new(message))
            .map_err(|_| Refusal::Busy)?;
        let (reports, receiver) = watch::channel(Reported::default());
        node.commands.insert(id.clone(), reports);
        Ok((id, receiver))
    }

    /// Removes a command that has ended.
    pub fn end(&mut self, node_id: &str, id: &str) {
        if let Some(node) = self.nodes.get_mut(node_id) {
            node.commands.remove(id);
        }
    }

    /// Removes a command, and tells the node to undo it.
    pub fn cancel(&mut self, node_id: &str, id: &str) {
        let Some(node) = self.nodes.get_mut(node_id) else {
            return;
        };
        if node.commands.remove(id).is_none() {
            return;
        }
        let message = NodeCommand {
            id: id.to_owned(),
            command: Some(Command::Cancel(id.to_owned())),
        };
        if node.queue.try_send(Box::new(message)).is_err() {
            // The node does not read. The end of its stream cancels all of its commands.
            self.nodes.remove(node_id);
        }
    }

    /// Stores the report of a node.
    pub fn report(&self, node_id: &str, report: ReportCommandRequest) -> Result<(), Status> {
        let node = self.nodes.get(node_id);
        let command = node.and_then(|node| node.commands.get(&report.command_id));
        let command = command.ok_or_else(|| {
            Status::not_found("this node has no such command, or it was cancelled")
        })?;
        let result = report.result.map(requests::bounded_result);
        let progress = report.progress.map(requests::bounded_progress);
        command.send_modify(|reported| {
            if reported.result.is_none() {
                reported.result = result;
                if let Some(progress) = progress {
                    reported.progress = progress;
                }
            }
        });
        Ok(())
    }

    /// Reserves a task for a call. Returns `false` if another one has it.
    pub fn reserve(&mut self, task_id: &str) -> bool {
        self.tasks.insert(task_id.to_owned())
    }

    /// Ends the reservation of a task.
    pub fn release(&mut self, task_id: &str) {
        self.tasks.remove(task_id);
    }

    /// Adds a transfer between two nodes. Returns `false` if there are too many.
    pub fn open(&mut self, id: &str, from: &str, to: &str, ends: (Sink, Source)) -> bool {
        if self.transfers.len() >= MAX_TRANSFERS {
            return false;
        }
        let transfer = Transfer {
            from: from.to_owned(),
            to: to.to_owned(),
            sink: Some(ends.0),
            source: Some(ends.1),
        };
        self.transfers.insert(id.to_owned(), transfer);
        true
    }

    pub fn close(&mut self, id: &str) {
        self.transfers.remove(id);
    }

    /// Returns the end of a transfer for the node that sends. It can be taken once.
    pub fn take_sink(&mut self, id: &str, node_id: &str) -> Result<Sink, Status> {
        let transfer = self.transfers.get_mut(id);
        let transfer = transfer.filter(|transfer| transfer.from == node_id);
        let transfer = transfer.ok_or_else(unknown_transfer)?;
        transfer.sink.take().ok_or_else(used_transfer)
    }

    /// Returns the end of a transfer for the node that receives. It can be taken once.
    pub fn take_source(&mut self, id: &str, node_id: &str) -> Result<Source, Status> {
        let transfer = self.transfers.get_mut(id);
        let transfer = transfer.filter(|transfer| transfer.to == node_id);
        let transfer = transfer.ok_or_else(unknown_transfer)?;
        transfer.source.take().ok_or_else(used_transfer)
    }

    /// Whether nothing is left.
    #[cfg(test)]
    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty() && self.is_idle()
    }

    /// Whether no command, transfer or reservation is left.
    #[cfg(test)]
    pub fn is_idle(&self) -> bool {
        let mut nodes = self.nodes.values();
        nodes.all(|node| node.commands.is_empty())
            && self.transfers.is_empty()
            && self.tasks.is_empty()
    }
}

fn unknown_transfer() -> Status {
    Status::not_found("this node has no part in such a transfer, or it was cancelled")
}

fn used_transfer() -> Status {
    Status::failed_precondition("this node has a stream for the transfer already")
}
