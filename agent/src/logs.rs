//! Publishes the logs of this node's tasks to managers.
//!
//! Each subscription has a stream of its own. It reads logs only as fast as the manager accepts them, so a slow
//! client costs this node no more than a few batches of memory. All streams end with the session. In the next session,
//! the manager sends the subscriptions that are still active.

use std::{
    collections::{HashMap, HashSet, VecDeque},
    sync::Arc,
};

use futures_util::{
    FutureExt as _, StreamExt as _,
    stream::{self, BoxStream, SelectAll},
};
use skep_proto::v1::{
    self, LogContext, LogMessage, LogSelector, LogSubscriptionOptions, PublishLogsMessage,
    SubscriptionMessage, TaskState, log_broker_client::LogBrokerClient,
};
use tokio::{
    sync::mpsc,
    task::{AbortHandle, JoinSet},
};
use tonic::{Code, Status, transport::Channel};

use crate::{
    error::Error,
    executor::{Executor, Failure, LogLine, local::logs::Routing},
    worker::{self, MatchingTask},
};

/// The largest number of concurrent subscriptions. It bounds the memory that a faulty manager can use.
const MAX_SUBSCRIPTIONS: usize = 1024;

/// A message is sent once it has this many bytes or lines.
const BATCH_BYTES: usize = 64 * 1024;
const BATCH_LINES: usize = 1000;

/// The number of batches that wait for the manager. Further lines stay in the log files.
const QUEUE: usize = 1;

/// The number of tasks whose logs are read at the same time, without `follow`. It bounds the open files.
const CONCURRENT_TASKS: usize = 16;

/// Finds tasks and reads their logs.
#[derive(Clone)]
pub(crate) struct Source {
    pub(crate) node_id: String,
    pub(crate) executor: Arc<dyn Executor>,
    pub(crate) worker: worker::Handle,
}

/// Serves the subscriptions that the manager sends, until its stream ends.
pub(crate) async fn serve(channel: Channel, source: &Source) -> Error {
    const CALL: &str = "log subscriptions";
    let client = LogBrokerClient::new(channel);
    let request = v1::ListenSubscriptionsRequest {};
    let mut subscriptions = match client.clone().listen_subscriptions(request).await {
        Ok(response) => response.into_inner(),
        Err(status) => return refused(CALL, status).await,
    };
    let mut publishers = Publishers::default();
    loop {
        tokio::select! {
            message = subscriptions.message() => match message {
                Ok(Some(message)) => publishers.update(message, &client, source),
                Ok(None) => return Error::Ended { call: CALL },
                Err(status) => return refused(CALL, status).await,
            },
            Some(_) = publishers.tasks.join_next() => {}
        }
    }
}

async fn refused(call: &'static str, status: Status) -> Error {
    if status.code() == Code::Unimplemented {
        // The manager has no log broker. The session works without it, so this loop must not end.
        std::future::pending::<()>().await;
    }
    Error::call(call)(status)
}

/// The tasks that publish logs. Dropping this stops them.
#[derive(Default)]
struct Publishers {
    tasks: JoinSet<()>,
    /// The tasks by subscription ID, until the subscription is closed. A manager may send a subscription twice.
    by_id: HashMap<String, AbortHandle>,
}

impl Publishers {
    fn update(
        &mut self,
        message: SubscriptionMessage,
        client: &LogBrokerClient<Channel>,
        source: &Source,
    ) {
        if message.close {
            if let Some(publisher) = self.by_id.remove(&message.id) {
                publisher.abort();
            }
        } else if self.by_id.len() >= MAX_SUBSCRIPTIONS {
            tracing::warn!(
                subscription_id = message.id,
                "log subscription refused: this node already serves {MAX_SUBSCRIPTIONS}"
            );
        } else if !self.by_id.contains_key(&message.id) {
            let id = message.id.clone();
            let publisher = publish(client.clone(), source.clone(), message);
            self.by_id.insert(id, self.tasks.spawn(publisher));
        }
    }
}

/// Serves one subscription.
async fn publish(
    mut client: LogBrokerClient<Channel>,
    source: Source,
    subscription: SubscriptionMessage,
) {
    let (sender, receiver) = mpsc::channel(QUEUE);
    let messages = stream::unfold(receiver, async |mut receiver| {
        Some((receiver.recv().await?, receiver))
    });
    let call = async { client.publish_logs(messages).await.map(drop) };
    tokio::pin!(call);
    let done = tokio::select! {
        done = &mut call => done,
        () = source.feed(&subscription, sender) => call.await,
    };
    if let Err(status) = done {
        let subscription_id = subscription.id;
        tracing::debug!(subscription_id, %status, "the manager refuses further logs");
    }
}

/// A line with its origin and its details. `None` marks the end of a task's log.
pub(crate) type Line = Option<(LogContext, Vec<v1::LogAttr>, Result<LogLine, Failure>)>;

