//! The nodes that listen for commands, and the commands that they run.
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

use super::requests;
use crate::broker::Listeners;

/// The maximum number of commands that a node runs at a time.
const MAX_COMMANDS: usize = 32;

/// The maximum number of commands that a node has not read yet. Each command can be followed by its cancellation.
const MAX_UNREAD: usize = 2 * MAX_COMMANDS;

/// All commands of a term.
#[derive(Debug, Default)]
pub(super) struct Commands {
    /// Each node has at most one stream.
    pub nodes: Listeners<Node>,
    /// The IDs of the tasks that a call changes at the moment.
    pub tasks: HashSet<String>,
}

/// A node that listens. Its commands fail when it is dropped.
#[derive(Debug)]
pub(super) struct Node {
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

/// The reason why a node receives no command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    NotListening,
    Busy,
}

impl Commands {
    /// Adds the stream on which a node listens. It replaces an older one, whose commands the node has cancelled.
    pub fn listen(&mut self, node_id: &str) -> (u64, mpsc::Receiver<Box<NodeCommand>>) {
        let (queue, unread) = mpsc::channel(MAX_UNREAD);
        let commands = HashMap::new();
        self.nodes.evict(node_id);
        (self.nodes.add(node_id, Node { queue, commands }), unread)
    }

    /// Sends a command. Returns its ID and the reports on it. The caller must call [`Self::end`] or [`Self::cancel`].
    pub fn send(
        &mut self,
        node_id: &str,
        command: Command,
    ) -> Result<(String, watch::Receiver<Reported>), Refusal> {
        let node = self.nodes.of(node_id).next().ok_or(Refusal::NotListening)?;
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
        if let Some(node) = self.nodes.of(node_id).next() {
            node.commands.remove(id);
        }
    }

    /// Removes a command, and tells the node to undo it.
    pub fn cancel(&mut self, node_id: &str, id: &str) {
        let Some(node) = self.nodes.of(node_id).next() else {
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
            self.nodes.evict(node_id);
        }
    }

    /// Stores the report of a node.
    pub fn report(&mut self, node_id: &str, report: ReportCommandRequest) -> Result<(), Status> {
        let node = self.nodes.of(node_id).next();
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

    /// Whether no command or reservation is left.
    #[cfg(test)]
    pub fn is_idle(&self) -> bool {
        self.nodes.all().all(|node| node.commands.is_empty()) && self.tasks.is_empty()
    }
}
