//! A command broker on the leader's store, with calls of clients and nodes.

use std::time::Duration;

use futures_util::{StreamExt as _, stream::BoxStream};
use skep_model::executor;
use skep_proto::{
    skep::{
        Checkpoint, CheckpointChunk, CheckpointProgress, CheckpointResult, CreateCheckpointRequest,
        ListCheckpointsRequest, ListCheckpointsResponse, MoveTaskRequest, NodeCommand,
        NodeCommandResult, ReportCommandRequest, node_command::Command,
    },
    v1::{
        ContainerSpec, EngineDescription, Node, NodeDescription, ReplicatedService, Service,
        TaskSpec, TaskState, node_status, service_spec::Mode, task_spec::Runtime,
    },
};
use skep_store::{Error, Store, Task, Tx, testing::leading};
use tokio::{sync::mpsc, task::JoinHandle, time::timeout};
use tonic::{Code, Status};

use crate::{
    checkpoints::{self, moving},
    node_commands::{Answers, CommandBroker, listen, pipes},
    time,
};

/// The time limit for all waits in tests.
pub const TIMEOUT: Duration = Duration::from_secs(10);

pub type Messages<T> = BoxStream<'static, Result<T, Status>>;

/// Returns a valid ID that begins with `name`.
pub fn id(name: &str) -> String {
    format!("{name:0<25}")
}

pub struct World {
    pub store: Store,
    pub broker: CommandBroker,
    pub running: Option<tokio_util::sync::DropGuard>,
}

impl World {
    /// Creates a world in which the task `t1` of the service `s1` runs on the node `n1`. The node `n2`
    /// is empty. Both can have checkpoints.
    pub async fn new() -> Self {
        let store = leading(|| time::now().into());
        let broker = CommandBroker::new(store.clone());
        let running = Some(broker.begin());
        let world = Self {
            store,
            broker,
            running,
        };
        let mut service = Service {
            id: id("s1"),
            ..Service::default()
        };
        let spec = service.spec_mut();
        spec.annotations_mut().name = "web".to_owned();
        spec.mode = Some(Mode::Replicated(ReplicatedService { replicas: 1 }));
        let mut task = Task {
            id: id("t1"),
            service_id: id("s1"),
            node_id: id("n1"),
            slot: 1,
            spec: Some(
                TaskSpec {
                    runtime: Some(Runtime::Container(ContainerSpec {
                        image: "counter".to_owned(),
                        ..ContainerSpec::default()
                    })),
                    ..TaskSpec::default()
                }
                .into(),
            ),
            service_annotations: service.spec().annotations.clone().map(Into::into),
            desired_state: TaskState::Running.into(),
            ..Task::default()
        };
        task.status_mut().set_state(TaskState::Running);
        let nodes = [node("n1"), node("n2")];
        world
            .write(|tx| {
                tx.create(service).unwrap();
                for node in nodes {
                    tx.create(node).unwrap();
                }
                tx.create(task).unwrap();
            })
            .await;
        world
    }

    pub async fn write(&self, transaction: impl FnOnce(&mut Tx)) {
        let write = self.store.update(|tx| {
            transaction(tx);
            Ok::<_, Error>(())
        });
        Box::pin(write).await.unwrap();
    }

    pub async fn change_node(&self, name: &str, change: impl FnOnce(&mut Node)) {
        self.write(|tx| {
            let mut node = Node::clone(tx.get::<Node>(&id(name)).unwrap());
            change(&mut node);
            tx.update(node).unwrap();
        })
        .await;
    }

    pub async fn set_state(&self, task_id: &str, state: TaskState, error: &str) {
        self.write(|tx| {
            let mut task = Task::clone(tx.get::<Task>(task_id).unwrap());
            task.status_mut().set_state(state);
            task.status_mut().err = error.to_owned();
            tx.update(task).unwrap();
        })
        .await;
    }

    pub fn tasks(&self) -> Vec<Task> {
        let snapshot = self.store.snapshot();
        snapshot
            .all::<Task>()
            .map(|task| Task::clone(task))
            .collect()
    }

    pub fn listen(&self, node: &str) -> FakeNode {
        FakeNode {
            id: id(node),
            broker: self.broker.clone(),
            commands: listen(&self.broker.term().unwrap(), id(node)),
        }
    }

    pub fn create(&self, name: &str) -> Result<Answers, Status> {
        let request = CreateCheckpointRequest {
            task_id: id("t1"),
            name: name.to_owned(),
            ..Default::default()
        };
        checkpoints::create(&self.broker.term()?, request)
    }

    pub fn move_to(&self, node: &str) -> Result<Answers, Status> {
        let request = MoveTaskRequest {
            task_id: id("t1"),
            node_id: match node {
                "" => String::new(),
                node => id(node),
            },
            options: None,
        };
        moving::start(self.broker.term()?, request)
    }

    pub async fn list(&self, task_id: &str) -> ListCheckpointsResponse {
        let request = ListCheckpointsRequest {
            task_id: task_id.to_owned(),
        };
        let term = self.broker.term().unwrap();
        checkpoints::list(&term, request).await.unwrap()
    }

    pub fn is_idle(&self) -> bool {
        let term = self.broker.term().unwrap();
        let state = term.state.lock();
        state.commands.open().all(|open| open == 0)
            && state.reserved.is_empty()
            && state.pipes.is_empty()
    }

    pub fn is_empty(&self) -> bool {
        let term = self.broker.term().unwrap();
        self.is_idle() && term.state.lock().commands.open().next().is_none()
    }
}

