//! The named volumes of this node, and the tasks that use them.
//!
//! # Rules
//! - A task is prepared only if each of its volumes has the generation that the scheduler has named, and is not outdated.
//! - A task waits while a volume that this node has had is missing, unless a command has removed it.
//! - A task starts only after an earlier one of its slot has left its volumes.
//! - New content is staged beside a volume, and replaces it only after the cluster has recorded that.

mod copy;
pub(crate) mod driver;
mod known;
pub(crate) mod transfers;

use std::{collections::BTreeMap, fmt, io, sync::Arc, time::Duration};

use parking_lot::Mutex;
use skep_model::{
    labels::START_EMPTY,
    template,
    volume::{self, NodeVolume},
};
use skep_proto::v1::{Task, TaskState};
use tokio::{sync::watch, task::spawn_blocking, time::timeout};
use tonic::Status;

pub use self::driver::VolumeDriver;
use self::{copy::LocalCopy, known::Witness};
pub(crate) use self::{
    copy::{STAGED, beside, has_generation},
    known::Known,
};
use crate::{executor::Failure, task::desired::DesiredTask};

/// How long a task waits for its generation before its status says so.
const INSTALLATION: Duration = Duration::from_secs(2);

/// The volumes of a node. Clones share them.
#[derive(Clone)]
pub struct Volumes {
    driver: Arc<dyn VolumeDriver>,
    /// The tasks that have named volumes, by ID.
    users: Arc<Mutex<BTreeMap<String, User>>>,
    /// Changes when content was installed.
    installed: Arc<watch::Sender<()>>,
    known: Arc<Known>,
}

struct User {
    /// With its templates expanded.
    task: Arc<Task>,
    desired: watch::Receiver<DesiredTask>,
    state: watch::Receiver<TaskState>,
}

impl User {
    fn has(&self, name: &str) -> bool {
        volume::named(self.task.spec()).any(|it| it.source == name)
    }

    fn has_ended(&self) -> bool {
        *self.state.borrow() > TaskState::Running
    }
}

/// The use of volumes by one task. It ends when this is dropped.
pub(crate) struct Use {
    volumes: Volumes,
    task: Arc<Task>,
}

impl Volumes {
    pub(crate) fn new(driver: Arc<dyn VolumeDriver>) -> Self {
        let volumes = Self {
            known: Arc::new(Known::open(driver.state_dir())),
            driver,
            users: Arc::default(),
            installed: Arc::default(),
        };
        let all = volumes.clone();
        tokio::spawn(async move { all.remember("").await });
        volumes
    }

    /// Remembers a volume that a task has got. With an empty name, adds those of earlier versions.
    async fn remember(&self, name: &str) {
        let (found, volumes, is_all) = (self.list(name).await, self.clone(), name.is_empty());
        let found = found.into_iter().flatten().filter(NodeVolume::is_local);
        let _ = spawn_blocking(move || {
            volumes.known.change(|known| {
                for NodeVolume { name, path, .. } in found {
                    if !(is_all && known.contains_key(&name))
                        && let Ok(witness) = Witness::of(volumes.driver.witness(&path))
                    {
                        known.insert(name, witness);
                    }
                }
            });
        })
        .await;
    }

    async fn forget(&self, name: &str) {
        let (known, name) = (Arc::clone(&self.known), name.to_owned());
        let _ = spawn_blocking(move || known.change(|known| drop(known.remove(&name)))).await;
    }

    /// Registers a task, if it has named volumes.
    pub(crate) fn enter(
        &self,
        desired: &watch::Receiver<DesiredTask>,
        state: &watch::Receiver<TaskState>,
        node: &template::Node,
    ) -> Option<Use> {
        let task = Arc::clone(&desired.borrow().task);
        volume::named(task.spec()).next()?;
        let task = template::expand_task(&task, node).ok()?;
        let user = User {
            task: Arc::clone(&task),
            desired: desired.clone(),
            state: state.clone(),
        };
        self.users.lock().insert(task.id.clone(), user);
        let volumes = self.clone();
        Some(Use { volumes, task })
    }

    /// Returns the volume with this name, or all if it is empty.
    ///
    /// # Errors
    /// Fails if the disk or the engine cannot be read.
    pub async fn list(&self, name: &str) -> Result<Vec<NodeVolume>, Status> {
        match name.is_empty() || volume::is_name(name) {
            true => self.driver.list(name.to_owned()).await,
            false => Ok(Vec::new()),
        }
    }

    async fn find(&self, name: &str) -> Result<NodeVolume, Status> {
        volume::check_name(name).map_err(Status::invalid_argument)?;
        let found = self.list(name).await?.pop();
        found.ok_or_else(|| Status::not_found(format!("get {name}: no such volume")))
    }

    /// Creates a volume unless it exists, and returns it.
    ///
    /// # Errors
    /// Fails if its name, driver or options are invalid.
    pub async fn create(&self, volume: NodeVolume) -> Result<NodeVolume, Status> {
        let name = volume.name.clone();
        volume::check_name(&name).map_err(Status::invalid_argument)?;
        self.driver.create(volume).await?;
        self.find(&name).await
    }

    /// Returns the IDs of the tasks on this node that have a volume, also of those that have ended.
    pub fn tasks(&self, name: &str) -> Vec<String> {
        let users = self.users.lock();
        users
            .values()
            .filter(|it| it.has(name))
            .map(|it| it.task.id.clone())
            .collect()
    }

