//! The queue from the leader to each node that listens, with the requests that the node has not finished.

use std::{collections::HashMap, sync::Arc};

use futures_util::stream;
use skep_proto::{
    id,
    skep::{NodeCall, NodeCommand, node_call::Call, node_command::Command},
};
use tokio::sync::mpsc;
use tonic::Status;

use super::requests::NamedNode;
use crate::broker::{Listeners, Messages, Term};

/// The largest number of open requests of a node.
const MAX_OPEN: usize = 32;

/// The type of the messages on a stream.
pub(crate) trait Message: Send + 'static {
    type Request;
    /// The word for the requests in errors.
    const PLURAL: &str;
    /// Creates the request that cancels the one with an ID.
    const CANCEL: fn(String) -> Self::Request;

    fn new(id: String, request: Self::Request) -> Self;
}

impl Message for NodeCommand {
    type Request = Command;
    const PLURAL: &str = "commands";
    const CANCEL: fn(String) -> Command = Command::Cancel;

    fn new(id: String, command: Command) -> Self {
        let command = Some(command);
        Self { id, command }
    }
}

impl Message for NodeCall {
    type Request = Call;
    const PLURAL: &str = "calls";
    const CANCEL: fn(String) -> Call = Call::Cancel;

    fn new(id: String, call: Call) -> Self {
        let call = Some(call);
        Self { id, call }
    }
}

/// The queues of all nodes for the messages `M`. Each open request has an `R` that receives the node's replies.
pub(crate) struct Queues<M, R>(Listeners<Queue<M, R>>);

/// A node that listens. Its requests fail when this is dropped.
struct Queue<M, R> {
    /// Differs for each stream. A node forgets its requests with the stream.
    session: String,
    /// Boxed, because each queue has memory for some messages, and there can be many nodes.
    unread: mpsc::Sender<Box<M>>,
    open: HashMap<String, R>,
}

impl<M, R> Default for Queues<M, R> {
    fn default() -> Self {
        Self(Listeners::default())
    }
}

/// Creates the stream for a node, in place of an older one. It runs until the term ends or the node opens another one.
pub(super) fn listen<S: Send + 'static, M: Message, R: 'static>(
    term: &Arc<Term<S>>,
    node_id: String,
    queues: fn(&mut S) -> &mut Queues<M, R>,
) -> Messages<M> {
    // Each request can be followed by its cancellation.
    let (unread, messages) = mpsc::channel(2 * MAX_OPEN);
    let queue = Queue {
        session: id::random(),
        unread,
        open: HashMap::new(),
    };
    let mut state = term.state.lock();
    let Queues(nodes) = queues(&mut state);
    nodes.evict(&node_id);
    let number = nodes.add(&node_id, queue);
    drop(state);
    let listener = term.guard(move |state| queues(state).0.remove(&node_id, number));
    let ended = || {
        Status::aborted(format!(
            "this node has opened another stream, or it does not read its {}",
            M::PLURAL
        ))
    };
    term.stream(stream::unfold(
        (messages, listener),
        move |(mut messages, listener)| async move {
            let message = messages.recv().await.map(|message| *message);
            Some((message.ok_or_else(ended), (messages, listener)))
        },
    ))
}

impl<M: Message, R> Queues<M, R> {
    pub fn is_listening(&self, node_id: &str) -> bool {
        self.0.has(node_id)
    }

    /// Returns the ID of the stream on which a node listens.
    pub(super) fn session(&mut self, node_id: &str) -> Option<String> {
        Some(self.0.of(node_id).next()?.session.clone())
    }

    /// Sends a request, and returns its ID. The caller must call [`Self::end`] or [`Self::cancel`].
    ///
    /// # Errors
    /// Returns `absent()` if the node does not listen. Also fails if it has too many requests.
    pub(super) fn send(
        &mut self,
        node: &NamedNode,
        request: M::Request,
        reply: R,
        absent: impl FnOnce() -> Status,
    ) -> Result<String, Status> {
        let (queue, id) = (
            self.0.of(&node.node_id).next().ok_or_else(absent)?,
            id::random(),
        );
        let message = Box::new(M::new(id.clone(), request));
        if queue.open.len() >= MAX_OPEN || queue.unread.try_send(message).is_err() {
            return Err(Status::resource_exhausted(format!(
                "{node} has too many {} already; try again later",
                M::PLURAL
            )));
        }
        queue.open.insert(id.clone(), reply);
        Ok(id)
    }

    /// Returns the receiver of the replies to an open request.
    pub(super) fn get(&mut self, node_id: &str, id: &str) -> Option<&R> {
        self.0.of(node_id).next()?.open.get(id)
    }

    /// Removes a request that has ended.
    pub(super) fn end(&mut self, node_id: &str, id: &str) -> Option<R> {
        self.0.of(node_id).next()?.open.remove(id)
    }

    /// Removes a request, and tells the node to undo it.
    pub(super) fn cancel(&mut self, node_id: &str, id: &str) {
        let cancel = || Box::new(M::new(id.to_owned(), M::CANCEL(id.to_owned())));
        let is_open = self.end(node_id, id).is_some();
        if is_open
            && self
                .0
                .of(node_id)
                .any(|queue| queue.unread.try_send(cancel()).is_err())
        {
            // The node does not read. The end of its stream cancels all of its requests.
            self.0.evict(node_id);
        }
    }

    /// Returns the number of open requests of each node that listens.
    #[cfg(test)]
    pub(super) fn open(&self) -> impl Iterator<Item = usize> {
        self.0.all().map(|queue| queue.open.len())
    }
}
