//! Hands a project of Docker Compose over to a stack, and back.
//!
//! The journal is written before each change. So every step can be repeated, after a crash of the client or the node.

mod files;
mod guard;
mod hand_back;
mod journal;

use std::{
    collections::HashMap,
    path::{Path, PathBuf},
    sync::Arc,
    time::SystemTime,
};

use skep_model::{rights::is_stack, volume::NodeVolume};
use skep_proto_internal::adoption::{
    AdoptionJournal, AdoptionResult, AdoptionStep, ComposeContainer, ComposeProject, DataTransfer,
    adoption_journal::Phase, adoption_step::Step, data_transfer::Stage,
};
use skep_volumes::{Volumes, adopted::Places, blocking, content::Sender};
use tokio::sync::{Mutex, Notify};
use tonic::Status;
use tracing::info;

use self::journal::JournalFile;
use crate::executor::{
    Executor,
    docker::{
        Engine, compose_names, compose_networks, compose_project, volumes::status,
        writers::engine_at,
    },
};

/// The states of the copies that have begun, by the names of their volumes.
type Senders = HashMap<String, Sender>;

/// The adoptions of a node. Clones share them.
#[derive(Clone)]
pub(crate) struct Adoptions {
    volumes: Volumes,
    state_dir: PathBuf,
    /// It is locked during each step that changes anything.
    senders: Arc<Mutex<Senders>>,
    /// Wakes the guard after a step, which may have written the first journal.
    has_stepped: Arc<Notify>,
}

/// The adoption of one project, during one step.
struct Adoption {
    name: String,
    engine: Engine,
    volumes: Volumes,
    file: JournalFile,
    journal: AdoptionJournal,
}

impl Adoptions {
    pub fn new(volumes: Volumes, state_dir: &Path) -> Self {
        Self {
            volumes,
            state_dir: state_dir.to_owned(),
            senders: Arc::default(),
            has_stepped: Arc::default(),
        }
    }

    /// Returns the place of a project's file. An interrupted adoption may have moved its directory into a volume.
    async fn present_place(&self, file: &JournalFile, path: &Path) -> Result<PathBuf, Status> {
        let transfers = file.load().await?.unwrap_or_default().transfers;
        let mut moved = transfers
            .iter()
            .filter(|transfer| !transfer.is_file && !transfer.keeps_source && !path.exists());
        let Some((name, inside)) = moved.find_map(|transfer| {
            Some((&transfer.volume, path.strip_prefix(&transfer.source).ok()?))
        }) else {
            return Ok(path.to_owned());
        };
        let root = self
            .volumes
            .list(name)
            .await?
            .pop()
            .and_then(|volume| Path::new(&volume.path).canonicalize().ok());
        // A task may have put a link there.
        let found = root.and_then(|root| {
            root.join(inside)
                .canonicalize()
                .ok()
                .filter(|found| found.starts_with(root))
        });
        Ok(found.unwrap_or_else(|| path.to_owned()))
    }

    pub async fn answer(
        &self,
        executor: &dyn Executor,
        request: AdoptionStep,
    ) -> Result<AdoptionResult, Status> {
        let (name, Some(step)) = (request.project, request.step) else {
            return Err(Status::unimplemented(
                "this version of swarmd does not know the step; upgrade the node",
            ));
        };
        if !is_stack(&name) {
            return Err(Status::invalid_argument(
                "the name of the project is not valid",
            ));
        }
        let file = JournalFile::of(&self.state_dir, &name);
        let engine = match executor.docker_host() {
            Some(host) => engine_at(host).await.map_err(status)?,
            None => None,
        };
        match step {
            Step::Find(_) => find(engine, &name, &file).await,
            Step::ReadFile(path) => {
                let path = self.present_place(&file, Path::new(&path)).await?;
                let content = blocking(move || files::read(&path)).await?;
                Ok(AdoptionResult {
                    content: content.map(Into::into),
                    ..Default::default()
                })
            }
            Step::Compare(asked) => {
                let manifest = asked.manifest.unwrap_or_default();
                blocking(move || files::compare(Path::new(&asked.path), &manifest.files)).await
            }
            step => {
                let engine = engine.ok_or_else(|| {
                    Status::failed_precondition("its Docker engine does not run; start it")
                })?;
                let (volumes, mut senders) = (
                    self.volumes.clone(),
                    Arc::clone(&self.senders).lock_owned().await,
                );
                let journal = file.load().await?.unwrap_or_default();
                let mut adoption = Adoption {
                    name,
                    engine,
                    volumes,
                    file,
                    journal,
                };
                // A cancelled call must not leave a step half done, or release the lock before its threads end.
                let has_stepped = Arc::clone(&self.has_stepped);
                let done = tokio::spawn(async move {
                    let result = adoption.run(step, &mut senders).await;
                    has_stepped.notify_one();
                    result
                });
                done.await
                    .map_err(|error| Status::internal(error.to_string()))?
            }
        }
    }
}

