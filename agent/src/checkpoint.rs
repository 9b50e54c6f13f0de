//! The checkpoints of this node's tasks.
//!
//! A checkpoint has two parts: the images of the processes, which contain their memory, and the changed files of the
//! container. Both are encrypted on disk, because memory contains secrets. A checkpoint is stored in the directory of
//! its task, and is removed when the task ends. The docker executor is an exception: its engine stores the memory,
//! unencrypted.
//!
//! A *held* task has a container that was stopped after its checkpoint. Its state does not change until it is restored
//! from the checkpoint or ends. The file `held.json` marks it across restarts of the daemon.

mod files;
mod received;
mod sealed;
mod transfer;

use std::{
    io,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use serde::{Deserialize, Serialize};
use skep_proto::skep;
use tonic::Code;

pub use self::files::{Checkpoints, Draft, Held, Saved};
pub(crate) use self::{
    received::Received,
    transfer::{Outgoing, receive},
};

/// The newest format of checkpoints.
const FORMAT: u64 = 1;

/// The name of the checkpoint of a task that moves to another node.
pub(crate) const MOVE: &str = "move";

/// The reason why an operation on a checkpoint failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{why}")]
pub struct CheckpointError {
    /// The class of the error, for programs.
    pub code: Code,
    /// The reason for users.
    pub why: String,
}

impl CheckpointError {
    /// Creates an error.
    pub fn new(code: Code, why: impl Into<String>) -> Self {
        let why = why.into();
        Self { code, why }
    }

    /// The task or the node is not in a state that allows the operation.
    pub fn refused(why: impl Into<String>) -> Self {
        Self::new(Code::FailedPrecondition, why)
    }

    /// The runtime or the operating system has failed.
    pub fn failed(why: impl Into<String>) -> Self {
        Self::new(Code::Internal, why)
    }

    pub(crate) fn cancelled() -> Self {
        Self::new(Code::Cancelled, "cancelled")
    }

    /// Converts an I/O error. `action` describes the failed operation.
    pub(crate) fn io(action: &str, error: &io::Error) -> Self {
        let code = match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Code::ResourceExhausted,
            io::ErrorKind::Interrupted => return Self::cancelled(),
            _ => Code::Internal,
        };
        Self::new(code, format!("{action}: {error}"))
    }
}

/// Runs a step of a checkpoint on a thread that may block.
pub(crate) async fn on_thread<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, CheckpointError> + Send + 'static,
) -> Result<T, CheckpointError> {
    let done = tokio::task::spawn_blocking(work).await;
    done.unwrap_or_else(|error| Err(CheckpointError::failed(error.to_string())))
}

/// The options of a checkpoint. They also apply when it is restored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Options {
    /// The container continues to run after the checkpoint.
    pub leave_running: bool,
    /// Allows established TCP connections. They are closed on restore, because the peer has seen them end and the
    /// container's address can change.
    pub tcp_established: bool,
    /// Allows Unix sockets that are connected to a process outside the container.
    pub external_unix_sockets: bool,
    /// Allows a session and terminal that belong to a process outside the container.
    pub shell_job: bool,
    /// Requires the container to have its own network namespace. A restore always recreates this namespace.
    pub empty_network: bool,
}

impl TryFrom<skep::CheckpointOptions> for Options {
    type Error = CheckpointError;

    fn try_from(options: skep::CheckpointOptions) -> Result<Self, CheckpointError> {
        let other = |name: &&String| *name != "network";
        if let Some(name) = options.empty_namespaces.iter().find(other) {
            return Err(CheckpointError::new(
                Code::InvalidArgument,
                format!("namespace {name:?} cannot be left empty; only \"network\" can"),
            ));
        }
        Ok(Self {
            leave_running: options.leave_running,
            tcp_established: options.tcp_established,
            external_unix_sockets: options.external_unix_sockets,
            shell_job: options.shell_job,
            empty_network: !options.empty_namespaces.is_empty(),
        })
    }
}

/// The metadata of a checkpoint. It is stored beside its files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Description {
    /// The version of the files and of their transfer. The first release did not store it.
    #[serde(default)]
    pub format: u64,
    /// The name, which is unique among the checkpoints of the task.
    pub name: String,
    /// The ID of the checkpointed task.
    pub task_id: String,
    /// The ID of its service.
    pub service_id: String,
    /// The creation time, since the Unix epoch.
    pub created: Duration,
    /// The user who requested the checkpoint, according to the client.
    #[serde(default)]
    pub creator: String,
    /// How it was created.
    pub options: Options,
    /// The digest of the image that the container runs.
    pub image: String,
    /// The number of bytes of the processes' images, and of the changed files.
    pub parts: [u64; 2],
    /// How long the container was stopped. `None` if it did not continue.
    pub pause: Option<Duration>,
    /// The reason if the checkpoint failed. Then it has no files.
    pub error: String,
}

impl Description {
    /// Reads a stored or received description. A format that is too new is refused by its number.
    fn parse(json: &[u8]) -> io::Result<Self> {
        let value: serde_json::Value = serde_json::from_slice(json)?;
        match value["format"].as_u64() {
            Some(format) if format > FORMAT => Err(io::Error::new(
                io::ErrorKind::Unsupported,
                format!(
                    "the checkpoint has format {format}, and this swarmd knows up to {FORMAT}; upgrade this node"
                ),
            )),
            _ => Ok(serde_json::from_value(value)?),
        }
    }

    fn new(name: &str, task_id: &str, service_id: &str, options: Options) -> Self {
        Self {
            format: FORMAT,
            name: name.to_owned(),
            task_id: task_id.to_owned(),
            service_id: service_id.to_owned(),
            created: SystemTime::now()
                .duration_since(UNIX_EPOCH)
                .unwrap_or_default(),
            options,
            creator: String::new(),
            image: String::new(),
            parts: [0; 2],
            pause: None,
            error: String::new(),
        }
    }

    /// Returns the message for managers.
    pub(crate) fn message(&self, node_id: &str) -> skep::Checkpoint {
        let options = &self.options;
        let network = options.empty_network.then(|| "network".to_owned());
        skep::Checkpoint {
            name: self.name.clone(),
            task_id: self.task_id.clone(),
            service_id: self.service_id.clone(),
            node_id: node_id.to_owned(),
            created_at: Some((UNIX_EPOCH + self.created).into()),
            creator: self.creator.clone(),
            size: self.parts.iter().sum(),
            options: Some(skep::CheckpointOptions {
                leave_running: options.leave_running,
                tcp_established: options.tcp_established,
                external_unix_sockets: options.external_unix_sockets,
                shell_job: options.shell_job,
                empty_namespaces: network.into_iter().collect(),
            }),
            error: self.error.clone(),
            pause: self.pause.and_then(|pause| pause.try_into().ok()),
        }
    }
}

#[cfg(test)]
mod tests;