impl Drop for World {
    fn drop(&mut self) {
        self.store.follow();
    }
}

/// Returns a node that can have checkpoints.
pub fn node(name: &str) -> Node {
    let labels = [executor::CHECKPOINTS, executor::MOVES];
    let labels = labels.map(|name| (name.to_owned(), "true".to_owned()));
    let mut node = Node {
        id: id(name),
        description: Some(NodeDescription {
            hostname: name.to_owned(),
            engine: Some(EngineDescription {
                labels: labels.into(),
                ..EngineDescription::default()
            }),
            ..NodeDescription::default()
        }),
        ..Node::default()
    };
    node.status_mut().set_state(node_status::State::Ready);
    node
}

/// A node that listens for commands.
pub struct FakeNode {
    pub id: String,
    broker: CommandBroker,
    pub commands: Messages<NodeCommand>,
}

impl FakeNode {
    pub async fn next(&mut self) -> (String, Command) {
        let command = next(&mut self.commands).await;
        (command.id, command.command.unwrap())
    }

    /// Expects the cancellation of a command.
    pub async fn expect_cancel(&mut self, command_id: &str) {
        let expected = Command::Cancel(command_id.to_owned());
        assert_eq!(self.next().await, (command_id.to_owned(), expected));
    }

    pub fn report(&self, report: ReportCommandRequest) -> Result<(), Status> {
        let term = self.broker.term()?;
        term.report(&self.id, report)
    }

    pub fn progress(&self, command_id: &str, step: &str) -> Result<(), Status> {
        self.report(ReportCommandRequest {
            command_id: command_id.to_owned(),
            progress: Some(CheckpointProgress {
                step: step.to_owned(),
                ..CheckpointProgress::default()
            }),
            result: None,
        })
    }

    pub fn succeed(&self, command_id: &str, checkpoints: Vec<Checkpoint>) -> Result<(), Status> {
        self.report(ReportCommandRequest {
            command_id: command_id.to_owned(),
            progress: None,
            result: Some(NodeCommandResult {
                checkpoints,
                ..NodeCommandResult::default()
            }),
        })
    }

    pub fn fail(&self, command_id: &str, code: Code, error: &str) -> Result<(), Status> {
        self.report(ReportCommandRequest {
            command_id: command_id.to_owned(),
            progress: None,
            result: Some(NodeCommandResult {
                code: code.into(),
                error: error.to_owned(),
                checkpoints: Vec::new(),
            }),
        })
    }

    /// Opens a stream on which the node sends a checkpoint.
    pub fn send(&self) -> Sender {
        let (chunks, receiver) = mpsc::channel(1);
        let term = self.broker.term().unwrap();
        let node_id = self.id.clone();
        let messages = futures_util::stream::unfold(receiver, async |mut receiver| {
            Some((receiver.recv().await?, receiver))
        });
        let call =
            tokio::spawn(async move { pipes::accept(&term, &node_id, messages.boxed()).await });
        Sender { chunks, call }
    }

    pub fn receive(&self, transfer_id: &str) -> Result<Messages<CheckpointChunk>, Status> {
        pipes::deliver(&*self.broker.term()?, &self.id, transfer_id)
    }
}

pub struct Sender {
    pub chunks: mpsc::Sender<Result<CheckpointChunk, Status>>,
    pub call: JoinHandle<Result<(), Status>>,
}

impl Sender {
    pub async fn send(&self, chunk: CheckpointChunk) {
        let sent = timeout(TIMEOUT, self.chunks.send(Ok(chunk))).await;
        sent.expect("timed out sending the chunk").unwrap();
    }

    pub async fn ended(self) -> Result<(), Status> {
        timeout(TIMEOUT, self.call).await.unwrap().unwrap()
    }
}

pub fn first_chunk(transfer_id: &str, size: u64, data: &'static [u8]) -> CheckpointChunk {
    CheckpointChunk {
        transfer_id: transfer_id.to_owned(),
        size,
        data: data.into(),
    }
}

pub fn chunk(data: &'static [u8]) -> CheckpointChunk {
    first_chunk("", 0, data)
}

pub async fn next<T>(stream: &mut Messages<T>) -> T {
    let next = timeout(TIMEOUT, stream.next()).await;
    next.expect("timed out waiting for a message")
        .expect("the stream ended")
        .unwrap()
}

/// The remaining steps of a call, and its result.
pub type Rest = (Vec<String>, Result<CheckpointResult, (Code, String)>);

/// Reads the answers to the end.
pub async fn rest(mut answers: Answers) -> Rest {
    let mut steps = Vec::new();
    loop {
        let answer = timeout(4 * TIMEOUT, answers.next()).await;
        match answer
            .expect("the call timed out")
            .expect("the call ends with a result")
        {
            Ok(CheckpointProgress {
                result: Some(result),
                ..
            }) => {
                assert!(answers.next().await.is_none(), "no message follows the end");
                return (steps, Ok(result));
            }
            Ok(progress) => steps.push(progress.step),
            Err(error) => {
                assert!(answers.next().await.is_none(), "no message follows the end");
                return (steps, Err(told(error)));
            }
        }
    }
}

pub fn told(error: Status) -> (Code, String) {
    (error.code(), error.message().to_owned())
}

/// Returns the error of a call that is refused at once.
pub fn refused(answers: Result<Answers, Status>) -> (Code, String) {
    told(answers.err().expect("the call should be refused"))
}
