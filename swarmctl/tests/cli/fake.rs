//! A fake manager. It answers from a [`World`] that the test describes, and records all calls.

mod answers;
mod checkpoints;
mod serve;
mod skep;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard},
};

use skep_proto::{
    Shared,
    skep::{
        CheckTakeoverResponse, Checkpoint, CheckpointProgress, ExplainServiceResponse,
        GetRaftStatusResponse, checkpoints_server::CheckpointsServer,
        explain_server::ExplainServer, forecast_server::ForecastServer,
        raft_status_server::RaftStatusServer, takeover_server::TakeoverServer,
    },
    v1::{
        self, Annotations, Cluster, Config, ContainerSpec, Network, Node, NodeDescription,
        NodeStatus, ReplicatedService, Secret, Service, Task, TaskState, TaskStatus, Volume,
        control_server::ControlServer, list_service_statuses_response::ServiceStatus,
        logs_server::LogsServer, service_spec::Mode, task_spec::Runtime, watch_server::WatchServer,
    },
};
use tokio::{net::UnixListener, sync::oneshot, task::JoinSet};
use tokio_stream::wrappers::UnixListenerStream;
use tonic::{Status, transport::Server};

use self::{
    checkpoints::Checkpoints,
    serve::{Control, Logs, RaftStatus, Watch},
    skep::{Explain, Forecast, Takeover},
};

/// A change that is applied to the fake cluster while a client waits.
pub type Frame = Box<dyn FnOnce(&mut World) + Send>;

/// The state of the fake cluster.
#[derive(Default)]
pub struct World {
    pub services: Vec<Service>,
    pub nodes: Vec<Node>,
    pub tasks: Vec<Task>,
    pub clusters: Vec<Cluster>,
    pub secrets: Vec<Secret>,
    pub configs: Vec<Config>,
    pub networks: Vec<Network>,
    pub volumes: Vec<Volume>,
    pub statuses: Vec<ServiceStatus>,
    /// The state of replication. `None` for a manager that does not have this service.
    pub raft: Option<GetRaftStatusResponse>,
    /// The reasons why the service and its tasks wait. `None` for a manager without this RPC.
    pub waits: Option<ExplainServiceResponse>,
    /// The answer about a takeover. `None` for a Docker engine.
    pub takeover: Option<CheckTakeoverResponse>,
    /// The checkpoints of all nodes. The next field lists the nodes that do not answer.
    pub checkpoints: Vec<Checkpoint>,
    pub silent_nodes: Vec<String>,
    /// The answers to each call that creates or restores a checkpoint, or moves a task. Tasks with other IDs are
    /// refused.
    pub steps: BTreeMap<String, Vec<CheckpointProgress>>,
    /// The requests of these calls, as text.
    pub checkpoint_requests: Vec<String>,
    /// The warnings about each created or changed service.
    pub warnings: Vec<String>,
    /// The IDs of tasks with an old spec.
    pub old: BTreeSet<String>,
    /// The number of updates that conflict with a change of another client.
    pub conflicts: usize,
    /// The number of updates that asked for a rollback.
    pub rollbacks: usize,
    /// The change that the other client makes at each conflict.
    pub meddle: Option<fn(&mut Service)>,
    /// The changes that a watch sends, and the versions from which watches were resumed.
    pub changes: Vec<v1::WatchMessage>,
    pub resumed: Vec<Option<u64>>,
    /// The lines that a subscriber to logs gets, and the error at the end.
    pub logs: Vec<v1::LogMessage>,
    pub logs_end: Option<Status>,
    /// The number of followers whose stream breaks after these lines.
    pub logs_breaks: usize,
    pub log_requests: Vec<v1::SubscribeLogsRequest>,
    /// The errors of the next calls, of any kind.
    pub failures: VecDeque<Status>,
    /// The names of all calls, in order.
    pub calls: Vec<&'static str>,
    /// The changes to apply while a client waits. One is applied after each complete poll.
    pub script: VecDeque<Frame>,
    /// The calls of the current poll that have been answered.
    pub looked: BTreeSet<&'static str>,
}

impl World {
    /// Records one of the four calls that make up a poll. Applies the next change after the last one.
    fn look(&mut self, call: &'static str) {
        self.looked.insert(call);
        if self.looked.len() == 4 {
            self.looked.clear();
            if let Some(change) = self.script.pop_front() {
                change(self);
            }
        }
    }

    /// Sets the state and the desired state of the task `id`. Creates the task if there is none.
    pub fn task(&mut self, id: &str, slot: u64, state: TaskState, desired: TaskState) -> &mut Task {
        let at = self
            .tasks
            .iter()
            .position(|task| task.id == id)
            .unwrap_or_else(|| {
                self.tasks.push(task(id, slot));
                self.tasks.len() - 1
            });
        self.tasks[at].status_mut().state = state.into();
        self.tasks[at].desired_state = desired.into();
        &mut self.tasks[at]
    }
}

/// A running server. Dropping it stops it.
pub struct Fake {
    pub socket: PathBuf,
    world: Arc<Mutex<World>>,
    stop: oneshot::Sender<()>,
    server: JoinSet<()>,
    _directory: tempfile::TempDir,
}

