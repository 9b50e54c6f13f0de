//! Prepares a container: its image, its root directory and its configuration.

use std::{
    io,
    path::{Path, PathBuf},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use serde::{Deserialize, Serialize};
use skep_images::Image;
use skep_model::{cluster_image, preflight::program_paths, volume::anonymous};
use skep_proto::v1::Task;
use tokio::{runtime::Handle, time::sleep};

use super::{MAX_FILE, OciBackend};
use crate::{
    disk,
    executor::{
        Failure,
        container::files,
        local::{
            Backend as _, blocking,
            health_check::HealthCheck,
            logs::{ImageFacts, Routing},
            procfs,
        },
        oci::{
            config::{self, ConfigInputs},
            devices::Devices,
            mounts, rootfs,
            setup::{self, ContainerSetup, Network},
            volumes::{self, Nested, Source, attached},
        },
    },
};

/// The number of attempts to pull an image before its task fails.
const PULL_ATTEMPTS: u32 = 6;
/// The pause before the second attempt. It doubles with each one.
const FIRST_PULL_PAUSE: Duration = Duration::from_secs(1);

/// The settings of a prepared container. They are stored beside its configuration, because the tag of its image can
/// refer to another one later.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in super::super) struct Prepared {
    /// Detects a reboot, after which the root directory is no longer mounted.
    boot_id: String,
    /// The number of the signal.
    pub(super) stop_signal: i32,
    pub(super) health_check: Option<HealthCheck>,
    /// The owner of the standard output.
    pub(super) owner: (u32, u32),
    /// Defaults to the host network, the only one that earlier versions supported.
    #[serde(default)]
    pub(in super::super) network: Network,
    /// The path in the container and the directory of each volume that the image asks for.
    #[serde(default)]
    pub(in super::super) image_volumes: Vec<(PathBuf, PathBuf)>,
    /// The root directory. Earlier versions did not store it, and had no volumes of images.
    #[serde(default)]
    pub(in super::super) root: PathBuf,
    #[serde(default)]
    pub(in super::super) has_terminal: bool,
}

impl OciBackend {
    fn prepared_file(&self) -> PathBuf {
        self.container.bundle.join("prepared.json")
    }

    pub(in super::super) fn load_prepared(&self) -> Option<Prepared> {
        let bytes = disk::read(&self.prepared_file(), MAX_FILE).ok()??;
        let prepared: Prepared = serde_json::from_slice(&bytes).ok()?;
        *self.prepared.lock() = Some(prepared.clone());
        Some(prepared)
    }

    pub(super) async fn prepare(self, setup: ContainerSetup) -> Result<(), Failure> {
        setup.check_rights().map_err(Failure::Fatal)?;
        self.attachments(&setup).await?;
        self.owner_network(&setup).await?;
        let image = self.pull(&setup.task).await?;
        let busy = Arc::clone(&self.busy).lock_owned().await;
        let backend = self.clone();
        let created = tokio::spawn(async move {
            let _busy = busy;
            backend.create(setup, image).await
        });
        let created = created.await.unwrap_or_else(|error| {
            Err(Failure::Fatal(format!(
                "cannot create the container: {error}"
            )))
        });
        if created.is_err()
            && let Err(failure) = self.clear().await
        {
            tracing::warn!(task_id = self.container.id, %failure, "cannot remove an incomplete container");
        }
        created
    }

    /// Returns the image of the container.
    ///
    /// If the registry does not answer, the first few failures are temporary: the agent reports them and retries. After
    /// that, the task fails, so that the managers can start another one on a node that reaches the registry.
    async fn pull(&self, task: &Task) -> Result<Image, Failure> {
        let failed = self.failed_pulls.load(Ordering::Relaxed);
        if let Some(doublings) = failed.checked_sub(1) {
            sleep(FIRST_PULL_PAUSE * 2_u32.pow(doublings)).await;
        }
        let name = self
            .images
            .provide(task)
            .await
            .map_err(|failure| match failure {
                Failure::Temporary(why) if cluster_image::of_task(task.spec()).is_some() => {
                    Failure::Temporary(why)
                }
                Failure::Temporary(why) if failed + 1 < PULL_ATTEMPTS => {
                    self.failed_pulls.store(failed + 1, Ordering::Relaxed);
                    Failure::Temporary(why)
                }
                Failure::Temporary(why) | Failure::Fatal(why) => Failure::Fatal(why),
            })?;
        let found = self.host.images.get(&name).await;
        let found = found.map_err(|error| Failure::Fatal(error.to_string()))?;
        found.ok_or_else(|| Failure::Temporary(format!("the image {name} was removed meanwhile")))
    }

    /// Creates everything that the container needs. This must not be cancelled, because its threads would continue.
    async fn create(self, setup: ContainerSetup, image: Image) -> Result<(), Failure> {
        // Create the bundle directory first. The cleanup of leftovers removes any root directory without a bundle.
        disk::create_dir(&self.container.bundle).map_err(|error| {
            let dir = self.container.bundle.display();
            Failure::Fatal(format!("cannot create {dir}: {error}"))
        })?;
        let root = self.host.images.prepare_root(&self.container.id, &image);
        let root = root
            .await
            .map_err(|error| Failure::Fatal(error.to_string()))?;
        let written = blocking(move || Ok(self.write(&setup, &image, root.path())));
        written.await?.map_err(Failure::Fatal)
    }

