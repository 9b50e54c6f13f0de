//! Receives the logs of a node for one subscription, and forwards them to the client.

use std::{collections::HashMap, sync::Arc};

use futures_util::{Stream, StreamExt as _};
use skep_proto::v1::{LogContext, LogMessage, PublishLogsMessage, SubscriptionMessage};
use skep_store::Task;
use tonic::Status;

use super::{
    Term,
    queue::{self, Closed},
    selection::selects,
    subscriptions::Refusal,
};

/// The stream of a node for a subscription.
struct Publishing {
    term: Arc<Term>,
    node_id: String,
    subscription: Arc<SubscriptionMessage>,
    sender: queue::Sender,
    /// The tasks whose logs this stream may contain, with their services. They are looked up when
    /// they first occur. A task that is deleted from the store in the meantime stays here, so that
    /// its last lines still arrive.
    tasks: HashMap<String, String>,
    /// Whether the node has reported the end of its logs.
    is_complete: bool,
}

impl Drop for Publishing {
    fn drop(&mut self) {
        let mut subscriptions = self.term.state.lock();
        subscriptions.unpublish(&self.subscription.id, &self.node_id, self.is_complete);
    }
}

/// Receives messages until the node has sent everything or the client has disconnected. If this
/// future is dropped, the connection to the node was lost.
pub(super) async fn publish(
    term: Arc<Term>,
    node_id: String,
    messages: impl Stream<Item = Result<PublishLogsMessage, Status>>,
) -> Result<(), Status> {
    term.run(forward(&term, &node_id, messages)).await?
}

async fn forward(
    term: &Arc<Term>,
    node_id: &str,
    messages: impl Stream<Item = Result<PublishLogsMessage, Status>>,
) -> Result<(), Status> {
    tokio::pin!(messages);
    let mut publishing: Option<Publishing> = None;
    loop {
        let sender = publishing.as_ref().map(|publishing| &publishing.sender);
        let message = tokio::select! {
            biased;
            () = closed(sender) => return Ok(()),
            message = messages.next() => message.transpose()?,
        };
        let Some(message) = message else {
            if let Some(publishing) = &mut publishing {
                publishing.is_complete = true;
            }
            return Ok(());
        };
        let PublishLogsMessage {
            subscription_id,
            messages,
            close,
        } = message;
        if subscription_id.is_empty() {
            return Err(Status::invalid_argument("missing subscription ID"));
        }
        let publishing = match &mut publishing {
            Some(publishing) if publishing.subscription.id != subscription_id => {
                return Err(Status::invalid_argument(
                    "different subscription IDs in the same session",
                ));
            }
            Some(publishing) => publishing,
            None => publishing.insert(begin(term, node_id, subscription_id)?),
        };
        let messages = publishing.check(messages)?;
        if !messages.is_empty() && publishing.sender.send(messages).await == Err(Closed) {
            return Ok(());
        }
        if close {
            publishing.is_complete = true;
            return Ok(());
        }
    }
}

fn begin(term: &Arc<Term>, node_id: &str, id: String) -> Result<Publishing, Status> {
    let begun = term.state.lock().publish(&id, node_id);
    let (subscription, sender) = begun.map_err(|refusal| match refusal {
        Refusal::Unknown => Status::not_found("unknown subscription ID"),
        Refusal::AlreadyPublishing => Status::resource_exhausted(format!(
            "node {node_id} publishes for subscription {id} already"
        )),
    })?;
    Ok(Publishing {
        term: term.clone(),
        node_id: node_id.to_owned(),
        subscription,
        sender,
        tasks: HashMap::new(),
        is_complete: false,
    })
}

impl Publishing {
    /// Refuses logs that are not from this node, or not from a selected task. Without this check, a
    /// node could forge the logs of any service. Logs of tasks that do not exist are left out,
    /// because their service is unknown.
    fn check(&mut self, mut messages: Vec<LogMessage>) -> Result<Vec<LogMessage>, Status> {
        let mut refusal = None;
        messages.retain(|message| {
            let taken = self.takes(message.context());
            taken.unwrap_or_else(|refused| {
                refusal.get_or_insert(refused);
                false
            })
        });
        refusal.map_or(Ok(messages), Err)
    }

    /// Whether a line with this origin is forwarded.
    fn takes(&mut self, origin: &LogContext) -> Result<bool, Status> {
        let LogContext {
            service_id,
            node_id,
            task_id,
        } = origin;
        if *node_id != self.node_id {
            return Err(Status::permission_denied(format!(
                "invalid NodeID: expected={};received={node_id}",
                self.node_id
            )));
        }
        if !self.tasks.contains_key(task_id) {
            let snapshot = self.term.store.snapshot();
            let Some(task) = snapshot.get::<Task>(task_id) else {
                return Ok(false);
            };
            let selector = self.subscription.selector.as_ref();
            let is_wanted = selector.is_some_and(|selector| selects(selector, task));
            if is_wanted && task.node_id == self.node_id {
                let service_id = task.service_id.clone();
                self.tasks.insert(task_id.clone(), service_id);
            }
        }
        match self.tasks.get(task_id) {
            Some(service) if service == service_id => Ok(true),
            _ => Err(Status::permission_denied(format!(
                "node {node_id} may not publish logs of task {task_id} of service {service_id:?} for \
                 subscription {}",
                self.subscription.id
            ))),
        }
    }
}

/// Waits until the client has disconnected. Waits for ever if the stream has not named its
/// subscription yet.
async fn closed(sender: Option<&queue::Sender>) {
    match sender {
        Some(sender) => sender.closed().await,
        None => std::future::pending().await,
    }
}
