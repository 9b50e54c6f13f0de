//! The bookkeeping of a service that stands between clients and the nodes that listen to the leader.
//!
//! A broker keeps its state for one term of leadership, in memory. It has no background tasks: each stream runs while it
//! is read, and its guard removes what belongs to it.

use std::{
    collections::{BTreeMap, HashMap},
    fmt,
    sync::Arc,
};

use futures_util::stream::{self, BoxStream, Stream, StreamExt as _};
use parking_lot::{Mutex, RwLock};
use skep_store::Store;
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::Status;

/// The messages of a call.
pub(crate) type Messages<T> = BoxStream<'static, Result<T, Status>>;

/// A service with the state `S`. Clones share it. All calls fail unless this manager leads.
pub struct Broker<S> {
    store: Store,
    term: Arc<RwLock<Option<Arc<Term<S>>>>>,
}

/// The shared state of all calls of a term.
pub(crate) struct Term<S> {
    pub store: Store,
    pub state: Mutex<S>,
    /// Cancelled when the term ends.
    pub ending: CancellationToken,
}

impl<S: Default> Broker<S> {
    /// Creates a broker that is not running yet.
    pub fn new(store: Store) -> Self {
        let term = Arc::default();
        Self { store, term }
    }

    /// Begins a term in place of an earlier one. Dropping the result ends the term and all of its calls.
    #[must_use]
    pub fn begin(&self) -> DropGuard {
        let ending = CancellationToken::new();
        let term = Term {
            store: self.store.clone(),
            state: Mutex::default(),
            ending: ending.clone(),
        };
        if let Some(before) = self.term.write().replace(Arc::new(term)) {
            before.ending.cancel();
        }
        ending.drop_guard()
    }

    pub(crate) fn term(&self) -> Result<Arc<Term<S>>, Status> {
        let term = self.term.read().clone();
        term.filter(|term| !term.ending.is_cancelled())
            .ok_or_else(stopped)
    }
}

impl<S> Clone for Broker<S> {
    fn clone(&self) -> Self {
        let (store, term) = (self.store.clone(), self.term.clone());
        Self { store, term }
    }
}

impl<S> fmt::Debug for Broker<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Broker").finish_non_exhaustive()
    }
}

/// Creates the error for calls while this manager does not lead. Clients and nodes may call the next leader.
pub(crate) fn stopped() -> Status {
    Status::aborted("the leader has changed")
}

impl<S: Send + 'static> Term<S> {
    /// Runs `work`, unless the term ends first.
    pub async fn run<T>(&self, work: impl Future<Output = T>) -> Result<T, Status> {
        tokio::select! {
            biased;
            () = self.ending.cancelled() => Err(stopped()),
            done = work => Ok(done),
        }
    }

    /// Returns `messages` up to their first error, or up to the end of the term.
    pub fn stream<T: Send + 'static>(
        &self,
        messages: impl Stream<Item = Result<T, Status>> + Send + 'static,
    ) -> Messages<T> {
        until(self.ending.clone(), stopped, messages.boxed())
    }

    /// Returns a guard that calls `undo` when it is dropped.
    pub fn guard(self: &Arc<Self>, undo: impl FnOnce(&mut S) + Send + Sync + 'static) -> Guard {
        let term = self.clone();
        Guard(Some(Box::new(move || undo(&mut term.state.lock()))))
    }
}

/// Returns `messages` up to their first error. When `end` is cancelled, that is `error`.
pub(crate) fn until<T: Send + 'static>(
    end: CancellationToken,
    error: fn() -> Status,
    messages: Messages<T>,
) -> Messages<T> {
    let messages = stream::unfold(Some((end, messages)), move |rest| async move {
        let (end, mut messages) = rest?;
        let message = tokio::select! {
            biased;
            () = end.cancelled() => Err(error()),
            message = messages.next() => message?,
        };
        let rest = message.is_ok().then_some((end, messages));
        Some((message, rest))
    });
    messages.boxed()
}

/// An entry in the state of a term. Dropping this removes it.
pub(crate) struct Guard(Option<Box<dyn FnOnce() + Send + Sync>>);

impl Drop for Guard {
    fn drop(&mut self) {
        if let Some(undo) = self.0.take() {
            undo();
        }
    }
}

/// The streams on which nodes listen, each with a `T`. A node usually has one.
#[derive(Debug)]
pub(crate) struct Listeners<T> {
    nodes: HashMap<String, BTreeMap<u64, T>>,
    last: u64,
}

impl<T> Default for Listeners<T> {
    fn default() -> Self {
        let nodes = HashMap::new();
        Self { nodes, last: 0 }
    }
}

impl<T> Listeners<T> {
    /// Adds a stream, and returns its number.
    pub fn add(&mut self, node_id: &str, stream: T) -> u64 {
        self.last += 1;
        let streams = self.nodes.entry(node_id.to_owned()).or_default();
        streams.insert(self.last, stream);
        self.last
    }

    /// Removes a stream.
    pub fn remove(&mut self, node_id: &str, number: u64) {
        if let Some(streams) = self.nodes.get_mut(node_id) {
            streams.remove(&number);
            if streams.is_empty() {
                self.evict(node_id);
            }
        }
    }

    /// Removes all streams of a node.
    pub fn evict(&mut self, node_id: &str) {
        self.nodes.remove(node_id);
    }

    pub fn has(&self, node_id: &str) -> bool {
        self.nodes.contains_key(node_id)
    }

    /// Returns the streams of a node.
    pub fn of(&mut self, node_id: &str) -> impl Iterator<Item = &mut T> + use<'_, T> {
        let streams = self.nodes.get_mut(node_id);
        streams.into_iter().flat_map(BTreeMap::values_mut)
    }

    #[cfg(test)]
    pub fn all(&self) -> impl Iterator<Item = &T> {
        self.nodes.values().flat_map(BTreeMap::values)
    }
}
