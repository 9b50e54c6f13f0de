//! Measures the containers of a node, adapts their limits, and reports shortages.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

use skep_host::space::Room;
use skep_images::Store;
use skep_model::{executor::NO_HEADROOM, labels::Labels, reserve::Shortage};
use skep_proto::v1::{Task, TaskState};
use tokio::{
    sync::watch,
    task::spawn_blocking,
    time::{sleep, timeout},
};

use super::{
    files::{self, Census, Files},
    group::{self, Group},
    policy::{self, Amount, Demand, Sample},
    setting::{Eviction, Reserves},
};
use crate::{
    description::replace_labels,
    executor::local::procfs,
    worker::{self, MatchingTask},
};

/// The time between two measurements while memory or the disk runs short, and otherwise.
const SHORT_INTERVAL: Duration = Duration::from_secs(1);
const INTERVAL: Duration = Duration::from_secs(5);
/// The time between two walks through the files of all containers while the disk is full, and while it is only low.
const FULL_WALK_INTERVAL: Duration = Duration::from_secs(2);
const LOW_WALK_INTERVAL: Duration = Duration::from_secs(120);
/// The time for which a shortage is reported after its end. A task that is killed for it returns within this time.
const AFTERMATH: Duration = Duration::from_secs(300);
/// The time in which an executor must name the process of a task. An engine can hang.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Enforces the reserves of a node.
pub(crate) struct Enforcer {
    reserves: Reserves,
    worker: worker::Handle,
    /// The directory on whose disk the containers keep their own files.
    containers_dir: PathBuf,
    /// `None` if an engine has the containers.
    images: Option<Store>,
    /// The running containers by the IDs of their tasks.
    containers: BTreeMap<String, Container>,
    /// The service behind each shortage, and the last time at which it was seen.
    culprits: BTreeMap<Shortage, (String, Instant)>,
    /// The last time at which the node had no headroom.
    crowded_at: Option<Instant>,
    last_walk: Option<Instant>,
}

struct Container {
    task: Arc<Task>,
    demand: Demand,
    group: Group,
    /// The file `mountinfo` of its first process.
    mounts: PathBuf,
    /// The last score that it has received.
    score: Option<i64>,
    /// The census from which its growth is measured, and the time of that.
    baseline: Option<(Census, Instant)>,
}

impl Container {
    async fn of(found: &MatchingTask) -> Option<Self> {
        let process = timeout(TIMEOUT, found.entrance.as_ref()?.0.process())
            .await
            .ok()?
            .ok()?;
        let groups = fs::read_to_string(process.path("cgroup")).ok()?;
        Some(Self {
            task: Arc::clone(&found.context.task),
            demand: Demand::of(&found.context.task),
            group: Group::of(process.container.as_ref()?, &groups)?,
            mounts: process.path("mountinfo"),
            score: None,
            baseline: None,
        })
    }

    fn service(&self) -> &str {
        &self.task.service_annotations().name
    }

    /// Walks the container's own files. `images` is as in [`Enforcer`]. Blocks.
    fn census(&self, images: Option<&Store>) -> Option<Census> {
        let dir = match images {
            Some(images) => images.changes_dir(&self.task.id),
            None => files::of_engine(&self.mounts),
        };
        Some(Census::of(
            &dir?,
            &self.group.processes(),
            SystemTime::now(),
        ))
    }

    /// Takes a new baseline if the last one is no longer recent. Blocks.
    fn renew_baseline(&mut self, images: Option<&Store>) {
        if self
            .baseline
            .is_none_or(|(_, time)| time.elapsed() > files::RECENT)
        {
            self.baseline = self.census(images).map(|census| (census, Instant::now()));
        }
    }

    /// Returns the files that the container has added recently. Blocks.
    fn added(&self, images: Option<&Store>) -> Option<Files> {
        Some(self.census(images)?.added_since(self.baseline?.0))
    }

    /// Gives the container the score and the limit for its use, or takes them away.
    fn adapt(&mut self, is_on: bool, used: Amount, capacity: Amount) {
        let score = self
            .demand
            .score(used.memory, capacity)
            .map(|score| if is_on { score } else { 0 });
        if let Some(score) = score.filter(|_| score != self.score) {
            self.group.set_score(score);
        }
        self.score = score;
        if let Some(limit) = self.demand.process_limit(capacity) {
            self.group.limit_processes(is_on.then_some(limit));
        }
    }
}

impl Enforcer {
    pub(crate) fn new(
        reserves: Reserves,
        worker: worker::Handle,
        containers_dir: PathBuf,
        images: Option<Store>,
    ) -> Self {
        Self {
            reserves,
            worker,
            containers_dir,
            images,
            containers: BTreeMap::new(),
            culprits: BTreeMap::new(),
            crowded_at: None,
            last_walk: None,
        }
    }

