//! A manager vouches for the Docker engine of its machine, if that is a member of the cluster too. It also gives the
//! engine's tasks the Docker API of the cluster. `skep_model::machine` has the rules.

use std::{
    fs, io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use anyhow::Context as _;
use skep_agent::{
    executor::docker::{Engine, Membership},
    task_sockets,
};
use skep_model::{
    docker_socket,
    labels::Labels,
    machine::{ENGINE, ENGINE_SOCKET, ENGINE_WAS, MANAGER, WORKER},
};
use skep_proto::v1::{Node, NodeRole};
use skep_store::{By, Object as _, Snapshot, Task};
use tokio::{
    net::UnixStream,
    sync::watch,
    time::{Instant, sleep, timeout},
};
use tracing::{info, warn};

use crate::{monitoring::Observer, state_dir};

/// The file with the labels that name the engine. With it, the pair lasts while the engine is down.
const FILE: &str = "paired-engine.json";
/// The time between two looks at the store.
const TICK: Duration = Duration::from_millis(500);
/// The longest time between two questions to the engine. After a change in the store, it grows from one tick.
const MAX_PAUSE: Duration = Duration::from_secs(30);
/// The time limit for the calls to the engine.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the labels with which the node has last named its engine.
pub(crate) fn stored(state_dir: &Path) -> Labels {
    let text = fs::read(state_dir.join(FILE)).unwrap_or_default();
    serde_json::from_slice(&text).unwrap_or_default()
}

/// The paths of the two sockets that this daemon serves for the tasks of its engine.
#[derive(Clone, Debug)]
pub(crate) struct Sockets {
    /// The socket whose file stays while the daemon does not run. The engine rejects a task whose mount is missing.
    pub(crate) lasting: String,
    /// The socket that an engine finds even if this daemon runs in a container.
    pub(crate) in_memory: String,
}

impl Sockets {
    /// Returns the better one of those that an engine finds at the same path.
    async fn for_engine(&self, engine: &str) -> io::Result<&str> {
        let pid = UnixStream::connect(engine).await?.peer_cred()?.pid();
        let file = |root: &str| {
            let found = fs::metadata(format!("{root}{}", self.lasting)).ok()?;
            Some((found.dev(), found.ino()))
        };
        let seen = pid.and_then(|pid| file(&format!("/proc/{pid}/root")));
        Ok(match seen.is_some() && seen == file("") {
            true => &self.lasting,
            false => &self.in_memory,
        })
    }
}

/// The connection between this node and the engine of its machine.
#[derive(Clone, Debug)]
pub(crate) struct Pairing {
    /// The path of the engine's socket.
    pub(crate) engine: String,
    pub(crate) state_dir: PathBuf,
    pub(crate) sockets: Option<Sockets>,
    /// Whether this daemon has made the engine a member.
    pub(crate) has_invited: Arc<AtomicBool>,
}

impl Pairing {
    /// Keeps the labels of this node and the sockets of the engine's tasks up to date.
    pub(crate) async fn run(self, mut node: Observer, labels: watch::Sender<Labels>) {
        let id = node.tls.current().identity().node_id.clone();
        let (mut seen, mut due, mut pause, mut problem) = (None, Instant::now(), TICK, None);
        loop {
            let engine_id = labels.borrow().get(ENGINE).cloned();
            if engine_id.is_none() && node.manager.wait_for(Option::is_some).await.is_err() {
                return;
            }
            let snapshot = node.manager.borrow().as_ref().map(|it| it.snapshot());
            let now = snapshot
                .as_ref()
                .map(|it| versions(it, &id, engine_id.as_deref()));
            if now != seen {
                (seen, due, pause) = (now, Instant::now(), TICK);
            }
            if due <= Instant::now() {
                let done = timeout(TIMEOUT, Box::pin(self.update(&id, snapshot, &labels))).await;
                let failure = done
                    .context("the engine does not answer")
                    .flatten()
                    .err()
                    .map(|it| format!("{it:#}"));
                if failure.is_some() && failure != problem {
                    warn!(
                        reason = failure,
                        "cannot serve the docker engine of this host; retrying"
                    );
                }
                (problem, due, pause) = (failure, Instant::now() + pause, MAX_PAUSE.min(pause * 2));
            }
            sleep(TICK).await;
        }
    }

    async fn update(
        &self,
        id: &str,
        snapshot: Option<Snapshot>,
        labels: &watch::Sender<Labels>,
    ) -> anyhow::Result<()> {
        // Most machines have no engine.
        let Ok(engine) = Engine::connect(&self.engine).await else {
            return Ok(());
        };
        let (old, membership) = (stored(&self.state_dir), engine.membership().await?);
        let is_member = |engine: &str| {
            engine != id
                && snapshot
                    .as_ref()
                    .is_some_and(|it| it.get::<Node>(engine).is_some())
        };
        let mut new = self.claim(&old, membership.as_ref(), is_member);
        if let Some(sockets) = self.sockets.as_ref().filter(|_| !new.is_empty()) {
            let socket = sockets.for_engine(&self.engine).await?;
            new.insert(ENGINE_SOCKET.to_owned(), socket.to_owned());
        }
        if new != old {
            state_dir::write(&self.state_dir.join(FILE), serde_json::to_vec(&new)?)?;
            info!(
                node = new.get(ENGINE),
                "recorded the docker engine of this host"
            );
            labels.send_modify(|labels| {
                labels.retain(|name, _| !old.contains_key(name));
                labels.extend(new.clone());
            });
        }
        let Some(engine_id) = new.get(ENGINE) else {
            return Ok(());
        };
        let is_manager = membership.is_some_and(|it| it.is_manager);
        self.mount(&engine, engine_id, |task_id| {
            let Some(snapshot) = &snapshot else {
                return Some(false);
            };
            // A task that this manager does not know yet keeps the socket that the leader has chosen.
            let (task, node) = (
                snapshot.get::<Task>(task_id)?,
                snapshot.get::<Node>(engine_id)?,
            );
            let is_served =
                docker_socket::beside_engine(task.spec(), node, snapshot.get::<Node>(id)?)
                    .is_some();
            let is_being_promoted = node.role() == NodeRole::Manager && !is_manager;
            (is_served || !is_being_promoted).then_some(is_served)
        })
        .await
    }

    /// Returns the labels that name the engine. `is_member` looks a node up in the store, which only a manager has.
    fn claim(
        &self,
        old: &Labels,
        engine: Option<&Membership>,
        is_member: impl Fn(&str) -> bool,
    ) -> Labels {
        let Some(engine) = engine else {
            return Labels::new();
        };
        // An engine that is starting or locked does not name its node.
        if engine.node_id.is_empty() {
            return old.clone();
        }
        let was = match old.get(ENGINE) == Some(&engine.node_id) {
            false if !is_member(&engine.node_id) => return Labels::new(),
            _ if engine.is_manager => Some(MANAGER),
            true => old.get(ENGINE_WAS).map(String::as_str),
            false => (!self.has_invited.load(Ordering::Relaxed)).then_some(WORKER),
        };
        let values = [(ENGINE, Some(&*engine.node_id)), (ENGINE_WAS, was)];
        values
            .into_iter()
            .filter_map(|(name, value)| Some((name.to_owned(), value?.to_owned())))
            .collect()
    }

    /// Gives each task this daemon's socket or the engine's. If `is_served` returns `None`, the task is left alone.
    async fn mount(
        &self,
        engine: &Engine,
        engine_id: &str,
        is_served: impl Fn(&str) -> Option<bool>,
    ) -> anyhow::Result<()> {
        let Some(Sockets { lasting, in_memory }) = &self.sockets else {
            return Ok(());
        };
        let choose = |task_id: &str, source: &Path| {
            let is_ours = [lasting, in_memory]
                .iter()
                .any(|it| source == Path::new(it));
            let original = source.to_str().map(str::to_owned);
            match is_ours || docker_socket::is_path(source) {
                true if is_served(task_id)? => Some(lasting.clone()),
                true if is_ours => Some(self.engine.clone()),
                true => original,
                false => original.filter(|_| source.ends_with(task_sockets::OWN)),
            }
        };
        engine
            .mount_sockets(engine_id, choose)
            .await
            .map_err(anyhow::Error::msg)
    }

    /// Gives the tasks the socket of their engine again, before this node leaves the cluster.
    pub(crate) async fn end(&self) {
        let Some(engine_id) = stored(&self.state_dir).remove(ENGINE) else {
            return;
        };
        let restored = async {
            self.mount(&Engine::connect(&self.engine).await?, &engine_id, |_| {
                Some(false)
            })
            .await
        };
        if let Err(error) = timeout(TIMEOUT, restored)
            .await
            .context("the engine does not answer")
            .flatten()
        {
            warn!(%error, "tasks of the docker engine may have a dead socket; use `docker service update --force`");
        }
    }
}

/// Returns numbers that change when the engine may need attention.
fn versions(snapshot: &Snapshot, id: &str, engine_id: Option<&str>) -> Vec<u64> {
    let nodes = engine_id
        .into_iter()
        .chain([id])
        .filter_map(|id| snapshot.get::<Node>(id));
    let tasks = engine_id
        .into_iter()
        .flat_map(|id| snapshot.find::<Task>(By::node(id)));
    let tasks = tasks.filter(|it| docker_socket::has_mount(it.spec()));
    let versions = nodes
        .map(|it| it.version())
        .chain(tasks.map(|it| it.version()));
    versions.chain([snapshot.count::<Node>() as u64]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claim(old: &Labels, node_id: &str, is_manager: bool) -> Labels {
        let pairing = Pairing {
            engine: String::new(),
            state_dir: PathBuf::new(),
            sockets: None,
            has_invited: Arc::default(),
        };
        let engine = Membership {
            node_id: node_id.to_owned(),
            is_manager,
            ..Membership::default()
        };
        pairing.claim(old, Some(&engine), |id| id != "stranger")
    }

    #[test]
    fn an_engine_of_another_swarm_is_not_named() {
        assert_eq!(
            claim(&claim(&Labels::new(), "a", true), "stranger", true),
            Labels::new()
        );
    }

    #[test]
    fn the_rights_of_a_former_manager_last_until_it_joins_again() {
        let manager = claim(&Labels::new(), "a", true);
        assert_eq!(manager[ENGINE_WAS], MANAGER);
        assert_eq!(claim(&manager, "a", false), manager);
        assert_eq!(claim(&manager, "", false), manager);
        assert_eq!(claim(&manager, "b", false)[ENGINE_WAS], WORKER);
    }
}
