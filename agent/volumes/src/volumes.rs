//! The named volumes and the host directories of this node.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
};

use parking_lot::Mutex;
use skep_images::Turns;
use skep_model::{
    labels::{STANDBY, START_EMPTY},
    volume::{self, NodeVolume, directory::is_directory},
};
use skep_proto::v1::Task;
use skep_proto_internal::inventory::ForeignContainer;
use tokio::sync::watch;
use tonic::{Code, Status};

use crate::{
    copy::{self, LocalCopy, STAGED},
    description::{beside, change_history, was_synced},
    driver::{VolumeDriver, blocking},
    emptied,
    ended_writers::EndedWriters,
    host_directory,
    known::{Known, Witness},
};

/// Lists the tasks of this node.
pub trait Tasks: Send + Sync + 'static {
    /// Returns all tasks, also those that have ended.
    fn all(&self) -> Vec<TaskUse>;
}

/// A task, as far as it matters to its volumes.
#[derive(Clone, Debug)]
pub struct TaskUse {
    /// The task, with its templates expanded.
    pub task: Arc<Task>,
    /// Whether its process may have been started.
    pub has_begun: bool,
    /// Whether it can no longer run.
    pub has_ended: bool,
}

/// The volumes of a node. Clones share them.
#[derive(Clone)]
pub struct Volumes {
    /// The containers that have been ended because they could write beside a task.
    pub ended_writers: EndedWriters,
    driver: Arc<dyn VolumeDriver>,
    pub(crate) tasks: Arc<dyn Tasks>,
    /// Changes when content was installed.
    pub(crate) installed: Arc<watch::Sender<()>>,
    pub(crate) known: Arc<Known>,
    upload_locks: Arc<Turns>,
    /// The volumes with a standby that a task is about to create.
    creating: Arc<Mutex<BTreeSet<String>>>,
}

fn in_use(name: &str, user: &str) -> Status {
    Status::failed_precondition(format!(
        "the volume {name} is in use by {user}; stop it first"
    ))
}

fn has(local: &TaskUse, name: &str) -> bool {
    volume::named(local.task.spec()).any(|mount| mount.source == name)
}

impl Volumes {
    /// Opens the volumes of an executor.
    pub fn new(driver: Arc<dyn VolumeDriver>, tasks: Arc<dyn Tasks>) -> Self {
        let volumes = Self {
            known: Arc::new(Known::open(driver.state_dir())),
            driver,
            tasks,
            ended_writers: EndedWriters::default(),
            installed: Arc::default(),
            upload_locks: Arc::default(),
            creating: Arc::default(),
        };
        let all = volumes.clone();
        tokio::spawn(async move { all.remember("").await });
        volumes
    }

    /// Returns the executor's driver.
    pub fn driver(&self) -> &dyn VolumeDriver {
        &*self.driver
    }

    /// Returns the lock that is held while a volume and its upload manifest may disagree.
    pub fn upload_lock(&self, name: &str) -> Arc<tokio::sync::Mutex<()>> {
        self.upload_locks.of(name.to_owned())
    }

    /// Returns a receiver that is notified when content was installed.
    pub fn installations(&self) -> watch::Receiver<()> {
        self.installed.subscribe()
    }

    /// Checks that a volume has the content that a task must get.
    ///
    /// # Errors
    /// Says why the task must wait.
    pub async fn admit(&self, task: &Task, name: &str) -> Result<(), Status> {
        let (wanted, found) = (volume::generation(task, name), self.list(name).await?.pop());
        let is_external = found.as_ref().is_some_and(|found| !found.is_local());
        let copy = found
            .filter(|_| !is_external)
            .map(|found| LocalCopy::at(found.path));
        let may_be_new =
            is_external || START_EMPTY.get(&task.service_annotations().labels) == Some(true);
        if !may_be_new {
            self.check_present(name, copy.clone()).await?;
            if let Some(copy) = &copy {
                emptied::check(self.driver(), task, name, copy).await?;
            }
        }
        if copy.is_none()
            && !is_external
            && wanted == 0
            && !is_directory(name)
            && STANDBY.get(&task.service_annotations().labels).is_some()
        {
            self.creating.lock().insert(name.to_owned());
        }
        let check = move || {
            let problem = copy::problem(copy.as_ref(), wanted)?;
            if problem.is_none() {
                // A database fills an emptied volume before a sync can notice that.
                copy.iter().try_for_each(LocalCopy::accept_if_emptied)?;
            }
            Ok(problem)
        };
        match blocking(check).await? {
            None => Ok(()),
            Some(problem) => Err(Status::failed_precondition(format!(
                "the copy of the volume {name} on this node {problem}; see `swarmctl volume inspect {name}`, and choose a copy \
                 with `swarmctl volume use {name} --node NODE`"
            ))),
        }
    }

