//! Tracks log subscriptions, the nodes that listen for them, and which nodes have sent all their logs.
//!
//! This data structure does no I/O. After a change it wakes the affected streams, which then read
//! the new state. So a wake-up that comes twice or late does no harm.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use skep_proto::v1::SubscriptionMessage;
use tokio::sync::Notify;

use super::queue;
use crate::broker::Listeners;

/// The maximum number of subscriptions at a time. Each needs a queue of memory here, and a stream
/// on every node with selected tasks. The HTTP/2 window of a node's connection must be large enough
/// for all streams that nobody reads.
pub(crate) const MAX_SUBSCRIPTIONS: usize = 256;

/// The maximum number of streams of a node for one subscription. Besides the current stream, there
/// can be one whose connection was lost without notice.
const MAX_PUBLISHERS: usize = 2;

/// All subscriptions of a term and all nodes that listen for them.
#[derive(Debug, Default)]
pub struct Subscriptions {
    subscriptions: BTreeMap<String, Entry>,
    pub(super) listeners: Listeners<Arc<Notify>>,
}

#[derive(Debug)]
struct Entry {
    message: Arc<SubscriptionMessage>,
    sender: queue::Sender,
    /// Notified when all nodes have sent everything.
    complete: Arc<Notify>,
    nodes: BTreeMap<String, Node>,
    /// The reasons for missing logs.
    problems: BTreeSet<String>,
}

/// A node that has logs for a subscription.
#[derive(Debug, Default)]
struct Node {
    /// Whether the node has sent everything. This is never set for a subscription with `follow`.
    is_finished: bool,
    publishers: usize,
}

/// The reason for refusing a stream of logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    /// There is no such subscription, or it does not include the node.
    Unknown,
    /// The node already publishes for this subscription.
    AlreadyPublishing,
}

impl Entry {
    fn follows(&self) -> bool {
        self.message
            .options
            .as_ref()
            .is_some_and(|options| options.follow)
    }

    fn is_complete(&self) -> bool {
        !self.follows() && self.nodes.values().all(|node| node.is_finished)
    }

    /// Records that a node has sent everything.
    fn finish(&mut self, node_id: &str, problem: Option<String>) {
        if self.follows() {
            return;
        }
        let Some(node) = self.nodes.get_mut(node_id).filter(|node| !node.is_finished) else {
            return;
        };
        node.is_finished = true;
        self.problems.extend(problem);
        if self.is_complete() {
            self.complete.notify_one();
        }
    }
}

impl Subscriptions {
    /// Adds a subscription without nodes. Returns `false` if there are too many.
    pub(super) fn subscribe(
        &mut self,
        message: SubscriptionMessage,
        sender: queue::Sender,
        complete: Arc<Notify>,
        problems: impl IntoIterator<Item = String>,
    ) -> bool {
        if self.subscriptions.len() >= MAX_SUBSCRIPTIONS {
            return false;
        }
        let entry = Entry {
            sender,
            complete,
            nodes: BTreeMap::new(),
            problems: problems.into_iter().collect(),
            message: Arc::new(message),
        };
        self.subscriptions.insert(entry.message.id.clone(), entry);
        true
    }

    /// Adds nodes to a subscription. A node that does not listen counts as finished, unless the
    /// subscription has `follow`: then the node may return.
    pub(super) fn add_nodes(&mut self, id: &str, nodes: impl IntoIterator<Item = String>) {
        let Some(entry) = self.subscriptions.get_mut(id) else {
            return;
        };
        for node_id in nodes {
            if entry.nodes.contains_key(&node_id) {
                continue;
            }
            entry.nodes.insert(node_id.clone(), Node::default());
            match self.listeners.has(&node_id) {
                true => self.listeners.of(&node_id).for_each(|it| it.notify_one()),
                false => entry.finish(&node_id, Some(format!("node {node_id} is not available"))),
            }
        }
    }

    /// Removes a subscription, and notifies its nodes.
    pub(super) fn unsubscribe(&mut self, id: &str) {
        let Some(entry) = self.subscriptions.remove(id) else {
            return;
        };
        for node_id in entry.nodes.keys() {
            self.listeners.of(node_id).for_each(|it| it.notify_one());
        }
    }

    /// Returns the reasons for missing logs after all nodes have sent everything. `None` before
    /// that.
    pub(super) fn outcome(&self, id: &str) -> Option<Vec<String>> {
        let entry = self.subscriptions.get(id)?;
        entry
            .is_complete()
            .then(|| entry.problems.iter().cloned().collect())
    }

    /// Removes a stream of a node. After the last one, the node counts as disconnected.
    pub(super) fn unlisten(&mut self, node_id: &str, number: u64) {
        self.listeners.remove(node_id, number);
        if self.listeners.has(node_id) {
            return;
        }
        for entry in self.subscriptions.values_mut() {
            entry.finish(node_id, Some(disconnected(node_id)));
        }
    }

    /// Returns the current subscriptions for a node.
    pub(super) fn wanted(&self, node_id: &str) -> impl Iterator<Item = &Arc<SubscriptionMessage>> {
        self.subscriptions.values().filter_map(move |entry| {
            let node = entry.nodes.get(node_id)?;
            (!node.is_finished).then_some(&entry.message)
        })
    }

    /// Whether the subscription still exists.
    pub(super) fn is_open(&self, id: &str) -> bool {
        self.subscriptions.contains_key(id)
    }

    /// Starts a stream of a node for a subscription. Returns the request of the client, and the
    /// queue for the logs. The caller must call [`Self::unpublish`] at the end.
    pub(super) fn publish(
        &mut self,
        id: &str,
        node_id: &str,
    ) -> Result<(Arc<SubscriptionMessage>, queue::Sender), Refusal> {
        let entry = self.subscriptions.get_mut(id).ok_or(Refusal::Unknown)?;
        let node = entry.nodes.get_mut(node_id).ok_or(Refusal::Unknown)?;
        if node.publishers == MAX_PUBLISHERS {
            return Err(Refusal::AlreadyPublishing);
        }
        node.publishers += 1;
        Ok((entry.message.clone(), entry.sender.clone()))
    }

    /// Ends a stream of a node. `is_complete` says whether the node closed the stream normally.
    pub(super) fn unpublish(&mut self, id: &str, node_id: &str, is_complete: bool) {
        let Some(entry) = self.subscriptions.get_mut(id) else {
            return;
        };
        if let Some(node) = entry.nodes.get_mut(node_id) {
            node.publishers = node.publishers.saturating_sub(1);
        }
        entry.finish(node_id, (!is_complete).then(|| disconnected(node_id)));
    }

    /// Whether there are no subscriptions and no listeners.
    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.subscriptions.is_empty() && self.listeners.all().next().is_none()
    }
}

fn disconnected(node_id: &str) -> String {
    format!("node {node_id} disconnected unexpectedly")
}
