//! A log broker on the leader's store, with calls of clients and nodes.

use std::time::Duration;

use futures_util::{StreamExt as _, stream::BoxStream};
use skep_proto::v1::{
    LogContext, LogMessage, LogSelector, LogSubscriptionOptions, PublishLogsMessage,
    SubscribeLogsMessage, SubscribeLogsRequest, SubscriptionMessage, TaskState, TaskStatus,
};
use skep_store::{By, Error, Store, Task, Tx, testing::leading};
use tokio::{sync::mpsc, task::JoinHandle, time::timeout};
use tonic::{Code, Status};

use crate::{
    logbroker::{LogBroker, listening, publishing, subscribing},
    time,
};

/// The time limit for all waits in tests.
pub const TIMEOUT: Duration = Duration::from_secs(10);

pub type Messages<T> = BoxStream<'static, Result<T, Status>>;

pub struct World {
    pub store: Store,
    pub broker: LogBroker,
    pub running: Option<tokio_util::sync::DropGuard>,
}

impl World {
    /// Creates a world with these tasks: `(id, service, node, state)`.
    pub async fn new(tasks: &[(&str, &str, &str, TaskState)]) -> Self {
        let store = leading(|| time::now().into());
        let broker = LogBroker::new(store.clone());
        let running = Some(broker.begin());
        let world = Self {
            store,
            broker,
            running,
        };
        for &(id, service, node, state) in tasks {
            world.create(id, service, node, state).await;
        }
        world
    }

    pub async fn write(&self, transaction: impl FnOnce(&mut Tx)) {
        let write = self.store.update(|tx| {
            transaction(tx);
            Ok::<_, Error>(())
        });
        write.await.unwrap();
    }

    pub async fn create(&self, id: &str, service: &str, node: &str, state: TaskState) {
        let task = Task {
            id: id.to_owned(),
            service_id: service.to_owned(),
            node_id: node.to_owned(),
            status: Some(TaskStatus {
                state: state.into(),
                ..Default::default()
            }),
            ..Default::default()
        };
        self.write(|tx| drop(tx.create(task).unwrap())).await;
    }

    pub fn subscribe(&self, selector: LogSelector, follow: bool) -> Messages<SubscribeLogsMessage> {
        let options = follow.then(|| LogSubscriptionOptions {
            follow: true,
            ..Default::default()
        });
        let request = SubscribeLogsRequest {
            selector: Some(selector),
            options,
        };
        subscribing::stream(self.broker.term().unwrap(), request).unwrap()
    }

    pub fn listen(&self, node: &str) -> Messages<SubscriptionMessage> {
        listening::stream(self.broker.term().unwrap(), node.to_owned())
    }

    /// Opens a stream on which a node publishes logs.
    pub fn publish(&self, node: &str) -> Publisher {
        let (sender, receiver) = mpsc::channel(1);
        let term = self.broker.term().unwrap();
        let messages = futures_util::stream::unfold(receiver, async |mut receiver| {
            Some((receiver.recv().await?, receiver))
        });
        let call = tokio::spawn(publishing::publish(term, node.to_owned(), messages));
        Publisher { sender, call }
    }

    /// Returns a message with log lines of the first task on a node.
    pub fn lines(&self, id: &str, node: &str, lines: &[&str]) -> PublishLogsMessage {
        let snapshot = self.store.snapshot();
        let task = snapshot.find::<Task>(By::node(node)).next();
        let context = LogContext {
            service_id: task.map_or_else(String::new, |task| task.service_id.clone()),
            node_id: node.to_owned(),
            task_id: task.map_or_else(String::new, |task| task.id.clone()),
        };
        let messages = lines.iter().map(|line| LogMessage {
            context: Some(context.clone()),
            data: (*line).to_owned().into(),
            ..Default::default()
        });
        PublishLogsMessage {
            subscription_id: id.to_owned(),
            messages: messages.collect(),
            close: false,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.broker.term().unwrap().state.lock().is_empty()
    }
}

impl Drop for World {
    fn drop(&mut self) {
        self.store.follow();
    }
}

pub struct Publisher {
    pub sender: mpsc::Sender<Result<PublishLogsMessage, Status>>,
    pub call: JoinHandle<Result<(), Status>>,
}

impl Publisher {
    pub async fn send(&self, message: PublishLogsMessage) {
        timeout(TIMEOUT, self.sender.send(Ok(message)))
            .await
            .expect("timed out sending the message")
            .unwrap();
    }

    /// Sends a last message, and returns the result of the call.
    pub async fn end(self, message: PublishLogsMessage) -> Result<(), Status> {
        self.send(message).await;
        self.ended().await
    }

    pub async fn ended(self) -> Result<(), Status> {
        timeout(TIMEOUT, self.call).await.unwrap().unwrap()
    }
}

pub fn service(id: &str) -> LogSelector {
    LogSelector {
        service_ids: vec![id.to_owned()],
        ..Default::default()
    }
}

pub fn close(id: &str) -> PublishLogsMessage {
    PublishLogsMessage {
        subscription_id: id.to_owned(),
        close: true,
        ..Default::default()
    }
}

pub async fn next<T>(stream: &mut Messages<T>) -> T {
    let next = timeout(TIMEOUT, stream.next()).await;
    next.expect("timed out waiting for a message")
        .expect("the stream ended")
        .unwrap()
}

pub fn told(error: Status) -> (Code, String) {
    (error.code(), error.message().to_owned())
}

/// Returns all lines until the end of a stream, and its final error.
pub async fn rest(
    mut stream: Messages<SubscribeLogsMessage>,
) -> (Vec<String>, Option<(Code, String)>) {
    let mut lines = Vec::new();
    loop {
        match timeout(TIMEOUT, stream.next())
            .await
            .expect("the call timed out")
        {
            Some(Ok(message)) => {
                lines.extend(texts(&message));
            }
            Some(Err(error)) => {
                assert!(stream.next().await.is_none(), "no message follows the end");
                return (lines, Some(told(error)));
            }
            None => return (lines, None),
        }
    }
}

pub fn texts(message: &SubscribeLogsMessage) -> Vec<String> {
    let messages = message.messages.iter();
    messages
        .map(|message| String::from_utf8(message.data.to_vec()).unwrap())
        .collect()
}

pub fn warning(reasons: &str) -> Option<(Code, String)> {
    let text = "warning: incomplete log stream. some logs could not be retrieved for the \
                following reasons: ";
    Some((Code::Unknown, format!("{text}{reasons}")))
}
