//! Starts and stops an agent: the worker that runs the tasks, and the sessions with managers.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use futures_util::{FutureExt as _, future::join};
use skep_proto::v1::{self, TaskState};
use skep_security::Tls;
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{Instant, timeout},
};
use tokio_util::sync::CancellationToken;
use tracing::Instrument as _;

use crate::{
    Containers,
    backoff::Backoff,
    checkpoint::Received,
    dependencies::Dependencies,
    description, disk,
    disk_health::{self, trouble::DiskTrouble},
    error::Error,
    executor::{Executor, local::procfs},
    isolation::Isolation,
    kept_logs,
    leases::Managers,
    logs::Source,
    metrics::Observer,
    remotes::{self, Remote, Remotes},
    reporter::Reporter,
    reserves::{enforcer::Enforcer, setting::Reserves},
    session::{FIRST_PERIOD, NodeInfo, Sessions},
    task::runner::RunnerContext,
    task_store::{self, TaskStore},
    usage::Meter,
    volumes::{Volumes, pinning, storage::Storage},
    worker::{Handle, MatchingTask, Worker},
};

/// How long a stopping agent tries to report the final states of its tasks to a manager.
const FINAL_REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// The configuration of an agent.
pub struct Config {
    /// The ID of this node, as in its certificate.
    pub node_id: String,
    /// The directory for `state.json` and `worker/`. It is created if it does not exist.
    pub state_dir: PathBuf,
    /// The hostname that managers show for this node.
    pub hostname: String,
    /// The certificate of this node, and how it connects to managers.
    pub tls: Tls,
    /// The executor that runs the tasks.
    pub executor: Arc<dyn Executor>,
    /// Managers to try, besides those from earlier sessions.
    pub managers: Vec<v1::Peer>,
    /// Engine labels. Placement constraints on `engine.labels` use them.
    pub labels: BTreeMap<String, String>,
    /// User-defined resources that tasks of this node can reserve.
    pub generic_resources: Vec<v1::GenericResource>,
    /// Whether [`Agent::stop`] stops the tasks.
    pub on_stop: OnStop,
    /// Keeps the tasks in memory only, so a restarted agent finds none of them. This is for many simulated
    /// workers in one process.
    pub ephemeral: bool,
}

/// Selects whether tasks keep running when the agent stops.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OnStop {
    /// They continue to run. The next agent with the same state directory takes them over.
    #[default]
    Keep,
    /// They are stopped, each with its signal and grace period.
    Stop,
}

/// A running agent.
///
/// Dropping it has the same effect as killing the daemon. The tasks continue to run, and their states
/// are on disk for the next agent.
pub struct Agent {
    /// The worker, the sessions and the networks. If one of them ends before `stop` is cancelled, that is a bug.
    parts: JoinSet<()>,
    stop: CancellationToken,
    worker: Handle,
    meter: Meter,
    containers: Option<Containers>,
    reporter: Arc<Reporter>,
    session: watch::Receiver<Option<Arc<v1::SessionMessage>>>,
    ready: watch::Receiver<bool>,
    connected: watch::Receiver<bool>,
    executor: Arc<dyn Executor>,
    on_stop: OnStop,
    volumes: Option<Volumes>,
    store: TaskStore,
    labels: watch::Sender<BTreeMap<String, String>>,
}

