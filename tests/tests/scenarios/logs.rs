//! Logs of services whose tasks run on several nodes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use futures_util::stream::{self, BoxStream, StreamExt as _};
use skep_agent::executor::{
    Controller, Executor, Failure, LogLine, TaskContext, null::NullExecutor,
};
use skep_proto::v1::{
    LogMessage, LogSelector, LogStream, LogSubscriptionOptions, NodeDescription,
    SubscribeLogsMessage, SubscribeLogsRequest, node_spec::Availability, node_status::State,
};
use skep_tests::cluster::{Cluster, eventually};
use tokio::time::{sleep, timeout};
use tonic::{Status, Streaming};

/// The timeout of a test's steps. It is long because the machine can be busy.
const TIMEOUT: Duration = Duration::from_secs(60);

async fn subscribe(
    cluster: &Cluster,
    manager: &str,
    service_id: &str,
    follow: bool,
) -> Streaming<SubscribeLogsMessage> {
    let request = SubscribeLogsRequest {
        selector: Some(LogSelector {
            service_ids: vec![service_id.to_owned()],
            ..Default::default()
        }),
        options: Some(LogSubscriptionOptions {
            follow,
            ..Default::default()
        }),
    };
    let mut logs = cluster.logs_of(manager).await;
    logs.subscribe_logs(request).await.unwrap().into_inner()
}

/// Reads all messages and the final error.
async fn read(mut logs: Streaming<SubscribeLogsMessage>) -> (Vec<LogMessage>, Option<Status>) {
    let mut messages = Vec::new();
    let read = async {
        loop {
            match logs.message().await {
                Ok(Some(message)) => messages.extend(message.messages),
                Ok(None) => return None,
                Err(status) => return Some(status),
            }
        }
    };
    let end = timeout(TIMEOUT, read).await.expect("the logs hang");
    (messages, end)
}

/// The output of each task of the service.
pub async fn lines(cluster: &Cluster, service_id: &str) -> BTreeMap<String, String> {
    let manager = cluster.leader().await;
    let (messages, _) = read(subscribe(cluster, &manager, service_id, false).await).await;
    let mut written = BTreeMap::<_, String>::new();
    for message in messages {
        let line = String::from_utf8_lossy(&message.data);
        let task_id = message.context().task_id.clone();
        written.entry(task_id).or_default().push_str(&line);
    }
    written
}

