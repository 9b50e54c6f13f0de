//! Sends and receives the checkpoints of tasks that move.

use std::io::{self, Read};

use bytes::Bytes;
use futures_util::stream;
use skep_proto::skep::{
    CheckpointChunk, ReceiveCheckpointRequest, ReceiveTaskCommand, SendTaskCommand,
};
use tokio::sync::mpsc;
use tonic::{Code, Status};

use super::{Finished, Work};
use crate::{
    checkpoint::{self, CheckpointError, MOVE, Options, Outgoing},
    task::orders::Action,
};

/// The largest number of bytes in a chunk.
const CHUNK: usize = 256 << 10;
/// The number of chunks that wait for the manager, or for the disk.
const QUEUE: usize = 4;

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
        let (sender, receiver) = mpsc::channel(QUEUE);
        let progress = std::sync::Arc::clone(&self.progress);
        let read = tokio::task::spawn_blocking(move || {
            let failed =
                |error: io::Error| CheckpointError::io("cannot read the checkpoint", &error);
            let Outgoing { size, mut data } =
                Outgoing::new(&checkpoints.open(MOVE)?).map_err(failed)?;
            let mut first = Some((transfer_id, size));
            let mut sent = 0;
            while sent < size {
                let mut chunk = Vec::with_capacity(CHUNK);
                let read = (&mut data).take(CHUNK as u64).read_to_end(&mut chunk);
                if read.map_err(failed)? == 0 {
                    return Err(failed(io::ErrorKind::UnexpectedEof.into()));
                }
                sent += chunk.len() as u64;
                let (transfer_id, size_of_all) = first.take().unwrap_or_default();
                let chunk = CheckpointChunk {
                    transfer_id,
                    size: size_of_all,
                    data: chunk.into(),
                };
                if sender.blocking_send(chunk).is_err() {
                    // The call has ended. Its status is the reason.
                    return Ok(());
                }
                progress.send_modify(|progress| {
                    "transferring the checkpoint".clone_into(&mut progress.step);
                    (progress.bytes_done, progress.bytes_total) = (sent, size);
                });
            }
            Ok(())
        });
        let chunks = stream::unfold(receiver, async |mut receiver| {
            Some((receiver.recv().await?, receiver))
        });
        let called = self.client.clone().send_checkpoint(chunks).await;
        // An error here is the reason why the stream has ended too early.
        let read = read.await;
        read.unwrap_or_else(|error| Err(CheckpointError::failed(error.to_string())))?;
        called.map(drop).map_err(|status| failed(&status))
    }

    /// Receives the checkpoint of a task that will be assigned to this node.
    pub(super) async fn receive(
        &self,
        command: ReceiveTaskCommand,
    ) -> Result<Finished, CheckpointError> {
        let request = ReceiveCheckpointRequest {
            transfer_id: command.transfer_id,
        };
        let cancelled = || self.cancel.cancelled();
        let mut client = self.client.clone();
        let stream = tokio::select! {
            stream = client.receive_checkpoint(request) => stream,
            () = cancelled() => return Err(CheckpointError::cancelled()),
        };
        let mut stream = stream.map_err(|status| failed(&status))?.into_inner();
        let first = tokio::select! {
            first = stream.message() => first.map_err(|status| failed(&status))?,
            () = cancelled() => return Err(CheckpointError::cancelled()),
        };
        let ended = || CheckpointError::failed("the transfer ended before its first chunk");
        let CheckpointChunk { size, data, .. } = first.ok_or_else(ended)?;
        let (sender, receiver) = mpsc::channel(QUEUE);
        let (received, cancel) = (self.commands.received.clone(), self.cancel.clone());
        let written = tokio::task::spawn_blocking(move || {
            let chunks = Chunks {
                receiver,
                rest: Bytes::new(),
            };
            checkpoint::receive(chunks, size, &command.task_id, &received, &cancel)
        });
        let feed = async {
            let mut next = data;
            let mut done = 0;
            loop {
                done += next.len() as u64;
                self.step("receiving the checkpoint", done, size);
                // An error means that the checkpoint is complete, or that it cannot be written.
                if sender.send(Ok(next)).await.is_err() {
                    return;
                }
                next = match stream.message().await {
                    Ok(Some(chunk)) => chunk.data,
                    Ok(None) => return,
                    Err(status) => {
                        let _ = sender.send(Err(status)).await;
                        return;
                    }
                };
            }
        };
        tokio::select! {
            () = feed => {}
            () = cancelled() => {}
        }
        drop(sender);
        let written = written.await;
        let checkpoint =
            written.unwrap_or_else(|error| Err(CheckpointError::failed(error.to_string())))?;
        Ok(Finished {
            checkpoints: vec![checkpoint],
            pause: None,
        })
    }
}

fn failed(status: &Status) -> CheckpointError {
    CheckpointError::new(
        status.code(),
        format!("the transfer failed: {}", status.message()),
    )
}

/// Reads the data of received chunks. Blocks.
struct Chunks {
    receiver: mpsc::Receiver<Result<Bytes, Status>>,
    rest: Bytes,
}

impl Read for Chunks {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.rest.is_empty() {
            match self.receiver.blocking_recv() {
                Some(Ok(data)) => self.rest = data,
                Some(Err(status)) => return Err(io::Error::other(status.message().to_owned())),
                None => return Ok(0),
            }
        }
        let taken = buffer.len().min(self.rest.len());
        buffer[..taken].copy_from_slice(&self.rest.split_to(taken));
        Ok(taken)
    }
}