    /// Deletes a volume with its data.
    ///
    /// # Errors
    /// Fails if it does not exist or is in use.
    pub async fn remove(&self, name: &str) -> Result<NodeVolume, Status> {
        let found = self.find(name).await?;
        self.check_unused(name).await?;
        if found.is_local() && beside(&found.path, STAGED).exists() {
            return Err(Status::failed_precondition(format!(
                "the volume {name} is receiving data"
            )));
        }
        self.driver.remove(name.to_owned()).await?;
        self.forget(name).await;
        Ok(found)
    }

    /// Fails if this node has had the volume, and its data is missing now.
    async fn check_present(&self, name: &str, copy: Option<LocalCopy>) -> Result<(), Status> {
        let (known, own) = (Arc::clone(&self.known), name.to_owned());
        let find = move || {
            Ok(known
                .get(&own)
                .filter(|witness| witness.misses(copy.as_ref())))
        };
        let Some(Witness { path, .. }) = blocking(find).await? else {
            return Ok(());
        };
        let place = match path.as_os_str().is_empty() {
            true => "the volumes".into(),
            false => path.to_string_lossy(),
        };
        Err(Status::failed_precondition(format!(
            "the data of the volume {name} is missing on this node; mount the disk of {place}, restore the data with \
             `swarmctl volume import`, or start empty with `swarmctl volume use {name} --empty --node NODE`"
        )))
    }

    async fn check_unused(&self, name: &str) -> Result<(), Status> {
        let task = self
            .users
            .lock()
            .values()
            .find(|it| it.has(name) && !it.has_ended())
            .map(|it| skep_model::task::name(&it.task));
        let user = match task {
            None => self.driver.container_on(name.to_owned()).await?,
            task => task,
        };
        user.map_or(Ok(()), |user| {
            Err(Status::failed_precondition(format!(
                "the volume {name} is in use by {user}; stop that first"
            )))
        })
    }
}

impl Use {
    /// Remembers the volumes of a task that was prepared.
    pub(crate) async fn remember(&self) {
        for mounted in volume::of_task(&self.task, None) {
            self.volumes.remember(&mounted.name).await;
        }
    }

    /// Remembers the volumes of a task that ran under the last daemon, even if they are missing now.
    pub(crate) async fn remember_earlier(&self) {
        for mounted in volume::of_task(&self.task, None) {
            let name = mounted.name;
            if !self.volumes.known.has(&name)
                && self
                    .volumes
                    .list(&name)
                    .await
                    .is_ok_and(|found| found.is_empty())
            {
                let known = Arc::clone(&self.volumes.known);
                let missing =
                    move || known.change(|known| drop(known.insert(name, Witness::default())));
                let _ = spawn_blocking(missing).await;
            }
        }
    }

    /// Checks that the volumes have the content that the task must get.
    pub(crate) async fn check_content(&self) -> Result<(), Failure> {
        let mut installed = self.volumes.installed.subscribe();
        while let Err(why) = self.compare().await {
            if timeout(INSTALLATION, installed.changed()).await.is_err() {
                return Err(Failure::Temporary(why.message().to_owned()));
            }
        }
        Ok(())
    }

    async fn compare(&self) -> Result<(), Status> {
        for mounted in volume::of_task(&self.task, None) {
            let (wanted, name) = (volume::generation(&self.task, &mounted.name), mounted.name);
            let found = self.volumes.list(&name).await?.pop();
            let is_external = found.as_ref().is_some_and(|found| !found.is_local());
            let copy = found
                .filter(|_| !is_external)
                .map(|found| LocalCopy::at(found.path));
            let may_be_new = is_external
                || START_EMPTY.get(&self.task.service_annotations().labels) == Some(true);
            if !may_be_new {
                self.volumes.check_present(&name, copy.clone()).await?;
            }
            let problem = blocking(move || copy::problem(copy.as_ref(), wanted)).await?;
            if let Some(problem) = problem {
                return Err(Status::failed_precondition(format!(
                    "the copy of the volume {name} on this node {problem}; see `swarmctl volume inspect {name}`, and choose a copy \
                     with `swarmctl volume use`"
                )));
            }
        }
        Ok(())
    }

    /// Checks that no earlier task of the slot is still stopping. The managers may have given it up.
    pub(crate) fn check_predecessors(&self) -> Result<(), Failure> {
        let place = |task: &Task| (task.service_annotations().name.clone(), task.slot);
        let users = self.volumes.users.lock();
        let mut stopping = users
            .values()
            .filter(|it| !it.has_ended() && it.desired.borrow().stops());
        let shares = |user: &User| volume::named(self.task.spec()).any(|it| user.has(&it.source));
        match stopping.find(|it| {
            it.task.id != self.task.id && place(&it.task) == place(&self.task) && shares(it)
        }) {
            Some(user) => Err(Failure::Temporary(format!(
                "the earlier task {} still uses its volume",
                user.task.id
            ))),
            None => Ok(()),
        }
    }
}

impl Drop for Use {
    fn drop(&mut self) {
        self.volumes.users.lock().remove(&self.task.id);
    }
}

impl fmt::Debug for Volumes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Volumes").finish_non_exhaustive()
    }
}

/// Runs work on the disk.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, Status> {
    let done = spawn_blocking(work).await;
    done.map_err(io::Error::from).flatten().map_err(status)
}

fn status(error: io::Error) -> Status {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Status::resource_exhausted(
            format!("{error}; make room on the disk, or choose another node"),
        ),
        io::ErrorKind::InvalidInput => Status::invalid_argument(error.to_string()),
        _ => Status::internal(error.to_string()),
    }
}
