//! Whole agents that obey the commands of a manager: checkpoints, and tasks that move between two nodes.

#[allow(dead_code, reason = "other tests use the remaining helpers")]
#[path = "../agent/dispatcher.rs"]
mod dispatcher;

/// Helpers that the fake manager needs.
mod support {
    pub(super) async fn until(what: &str, mut condition: impl FnMut() -> bool) {
        crate::support::until(what, async || condition()).await;
    }
}

use std::{collections::BTreeMap, fs, path::PathBuf, sync::Arc};

use skep_agent::{Agent, Config, OnStop};
use skep_proto::{
    skep::{
        CreateCheckpointRequest, ListCheckpointsRequest, ReceiveTaskCommand,
        RemoveCheckpointRequest, RestoreCheckpointRequest, SendTaskCommand, node_command::Command,
    },
    v1::{self, TaskState, port_config::Protocol},
};
use skep_security::Role;
use tonic::Code;

use self::dispatcher::{Cluster, Manager};
use crate::{
    checkpoints::COUNTER,
    network::{forwarded, has_bridge, port},
    support::{Bench, checkpoint_bench, until},
};

/// A node with a manager of its own.
struct Node {
    bench: Bench,
    manager: Manager,
    cluster: Arc<Cluster>,
    name: &'static str,
}

impl Node {
    async fn new(cluster: &Arc<Cluster>, name: &'static str) -> Option<Self> {
        let bench = checkpoint_bench().await?;
        has_bridge(&bench).then_some(())?;
        Some(Self {
            bench,
            manager: cluster.manager(&format!("manager-of-{name}")).await,
            cluster: Arc::clone(cluster),
            name,
        })
    }

    /// Starts the agent. It has another executor each time, as after a restart of the daemon.
    async fn agent(&self) -> Agent {
        let dir = self.bench.dir.path();
        Agent::start(Config {
            node_id: self.name.to_owned(),
            state_dir: dir.to_owned(),
            hostname: self.name.to_owned(),
            tls: self.cluster.tls(self.name, Role::Worker),
            executor: Arc::new(crate::support::checkpoint_executor(dir).await),
            managers: vec![self.manager.peer.clone()],
            labels: BTreeMap::new(),
            generic_resources: Vec::new(),
            on_stop: OnStop::Keep,
            ephemeral: false,
        })
        .unwrap()
    }

    fn task(&self) -> v1::Task {
        let mut task = (*self.bench.shell(COUNTER).task).clone();
        task.desired_state = TaskState::Running as i32;
        task.status_mut().state = TaskState::Assigned as i32;
        task.endpoint.get_or_insert_default().ports = vec![port(Protocol::Tcp, 80, 0)];
        task
    }

    fn dir(&self, task: &v1::Task) -> PathBuf {
        self.bench.dir.path().join("worker/tasks").join(&task.id)
    }

    /// Returns the numbers that a task has counted on this node.
    fn numbers(&self, task: &v1::Task) -> Vec<u64> {
        let log = fs::read_to_string(self.dir(task).join("log")).unwrap_or_default();
        let lines = log.lines().filter_map(|line| line.split(' ').next_back());
        lines.filter_map(|number| number.parse().ok()).collect()
    }

    async fn counts_to(&self, task: &v1::Task, number: u64) {
        until(&format!("the task counts to {number}"), async || {
            let numbers = self.numbers(task);
            numbers.last().is_some_and(|last| *last >= number)
        })
        .await;
    }

    /// Waits until the node reports the port that is published now.
    async fn reports_its_port(&self, task: &v1::Task) {
        until("the port is reported", async || {
            let status = self.manager.statuses(task).pop().unwrap_or_default();
            let ports = status.port_status.unwrap_or_default().ports;
            let reported = ports.first().map(|port| port.published_port.into());
            reported == Some(forwarded(task))
        })
        .await;
    }

    async fn remove(&self, task: &v1::Task, agent: &Agent) {
        self.manager.remove(task);
        until("the task is removed", async || agent.task_count() == 0).await;
    }

    fn send(&self, task: &v1::Task, transfer: &str) -> Command {
        Command::Send(SendTaskCommand {
            task_id: task.id.clone(),
            transfer_id: transfer.to_owned(),
            options: None,
        })
    }
}

#[tokio::test]
async fn a_manager_creates_restores_and_removes_checkpoints() {
    let cluster = Arc::new(Cluster::new());
    let Some(node) = Node::new(&cluster, "one").await else {
        return;
    };
    let (task, commands) = (node.task(), &node.manager.commands);
    node.manager.put(&task);
    let agent = node.agent().await;
    node.manager.reported(&task, TaskState::Running).await;
    node.counts_to(&task, 5).await;
    let create = |name: &str| {
        Command::Create(CreateCheckpointRequest {
            task_id: task.id.clone(),
            name: name.to_owned(),
            ..Default::default()
        })
    };
    let created = commands.run("c1", create("first")).await;
    assert_eq!((created.code, created.error.as_str()), (0, ""));
    let refused = commands.run("c2", create("second")).await;
    assert_eq!(refused.code, i32::from(Code::FailedPrecondition));
    assert!(refused.error.contains("\"first\""), "{}", refused.error);
    let list = Command::List(ListCheckpointsRequest {
        task_id: String::new(),
    });
    let listed = commands.run("c3", list).await;
    assert_eq!(listed.checkpoints, created.checkpoints);
    assert_eq!(listed.checkpoints[0].node_id, "one");
    let remove = || {
        Command::Remove(RemoveCheckpointRequest {
            task_id: task.id.clone(),
            name: "first".to_owned(),
        })
    };
    let refused = commands.run("c4", remove()).await;
    assert!(refused.error.contains("restore"), "{}", refused.error);

    // A restart of the daemon changes nothing.
    let last = *node.numbers(&task).last().unwrap();
    drop(agent);
    node.manager.end_session();
    let agent = node.agent().await;
    let restore = Command::Restore(RestoreCheckpointRequest {
        task_id: task.id.clone(),
        name: String::new(),
    });
    let restored = commands.run("c5", restore).await;
    assert_eq!((restored.code, restored.error.as_str()), (0, ""));
    node.counts_to(&task, last + 5).await;
    node.reports_its_port(&task).await;
    let numbers = node.numbers(&task);
    assert_eq!(numbers.len() as u64, *numbers.last().unwrap());
    assert_eq!(commands.run("c6", remove()).await.code, 0);
    let missing = commands.run("c7", remove()).await;
    assert_eq!(missing.code, i32::from(Code::NotFound));
    node.remove(&task, &agent).await;
}