    /// Remembers a volume of a task that ran under the last daemon, even if it is missing now.
    pub async fn remember_earlier(&self, name: String) {
        if self.known.has(&name) {
            return;
        }
        let Ok(mut found) = self.list(&name).await else {
            return;
        };
        let Some(found) = found.pop() else {
            return self
                .change_known(|known| drop(known.insert(name, Witness::default())))
                .await;
        };
        // Older versions forgot host directories at each connection.
        let copy = LocalCopy::at(found.path.clone());
        if found.is_local()
            && blocking(move || Ok(copy.has_files()))
                .await
                .unwrap_or(false)
        {
            self.remember(&name).await;
        }
    }

    /// Remembers a volume that a task has got. With an empty name, adds those of earlier versions.
    pub async fn remember(&self, name: &str) {
        let (found, volumes, is_all) = (self.list(name).await, self.clone(), name.is_empty());
        let found = found.into_iter().flatten().filter(NodeVolume::is_local);
        self.change_known(move |known| {
            for NodeVolume { name, path, .. } in found {
                // An empty history shows that this volume does not continue the data of an existing standby.
                if volumes.creating.lock().remove(&name) {
                    change_history(&name, &path, |_| ());
                }
                // No task may start empty beside a standby, even after `docker volume rm`.
                let witness = if is_directory(&name) || was_synced(&path) {
                    &path
                } else {
                    volumes.driver.witness(&path)
                };
                // Installed content stays unknown until its first task. Its generation shows if it is missing.
                let is_skipped = is_all
                    && (known.contains_key(&name) || LocalCopy::at(path.clone()).is_installed());
                if !is_skipped && let Ok(witness) = Witness::of(witness) {
                    known.insert(name, witness);
                }
            }
        })
        .await;
    }

    /// Returns the volumes whose content was moved or imported to this node, and that no task has got since.
    ///
    /// # Errors
    /// Fails if the disk or the engine cannot be read.
    pub async fn awaiting_first_task(&self) -> Result<BTreeSet<String>, Status> {
        let (mut found, known) = (self.list("").await?, Arc::clone(&self.known));
        blocking(move || {
            found.retain(|volume| {
                volume.is_local()
                    && !known.has(&volume.name)
                    && LocalCopy::at(volume.path.clone()).is_installed()
            });
            Ok(found.into_iter().map(|volume| volume.name).collect())
        })
        .await
    }

    /// Stops waiting for the disk of a volume.
    pub async fn forget(&self, name: &str) {
        let name = name.to_owned();
        self.change_known(move |known| drop(known.remove(&name)))
            .await;
    }

    async fn change_known(
        &self,
        change: impl FnOnce(&mut BTreeMap<String, Witness>) + Send + 'static,
    ) {
        let known = Arc::clone(&self.known);
        let _ = blocking(move || {
            known.change(change);
            Ok(())
        })
        .await;
    }

    /// Returns the volume with this name, or all if it is empty.
    ///
    /// # Errors
    /// Fails if the disk or the engine cannot be read.
    pub async fn list(&self, name: &str) -> Result<Vec<NodeVolume>, Status> {
        if is_directory(name) {
            let name = name.to_owned();
            return blocking(move || Ok(Vec::from_iter(host_directory::describe(name)))).await;
        }
        match name.is_empty() || volume::is_name(name) {
            true => self.driver.list(name.to_owned()).await,
            false => Ok(Vec::new()),
        }
    }

