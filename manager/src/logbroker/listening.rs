//! The stream that notifies a node of the subscriptions for its tasks, and of their end.

use std::{collections::BTreeMap, sync::Arc};

use futures_util::stream;
use skep_proto::v1::SubscriptionMessage;
use tokio::sync::Notify;

use super::Term;
use crate::broker::{Guard, Messages};

struct Listening {
    term: Arc<Term>,
    node_id: String,
    wake: Arc<Notify>,
    /// The subscriptions that the node has received.
    told: BTreeMap<String, Arc<SubscriptionMessage>>,
    _listener: Guard,
}

/// Creates the stream for a node. It runs until the term ends.
pub(super) fn stream(term: Arc<Term>, node_id: String) -> Messages<SubscriptionMessage> {
    let wake = Arc::new(Notify::new());
    let number = term.state.lock().listeners.add(&node_id, wake.clone());
    let listening = Listening {
        term: term.clone(),
        node_id: node_id.clone(),
        wake,
        told: BTreeMap::new(),
        _listener: term.guard(move |state| state.unlisten(&node_id, number)),
    };
    term.stream(stream::unfold(listening, async |mut listening| {
        loop {
            match listening.next_change() {
                Some(message) => return Some((Ok(message), listening)),
                None => listening.wake.notified().await,
            }
        }
    }))
}

impl Listening {
    /// Returns a change that the node has not received yet.
    fn next_change(&mut self) -> Option<SubscriptionMessage> {
        let subscriptions = self.term.state.lock();
        let over = self
            .told
            .keys()
            .find(|id| !subscriptions.is_open(id))
            .cloned();
        if let Some(message) = over.and_then(|id| self.told.remove(&id)) {
            return Some(SubscriptionMessage {
                close: true,
                ..SubscriptionMessage::clone(&message)
            });
        }
        let message = subscriptions
            .wanted(&self.node_id)
            .find(|message| !self.told.contains_key(&message.id))?;
        self.told.insert(message.id.clone(), message.clone());
        Some(SubscriptionMessage::clone(message))
    }
}