impl Agent {
    /// Starts an agent. It takes over the tasks on disk and opens a session with a manager. Must be called
    /// inside a tokio runtime.
    ///
    /// # Errors
    /// When the state directory cannot be read or written.
    pub fn start(config: Config) -> Result<Self, Error> {
        let span = tracing::info_span!("agent", node_id = config.node_id);
        let _entered = span.enter();
        disk::create_dir(&config.state_dir).map_err(|source| Error::State {
            path: config.state_dir.clone(),
            source,
        })?;
        let path = remotes::file(&config.state_dir);
        let managers = config.managers.into_iter().map(Remote::from);
        let remotes = Remotes::open(path.clone(), managers)
            .map_err(|source| Error::State { path, source })?;
        crate::preflight::clean(&config.state_dir);
        let (store, stored) = if config.ephemeral {
            (TaskStore::in_memory(&config.state_dir), Vec::new())
        } else {
            TaskStore::open(&config.state_dir).map_err(|source| Error::State {
                path: task_store::file(&config.state_dir),
                source,
            })?
        };
        tracing::info!(tasks = stored.len(), "agent starts");
        let ids: Vec<_> = stored.iter().map(|stored| stored.id.clone()).collect();
        config
            .executor
            .resume(&config.node_id, &config.state_dir, &ids);

        let instance = disk::identity(&config.state_dir).and_then(|state| {
            let boot = procfs::boot_id()?;
            Ok(format!("{boot}/{state}"))
        });
        let instance = instance.map_err(|source| Error::State {
            path: config.state_dir.clone(),
            source,
        })?;

        let received = Received::new(&config.state_dir);
        // A failure only means that old files use space.
        if let Err(error) = received.clean(true) {
            tracing::warn!(%error, "cannot remove received checkpoints");
        }
        let reporter = Arc::new(Reporter::default());
        let stop = CancellationToken::new();
        let mut parts = JoinSet::new();
        if let Some(networks) = config.executor.networks().cloned() {
            let running = networks.run(config.node_id.clone(), stop.clone().cancelled_owned());
            parts.spawn(running.in_current_span());
        }
        let volumes = config.executor.volumes(&config.state_dir);
        let volumes = volumes.map(|driver| Storage::new(driver, &config.state_dir));
        let (latest, session) = watch::channel(None);
        let (disk_trouble, reserves) = (DiskTrouble::default(), Reserves::new(session.clone()));
        let shared = RunnerContext {
            disk_trouble: disk_trouble.clone(),
            reserves: reserves.clone(),
            volumes: volumes.clone(),
            executor: Arc::clone(&config.executor),
            state_dir: config.state_dir.clone(),
            store: store.clone(),
            reporter: Arc::clone(&reporter),
            dependencies: Dependencies::default(),
            node: Arc::new(skep_model::template::Node {
                id: config.node_id,
                hostname: config.hostname.clone(),
                os: description::OS.to_owned(),
                architecture: description::architecture(),
            }),
        };
        let node = Arc::clone(&shared.node);
        let (contact, contacted) = watch::channel(Instant::now());
        let (worker, handle) = Worker::new(shared, stored, Isolation::new(contacted));
        let (ready_sender, ready) = watch::channel(false);
        let (connected_sender, connected) = watch::channel(false);
        let meter = Meter {
            worker: handle.clone(),
            state_dir: config.state_dir,
            history: Default::default(),
        };
        let labels = watch::Sender::new(config.labels);
        if !config.ephemeral {
            let (executor, state_dir) = (&config.executor, &meter.state_dir);
            let containers_dir = executor.containers_dir(state_dir);
            let own = [
                Some(state_dir.clone()),
                containers_dir.clone(),
                executor.volumes_dir(state_dir),
            ];
            let probes = disk_health::run(
                disk_trouble,
                own.into_iter().flatten().collect(),
                handle.clone(),
                labels.clone(),
            );
            parts.spawn(stop.clone().run_until_cancelled_owned(probes).map(drop));
            if let Some(containers_dir) = containers_dir {
                let enforcer =
                    Enforcer::new(reserves, handle.clone(), containers_dir, executor.images());
                parts.spawn(
                    stop.clone()
                        .run_until_cancelled_owned(enforcer.run(labels.clone()))
                        .map(drop),
                );
            }
            let tidying = kept_logs::tidy(meter.state_dir.clone(), session.clone());
            let both = join(tidying, meter.history.clone().record(meter.clone()));
            parts.spawn(stop.clone().run_until_cancelled_owned(both).map(drop));
        }
        let containers = config.executor.images().map(|images| Containers {
            source: Source {
                node_id: node.id.clone(),
                executor: Arc::clone(&config.executor),
                worker: handle.clone(),
            },
            reporter: Arc::clone(&reporter),
            node,
            images,
        });
        if let Some(storage) = &volumes {
            let renewals = storage.leases.clone().renew(Managers {
                tls: config.tls.clone(),
                known: remotes.all(),
                latest: session.clone(),
            });
            parts.spawn(stop.clone().run_until_cancelled_owned(renewals).map(drop));
            let guard = storage
                .adoptions
                .clone()
                .guard(Arc::clone(&config.executor), storage.tasks.clone());
            parts.spawn(stop.clone().run_until_cancelled_owned(guard).map(drop));
            let scrubs = storage.standbys.clone().scrub();
            parts.spawn(stop.clone().run_until_cancelled_owned(scrubs).map(drop));
            if storage.volumes.driver().needs_pins() {
                let pins = pinning::follow_tasks(storage.clone(), handle.watch_tasks());
                parts.spawn(stop.clone().run_until_cancelled_owned(pins).map(drop));
            }
        }
        let sessions = Sessions {
            meter: meter.clone(),
            node: NodeInfo {
                instance,
                hostname: config.hostname,
                labels: labels.clone(),
                generic_resources: config.generic_resources,
                tls: config.tls,
                executor: Arc::clone(&config.executor),
            },
            worker: handle.clone(),
            reporter: Arc::clone(&reporter),
            remotes,
            received,
            volumes: volumes.clone(),
            backoff: Backoff::default(),
            session_id: String::new(),
            assigned: String::new(),
            period: FIRST_PERIOD,
            kept: None,
            latest,
            ready: ready_sender,
            connected: connected_sender,
            contact,
        };
        parts.spawn(worker.run(stop.clone()).in_current_span());
        parts.spawn(sessions.run(stop.clone()).in_current_span());
        Ok(Self {
            parts,
            stop,
            worker: handle,
            meter,
            containers,
            reporter,
            session,
            ready,
            connected,
            executor: config.executor,
            on_stop: config.on_stop,
            volumes: volumes.map(|storage| storage.volumes),
            store,
            labels,
        })
    }