#[tokio::test]
async fn a_task_moves_to_another_node_with_its_memory() {
    let cluster = Arc::new(Cluster::new());
    let Some(old) = Node::new(&cluster, "old").await else {
        return;
    };
    let new = Node::new(&cluster, "new").await.unwrap();
    let task = old.task();
    old.manager.put(&task);
    let (old_agent, new_agent) = (old.agent().await, new.agent().await);
    old.manager.reported(&task, TaskState::Running).await;
    old.counts_to(&task, 5).await;

    let moved = new.task();
    let receive = Command::Receive(ReceiveTaskCommand {
        task_id: moved.id.clone(),
        transfer_id: "t1".to_owned(),
    });
    new.manager.commands.send("receive", receive).await;
    let sent = old
        .manager
        .commands
        .run("send", old.send(&task, "t1"))
        .await;
    assert_eq!((sent.code, sent.error.as_str()), (0, ""));
    let received = new.manager.commands.result("receive").await;
    assert_eq!((received.code, received.error.as_str()), (0, ""));
    let last = *old.numbers(&task).last().unwrap();

    new.manager.put(&moved);
    old.manager.want(&task, TaskState::Shutdown);
    new.manager.reported(&moved, TaskState::Running).await;
    old.manager.reported(&task, TaskState::Shutdown).await;
    new.counts_to(&moved, last + 5).await;
    new.reports_its_port(&moved).await;
    assert_eq!(
        new.numbers(&moved)[0],
        last + 1,
        "the task continues with the next number"
    );
    assert_eq!(*old.numbers(&task).last().unwrap(), last);
    let received = new.bench.dir.path().join("worker/received");
    assert_eq!(fs::read_dir(received).unwrap().count(), 0);
    for (node, task) in [(&old, &task), (&new, &moved)] {
        let checkpoint = node.dir(task).join("checkpoints/move");
        until("no node has the checkpoint", async || !checkpoint.exists()).await;
    }
    old.remove(&task, &old_agent).await;
    new.remove(&moved, &new_agent).await;
}

#[tokio::test]
async fn a_move_that_is_not_committed_leaves_the_task_where_it_was() {
    let cluster = Arc::new(Cluster::new());
    let Some(node) = Node::new(&cluster, "one").await else {
        return;
    };
    let task = node.task();
    node.manager.put(&task);
    let agent = node.agent().await;
    node.manager.reported(&task, TaskState::Running).await;
    node.counts_to(&task, 5).await;
    let receive = |transfer: &str| {
        Command::Receive(ReceiveTaskCommand {
            task_id: skep_proto::id::random(),
            transfer_id: transfer.to_owned(),
        })
    };
    let commands = &node.manager.commands;

    // The manager cancels the move after the checkpoint was sent.
    commands.send("r1", receive("u1")).await;
    assert_eq!(commands.run("s1", node.send(&task, "u1")).await.code, 0);
    let last = *node.numbers(&task).last().unwrap();
    commands.send("x1", Command::Cancel("s1".to_owned())).await;
    node.counts_to(&task, last + 5).await;

    // The daemon and its session end after the checkpoint was sent.
    commands.send("r2", receive("u2")).await;
    assert_eq!(commands.run("s2", node.send(&task, "u2")).await.code, 0);
    let last = *node.numbers(&task).last().unwrap();
    drop(agent);
    node.manager.end_session();
    let agent = node.agent().await;
    node.counts_to(&task, last + 5).await;
    let numbers = node.numbers(&task);
    assert_eq!(
        numbers.len() as u64,
        *numbers.last().unwrap(),
        "no number is missing"
    );
    node.remove(&task, &agent).await;
}

#[tokio::test]
async fn a_task_with_a_damaged_checkpoint_fails_with_the_reason() {
    let cluster = Arc::new(Cluster::new());
    let Some(node) = Node::new(&cluster, "one").await else {
        return;
    };
    let (task, moved) = (node.task(), node.task());
    node.manager.put(&task);
    let agent = node.agent().await;
    node.manager.reported(&task, TaskState::Running).await;
    let receive = Command::Receive(ReceiveTaskCommand {
        task_id: moved.id.clone(),
        transfer_id: "v1".to_owned(),
    });
    let commands = &node.manager.commands;
    commands.send("r", receive).await;
    assert_eq!(commands.run("s", node.send(&task, "v1")).await.code, 0);
    assert_eq!(commands.result("r").await.code, 0);
    let received = node.bench.dir.path().join("worker/received");
    let file = received.join(&moved.id).join("move/processes");
    let mut bytes = fs::read(&file).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&file, bytes).unwrap();
    node.manager.put(&moved);
    let status = node.manager.reported(&moved, TaskState::Failed).await;
    assert!(
        status.err.starts_with("cannot continue from checkpoint"),
        "{}",
        status.err
    );
    node.manager.remove(&moved);
    node.remove(&task, &agent).await;
}