impl Source {
    /// Sends all lines of a subscription, and then a message that closes it.
    async fn feed(
        &self,
        subscription: &SubscriptionMessage,
        sender: mpsc::Sender<PublishLogsMessage>,
    ) {
        let mut options = subscription.options.clone().unwrap_or_default();
        let follow = options.follow;
        let mut tasks = self.worker.watch_tasks();
        let mut known = HashSet::new();
        let mut streams = SelectAll::new();
        let mut waiting = VecDeque::from(self.find(subscription, &mut known).await);
        loop {
            while (follow || streams.len() < CONCURRENT_TASKS)
                && let Some(task) = waiting.pop_front()
            {
                streams.extend(self.open(task, options.clone()));
            }
            if streams.is_empty() && !follow {
                if waiting.is_empty() {
                    break;
                }
                continue;
            }
            tokio::select! {
                line = streams.next(), if !streams.is_empty() => {
                    let Some(line) = line else { continue };
                    let messages = gather(line, &mut streams);
                    let message = PublishLogsMessage {
                        subscription_id: subscription.id.clone(),
                        messages,
                        close: false,
                    };
                    if !message.messages.is_empty() && sender.send(message).await.is_err() {
                        return;
                    }
                }
                changed = tasks.changed(), if follow => {
                    if changed.is_err() {
                        break;
                    }
                    // The limit on old lines does not apply to tasks that were assigned after the subscription.
                    options.tail = 0;
                    waiting.extend(self.find(subscription, &mut known).await);
                }
            }
        }
        let last = PublishLogsMessage {
            subscription_id: subscription.id.clone(),
            close: true,
            ..Default::default()
        };
        // An error means that the manager has ended the stream.
        let _ = sender.send(last).await;
    }

    /// Returns the selected tasks that are not in `known`, and updates `known`.
    async fn find(
        &self,
        subscription: &SubscriptionMessage,
        known: &mut HashSet<String>,
    ) -> Vec<MatchingTask> {
        let (selector, node_id) = (subscription.selector.clone(), self.node_id.clone());
        let mut found = self
            .worker
            .find(move |task| {
                let selector = selector.as_ref();
                selector.is_some_and(|selector| selects(selector, &node_id, task))
            })
            .await;
        let before = std::mem::take(known);
        known.extend(found.iter().map(|found| found.context.task.id.clone()));
        found.retain(|found| !before.contains(&found.context.task.id));
        found
    }

    /// Returns the log of a task, or `None` if the executor keeps no logs.
    pub(crate) fn open(
        &self,
        task: MatchingTask,
        options: LogSubscriptionOptions,
    ) -> Option<BoxStream<'static, Line>> {
        let MatchingTask {
            context, mut state, ..
        } = task;
        let follow = options.follow;
        let lines = self.executor.logs(&context, options)?;
        // The log of a task that has not started looks like that of a task that has ended. So a follower waits until
        // the task starts or is removed.
        let origin = LogContext {
            service_id: context.task.service_id.clone(),
            node_id: self.node_id.clone(),
            task_id: context.task.id.clone(),
        };
        let started = async move {
            if follow {
                let _ = state.wait_for(|state| *state >= TaskState::Starting).await;
            }
            let routing =
                Routing::load(&context.dir).or_else(|| Routing::of(&context.task, None).ok());
            let details = routing.unwrap_or_default().details();
            lines.map(move |line| Some((origin.clone(), details.clone(), line)))
        };
        let lines = stream::once(started).flatten();
        Some(lines.chain(stream::once(async { None })).boxed())
    }
}

fn selects(selector: &LogSelector, node_id: &str, task: &v1::Task) -> bool {
    selector.task_ids.contains(&task.id)
        || selector.service_ids.contains(&task.service_id)
        || selector.node_ids.iter().any(|selected| selected == node_id)
}

/// Returns the first line together with further lines that are available without waiting.
fn gather(first: Line, streams: &mut SelectAll<BoxStream<'static, Line>>) -> Vec<LogMessage> {
    let mut messages = Vec::new();
    let mut bytes = 0;
    let mut next = Some(first);
    while let Some(line) = next {
        match line {
            Some((context, attrs, Ok(line))) => {
                let details = attrs.iter().map(|it| it.key.len() + it.value.len());
                bytes += line.data.len() + details.sum::<usize>();
                messages.push(LogMessage {
                    context: Some(context),
                    timestamp: Some(line.timestamp),
                    stream: line.stream.into(),
                    data: line.data,
                    attrs,
                });
            }
            Some((context, _, Err(failure))) => {
                tracing::warn!(task_id = context.task_id, %failure, "a task's log cannot be read");
            }
            // The caller can now read the log of the next task.
            None => break,
        }
        if bytes >= BATCH_BYTES || messages.len() >= BATCH_LINES {
            break;
        }
        next = streams.next().now_or_never().flatten();
    }
    messages
}