async fn find(
    engine: Option<Engine>,
    name: &str,
    file: &JournalFile,
) -> Result<AdoptionResult, Status> {
    let mut project = match engine {
        Some(engine) => compose_project::find(&engine, name).await.map_err(status)?,
        None => ComposeProject::default(),
    };
    project.journal = file.load().await?;
    let exists = !project.containers.is_empty() || project.journal.is_some();
    Ok(AdoptionResult {
        project: exists.then_some(project),
        ..Default::default()
    })
}

/// Runs work on the places of a transfer.
async fn on_disk<T: Send + 'static>(
    places: &Arc<Places>,
    work: impl FnOnce(&Places) -> std::io::Result<T> + Send + 'static,
) -> Result<T, Status> {
    let places = Arc::clone(places);
    blocking(move || work(&places)).await
}

impl Adoption {
    async fn run(&mut self, step: Step, senders: &mut Senders) -> Result<AdoptionResult, Status> {
        let mut result = AdoptionResult::default();
        match step {
            Step::Prepare(wanted) => _ = self.prepare(wanted.transfers, senders).await?,
            Step::Switch(wanted) => self.switch(wanted.transfers, senders).await?,
            Step::Finish(_) => self.enter(Phase::Done).await?,
            Step::FindWrites(_) => result.is_written = self.is_written().await?,
            Step::CheckReturn(_) => _ = self.plan_return().await?,
            Step::HandBack(starts) => result.extra = self.hand_back(starts).await?,
            Step::Forget(_) => self.file.remove().await?,
            Step::Find(_) | Step::ReadFile(_) | Step::Compare(_) => {}
        }
        Ok(result)
    }

    async fn enter(&mut self, phase: Phase) -> Result<(), Status> {
        self.journal.set_phase(phase);
        self.file.store(&self.journal).await
    }

    async fn set_stage(&mut self, position: usize, stage: Stage) -> Result<(), Status> {
        self.journal.transfers[position].set_stage(stage);
        self.file.store(&self.journal).await
    }

    fn switched_at(&self) -> SystemTime {
        let time = self
            .journal
            .switched_at
            .and_then(|time| time.try_into().ok());
        time.unwrap_or(SystemTime::UNIX_EPOCH)
    }

    /// Returns the places of a transfer. Creates its volume if that is missing.
    async fn places(&self, transfer: &DataTransfer) -> Result<Arc<Places>, Status> {
        let name = transfer.volume.clone();
        let volume = self
            .volumes
            .create(NodeVolume {
                name,
                ..Default::default()
            })
            .await?;
        if !volume.is_local() {
            return Err(Status::failed_precondition(format!(
                "the volume {} has a plugin or options, so it cannot take the data of {}",
                transfer.volume, transfer.source
            )));
        }
        let transfer = transfer.clone();
        blocking(move || Ok(Arc::new(Places::new(&transfer, volume.path)))).await
    }

    /// Adds the transfers to the journal in memory, and does all that is possible while the containers run.
    async fn prepare(
        &mut self,
        wanted: Vec<DataTransfer>,
        senders: &mut Senders,
    ) -> Result<Vec<ComposeContainer>, Status> {
        if self.journal.phase() == Phase::Returning {
            return Err(Status::failed_precondition(format!(
                "the data is on its way back to Compose; complete that with `swarmctl stack hand-back {}`",
                self.name
            )));
        }
        let containers = compose_project::find(&self.engine, &self.name)
            .await
            .map_err(status)?
            .containers;
        for mut transfer in wanted {
            let places = self.places(&transfer).await?;
            let is_same = |known: &mut DataTransfer| {
                known.source == transfer.source || known.volume == transfer.volume
            };
            let known = Vec::from_iter(self.journal.transfers.extract_if(.., is_same));
            transfer.set_stage(self.stage(&transfer, &known, &places).await?);
            if transfer.stage() == Stage::AtSource {
                let user = compose_project::other_user(
                    &self.engine,
                    &containers,
                    Path::new(&transfer.source),
                );
                if let Some(user) = user.await.map_err(status)? {
                    return Err(Status::failed_precondition(format!(
                        "{} cannot become a volume, because the container {user} mounts it too; stop that container, or mount the directory by its absolute path",
                        transfer.source
                    )));
                }
                let mut sender = senders.remove(&transfer.volume).unwrap_or_default();
                let prepared = on_disk(&places, move |places| {
                    places.prepare(&mut sender).map(|()| sender)
                });
                senders.insert(transfer.volume.clone(), prepared.await?);
            }
            self.journal.transfers.push(transfer);
        }
        Ok(containers)
    }

