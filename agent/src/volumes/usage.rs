//! The steps that volumes add to the life of a task.

use std::{path::PathBuf, sync::Arc, time::Duration};

use skep_model::{
    compose, template,
    upload::{self, Mode, Upload},
    volume::{self, Mounted, Sharing, directory, standby::NEEDS_LEASE, writers},
};
use skep_proto::v1::{Task, TaskState, mount::Type};
use skep_volumes::{blocking, freezer::Freezers, uploaded::Uploaded};
use tokio::{sync::watch, task::spawn_blocking, time::timeout};
use tonic::Status;

use super::{entrance::between_pauses, heritage, storage::Storage};
use crate::{
    disk,
    executor::{Entrance, Failure, Patience, Rest},
    local_tasks::{LocalTask, LocalTasks, created},
    task::desired::DesiredTask,
};

/// How long a task waits for its generation before its status says so.
const INSTALLATION: Duration = Duration::from_secs(2);

/// The file in the directory of a task which says that it may write to its volumes.
const BEGUN: &str = "begun";

/// The use of volumes by one task. It ends when this is dropped.
pub(crate) struct Use {
    storage: Storage,
    task: Arc<Task>,
    /// The directory of the task.
    dir: PathBuf,
}

fn temporary(status: Status) -> Failure {
    Failure::Temporary(status.message().to_owned())
}

impl Use {
    /// Registers a task.
    pub(crate) fn new(
        storage: &Storage,
        desired: &watch::Receiver<DesiredTask>,
        state: &watch::Receiver<TaskState>,
        node: &template::Node,
        dir: PathBuf,
    ) -> Option<Self> {
        let task = Arc::clone(&desired.borrow().task);
        let task = template::expand_task(&task, node).ok()?;
        let status = task.status();
        let local = LocalTask {
            task: Arc::clone(&task),
            desired: desired.clone(),
            state: state.clone(),
            has_begun: status.runtime_status.is_some()
                || status.state() >= TaskState::Starting && dir.join(BEGUN).exists(),
        };
        storage.tasks.lock().insert(task.id.clone(), local);
        let storage = storage.clone();
        Some(Self { storage, task, dir })
    }

    pub(crate) fn tasks(&self) -> &LocalTasks {
        &self.storage.tasks
    }

    /// Returns the volumes and directories whose data the task needs.
    fn mounted(&self) -> impl Iterator<Item = Mounted> + use<> {
        volume::of_task(&self.task, None)
            .into_iter()
            .filter(|mounted| {
                let is_foreign = mounted.is_readonly && directory::is_directory(&mounted.name);
                mounted.sharing != Sharing::Neighbour && !is_foreign
            })
    }