    /// Returns the engine labels. After a change, the node registers again.
    pub fn labels(&self) -> watch::Sender<BTreeMap<String, String>> {
        self.labels.clone()
    }

    /// Stops the agent. With [`OnStop::Stop`] it first stops all tasks, which can take as long as their
    /// longest grace period.
    pub async fn stop(mut self) {
        match self.on_stop {
            OnStop::Stop => self.stop_tasks().await,
            OnStop::Keep => self.log_running_tasks().await,
        }
        self.stop.cancel();
        while self.parts.join_next().await.is_some() {}
    }

    /// Stops all tasks because the machine shuts down. Their successors go to other nodes, or wait for the next agent.
    pub async fn shut_down(&self) {
        self.labels.send_modify(|labels| {
            let reason = "the server shuts down".to_owned();
            labels.insert(skep_model::executor::UNAVAILABLE.to_owned(), reason);
        });
        self.stop_tasks().await;
    }

    async fn stop_tasks(&self) {
        self.worker.stop_all().await;
        // If no manager answers, the next agent reports the states, because they are on disk.
        let _ = timeout(FINAL_REPORT_TIMEOUT, self.reporter.idle()).await;
    }

    /// Logs how many tasks continue to run without the agent.
    async fn log_running_tasks(&self) {
        let tasks = self.worker.find(|_| true).await;
        let is_running = |task: &&MatchingTask| *task.state.borrow() == TaskState::Running;
        let running = tasks.iter().filter(is_running).count();
        if running > 0 {
            tracing::warn!(
                tasks = running,
                "tasks keep running without swarmd, and its next start takes them over; to stop them, use \
                 `swarmd leave`, or start it again with --on-stop stop and then stop it"
            );
        }
    }

    /// Stops all tasks and then the agent, whatever [`Config::on_stop`] is.
    pub async fn leave(mut self) {
        self.on_stop = OnStop::Stop;
        let (executor, volumes) = (Arc::clone(&self.executor), self.volumes());
        self.stop().await;
        if let Some(volumes) = volumes
            && let Err(status) = volumes.driver().pin(BTreeSet::new()).await
        {
            tracing::warn!(
                error = status.message(),
                "cannot remove the container skep-volume-pin; remove it with `docker rm --force`"
            );
        }
        executor.leave().await;
    }

    /// Becomes true when the node has registered for the first time.
    pub fn ready(&self) -> watch::Receiver<bool> {
        self.ready.clone()
    }

    /// Returns the newest session message. It contains this node's object, the managers and the root CA.
    pub fn session(&self) -> watch::Receiver<Option<Arc<v1::SessionMessage>>> {
        self.session.clone()
    }

    /// Returns a view of this agent for metrics.
    pub fn observer(&self) -> Observer {
        Observer {
            reporter: Arc::clone(&self.reporter),
            connected: self.connected.clone(),
            meter: self.meter.clone(),
        }
    }

    /// Returns the named volumes of this node, if its executor has them.
    pub fn volumes(&self) -> Option<Volumes> {
        self.volumes.clone()
    }

    /// Returns the containers of this node, if swarmd runs them itself.
    pub fn containers(&self) -> Option<Containers> {
        self.containers.clone()
    }

    /// Returns the number of tasks on this node, in any state.
    pub fn task_count(&self) -> usize {
        self.worker.count()
    }

    /// Waits until a part of the agent ends unexpectedly, which is a bug. The agent does not work any more
    /// after that.
    pub async fn broken(&mut self) -> Error {
        match self.parts.join_next().await {
            Some(Err(error)) => Error::Broken(error.to_string()),
            Some(Ok(())) | None => {
                Error::Broken("it returned before the agent was stopped".to_owned())
            }
        }
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        // The runtime drops the background tasks of this agent later. Without this, the next agent would have
        // to wait until they release the database.
        self.store.close();
    }
}

impl fmt::Debug for Agent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Agent")
            .field("tasks", &self.task_count())
            .finish_non_exhaustive()
    }
}
