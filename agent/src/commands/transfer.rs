//! Sends and receives the checkpoints of tasks that move.

use std::io::{self, Read as _};

use skep_proto::skep::{ReceiveTaskCommand, SendTaskCommand};
use tokio::task::spawn_blocking;
use tonic::{Code, Status};

use super::{Finished, Work, pipes};
use crate::{
    checkpoint::{self, CheckpointError, MOVE, Options, Outgoing},
    task::orders::Action,
};

/// The number of bytes after which the progress changes.
const STEP: u64 = 64 << 10;

impl Work {
    /// Stops the container of a task and sends its checkpoint. If that fails, the container continues here.
    pub(super) async fn send(&self, command: SendTaskCommand) -> Result<Finished, CheckpointError> {
        let options = Options::try_from(command.options.unwrap_or_default())?;
        let task_id = &command.task_id;
        let done = self.order(task_id, Action::Send(self.id.clone(), options));
        let done = done.await?;
        let sent = tokio::select! {
            sent = self.transfer(task_id, command.transfer_id) => sent,
            () = self.cancel.cancelled() => Err(CheckpointError::cancelled()),
        };
        let Err(error) = sent else {
            return Ok(done);
        };
        self.step("continuing the container here", 0, 0);
        let action = Action::Continue(self.id.clone());
        // This must not be cancelled: the container would stay stopped.
        let continued = self
            .commands
            .worker
            .order(task_id, action, Default::default());
        match continued.await {
            // Another cancellation was faster, or the task has ended.
            Ok(_) => {}
            Err(failed) if failed.code == Code::FailedPrecondition => {}
            Err(failed) => {
                tracing::error!(task_id, %failed, "cannot resume a task after a failed move")
            }
        }
        Err(error)
    }

    async fn transfer(&self, task_id: &str, transfer_id: String) -> Result<(), CheckpointError> {
        let found = self.commands.checkpoints(task_id.to_owned()).await;
        let (_, checkpoints) = found.into_iter().next().ok_or_else(|| {
            CheckpointError::new(Code::NotFound, "the task was removed from this node")
        })?;
        let opened = spawn_blocking(move || {
            let outgoing = Outgoing::new(&checkpoints.open(MOVE)?);
            outgoing.map_err(|error| CheckpointError::io("cannot read the checkpoint", &error))
        });
        let Outgoing { size, mut data } = opened.await.unwrap_or_else(panicked)?;
        self.step("transferring the checkpoint", 0, size);
        let progress = self.progress.clone();
        let write = move |pipe: &mut pipes::Upload| {
            let mut sent = 0;
            while sent < size {
                sent += match io::copy(&mut (&mut data).take(STEP), pipe) {
                    Ok(0) => Err(io::ErrorKind::UnexpectedEof.into()),
                    copied => copied,
                }
                .map_err(|error| {
                    Status::internal(format!(
                        "the transfer failed: cannot read the data: {error}"
                    ))
                })?;
                progress.send_modify(|progress| progress.bytes_done = sent);
            }
            Ok(())
        };
        let sent = pipes::upload(self.client.clone(), transfer_id, Some(size), write).await;
        sent.map_err(|status| CheckpointError::new(status.code(), status.message()))
    }

    /// Receives the checkpoint of a task that will be assigned to this node.
    pub(super) async fn receive(
        &self,
        command: ReceiveTaskCommand,
    ) -> Result<Finished, CheckpointError> {
        let download = pipes::download(
            self.client.clone(),
            command.transfer_id,
            self.cancel.clone(),
            self.progress.clone(),
        );
        let download = self.cancel.run_until_cancelled(download).await;
        let (size, data) = download
            .ok_or_else(CheckpointError::cancelled)?
            .map_err(failed)?;
        self.step("receiving the checkpoint", 0, size);
        let (received, cancel) = (self.commands.received.clone(), self.cancel.clone());
        let written = spawn_blocking(move || {
            checkpoint::receive(data, size, &command.task_id, &received, &cancel)
        });
        Ok(Finished {
            checkpoints: vec![written.await.unwrap_or_else(panicked)?],
            pause: None,
        })
    }
}

fn failed(status: Status) -> CheckpointError {
    CheckpointError::new(
        status.code(),
        format!("the transfer failed: {}", status.message()),
    )
}

fn panicked<T>(error: tokio::task::JoinError) -> Result<T, CheckpointError> {
    Err(CheckpointError::failed(error.to_string()))
}
