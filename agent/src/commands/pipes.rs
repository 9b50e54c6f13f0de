//! The ends of the leader's pipes on this node. Both serve code that blocks, because the bytes are on a disk.

use std::{
    io::{self, Read, Write},
    sync::Arc,
};

use bytes::Bytes;
use futures_util::stream;
use skep_proto::skep::{
    CheckpointChunk, CheckpointProgress, ReceiveCheckpointRequest,
    node_commands_client::NodeCommandsClient,
};
use tokio::{
    runtime::Handle,
    sync::{mpsc, watch},
};
use tokio_util::sync::CancellationToken;
use tonic::{Status, Streaming, transport::Channel};

/// The largest number of bytes in a chunk. Each queue and buffer on its way holds a few of them.
const CHUNK: usize = 64 << 10;
/// The number of chunks that wait for the manager.
const QUEUE: usize = 4;

/// Writes the output of `write` to a pipe. `size` is its length, if that is known. A failure of the pipe has the code `Aborted`, because its cause is elsewhere.
pub(crate) async fn upload<T: Send + 'static>(
    mut client: NodeCommandsClient<Channel>,
    transfer_id: String,
    size: Option<u64>,
    write: impl FnOnce(&mut Upload) -> Result<T, Status> + Send + 'static,
) -> Result<T, Status> {
    let (sender, mut receiver) = mpsc::channel(QUEUE);
    let written = tokio::task::spawn_blocking(move || {
        let buffer = Vec::with_capacity(CHUNK);
        let mut upload = Upload {
            sender,
            transfer_id,
            size: size.unwrap_or(0),
            buffer,
        };
        let result = write(&mut upload);
        // Without a size, an empty chunk marks the end.
        let is_sent =
            result.is_ok() && upload.flush().is_ok() && (size.is_some() || upload.send().is_ok());
        (is_sent || !upload.sender.is_closed()).then_some(result)
    });
    let chunks = stream::poll_fn(move |cx| receiver.poll_recv(cx));
    let called = client.send_checkpoint(chunks).await;
    let broken = |why: &str| Status::aborted(format!("the transfer failed: {why}"));
    match (
        written
            .await
            .map_err(|error| Status::internal(error.to_string()))?,
        called,
    ) {
        (Some(Err(error)), _) => Err(error),
        (_, Err(status)) => Err(broken(status.message())),
        (written, Ok(_)) => written.unwrap_or_else(|| Err(broken("it has ended too early"))),
    }
}

/// The way into a pipe. Writing blocks.
pub(crate) struct Upload {
    sender: mpsc::Sender<CheckpointChunk>,
    /// Only the first chunk has the ID and the size.
    transfer_id: String,
    size: u64,
    buffer: Vec<u8>,
}

impl Upload {
    fn send(&mut self) -> io::Result<()> {
        let chunk = CheckpointChunk {
            transfer_id: std::mem::take(&mut self.transfer_id),
            size: std::mem::take(&mut self.size),
            data: std::mem::replace(&mut self.buffer, Vec::with_capacity(CHUNK)).into(),
        };
        self.sender
            .blocking_send(chunk)
            .map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

impl Write for Upload {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.buffer.len() == CHUNK {
            self.send()?;
        }
        let taken = bytes.len().min(CHUNK - self.buffer.len());
        self.buffer.extend_from_slice(&bytes[..taken]);
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.buffer.is_empty() {
            Ok(())
        } else {
            self.send()
        }
    }
}

/// Waits for the first bytes of a pipe. Returns their total size and their reader.
pub(crate) async fn download(
    mut client: NodeCommandsClient<Channel>,
    transfer_id: String,
    cancel: CancellationToken,
    progress: Arc<watch::Sender<CheckpointProgress>>,
) -> Result<(u64, Download), Status> {
    let request = ReceiveCheckpointRequest { transfer_id };
    let mut chunks = client.receive_checkpoint(request).await?.into_inner();
    let first = chunks.message().await?.unwrap_or_default();
    let download = Download {
        runtime: Handle::current(),
        chunks,
        rest: first.data,
        cancel,
        progress,
        failure: None,
    };
    Ok((first.size, download))
}

/// The bytes of a pipe. Reading blocks, and fails when the command is cancelled.
pub(crate) struct Download {
    runtime: Handle,
    chunks: Streaming<CheckpointChunk>,
    rest: Bytes,
    cancel: CancellationToken,
    progress: Arc<watch::Sender<CheckpointProgress>>,
    /// The reason why the pipe broke, with the code `Aborted`.
    pub(crate) failure: Option<Status>,
}

impl Read for Download {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.rest.is_empty() {
            let next = self.cancel.run_until_cancelled(self.chunks.message());
            match self.runtime.block_on(next) {
                Some(Ok(Some(chunk))) => self.rest = chunk.data,
                Some(Ok(None)) => return Ok(0),
                Some(Err(status)) => {
                    self.failure = Some(Status::aborted(format!(
                        "the transfer failed: {}",
                        status.message()
                    )));
                    return Err(io::Error::other(status.message().to_owned()));
                }
                None => return Err(io::Error::other("the command was cancelled")),
            }
        }
        let taken = buffer.len().min(self.rest.len());
        buffer[..taken].copy_from_slice(&self.rest.split_to(taken));
        self.progress
            .send_modify(|progress| progress.bytes_done += taken as u64);
        Ok(taken)
    }
}