fn origins(messages: &[LogMessage]) -> BTreeSet<(String, String)> {
    let contexts = messages.iter().map(LogMessage::context);
    contexts
        .map(|context| (context.task_id.clone(), context.node_id.clone()))
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn r48_every_manager_returns_the_logs_of_all_nodes_and_a_warning_for_dead_ones() {
    let mut cluster = Cluster::start(3, 2).await;
    let web = cluster.create("web", 10, &["true"]).await;
    let tasks = cluster.running(&web.id, 10).await;
    let placed: BTreeSet<_> = tasks
        .iter()
        .map(|task| (task.id.clone(), task.node_id.clone()))
        .collect();
    for manager in cluster.managers() {
        let (messages, end) = read(subscribe(&cluster, &manager, &web.id, false).await).await;
        assert!(end.is_none(), "{manager}: {end:?}");
        assert_eq!(origins(&messages), placed, "{manager}");
        assert_eq!(messages.len(), 10, "{manager}");
    }

    let dead = cluster.id("worker-1");
    cluster.kill("worker-1").await;
    let manager = cluster.follower().await;
    let (messages, end) = read(subscribe(&cluster, &manager, &web.id, false).await).await;
    assert!(
        messages
            .iter()
            .all(|message| message.context().node_id != dead)
    );
    let told = end.expect("a warning").message().to_owned();
    let (unavailable, disconnected) = (
        format!("node {dead} is not available"),
        format!("node {dead} disconnected unexpectedly"),
    );
    assert!(
        told.starts_with("warning: incomplete log stream. some logs could not be retrieved for")
            && (told.ends_with(&unavailable) || told.ends_with(&disconnected)),
        "{told}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_gets_the_logs_of_later_tasks() {
    let cluster = Cluster::start(3, 1).await;
    let web = cluster.create("web", 1, &["true"]).await;
    cluster.running(&web.id, 1).await;
    let manager = cluster.follower().await;
    let mut logs = subscribe(&cluster, &manager, &web.id, true).await;
    let first = timeout(TIMEOUT, logs.message()).await.unwrap().unwrap();
    assert_eq!(first.unwrap().messages.len(), 1);
    cluster.scale(&web.id, 6).await;
    let mut seen = BTreeSet::new();
    let others = async {
        while seen.len() < 5 {
            let message = logs.message().await.unwrap().expect("the stream has ended");
            seen.extend(origins(&message.messages));
        }
    };
    timeout(TIMEOUT, others).await.expect("lines of new tasks");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_gets_the_logs_of_processes_that_start_later() {
    let cluster = Cluster::of_processes(1, 1).await;
    let command = ["sh", "-c", "echo hello; exec sleep 1000"];
    let web = cluster.create("web", 0, &command).await;
    let manager = cluster.leader().await;
    let mut logs = subscribe(&cluster, &manager, &web.id, true).await;
    cluster.scale(&web.id, 8).await;
    let mut seen = BTreeSet::new();
    let all = async {
        while seen.len() < 8 {
            let message = logs.message().await.unwrap().expect("the stream has ended");
            seen.extend(origins(&message.messages));
        }
    };
    timeout(TIMEOUT, all).await.expect("a line of each task");
}

/// An executor whose tasks have an endless log.
#[derive(Default)]
struct Flooding {
    lines: Arc<AtomicUsize>,
}

impl Executor for Flooding {
    fn describe(&self, description: &mut NodeDescription) {
        NullExecutor.describe(description);
    }

    fn controller(&self, context: TaskContext) -> Result<Box<dyn Controller>, Failure> {
        NullExecutor.controller(context)
    }

    fn logs(
        &self,
        _: &TaskContext,
        _: LogSubscriptionOptions,
    ) -> Option<BoxStream<'static, Result<LogLine, Failure>>> {
        let lines = Arc::clone(&self.lines);
        let endless = stream::repeat_with(move || {
            lines.fetch_add(1, Ordering::Relaxed);
            Ok(LogLine {
                timestamp: skep_proto::Timestamp::default(),
                stream: LogStream::Stdout,
                data: vec![b'x'; 10_000].into(),
            })
        });
        Some(endless.boxed())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unread_logs_do_not_block_other_calls_on_their_connection() {
    let executor = Arc::new(Flooding::default());
    let lines = Arc::clone(&executor.lines);
    let cluster = Cluster::with_executor(3, 1, executor).await;
    // All tasks run on the worker, which has only one connection to its manager.
    for manager in cluster.managers() {
        cluster
            .set_availability(&manager, Availability::Drain)
            .await;
    }
    let web = cluster.create("web", 1, &["true"]).await;
    cluster.running(&web.id, 1).await;
    let mut unread = Vec::new();
    for manager in cluster.managers() {
        for _ in 0..3 {
            unread.push(subscribe(&cluster, &manager, &web.id, true).await);
        }
    }
    // When the worker stops writing, all buffers between it and the client are full.
    eventually("pause in the log output", async || {
        let before = lines.load(Ordering::Relaxed);
        sleep(Duration::from_millis(500)).await;
        (before > 0 && lines.load(Ordering::Relaxed) == before).then_some(())
    })
    .await;
    let written = lines.load(Ordering::Relaxed) * 10_000;
    assert!(
        written < 9 * 12_000_000,
        "{written} bytes are held for 9 readers"
    );
    cluster.scale(&web.id, 20).await;
    cluster.running(&web.id, 20).await;
    cluster.node_is("worker-1", State::Ready).await;

    // The client can continue to read where it has stopped.
    let mut last = unread.pop().unwrap();
    for _ in 0..100 {
        let message = timeout(TIMEOUT, last.message()).await.unwrap().unwrap();
        assert!(message.is_some_and(|message| !message.messages.is_empty()));
    }
}
