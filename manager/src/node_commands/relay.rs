//! Relays bytes from one node to another, because the nodes cannot always reach each other.

use std::{sync::Arc, time::Duration};

use futures_util::{StreamExt as _, TryStreamExt as _};
use tokio::sync::watch;
use tonic::Status;

use super::{Term, pipes::Pipe};

/// The time for which a transfer may make no progress. It includes the time in which a node writes to its disk.
pub(crate) const STALLED: Duration = Duration::from_secs(10 * 60);

/// A pipe from one node, joined to a pipe to another. Dropping it ends the streams of both nodes.
pub(crate) struct Transfer {
    pub from: Pipe,
    pub to: Pipe,
    state: watch::Receiver<State>,
}

/// The progress of a transfer.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct State {
    /// The bytes that were forwarded.
    pub done: u64,
    /// The size in bytes. 0 until the sender has announced it.
    pub total: u64,
}

impl Transfer {
    /// Opens a transfer between two nodes, by their IDs.
    pub fn open(term: &Arc<Term>, from: &str, to: &str) -> Result<Self, Status> {
        let (from, chunks) = Pipe::from_node(term, from)?;
        let (progress, state) = watch::channel(State::default());
        let chunks = chunks.inspect_ok(move |chunk| {
            progress.send_modify(|state| {
                state.total = state.total.max(chunk.size);
                state.done += chunk.data.len() as u64;
            });
        });
        let to = Pipe::to_node(term, to, chunks.boxed())?;
        Ok(Self { from, to, state })
    }

    /// Returns the current state.
    pub fn state(&self) -> State {
        *self.state.borrow()
    }

    /// Whether the receiving node has got all bytes that were announced.
    pub fn is_delivered(&self) -> bool {
        let State { done, total } = self.state();
        total > 0 && done == total
    }

    /// Waits until the state has changed, and returns it. Waits for ever after the last change.
    pub async fn changed(&mut self) -> State {
        match self.state.changed().await {
            Ok(()) => *self.state.borrow_and_update(),
            Err(_) => std::future::pending().await,
        }
    }
}
