//! Relays a checkpoint from one node to another.
//!
//! The nodes cannot always reach each other, and have no listener for this. The queue between the two
//! streams holds a few chunks. If it is full, the flow control of HTTP/2 slows down the sender.

use std::sync::Arc;

use futures_util::{
    Stream, StreamExt as _,
    stream::{self, BoxStream},
};
use skep_proto::{id, skep::CheckpointChunk};
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use tonic::Status;

use super::{Term, commands::MAX_TRANSFERS, stopped};

/// The number of chunks in a queue.
const QUEUED: usize = 4;

/// The maximum size of the data in a chunk, in bytes.
pub(super) const MAX_CHUNK: usize = 256 * 1024;

/// A transfer. Dropping it ends the streams of both nodes.
pub(super) struct Transfer {
    term: Arc<Term>,
    pub id: String,
    state: watch::Receiver<State>,
    over: CancellationToken,
}

/// The progress of a transfer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct State {
    /// Whether the receiving node has opened its stream.
    pub is_receiving: bool,
    /// The bytes that were forwarded.
    pub done: u64,
    /// The size of the checkpoint in bytes. 0 until the sender has announced it.
    pub total: u64,
    /// Whether the receiver has got all chunks.
    is_delivered: bool,
}

/// The sending side of a transfer.
#[derive(Debug)]
pub(super) struct Sink {
    chunks: mpsc::Sender<CheckpointChunk>,
    shared: Shared,
}

/// The receiving side of a transfer.
#[derive(Debug)]
pub(super) struct Source {
    chunks: mpsc::Receiver<CheckpointChunk>,
    shared: Shared,
}

#[derive(Clone, Debug)]
struct Shared {
    state: Arc<watch::Sender<State>>,
    over: CancellationToken,
}

impl Transfer {
    /// Opens a transfer between two nodes, by their IDs.
    pub fn open(term: &Arc<Term>, from: &str, to: &str) -> Result<Self, Status> {
        let (sender, chunks) = mpsc::channel(QUEUED);
        let (state, seen) = watch::channel(State::default());
        let over = CancellationToken::new();
        let shared = Shared {
            state: Arc::new(state),
            over: over.clone(),
        };
        let sink = Sink {
            chunks: sender,
            shared: shared.clone(),
        };
        let source = Source { chunks, shared };
        let id = id::random();
        let opened = term.commands.lock().open(&id, from, to, (sink, source));
        if !opened {
            return Err(Status::resource_exhausted(format!(
                "{MAX_TRANSFERS} tasks are moving already; try again later"
            )));
        }
        Ok(Self {
            term: term.clone(),
            id,
            state: seen,
            over,
        })
    }

    /// Returns the current state.
    pub fn state(&self) -> State {
        *self.state.borrow()
    }

    /// Whether the receiving node has got the whole checkpoint.
    pub fn is_delivered(&self) -> bool {
        self.state.borrow().is_delivered
    }

    /// Waits until the state has changed, and returns it. Waits for ever after the last change.
    pub async fn changed(&mut self) -> State {
        match self.state.changed().await {
            Ok(()) => *self.state.borrow_and_update(),
            Err(_) => std::future::pending().await,
        }
    }
}

impl Drop for Transfer {
    fn drop(&mut self) {
        self.over.cancel();
        self.term.commands.lock().close(&self.id);
    }
}

/// Receives the chunks of a node and puts them into the queue. Returns when the other node has everything.
pub(super) async fn send(
    term: Arc<Term>,
    node_id: &str,
    chunks: impl Stream<Item = Result<CheckpointChunk, Status>>,
) -> Result<(), Status> {
    tokio::pin!(chunks);
    let first = tokio::select! {
        biased;
        () = term.ending.cancelled() => return Err(stopped()),
        first = chunks.next() => first.transpose()?,
    };
    let first = first.ok_or_else(|| Status::invalid_argument("missing transfer ID"))?;
    let sink = term
        .commands
        .lock()
        .take_sink(&first.transfer_id, node_id)?;
    let over = sink.shared.over.clone();
    tokio::select! {
        biased;
        () = term.ending.cancelled() => Err(stopped()),
        () = over.cancelled() => Err(cancelled()),
        sent = sink.fill(first, chunks) => sent,
    }
}

impl Sink {
    async fn fill(
        self,
        first: CheckpointChunk,
        mut chunks: impl Stream<Item = Result<CheckpointChunk, Status>> + Unpin,
    ) -> Result<(), Status> {
        let Self {
            chunks: queue,
            shared,
        } = self;
        let total = first.size;
        if total == 0 {
            return Err(Status::invalid_argument("missing size of the checkpoint"));
        }
        shared.state.send_modify(|state| state.total = total);
        let (mut chunk, mut done) = (first, 0);
        loop {
            done += chunk.data.len() as u64;
            if chunk.data.len() > MAX_CHUNK || done > total {
                return Err(Status::invalid_argument(format!(
                    "a chunk has {} bytes; the maximum is {MAX_CHUNK}, and the total is {total}",
                    chunk.data.len()
                )));
            }
            if queue.send(chunk).await.is_err() {
                return Err(Status::aborted("the other node has disconnected"));
            }
            shared.state.send_modify(|state| state.done = done);
            if done == total {
                break;
            }
            let next = chunks.next().await.transpose()?;
            let next = next.ok_or_else(|| Status::aborted("the checkpoint is incomplete"))?;
            if next.data.is_empty() {
                return Err(Status::invalid_argument("a chunk has no data"));
            }
            // Only the first chunk has the other fields.
            chunk = CheckpointChunk {
                data: next.data,
                ..CheckpointChunk::default()
            };
        }
        queue.closed().await;
        match shared.state.borrow().is_delivered {
            true => Ok(()),
            false => Err(Status::aborted("the other node has disconnected")),
        }
    }
}

struct Receiving {
    term: Arc<Term>,
    /// `None` after the end.
    source: Option<Source>,
    /// The bytes that are still to come. `None` before the first chunk.
    missing: Option<u64>,
}

/// Creates the stream of chunks for the node that receives. It ends without an error only after the last chunk.
pub(super) fn receive(
    term: Arc<Term>,
    node_id: &str,
    transfer_id: &str,
) -> Result<BoxStream<'static, Result<CheckpointChunk, Status>>, Status> {
    let source = term.commands.lock().take_source(transfer_id, node_id)?;
    source
        .shared
        .state
        .send_modify(|state| state.is_receiving = true);
    let receiving = Receiving {
        term,
        source: Some(source),
        missing: None,
    };
    Ok(stream::unfold(receiving, async |mut receiving| {
        Some((receiving.next().await?, receiving))
    })
    .boxed())
}

impl Receiving {
    async fn next(&mut self) -> Option<Result<CheckpointChunk, Status>> {
        let source = self.source.as_mut()?;
        let chunk = tokio::select! {
            biased;
            () = self.term.ending.cancelled() => Err(stopped()),
            () = source.shared.over.cancelled() => Err(cancelled()),
            chunk = source.chunks.recv() => {
                chunk.ok_or_else(|| Status::aborted("the other node has disconnected"))
            }
        };
        match &chunk {
            Ok(chunk) => {
                let missing = self.missing.unwrap_or(chunk.size);
                let missing = missing.saturating_sub(chunk.data.len() as u64);
                self.missing = Some(missing);
                if missing == 0 {
                    source
                        .shared
                        .state
                        .send_modify(|state| state.is_delivered = true);
                    self.source = None;
                }
            }
            Err(_) => self.source = None,
        }
        Some(chunk)
    }
}

fn cancelled() -> Status {
    Status::cancelled("the transfer was cancelled")
}
