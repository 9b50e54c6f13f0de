//! Measures the time until an agent has received an assigned task, in an idle cluster.
//!
//! An agent in this process joins the cluster. The measurement then creates services one at a time, each with a single
//! task on that agent.

use std::{
    collections::BTreeMap,
    path::Path,
    sync::Arc,
    time::{Duration, SystemTime},
};

use anyhow::{Context as _, bail};
use serde::Serialize;
use skep_agent::{
    Agent, Config, OnStop,
    executor::{Controller, Executor, Failure, TaskContext, null::NullExecutor},
};
use skep_proto::{
    id,
    v1::{
        Annotations, ContainerSpec, CreateServiceRequest, ListClustersRequest, ListNodesRequest,
        NodeDescription, Peer, Placement, RemoveServiceRequest, ReplicatedService, SelectBy,
        ServiceSpec, Task, TaskSpec, TaskState, WatchMessage, WatchRequest,
        control_client::ControlClient, node_spec::Availability, object::Object, select_by::By,
        service_spec::Mode, task_spec::Runtime, watch_client::WatchClient,
        watch_request::WatchEntry,
    },
};
use skep_security::{TcpDial, Tls, join};
use tokio::{sync::mpsc, time::timeout};
use tonic::{Streaming, transport::Channel};

use crate::{control, dir_on_disk};

/// The timeout for a task.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Bits of `WatchActionKind`: update and remove.
const UPDATE: i32 = 2;
const REMOVE: i32 = 4;

/// The latencies in microseconds. All of them end when the agent creates the controller of the task. At this time,
/// the agent has received the assignment and stored the task.
///
/// Only the leader knows when it has committed the assignment. `from_write` starts before that time and `from_event`
/// after it.
#[derive(Debug, Serialize)]
pub struct Latency {
    /// The number of measured tasks.
    pub tasks: usize,
    /// From the start of the transaction that assigned the task. This time comes from the clock of the leader, so it
    /// is only valid if the leader runs on this machine.
    pub from_write_p50_us: i64,
    /// See `from_write_p50_us`.
    pub from_write_p99_us: i64,
    /// From the event about the assignment on the Watch API. It is negative if the agent has received the task earlier.
    pub from_event_p50_us: i64,
    /// See `from_event_p50_us`.
    pub from_event_p99_us: i64,
    /// From the call that created the service.
    pub from_create_p50_us: i64,
    /// See `from_create_p50_us`.
    pub from_create_p99_us: i64,
}

/// The times of a task.
struct Times {
    /// The service was created.
    created: SystemTime,
    /// The leader has started the transaction that assigned the task.
    written: SystemTime,
    /// The Watch API has reported the assignment.
    reported: SystemTime,
    /// The agent has created the controller of the task.
    received: SystemTime,
}

/// An executor whose tasks do nothing. It reports the time at which it receives a task.
struct ReportingExecutor {
    received: mpsc::UnboundedSender<(String, SystemTime)>,
}

impl Executor for ReportingExecutor {
    fn describe(&self, description: &mut NodeDescription) {
        NullExecutor.describe(description);
    }

    fn controller(&self, context: TaskContext) -> Result<Box<dyn Controller>, Failure> {
        // An error means that the measurement has ended.
        let _ = self
            .received
            .send((context.task.id.clone(), SystemTime::now()));
        NullExecutor.controller(context)
    }
}

/// Joins an agent to the cluster of a control socket and measures `tasks` tasks. Afterwards, the node of the agent
/// remains in the cluster with the state DOWN.
#[expect(
    clippy::disallowed_methods,
    reason = "there is one message for each task"
)]
pub async fn measure(socket: &Path, tls: bool, tasks: usize) -> anyhow::Result<Latency> {
    let channel = control::channel(socket, tls).await?;
    let mut control = ControlClient::new(channel.clone());
    let dir = dir_on_disk()?;
    let (received, receipts) = mpsc::unbounded_channel();
    let executor = ReportingExecutor { received };
    let (agent, node_id) = start(&mut control, dir.path(), executor).await?;
    let entry = WatchEntry {
        kind: "task".to_owned(),
        action: UPDATE | REMOVE,
        filters: vec![SelectBy {
            by: Some(By::NodeId(node_id.clone())),
        }],
    };
    let request = WatchRequest {
        entries: vec![entry],
        ..Default::default()
    };
    let changes = WatchClient::new(channel).watch(request).await?.into_inner();
    let mut watcher = Watcher { changes, receipts };
    let mut measured = Vec::new();
    for _ in 0..tasks {
        let round = one(&mut control, &node_id, &mut watcher);
        measured.push(timeout(TIMEOUT, round).await.context("a task hangs")??);
    }
    agent.stop().await;
    Ok(summary(&measured))
}

/// Starts an agent and waits until it has registered. Also returns its node ID.
async fn start(
    control: &mut ControlClient<Channel>,
    state_dir: &Path,
    executor: ReportingExecutor,
) -> anyhow::Result<(Agent, String)> {
    let clusters = control.list_clusters(ListClustersRequest::default());
    let clusters = clusters.await?.into_inner().clusters;
    let cluster = clusters.first().context("there is no cluster")?;
    let token = cluster.root_ca().join_tokens().worker.parse()?;
    let nodes = control.list_nodes(ListNodesRequest::default());
    let nodes = nodes.await?.into_inner().nodes;
    let managers = nodes.into_iter().filter_map(|node| node.manager_status);
    let leader = managers.into_iter().find(|manager| manager.leader);
    let addr = leader.context("there is no leader")?.addr;
    let credentials = join::join(Arc::new(TcpDial), &addr, &token, Availability::Active).await?;
    let node_id = credentials.identity().node_id.clone();
    let agent = Agent::start(Config {
        node_id: node_id.clone(),
        state_dir: state_dir.to_owned(),
        hostname: "latency".to_owned(),
        tls: Tls::new(credentials),
        executor: Arc::new(executor),
        managers: vec![Peer {
            node_id: String::new(),
            addr,
        }],
        labels: BTreeMap::new(),
        generic_resources: Vec::new(),
        on_stop: OnStop::Stop,
        ephemeral: false,
    })?;
    let mut ready = agent.ready();
    timeout(TIMEOUT, ready.wait_for(|ready| *ready)).await??;
    Ok((agent, node_id))
}