    /// Writes everything that the monitor needs. Blocks.
    fn write(&self, setup: &ContainerSetup, image: &Image, root: &Path) -> Result<(), String> {
        let is_built_in = self.container.program.is_none();
        setup::check_abilities(&setup.task, is_built_in).map_err(|why| {
            match self.host.runtime {
                Some(_) => format!("{why}; with --init, that runtime needs the package tini"),
                None => why,
            }
        })?;
        let (id, image) = (image.id(), image.config());
        Routing::of(&setup.task, Some(ImageFacts { id, config: image }))?.save(&self.dir)?;
        let spec = setup.spec();
        let user = if spec.user.is_empty() {
            &image.user
        } else {
            &spec.user
        };
        let user = skep_images::find_user(root, user, &spec.groups).map_err(|it| it.to_string())?;
        let bundle = &self.container.bundle;
        let written = files::write(
            &self.container.id,
            &self.dir,
            &setup.files,
            &self.dependencies,
        );
        let written = written.map_err(|error| match error {
            files::FileError::Missing(why) | files::FileError::Other(why) => why,
        })?;
        rootfs::complete(root, &config::working_dir(setup, image))?;
        let unexpected = image.volumes.iter().filter(|target| {
            !spec.mounts.iter().any(|mount| {
                rootfs::clean(Path::new(target)) == rootfs::clean(Path::new(&mount.target))
            }) && Nested::find(&spec.mounts, target, &self.volumes, Some(root)).is_none()
        });
        let unexpected = unexpected.filter_map(|target| anonymous::unexpected(&setup.task, target));
        let own = Vec::from_iter(spec.mounts.iter().cloned().chain(unexpected));
        let asked = mounts::of_service(
            &own,
            &image.volumes,
            &self.volumes,
            &self.dir.join("volumes"),
            root,
        )?;
        attached::remove(bundle).map_err(|error| format!("cannot unmount old volumes: {error}"))?;
        let mounts = volumes::provide(&asked, root, bundle, &self.host.plugins)?;
        if !self.has_run() {
            let settled = self.resident.settle();
            settled.map_err(|error| format!("cannot write to {}: {error}", self.dir.display()))?;
        }
        let image_volumes = asked.into_iter().skip(own.len());
        let image_volumes = image_volumes.filter_map(|(mount, source)| match source {
            Source::Volume(volume) => Some((mount.destination().clone(), volume.dir)),
            _ => None,
        });
        let needs_init = self.container.init && !is_built_in;
        let around = ConfigInputs {
            image,
            user: &user,
            root,
            bundle,
            files: &written,
            mounts: &mounts,
            capabilities: &self.host.capabilities,
            confinement: &self.host.confinement.with_runtime(is_built_in),
            devices: &Devices::find(setup)?,
            init: self.host.init.as_deref().filter(|_| needs_init),
        };
        let mut config = config::build(setup, &around)?;
        // The files for /etc do not exist yet, so they count as files.
        rootfs::fit(root, config.mounts_mut().get_or_insert_default())?;
        let prepared = Prepared {
            boot_id: procfs::boot_id().map_err(|error| error.to_string())?,
            stop_signal: config::stop_signal(setup, image).as_raw(),
            health_check: config::health_check(setup, image)?,
            owner: (user.uid, user.gid),
            network: setup.network,
            image_volumes: image_volumes.collect(),
            root: root.to_owned(),
            has_terminal: spec.tty,
        };
        let store = |path: &Path, json: serde_json::Result<Vec<u8>>| {
            let stored = json
                .map_err(io::Error::from)
                .and_then(|json| disk::write_volatile(path, &json));
            stored.map_err(|error| format!("cannot write {}: {error}", path.display()))
        };
        self.container
            .save()
            .map_err(|error| format!("cannot describe the container: {error}"))?;
        store(&bundle.join("config.json"), serde_json::to_vec(&config))?;
        store(&self.prepared_file(), serde_json::to_vec(&prepared))?;
        *self.prepared.lock() = Some(prepared);
        Ok(())
    }

    /// Returns the program of the prepared container, if its image does not have it. Blocks.
    pub(super) fn lacking_program(&self, covered: &[PathBuf]) -> Option<String> {
        let root = self.load_prepared()?.root;
        let config =
            oci_spec::runtime::Spec::load(self.container.bundle.join("config.json")).ok()?;
        let process = config.process().as_ref()?;
        let program = process.args().as_ref()?.first()?;
        let paths = program_paths(program, process.env().as_deref()?, process.cwd(), covered)?;
        let exists = |path: &PathBuf| rootfs::locate(&root, path).is_ok_and(|path| path.exists());
        (!paths.iter().any(exists)).then(|| program.clone())
    }

    fn has_run(&self) -> bool {
        self.record.load().is_some()
    }

    /// Returns the settings of the prepared container. Prepares it again after a restart of the machine. Blocks.
    pub(super) fn ensure_prepared(&self, setup: &ContainerSetup) -> Result<Prepared, String> {
        let boot_id = procfs::boot_id().map_err(|error| error.to_string())?;
        // An earlier version may have prepared an anonymous volume that would hide data.
        let is_usable = self.has_run() || !self.resident.is_old();
        let prepared = self.load_prepared();
        let mut prepared = prepared.filter(|prepared| is_usable && prepared.boot_id == boot_id);
        if prepared.is_none() {
            let again = Handle::current().block_on(self.clone().prepare(setup.clone()));
            again.map_err(|failure| failure.to_string())?;
            prepared = self.load_prepared();
        }
        prepared.ok_or_else(|| "the configuration of the container is missing".to_owned())
    }
}
