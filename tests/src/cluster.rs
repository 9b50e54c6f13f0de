//! A cluster in one process, with real sockets and mTLS. Each node has a tokio runtime of its own, which a test can
//! shut down to simulate a crash.

pub mod configs;
mod networks;
mod recovery;
mod roles;
mod services;

use std::{
    fs::File,
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use skep_agent::{
    OnStop, end_leftovers,
    executor::{Executor, null::NullExecutor, process::ProcessExecutor},
};
use skep_node::{Config, Join, Node};
use skep_proto::{
    skep::{GetRaftStatusRequest, GetRaftStatusResponse, raft_status_client::RaftStatusClient},
    v1::{
        Cluster as ClusterObject, ListClustersRequest, ListNodesRequest, Node as NodeObject,
        NodeSpec, UpdateNodeRequest, control_client::ControlClient, logs_client::LogsClient,
        node_spec::Availability, node_status::State, watch_client::WatchClient,
    },
};
use skep_raft::{LogKind, Status as RaftStatus};
use skep_security::{ReservedPort, UnlockKey};
use tempfile::TempDir;
use tokio::{
    runtime::Runtime,
    time::{sleep, timeout},
};
use tonic::{Status, transport::Channel};

use crate::{control, links::Links};

pub use services::spec;

/// The timeout of a test's steps. It is long because the machine can be busy.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A cluster of nodes in this process. Dropping it stops all of them.
pub struct Cluster {
    nodes: Vec<Host>,
    links: Links,
    dir: TempDir,
    executor: Arc<dyn Executor>,
    /// The swarm of stock Docker engines that the nodes join, if any. Nodes in such a swarm run no tasks.
    swarm: Option<Join>,
}

/// A node of the cluster, which may be running or stopped.
struct Host {
    name: String,
    state_dir: PathBuf,
    listen: ReservedPort,
    manager: bool,
    running: Option<(Runtime, Node)>,
}

impl Cluster {
    /// Starts a cluster whose tasks do nothing. All nodes are ready when this returns.
    pub async fn start(managers: usize, workers: usize) -> Self {
        Self::with_executor(managers, workers, Arc::new(NullExecutor)).await
    }

    /// Starts a cluster whose tasks are processes of this machine.
    pub async fn of_processes(managers: usize, workers: usize) -> Self {
        Self::with_executor(managers, workers, Arc::<ProcessExecutor>::default()).await
    }

    /// Starts a cluster of managers that listen on these IP addresses. All nodes are ready when this returns.
    pub async fn at(ips: &[String]) -> Self {
        let mut cluster = Self::empty(Arc::new(NullExecutor));
        for (index, ip) in ips.iter().enumerate() {
            let name = format!("manager-{}", index + 1);
            Box::pin(cluster.add_at(&name, true, ip)).await;
        }
        cluster.all_ready().await;
        cluster
    }

    /// Starts managers that listen on these IP addresses and join a swarm of stock engines. They run no tasks.
    pub async fn joining(swarm: Join, ips: &[String]) -> Self {
        let mut cluster = Self::empty(Arc::new(NullExecutor));
        cluster.swarm = Some(swarm);
        for (index, ip) in ips.iter().enumerate() {
            let name = format!("manager-{}", index + 1);
            Box::pin(cluster.add_at(&name, true, ip)).await;
        }
        cluster
    }

    fn empty(executor: Arc<dyn Executor>) -> Self {
        Self {
            nodes: Vec::new(),
            links: Links::default(),
            dir: TempDir::new().unwrap(),
            executor,
            swarm: None,
        }
    }

    /// Returns the directory in which all managers look for plugins.
    pub fn plugin_dir(&self) -> PathBuf {
        self.dir.path().join("plugins")
    }

    /// Starts a cluster with an executor. All nodes are ready when this returns.
    pub async fn with_executor(
        managers: usize,
        workers: usize,
        executor: Arc<dyn Executor>,
    ) -> Self {
        let mut cluster = Self::empty(executor);
        for number in 1..=managers {
            cluster.add(&format!("manager-{number}"), true).await;
        }
        for number in 1..=workers {
            cluster.add(&format!("worker-{number}"), false).await;
        }
        cluster.all_ready().await;
        cluster
    }

    /// Sets the executor of nodes that are started later.
    pub fn run_by(&mut self, executor: Arc<dyn Executor>) {
        self.executor = executor;
    }

    /// Adds a manager or a worker.
    pub async fn add(&mut self, name: &str, manager: bool) {
        self.add_at(name, manager, "127.0.0.1").await;
    }

    /// Adds a node that listens on this IP address.
    pub async fn add_at(&mut self, name: &str, manager: bool, ip: &str) {
        let listen = ReservedPort::on(ip.parse().unwrap()).unwrap();
        self.links.listens(name, &listen.to_string());
        let running = |host: &&Host| host.manager && host.running.is_some();
        let join = match self.nodes.iter().find(running) {
            _ if self.swarm.is_some() => self.swarm.clone(),
            None => None,
            Some(first) => {
                let addr = first.listen.to_string();
                let cluster = self.object().await;
                let tokens = cluster.root_ca().join_tokens();
                let token = if manager {
                    &tokens.manager
                } else {
                    &tokens.worker
                };
                Some(Join {
                    addr,
                    token: Some(token.clone()),
                })
            }
        };
        let state_dir = self.dir.path().join(name);
        let name = name.to_owned();
        self.nodes.push(Host {
            name: name.clone(),
            state_dir,
            listen,
            manager,
            running: None,
        });
        self.launch(&name, join, false, None).await;
    }

    async fn launch(
        &mut self,
        name: &str,
        join: Option<Join>,
        force_new_cluster: bool,
        unlock_key: Option<&UnlockKey>,
    ) {
        let launched = self.try_launch(name, join, force_new_cluster, unlock_key);
        if let Err(err) = launched.await {
            panic!("{name} does not start: {err}");
        }
    }

    /// Starts a node. Returns the error if that fails.
    async fn try_launch(
        &mut self,
        name: &str,
        join: Option<Join>,
        force_new_cluster: bool,
        unlock_key: Option<&UnlockKey>,
    ) -> Result<(), String> {
        let host = self.nodes.iter().find(|host| host.name == name).unwrap();
        let config = Config {
            state_dir: host.state_dir.clone(),
            join,
            force_new_cluster,
            raft_log: LogKind::default(),
            plugin_dirs: vec![self.plugin_dir()],
            listen_remote_api: host.listen.to_string(),
            advertise_addr: None,
            gossip_relay: true,
            listen_control_api: host.socket(),
            web_login: None,
            docker_api: None,
            hostname: host.name.clone(),
            executor: self.executor.clone(),
            generic_resources: Vec::new(),
            vxlan_port: None,
            address_pool: None,
            availability: match self.swarm {
                Some(_) => Availability::Drain,
                None => Availability::Active,
            },
            on_stop: OnStop::Keep,
            dialer: self.links.dialer(name),
            unlock_key: unlock_key.cloned(),
        };
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .thread_name(name)
            .enable_all()
            .build()
            .unwrap();
        let node = runtime.spawn(Node::start(config)).await.unwrap();
        match node {
            Ok(node) => {
                self.host(name).running = Some((runtime, node));
                Ok(())
            }
            Err(err) => {
                runtime.shutdown_background();
                Err(err.to_string())
            }
        }
    }

    /// Blocks all threads of a node's runtime for a time.
    #[expect(clippy::disallowed_methods, reason = "the threads must block")]
    pub async fn occupy(&self, name: &str, time: Duration) {
        let host = self.nodes.iter().find(|host| host.name == name).unwrap();
        let (runtime, _) = host.running.as_ref().unwrap();
        let mut work = tokio::task::JoinSet::new();
        for _ in 0..runtime.metrics().num_workers() {
            work.spawn_on(async move { std::thread::sleep(time) }, runtime.handle());
        }
        work.join_all().await;
    }

    fn host(&mut self, name: &str) -> &mut Host {
        self.nodes
            .iter_mut()
            .find(|host| host.name == name)
            .unwrap()
    }

    /// Stops a node like a crash.
    pub async fn kill(&mut self, name: &str) {
        let host = self.host(name);
        let (runtime, node) = host.running.take().unwrap();
        end_threads(runtime).await;
        drop(node);
        host.released().await;
    }

    /// Stops a node cleanly.
    pub async fn stop(&mut self, name: &str) {
        let (runtime, node) = self.host(name).running.take().unwrap();
        runtime.spawn(Box::pin(node.stop())).await.unwrap();
        end_threads(runtime).await;
        self.host(name).released().await;
    }

    /// Returns the Raft status of the leader.
    pub async fn raft(&self) -> RaftStatus {
        let leader = self.leader().await;
        let manager = self.node(&leader).manager().unwrap();
        manager.status().borrow().clone()
    }

    /// Waits until there are `count` members and all of them can vote.
    pub async fn voters_are(&self, count: usize) {
        eventually(&format!("{count} voters"), async || {
            let raft = self.raft().await;
            (raft.members.len() == count && raft.learners.is_empty()).then_some(())
        })
        .await;
    }

    /// Deletes the Raft log of a stopped node.
    pub fn wipe(&self, name: &str) {
        std::fs::remove_dir_all(self.state_dir(name).join("raft")).unwrap();
    }

    /// Restarts a node that was killed or stopped.
    pub async fn restart(&mut self, name: &str) {
        self.launch(name, None, false, None).await;
    }

    /// Starts a locked manager again with its unlock key.
    pub async fn restart_locked(&mut self, name: &str, key: &UnlockKey) {
        self.launch(name, None, false, Some(key)).await;
    }

    /// Cuts the link between two nodes.
    pub fn cut(&self, a: &str, b: &str) {
        self.links.cut(a, b);
    }

    /// Cuts all links of a node.
    pub fn isolate(&self, name: &str) {
        for other in self.nodes.iter().filter(|host| host.name != name) {
            self.links.cut(name, &other.name);
        }
    }

    /// Heals all links.
    pub fn heal(&self) {
        self.links.heal();
    }

    /// Returns the network between the nodes.
    pub fn links(&self) -> &Links {
        &self.links
    }

    /// Returns the names of all managers.
    pub fn managers(&self) -> Vec<String> {
        self.nodes
            .iter()
            .filter(|host| host.manager)
            .map(|host| host.name.clone())
            .collect()
    }

    /// Returns the node ID of a running node.
    pub fn id(&self, name: &str) -> String {
        self.node(name).identity().node_id
    }

    /// Returns a running node.
    pub fn node(&self, name: &str) -> &Node {
        let host = self.nodes.iter().find(|host| host.name == name).unwrap();
        &host.running.as_ref().unwrap().1
    }

    /// Returns the state directory of a node.
    pub fn state_dir(&self, name: &str) -> PathBuf {
        self.nodes
            .iter()
            .find(|host| host.name == name)
            .unwrap()
            .state_dir
            .clone()
    }

    /// Returns a client of the control API of a manager.
    pub async fn control_of(&self, name: &str) -> ControlClient<Channel> {
        let host = self.nodes.iter().find(|host| host.name == name).unwrap();
        control::connect(&host.socket(), false).await.unwrap()
    }

    /// Asks a manager for its Raft status.
    pub async fn raft_status_of(&self, name: &str) -> GetRaftStatusResponse {
        let host = self.nodes.iter().find(|host| host.name == name).unwrap();
        let channel = control::channel(&host.socket(), false).await.unwrap();
        let request = GetRaftStatusRequest::default();
        let mut client = RaftStatusClient::new(channel);
        let answer = client.get_raft_status(request).await;
        answer.unwrap().into_inner()
    }

    /// Returns a client of the Watch API of a manager.
    pub async fn watch_of(&self, name: &str) -> WatchClient<Channel> {
        let host = self.nodes.iter().find(|host| host.name == name).unwrap();
        WatchClient::new(control::channel(&host.socket(), false).await.unwrap())
    }

    /// Returns a client of the Logs API of a manager.
    pub async fn logs_of(&self, name: &str) -> LogsClient<Channel> {
        let host = self.nodes.iter().find(|host| host.name == name).unwrap();
        LogsClient::new(control::channel(&host.socket(), false).await.unwrap())
    }

    /// Returns a client of the control API of a running manager.
    ///
    /// A demoted manager is only used if there is no other one. Its socket exists until [`Self::steps_down`], but the
    /// leader refuses the calls that it forwards.
    pub async fn control(&self) -> ControlClient<Channel> {
        let has_left = |host: &&Host| {
            let manager = host.running.as_ref().and_then(|(_, node)| node.manager());
            // The channel is closed when the Raft node of the manager has ended.
            manager.is_none_or(|manager| manager.status().has_changed().is_err())
        };
        let running = |host: &&Host| host.manager && host.running.is_some();
        let host = self.nodes.iter().filter(running).min_by_key(has_left);
        let host = host.unwrap();
        control::connect(&host.socket(), false).await.unwrap()
    }

    /// Waits for a leader and returns its name.
    pub async fn leader(&self) -> String {
        eventually("a leader", async || {
            let leading = self.nodes.iter().find(|host| {
                let manager = host.running.as_ref().and_then(|(_, node)| node.manager());
                manager.is_some_and(|manager| manager.status().borrow().leading)
            });
            leading.map(|host| host.name.clone())
        })
        .await
    }

    /// Returns the name of a running manager that is not the leader.
    pub async fn follower(&self) -> String {
        let leader = self.leader().await;
        self.managers()
            .into_iter()
            .find(|name| *name != leader && self.is_running(name))
            .expect("a cluster of several managers")
    }

    /// Whether a node runs.
    pub fn is_running(&self, name: &str) -> bool {
        self.nodes
            .iter()
            .any(|host| host.name == name && host.running.is_some())
    }

    /// Returns the cluster object.
    pub async fn object(&self) -> ClusterObject {
        eventually("the cluster object", async || {
            let mut control = self.control().await;
            let listed = control
                .list_clusters(ListClustersRequest::default())
                .await
                .ok()?;
            listed.into_inner().clusters.into_iter().next()
        })
        .await
    }

    /// Waits until every node is ready.
    pub async fn all_ready(&self) {
        let count = self.nodes.len();
        eventually("all nodes ready", async || {
            let nodes = self.node_objects().await.ok()?;
            let ready = nodes
                .iter()
                .filter(|node| node.status().state() == State::Ready)
                .count();
            (ready == count).then_some(())
        })
        .await;
    }

    /// Returns all node objects.
    pub async fn node_objects(&self) -> Result<Vec<NodeObject>, Status> {
        let mut control = self.control().await;
        Ok(control
            .list_nodes(ListNodesRequest::default())
            .await?
            .into_inner()
            .nodes)
    }

    /// Returns the object of a node.
    pub async fn node_object(&self, name: &str) -> NodeObject {
        eventually("the node object", async || {
            let nodes = self.node_objects().await.ok()?;
            nodes.into_iter().find(|node| {
                node.description
                    .as_ref()
                    .is_some_and(|description| description.hostname == name)
            })
        })
        .await
    }

    /// Waits until a node has a state.
    pub async fn node_is(&self, name: &str, state: State) {
        eventually(&format!("{name} {state:?}"), async || {
            (self.node_object(name).await.status().state() == state).then_some(())
        })
        .await;
    }

    /// Changes a node's availability.
    pub async fn set_availability(&self, name: &str, availability: Availability) {
        self.retry("node update", async |mut control| {
            let node = self.node_object(name).await;
            let spec = NodeSpec {
                availability: availability.into(),
                ..node.spec().clone()
            };
            let request = UpdateNodeRequest {
                node_id: node.id.clone(),
                node_version: node.meta().version,
                spec: Some(spec),
            };
            control.update_node(request).await
        })
        .await;
    }

    /// Repeats a call until it succeeds. It can fail because the leader or the version of an object has changed.
    async fn retry<T>(
        &self,
        what: &str,
        call: impl AsyncFn(ControlClient<Channel>) -> Result<tonic::Response<T>, Status>,
    ) -> T {
        let start = Instant::now();
        loop {
            match call(self.control().await).await {
                Ok(response) => return response.into_inner(),
                Err(status) if start.elapsed() > TIMEOUT => panic!("{what}: {status}"),
                Err(_) => sleep(Duration::from_millis(50)).await,
            }
        }
    }
}

impl Host {
    /// Waits until the locks and the port of a stopped node are free, as they are after the end of a real process.
    ///
    /// The thread of the Raft log can outlive the node. Also, a process that another test is starting holds copies of all
    /// file descriptors until it has executed its program.
    async fn released(&self) {
        let is_unlocked = |name| match File::open(self.state_dir.join(name)) {
            Ok(file) => file.try_lock().is_ok() && file.unlock().is_ok(),
            Err(_) => true,
        };
        eventually("release of the node's files and port", async || {
            let is_closed = ReservedPort::at(self.listen.addr()).is_ok();
            (is_closed && is_unlocked("raft/lock") && is_unlocked("swarmd.lock")).then_some(())
        })
        .await;
    }

    fn socket(&self) -> PathBuf {
        self.state_dir.join("s.sock")
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for host in &mut self.nodes {
            if let Some((runtime, node)) = host.running.take() {
                runtime.shutdown_background();
                drop(node);
            }
            end_leftovers(&host.state_dir).unwrap();
        }
    }
}

/// Ends all threads of a runtime, as the end of a process would. A call on a blocking thread may be about to write
/// certificates. If it went on, a restarted node would have a second writer in its state directory.
async fn end_threads(runtime: Runtime) {
    let start = Instant::now();
    let end = move || runtime.shutdown_timeout(TIMEOUT);
    tokio::task::spawn_blocking(end).await.unwrap();
    assert!(
        start.elapsed() < TIMEOUT,
        "a thread of the node does not end"
    );
}

/// Calls `look` until it returns a value. Panics after a timeout, even if `look` does not return.
pub async fn eventually<T>(what: &str, look: impl AsyncFn() -> Option<T>) -> T {
    let found = timeout(TIMEOUT, async {
        loop {
            if let Some(found) = look().await {
                return found;
            }
            sleep(Duration::from_millis(20)).await;
        }
    });
    found
        .await
        .unwrap_or_else(|_| panic!("timed out after {TIMEOUT:?} while waiting for: {what}"))
}