    pub(crate) async fn find(&self, name: &str) -> Result<NodeVolume, Status> {
        volume::check_name(name).map_err(Status::invalid_argument)?;
        let found = self.list(name).await?.pop();
        found.ok_or_else(|| Status::not_found(format!("get {name}: no such volume")))
    }

    /// Like [`Self::find`], for a volume that is about to be read. The error for missing data has the remedies.
    pub(crate) async fn find_present(&self, name: &str) -> Result<NodeVolume, Status> {
        match self.find(name).await {
            Ok(found) if found.is_local() => self
                .check_present(name, Some(LocalCopy::at(found.path.clone())))
                .await
                .map(|()| found),
            Err(error) if error.code() == Code::NotFound => {
                self.check_present(name, None).await.and(Err(error))
            }
            found => found,
        }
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
        let users = self.tasks.all();
        users
            .iter()
            .filter(|local| has(local, name))
            .map(|it| it.task.id.clone())
            .collect()
    }

    /// Deletes a volume with its data. If it has a standby, its tasks wait until a command chooses their data.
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
        let (copy, dir) = (LocalCopy::at(found.path.clone()), found.path.clone());
        let has_standby = blocking(move || Ok(was_synced(&dir))).await?;
        self.driver.remove(name.to_owned()).await?;
        if !has_standby {
            self.forget(name).await;
        }
        blocking(move || copy.forget_description()).await?;
        Ok(found)
    }

    /// Fails if this node has had the volume, and its data is missing now.
    pub(crate) async fn check_present(
        &self,
        name: &str,
        copy: Option<LocalCopy>,
    ) -> Result<(), Status> {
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
        let means = if is_directory(name) {
            "`swarmctl restore` or your own tools"
        } else {
            "`swarmctl volume import` or, from a standby, with `swarmctl volume failover`"
        };
        Err(Status::failed_precondition(format!(
            "the data of the volume {name} is missing on this node; mount the disk of {place}, restore the data with \
             {means}, or start empty with `swarmctl volume use {name} --empty --node NODE`"
        )))
    }

    /// Returns the containers that can write to a volume or directory, and are not tasks of this node.
    pub async fn foreign_writers(&self, name: &str) -> Result<Vec<ForeignContainer>, Status> {
        // Tasks come and go while the engine answers.
        let mut own =
            BTreeSet::from_iter(self.tasks.all().iter().map(|local| local.task.id.clone()));
        let mut writers = self.driver.writers(name).await?;
        own.extend(self.tasks.all().iter().map(|local| local.task.id.clone()));
        writers.retain(|writer| writer.task_id.as_ref().is_none_or(|id| !own.contains(id)));
        Ok(writers.into_iter().map(|writer| writer.container).collect())
    }

    /// Checks that this node has the current data of a volume.
    ///
    /// # Errors
    /// Says why the data must not be taken.
    pub async fn check_current(&self, name: &str) -> Result<(), Status> {
        let copy = LocalCopy::at(self.find_present(name).await?.path);
        if let Some(problem) = blocking(move || copy::problem(Some(&copy), 0)).await? {
            return Err(Status::failed_precondition(format!(
                "the copy of the volume {name} on this node {problem}; bring the data here with `swarmctl volume move`"
            )));
        }
        Ok(())
    }

    /// Checks that no task uses a volume.
    ///
    /// # Errors
    /// Names the task.
    pub fn check_no_task(&self, name: &str) -> Result<(), Status> {
        let tasks = self.tasks.all();
        let user = tasks
            .iter()
            .find(|local| has(local, name) && !local.has_ended);
        user.map_or(Ok(()), |user| {
            Err(in_use(name, &skep_model::task::name(&user.task)))
        })
    }

    pub(crate) async fn check_unused(&self, name: &str) -> Result<(), Status> {
        self.check_no_task(name)?;
        let container = self.driver.container_on(name.to_owned()).await?;
        container.map_or(Ok(()), |user| Err(in_use(name, &user)))
    }
}

impl fmt::Debug for Volumes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Volumes").finish_non_exhaustive()
    }
}