    /// Runs for ever, and keeps the shortages and the headroom in `labels`.
    pub(crate) async fn run(mut self, labels: watch::Sender<Labels>) {
        loop {
            self.follow_tasks().await;
            let measured = spawn_blocking(move || {
                let is_short = self.check_memory_and_processes() | self.check_disk();
                (self, is_short)
            });
            let Ok((enforcer, is_short)) = measured.await else {
                return;
            };
            self = enforcer;
            let shortages = self.culprits.iter();
            let shortages =
                Labels::from_iter(shortages.map(|(shortage, (service, _))| {
                    (shortage.label().to_owned(), service.clone())
                }));
            if replace_labels(&labels, &Shortage::ALL.map(Shortage::label), &shortages)
                && !shortages.is_empty()
            {
                tracing::warn!(?shortages, "a service uses up a resource of this node");
            }
            let crowded = self.crowded_at.filter(|seen| seen.elapsed() < AFTERMATH);
            let crowded = crowded.map(|_| (NO_HEADROOM.to_owned(), "true".to_owned()));
            replace_labels(&labels, &[NO_HEADROOM], &Labels::from_iter(crowded));
            sleep(if is_short { SHORT_INTERVAL } else { INTERVAL }).await;
        }
    }

    async fn follow_tasks(&mut self) {
        let mut tasks = self.worker.find(|_| true).await;
        let services = BTreeSet::from_iter(
            tasks
                .iter()
                .map(|found| found.context.task.service_annotations().name.clone()),
        );
        self.culprits
            .retain(|_, (service, seen)| services.contains(service) && seen.elapsed() < AFTERMATH);
        tasks.retain(|found| {
            matches!(
                *found.state.borrow(),
                TaskState::Starting | TaskState::Running
            )
        });
        let mut known = std::mem::take(&mut self.containers);
        for found in tasks {
            let id = &found.context.task.id;
            let container = match known.remove(id) {
                Some(container) => Some(container),
                None => Container::of(&found).await,
            };
            self.containers
                .extend(container.map(|container| (id.clone(), container)));
        }
    }

    /// Returns whether memory runs short. Blocks.
    fn check_memory_and_processes(&mut self) -> bool {
        if self.containers.is_empty() {
            return false;
        }
        let capacity = group::capacity();
        let samples = Vec::from_iter(self.containers.values().map(|container| Sample {
            service: container.service(),
            demand: container.demand,
            used: container.group.used(),
        }));
        for (shortage, service) in policy::culprits(&samples, capacity) {
            self.culprits
                .insert(shortage, (service.to_owned(), Instant::now()));
        }
        let available = procfs::memory().ok().and_then(|it| it.mem_available);
        if !policy::has_headroom(&samples, capacity, available.unwrap_or(u64::MAX)) {
            self.crowded_at = Some(Instant::now());
        }
        let is_tight = policy::is_tight(&samples, capacity);
        let fits = policy::total_memory(&samples) < capacity.memory;
        let uses = Vec::from_iter(samples.iter().map(|sample| sample.used));
        let Some(is_on) = self.reserves.setting() else {
            return is_tight;
        };
        for (container, used) in self.containers.values_mut().zip(uses) {
            container.adapt(is_on, used, capacity);
        }
        // The limits are written each time, because systemd resets those of a slice.
        for shared in BTreeSet::from_iter(
            self.containers
                .values()
                .filter_map(|container| container.group.shared()),
        ) {
            shared.limit_processes(is_on.then_some(capacity.processes));
            // A limit below the present use would kill a task just because the reserves were turned on.
            if fits || !is_on {
                shared.limit_memory(is_on.then_some(capacity.memory));
            }
        }
        is_tight
    }

    /// Kills the container whose own files have filled the disk. Returns whether the disk runs short. Blocks.
    fn check_disk(&mut self) -> bool {
        let images = self.images.as_ref();
        self.containers
            .values_mut()
            .for_each(|container| container.renew_baseline(images));
        let Some(room) = Room::of(&self.containers_dir).filter(|room| room.is_low(false)) else {
            return false;
        };
        let is_full = room.is_full(false);
        let interval = if is_full {
            FULL_WALK_INTERVAL
        } else {
            LOW_WALK_INTERVAL
        };
        if self.last_walk.is_some_and(|end| end.elapsed() < interval) {
            return true;
        }
        let measured = self
            .containers
            .values()
            .filter_map(|container| Some((container, container.added(images)?)));
        let large = measured.filter(|(_, added)| room.is_relieved_by(added.bytes, added.count));
        if let Some((container, added)) = large.max_by_key(|(_, added)| added.bytes) {
            self.culprits.insert(
                Shortage::Disk,
                (container.service().to_owned(), Instant::now()),
            );
            if is_full && self.reserves.setting() == Some(true) {
                tracing::warn!(
                    task_id = container.task.id,
                    ?added,
                    "a container has filled the disk; killing it"
                );
                self.reserves
                    .note_eviction(&container.task.id, Eviction(added));
                container.group.kill();
            }
        }
        self.last_walk = Some(Instant::now());
        true
    }
}
