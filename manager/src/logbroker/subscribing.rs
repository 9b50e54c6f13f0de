//! The stream for a client: the log messages of all nodes with selected tasks, and a final error if
//! something was missing.
//!
//! Without `follow`, the stream ends when every node has sent all its logs. With `follow`, it also
//! includes tasks that are created later.

use std::{collections::BTreeSet, sync::Arc};

use futures_util::stream;
use skep_model::reason::Notice;
use skep_proto::v1::{
    LogSelector, SubscribeLogsMessage, SubscribeLogsRequest, SubscriptionMessage,
};
use skep_store::{Event, Subscription};
use tokio::sync::Notify;
use tonic::Status;

use super::{
    Term,
    queue::{self, queue},
    selection::{self, select},
    subscriptions::MAX_SUBSCRIPTIONS,
};
use crate::broker::{Guard, Messages};

struct Reading {
    term: Arc<Term>,
    id: String,
    receiver: queue::Receiver,
    complete: Arc<Notify>,
    /// Reports tasks that are created later.
    later: Option<Later>,
    _subscription: Guard,
}

struct Later {
    subscription: Subscription,
    selector: LogSelector,
}

/// Creates a subscription and its stream.
pub(super) fn stream(
    term: Arc<Term>,
    request: SubscribeLogsRequest,
) -> Result<Messages<SubscribeLogsMessage>, Status> {
    let Some(selector) = request.selector else {
        return Err(Status::invalid_argument("log selector must be provided"));
    };
    let LogSelector {
        service_ids,
        node_ids,
        task_ids,
    } = &selector;
    if service_ids.is_empty() && node_ids.is_empty() && task_ids.is_empty() {
        return Err(Status::invalid_argument("log selector must not be empty"));
    }
    // Agents require this field.
    let options = request.options.unwrap_or_default();
    let follow = options.follow;
    let (snapshot, later) = if follow {
        let routes = selection::routes(&term.store.snapshot(), &selector);
        let (snapshot, subscription) = term.store.watch(routes);
        let later = Later {
            subscription,
            selector: selector.clone(),
        };
        (snapshot, Some(later))
    } else {
        (term.store.snapshot(), None)
    };
    let selected = select(&snapshot, &selector, follow);
    let unscheduled = selected.unscheduled.into_iter();
    let problems = unscheduled.map(|id| format!("task {id} has not been scheduled"));
    let message = SubscriptionMessage {
        id: skep_proto::id::random(),
        selector: Some(selector),
        options: Some(options),
        close: false,
    };
    let id = message.id.clone();
    let (sender, receiver) = queue();
    let complete = Arc::new(Notify::new());
    let mut subscriptions = term.state.lock();
    if !subscriptions.subscribe(message, sender, complete.clone(), problems) {
        return Err(Status::resource_exhausted(format!(
            "{MAX_SUBSCRIPTIONS} subscriptions to logs are open; end one first"
        )));
    }
    subscriptions.add_nodes(&id, selected.nodes);
    drop(subscriptions);
    let reading = Reading {
        term: term.clone(),
        id: id.clone(),
        receiver,
        complete,
        later,
        _subscription: term.guard(move |state| state.unsubscribe(&id)),
    };
    Ok(term.stream(stream::unfold(reading, async |mut reading| {
        Some((reading.next().await?, reading))
    })))
}

impl Reading {
    async fn next(&mut self) -> Option<Result<SubscribeLogsMessage, Status>> {
        let (term, id) = (&self.term, &self.id);
        loop {
            let outcome = term.state.lock().outcome(id);
            if let Some(problems) = outcome {
                // All messages of a node are in the queue before it counts as finished, so the
                // queue must be empty first.
                if let Some(messages) = self.receiver.try_recv() {
                    return Some(Ok(SubscribeLogsMessage { messages }));
                }
                let missing = !problems.is_empty();
                let text = || {
                    let (notice, problems) = (Notice::IncompleteLogs, problems.join(", "));
                    format!(
                        "{notice}. some logs could not be retrieved for the following reasons: {problems}"
                    )
                };
                return missing.then(|| Err(Status::unknown(text())));
            }
            tokio::select! {
                biased;
                nodes = later(&mut self.later) => term.state.lock().add_nodes(id, nodes),
                Some(messages) = self.receiver.recv() => {
                    return Some(Ok(SubscribeLogsMessage { messages }));
                }
                () = self.complete.notified() => {}
            }
        }
    }
}

/// Waits for new tasks and returns their nodes. Waits for ever if there is no `follow`.
async fn later(later: &mut Option<Later>) -> BTreeSet<String> {
    let Some(later) = later else {
        return std::future::pending().await;
    };
    match later.subscription.next().await {
        Event::Commits(commits) => {
            selection::arrived(commits.iter().map(AsRef::as_ref), &later.selector)
        }
        Event::Lagged(snapshot) => select(&snapshot, &later.selector, true).nodes,
    }
}