/// Receives events about tasks.
struct Watcher {
    /// Events of the Watch API.
    changes: Streaming<WatchMessage>,
    /// Task IDs from the agent, each with the time at which it has received the task.
    receipts: mpsc::UnboundedReceiver<(String, SystemTime)>,
}

impl Watcher {
    /// Waits for the next commit. Returns its changed tasks, each with `true` if it was removed.
    async fn change(&mut self) -> anyhow::Result<Vec<(Task, bool)>> {
        let message = self.changes.message().await?;
        let events = message.context("the watch has ended")?.events;
        let tasks = events.into_iter().filter_map(|event| {
            match event.object.and_then(|object| object.object) {
                Some(Object::Task(task)) => Some((task, event.action == REMOVE)),
                _ => None,
            }
        });
        Ok(tasks.collect())
    }
}

/// Creates a service with one task, measures it, and removes the service.
async fn one(
    control: &mut ControlClient<Channel>,
    node_id: &str,
    watcher: &mut Watcher,
) -> anyhow::Result<Times> {
    let request = CreateServiceRequest {
        spec: Some(spec(node_id)),
    };
    let created = SystemTime::now();
    let service = control.create_service(request).await?.into_inner().service;
    let service_id = service.context("no service in the answer")?.id;
    let (task, reported) = loop {
        let changed = watcher.change().await?;
        let reported = SystemTime::now();
        let ours = |task: &Task| task.service_id == service_id;
        if let Some((task, _)) = changed.into_iter().find(|(task, _)| ours(task)) {
            break (task, reported);
        }
    };
    if task.status().state() != TaskState::Assigned {
        bail!("the first event of the task is not its assignment");
    }
    let written = task
        .meta()
        .updated_at
        .context("the task has no timestamp")?;
    let (_, received) = loop {
        let receipt = watcher.receipts.recv().await;
        let receipt = receipt.context("the agent has ended")?;
        if receipt.0 == task.id {
            break receipt;
        }
    };
    control
        .remove_service(RemoveServiceRequest { service_id })
        .await?;
    loop {
        let changed = watcher.change().await?;
        if changed.iter().any(|(of, gone)| *gone && of.id == task.id) {
            break;
        }
    }
    Ok(Times {
        created,
        written: written.try_into()?,
        reported,
        received,
    })
}

fn spec(node_id: &str) -> ServiceSpec {
    let placement = Placement {
        constraints: vec![format!("node.id=={node_id}")],
        ..Default::default()
    };
    let container = ContainerSpec {
        image: "process".to_owned(),
        args: vec!["true".to_owned()],
        ..Default::default()
    };
    ServiceSpec {
        annotations: Some(Annotations {
            name: format!("latency-{}", id::random()),
            ..Default::default()
        }),
        task: Some(TaskSpec {
            runtime: Some(Runtime::Container(container)),
            placement: Some(placement),
            ..Default::default()
        }),
        mode: Some(Mode::Replicated(ReplicatedService { replicas: 1 })),
        ..Default::default()
    }
}

fn summary(measured: &[Times]) -> Latency {
    let sorted = |since: fn(&Times) -> SystemTime| {
        let mut all: Vec<_> = measured
            .iter()
            .map(|times| micros(since(times), times.received))
            .collect();
        all.sort_unstable();
        move |share: f64| {
            let index = (all.len() as f64 * share) as usize;
            all.get(index.min(all.len().saturating_sub(1)))
                .copied()
                .unwrap_or(0)
        }
    };
    let written = sorted(|times| times.written);
    let reported = sorted(|times| times.reported);
    let created = sorted(|times| times.created);
    Latency {
        tasks: measured.len(),
        from_write_p50_us: written(0.5),
        from_write_p99_us: written(0.99),
        from_event_p50_us: reported(0.5),
        from_event_p99_us: reported(0.99),
        from_create_p50_us: created(0.5),
        from_create_p99_us: created(0.99),
    }
}

fn micros(from: SystemTime, to: SystemTime) -> i64 {
    match to.duration_since(from) {
        Ok(after) => after.as_micros() as i64,
        Err(before) => -(before.duration().as_micros() as i64),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latencies_end_with_the_agent_and_may_be_negative() {
        let at = |micros| SystemTime::UNIX_EPOCH + Duration::from_micros(micros);
        let measured: Vec<_> = (0..100)
            .map(|n| Times {
                created: at(0),
                written: at(900),
                reported: at(1100),
                received: at(1000 + n),
            })
            .collect();
        let latency = summary(&measured);
        assert_eq!(latency.tasks, 100);
        assert_eq!(
            (latency.from_write_p50_us, latency.from_write_p99_us),
            (150, 199)
        );
        assert_eq!(
            (latency.from_event_p50_us, latency.from_event_p99_us),
            (-50, -1)
        );
        assert_eq!(
            (latency.from_create_p50_us, latency.from_create_p99_us),
            (1050, 1099)
        );
    }
}