    /// Makes the volumes ready for the preparation of the task.
    pub(crate) async fn provide(&self) -> Result<(), Failure> {
        self.check_content().await?;
        // The preparation already writes uploads and the files of the image.
        self.check_foreign_writers().await?;
        for (mount, path) in volume::local(self.task.spec()) {
            // An executor creates a missing directory only for a bind mount.
            if mount.r#type() == Type::Volume && directory::of(mount).is_some() {
                let path = PathBuf::from(path);
                let _ = blocking(move || std::fs::create_dir_all(path)).await;
            }
        }
        self.storage.uploads.provide(&self.task, &self.dir).await
    }

    /// Remembers the volumes of a task that was prepared or started.
    pub(crate) async fn remember(&self) {
        for mounted in self.mounted() {
            self.storage.volumes.remember(&mounted.name).await;
            self.storage.provided.notify_one();
        }
    }

    /// Remembers the volumes of a task that ran under the last daemon, even if they are missing now.
    pub(crate) async fn remember_earlier(&self) {
        for Mounted { name, .. } in self.mounted() {
            self.storage.volumes.remember_earlier(name).await;
        }
    }

    /// Checks that the task may start on its volumes now. From then on, it counts as a writer.
    pub(crate) async fn begin(&self) -> Result<(), Failure> {
        self.check_foreign_writers().await?;
        if self
            .tasks()
            .lock()
            .get(&self.task.id)
            .is_some_and(|own| own.has_begun)
        {
            // The machine may have restarted since.
            return self.check_content().await;
        }
        self.check_predecessors()?;
        if compose::follows(self.task.spec()) {
            heritage::inherit(&self.storage, &self.task)
                .await
                .map_err(temporary)?;
        }
        self.check_content().await?;
        self.claim()?;
        if compose::follows(self.task.spec()) {
            self.remember().await;
            let path = self.dir.join(BEGUN);
            // A task must also start on a full disk. Without the file, only the next daemon misses this writer.
            let _ = blocking(move || disk::write_volatile(&path, b"")).await;
        }
        Ok(())
    }

    /// Gets the lease without which the leader does not expect the task to run.
    pub(crate) async fn lease(&self, entrance: Option<&Entrance>) -> Result<(), Failure> {
        let Some(entrance) =
            entrance.filter(|_| self.task.annotations().labels.contains_key(NEEDS_LEASE))
        else {
            return Ok(());
        };
        let id = &self.task.id;
        let container_id = entrance
            .0
            .container_id()
            .await
            .map_err(Failure::Temporary)?;
        self.storage
            .leases
            .acquire(id.clone(), container_id.unwrap_or_else(|| id.clone()))
            .await
            .map_err(temporary)
    }

    async fn check_foreign_writers(&self) -> Result<(), Failure> {
        for name in writers::guarded(&self.task) {
            let others = self
                .storage
                .volumes
                .foreign_writers(&name)
                .await
                .map_err(temporary)?;
            if let Some(other) = others
                .iter()
                .find(|other| writers::excludes(other, &self.task, &name))
            {
                return Err(Failure::Temporary(writers::refusal(other, &name)));
            }
        }
        Ok(())
    }

    fn claim(&self) -> Result<(), Failure> {
        let mut tasks = self.tasks().lock();
        for other in tasks.values().filter(|other| other.is_active()) {
            if let Some(name) = writers::conflict(&self.task, &other.task, other.is_stopping()) {
                let service = &other.task.service_annotations().name;
                return Err(Failure::Temporary(format!(
                    "{service} writes to {name} already, and two writers destroy most databases; remove one of them, or \
                     give both the volume in one file or as `external`"
                )));
            }
        }
        tasks
            .entry(self.task.id.clone())
            .and_modify(|own| own.has_begun = true);
        Ok(())
    }

    /// Checks that the volumes have the content that the task must get.
    async fn check_content(&self) -> Result<(), Failure> {
        let mut installed = self.storage.volumes.installations();
        while let Err(why) = self.compare().await {
            if timeout(INSTALLATION, installed.changed()).await.is_err() {
                return Err(temporary(why));
            }
        }
        Ok(())
    }

    async fn compare(&self) -> Result<(), Status> {
        for mounted in self.mounted() {
            self.storage
                .volumes
                .admit(&self.task, &mounted.name)
                .await?;
        }
        Ok(())
    }

    /// Checks that no earlier task of the slot is still stopping. The managers may have given it up.
    fn check_predecessors(&self) -> Result<(), Failure> {
        let shares = |other: &Task| {
            let mut own = volume::named(self.task.spec());
            own.any(|own| volume::named(other.spec()).any(|mount| mount.source == own.source))
                || writers::written(other)
                    .iter()
                    .any(|name| writers::written(&self.task).contains(name))
        };
        let stopping = |other: &LocalTask| {
            other.is_stopping() && other.shares_slot(&self.task) && shares(&other.task)
        };
        match self.tasks().newest(stopping) {
            Some(other) => Err(Failure::Temporary(format!(
                "the earlier task {} still uses its volume",
                other.task.id
            ))),
            None => Ok(()),
        }
    }

    /// Returns whether the task may be setting up data. An uploaded directory has none until the task writes to it.
    pub(crate) async fn patience(&self) -> Patience {
        if !compose::follows(self.task.spec()) {
            return Patience::default();
        }
        let mut uploaded = Vec::new();
        for mount in skep_model::service::container(self.task.spec())
            .into_iter()
            .flat_map(|spec| &spec.mounts)
        {
            let is_uploaded = Upload::of(mount).is_some_and(|upload| upload.mode == Mode::Follow);
            match () {
                () if !volume::holds_data(mount) => {}
                () if is_uploaded => {
                    uploaded.extend(self.storage.uploads.path(&mount.source).await.map(Uploaded))
                }
                () => return Patience::new(|| true),
            }
        }
        Patience::new(move || uploaded.iter().any(Uploaded::is_written))
    }

    /// Returns the times at which the task is frozen.
    pub(crate) fn rest(&self) -> Rest {
        let (freezers, id) = (self.storage.freezers.clone(), self.task.id.clone());
        Rest::new(move |since| freezers.has_rested_since(&id, since))
    }

    /// Returns an entrance whose commands do not start while the task is frozen for a point.
    pub(crate) fn between_pauses(&self, entrance: Entrance) -> Entrance {
        between_pauses(&self.storage.freezers, entrance)
    }

    /// Kills the task if its lease has ended. This must come before each attempt to stop it.
    pub(crate) async fn kill_if_expired(&self) {
        self.with_freezers(Freezers::kill_if_expired).await;
    }

    /// Ends the lease of a task without processes.
    pub(crate) async fn end_lease(&self) {
        self.with_freezers(Freezers::forget).await;
    }

    async fn with_freezers(&self, work: fn(&Freezers, &str)) {
        if volume::has_local(self.task.spec()) {
            let (freezers, id) = (self.storage.freezers.clone(), self.task.id.clone());
            let _ = spawn_blocking(move || work(&freezers, &id)).await;
        }
    }

    /// Cleans up after the end of the task. Older tasks that still run get their files back, because its update has failed.
    pub(crate) async fn end(&self) {
        self.end_lease().await;
        if upload::of_task(self.task.spec()).next().is_none() {
            return;
        }
        let copies = super::uploads::copies_dir(&self.dir);
        let mut result = blocking(move || disk::remove_dir(&copies)).await;
        for (own, _) in upload::of_task(self.task.spec()) {
            let has = |other: &LocalTask| {
                volume::named(other.task.spec()).any(|mount| mount.source == own.source)
            };
            let newest = self
                .tasks()
                .newest(|other| !other.has_ended() && !other.is_stopping() && has(other));
            let Some(older) = newest.filter(|other| created(&other.task) < created(&self.task))
            else {
                continue;
            };
            for (mount, upload) in
                upload::of_task(older.task.spec()).filter(|(mount, _)| mount.source == own.source)
            {
                result = result.and(self.storage.uploads.fill(mount, upload).await);
            }
        }
        if let Err(status) = result {
            tracing::warn!(
                task_id = self.task.id,
                error = status.message(),
                "cannot clean up the uploads of a task"
            );
        }
    }

    /// Passes the anonymous volumes of a task that is being removed on to a later one, which has not started yet.
    pub(crate) async fn bequeath(&self) -> Result<(), String> {
        let later = self.tasks().newest(|other| other.shares_slot(&self.task));
        match later.filter(|heir| !heir.has_begun && !compose::follows(self.task.spec())) {
            Some(heir) => heritage::inherit(&self.storage, &heir.task)
                .await
                .map_err(|status| status.message().to_owned()),
            None => Ok(()),
        }
    }
}

impl Drop for Use {
    fn drop(&mut self) {
        self.storage.tasks.lock().remove(&self.task.id);
    }
}