    /// Finds out where the data of a transfer is. `known` has the journal's entries for its source or its volume.
    async fn stage(
        &self,
        transfer: &DataTransfer,
        known: &[DataTransfer],
        places: &Arc<Places>,
    ) -> Result<Stage, Status> {
        let mut begun = known
            .iter()
            .filter(|known| matches!(known.stage(), Stage::Leaving | Stage::InVolume));
        if let Some(other) = begun
            .clone()
            .find(|known| (&known.source, &known.volume) != (&transfer.source, &transfer.volume))
        {
            return Err(Status::failed_precondition(format!(
                "an earlier adoption has moved {} to the volume {}; undo it with `swarmctl stack hand-back {}`",
                other.source, other.volume, self.name
            )));
        }
        let (earlier, switched, name) = (
            begun.next().map(DataTransfer::stage),
            self.switched_at(),
            self.name.clone(),
        );
        let DataTransfer { source, volume, .. } = transfer.clone();
        on_disk(places, move |places| match earlier {
            _ if places.is_in_place() => Ok(Stage::InPlace),
            Some(Stage::InVolume) if places.is_volume_filled() && places.has_source_changed(switched) => {
                Err(std::io::Error::new(std::io::ErrorKind::InvalidInput, format!(
                    "{source} has changed since it became the volume {volume}; undo that with `swarmctl stack hand-back {name}`"
                )))
            }
            Some(_) if places.is_volume_filled() || places.has_left() => Ok(Stage::InVolume),
            _ => Ok(Stage::AtSource),
        })
        .await
    }

    async fn switch(
        &mut self,
        wanted: Vec<DataTransfer>,
        senders: &mut Senders,
    ) -> Result<(), Status> {
        let mut containers = self.prepare(wanted, senders).await?;
        for container in &mut containers {
            container.environment.clear();
            container.labels.clear();
            container.entrypoint.clear();
            container.command.clear();
            // An earlier attempt has stopped the container, and changed its restart policy.
            if let Some(known) = self
                .journal
                .containers
                .iter()
                .find(|known| known.id == container.id)
            {
                container.clone_from(known);
            }
        }
        let networks = compose_networks::find(&self.engine, &self.name, &containers);
        for network in networks.await.map_err(status)? {
            self.journal
                .networks
                .retain(|known| known.name != network.name);
            self.journal.networks.push(network);
        }
        self.journal.containers = containers;
        // After an earlier switch, tasks may have written. Only the first one sets the time.
        let is_first = self.journal.phase() == Phase::Stopping;
        self.file.store(&self.journal).await?;
        info!(project = self.name, "stopping a Compose project");
        compose_project::stop(&self.engine, &self.journal.containers)
            .await
            .map_err(status)?;
        self.block().await?;
        for (position, transfer) in self.journal.transfers.clone().into_iter().enumerate() {
            let (places, name) = (self.places(&transfer).await?, self.name.clone());
            if transfer.stage() == Stage::AtSource {
                self.set_stage(position, Stage::Leaving).await?;
                // The volume gets another directory, which must not look like a missing disk.
                self.volumes.forget(&transfer.volume).await;
                let mut sender = senders.remove(&transfer.volume).unwrap_or_default();
                on_disk(&places, move |places| places.install(&mut sender)).await?;
            }
            if transfer.stage() != Stage::InPlace {
                on_disk(&places, move |places| places.leave_note(&name)).await?;
                self.note_switch(is_first);
                self.set_stage(position, Stage::InVolume).await?;
            }
        }
        self.note_switch(is_first);
        self.enter(Phase::Switched).await
    }

    /// Keeps the engine from starting the stopped containers, and from creating new ones.
    async fn block(&mut self) -> Result<(), Status> {
        let (engine, journal) = (&self.engine, &mut self.journal);
        let exposed =
            compose_networks::block(engine, &self.name, &journal.networks, &journal.containers)
                .await
                .map_err(status)?;
        if exposed.is_empty() {
            return Ok(());
        }
        for container in &mut journal.containers {
            container.reserves_name = exposed.contains(&container.id);
        }
        self.file.store(journal).await?;
        compose_names::reserve(engine, &self.name, &journal.containers)
            .await
            .map_err(status)
    }

    fn note_switch(&mut self, is_first: bool) {
        if is_first {
            self.journal.switched_at = Some(SystemTime::now().into());
        }
    }
}