impl Fake {
    pub fn new(world: World) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("control.sock");
        let world = Arc::new(Mutex::new(world));
        let (stop, server) = serve(&socket, &world);
        Self {
            socket,
            world,
            stop,
            server,
            _directory: directory,
        }
    }

    /// Stops the server, waits for `down`, and starts the server again with the same world.
    pub async fn restart(&mut self, down: impl Future<Output = ()>) {
        let (never, _) = oneshot::channel();
        std::mem::replace(&mut self.stop, never).send(()).unwrap();
        self.server.join_next().await.unwrap().unwrap();
        std::fs::remove_file(&self.socket).unwrap();
        down.await;
        (self.stop, self.server) = serve(&self.socket, &self.world);
    }

    pub fn world(&self) -> MutexGuard<'_, World> {
        self.world.lock().unwrap()
    }

    /// Returns the number of calls of `call`.
    pub fn count(&self, call: &str) -> usize {
        self.world()
            .calls
            .iter()
            .filter(|made| **made == call)
            .count()
    }
}

/// Serves `world` on `socket` until it receives the signal to stop. Then it closes all connections.
fn serve(socket: &Path, world: &Arc<Mutex<World>>) -> (oneshot::Sender<()>, JoinSet<()>) {
    let incoming = UnixListenerStream::new(UnixListener::bind(socket).unwrap());
    let service = ControlServer::new(Control(Arc::clone(world)));
    let raft_world = Arc::clone(world);
    let logs = LogsServer::new(Logs(Arc::clone(world)));
    let watch = WatchServer::new(Watch(Arc::clone(world)));
    let explain = ExplainServer::new(Explain(Arc::clone(world)));
    let forecast = ForecastServer::new(Forecast(Arc::clone(world)));
    let takeover = TakeoverServer::new(Takeover(Arc::clone(world)));
    let checkpoints = CheckpointsServer::new(Checkpoints(Arc::clone(world)));
    let (stop, stopped) = oneshot::channel::<()>();
    let mut server = JoinSet::new();
    server.spawn(async move {
        Server::builder()
            .add_service(service)
            .add_service(RaftStatusServer::new(RaftStatus(raft_world)))
            .add_service(logs)
            .add_service(watch)
            .add_service(explain)
            .add_service(forecast)
            .add_service(takeover)
            .add_service(checkpoints)
            .serve_with_incoming_shutdown(incoming, async { drop(stopped.await) })
            .await
            .unwrap();
    });
    (stop, server)
}

/// Returns a replicated service that runs a process.
pub fn service(id: &str, name: &str, replicas: u64) -> Service {
    let mut service = Service {
        id: id.to_owned(),
        ..Default::default()
    };
    service.meta_mut().version_mut().index = 10;
    let spec = service.spec_mut();
    spec.annotations_mut().name = name.to_owned();
    spec.mode = Some(Mode::Replicated(ReplicatedService { replicas }));
    // The default of five seconds would make the tests slow.
    spec.update = Some(v1::UpdateConfig {
        parallelism: 1,
        monitor: Some(skep_proto::Duration {
            seconds: 0,
            nanos: 300_000_000,
        }),
        ..Default::default()
    });
    let container = ContainerSpec {
        image: "process".to_owned(),
        ..Default::default()
    };
    spec.task_mut().runtime = Some(Runtime::Container(container));
    service
}

/// Returns a node that is ready.
pub fn node(id: &str, hostname: &str) -> Node {
    let mut node = Node {
        id: id.to_owned(),
        ..Default::default()
    };
    node.meta_mut().version_mut().index = 10;
    node.description = Some(NodeDescription {
        hostname: hostname.to_owned(),
        ..Default::default()
    });
    node.status = Some(NodeStatus {
        state: v1::node_status::State::Ready.into(),
        ..Default::default()
    });
    node
}

/// Returns a new task of the service `web` (ID `s1`) on the node `n1`.
fn task(id: &str, slot: u64) -> Task {
    Task {
        id: id.to_owned(),
        slot,
        service_id: "s1".to_owned(),
        node_id: "n1".to_owned(),
        service_annotations: Some(Annotations {
            name: "web".to_owned(),
            ..Default::default()
        }),
        spec: Some(Shared::from(v1::TaskSpec {
            runtime: Some(Runtime::Container(ContainerSpec {
                image: "process".to_owned(),
                ..Default::default()
            })),
            ..Default::default()
        })),
        status: Some(TaskStatus::default()),
        ..Default::default()
    }
}

/// Returns the object of `list` with this ID.
fn find<'a, T>(
    list: &'a mut [T],
    kind: &str,
    id: &str,
    id_of: impl Fn(&T) -> &str,
) -> Result<&'a mut T, Status> {
    list.iter_mut()
        .find(|object| id_of(object) == id)
        .ok_or_else(|| Status::not_found(format!("{kind} {id} not found")))
}

/// Whether an object passes the filters for names and prefixes of IDs.
fn passes(names: &[String], prefixes: &[String], name: &str, id: &str) -> bool {
    (names.is_empty() || names.iter().any(|wanted| wanted == name))
        && (prefixes.is_empty()
            || prefixes
                .iter()
                .any(|prefix| id.starts_with(prefix.as_str())))
}
