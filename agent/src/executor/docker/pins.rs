//! Keeps volumes in use, because a prune deletes each volume that no running container mounts.
//!
//! One idle container for each node, the *pin*, mounts the volumes read-only. It runs the host's `sleep` in an empty
//! image. The image of a task would give its author the volumes of other stacks.

use std::{collections::BTreeSet, path::Path};

use bollard::{
    models::{
        ContainerSummary, ContainerSummaryStateEnum as State, Mount, MountType, MountVolumeOptions,
    },
    query_parameters::CreateImageOptionsBuilder,
};
use bytes::Bytes;
use futures_util::TryStreamExt as _;

use super::{
    engine::{Engine, failure},
    idle::idle_container,
    writers::engine_at,
};
use crate::executor::{Failure, container::LABEL_TASK};

/// The label of a pin. Its value is the state directory of its node.
const LABEL_PIN: &str = "skep.volume-pin";
/// The name of the image, and the start of a pin's name.
const NAME: &str = "skep-volume-pin";
/// The directories of the host that can contain `sleep` and its libraries.
const SYSTEM_DIRS: [&str; 4] = ["/bin", "/lib", "/lib64", "/usr"];
const EMPTY_TAR: [u8; 1024] = [0; 1024];

/// Returns the value of [`LABEL_PIN`] if a container is a pin. A service can give its containers the same label.
pub(super) fn owner(container: &ContainerSummary) -> Option<&String> {
    let labels = container.labels.as_ref()?;
    labels
        .get(LABEL_PIN)
        .filter(|_| !labels.contains_key(LABEL_TASK))
}

/// An existing pin.
struct Pin {
    id: String,
    volumes: BTreeSet<String>,
    /// Whether it runs, or the engine is restarting it.
    survives_prune: bool,
}

impl From<ContainerSummary> for Pin {
    fn from(container: ContainerSummary) -> Self {
        let mounts = container.mounts.into_iter().flatten();
        Self {
            id: container.id.unwrap_or_default(),
            volumes: mounts.filter_map(|mount| mount.name).collect(),
            survives_prune: matches!(container.state, Some(State::RUNNING | State::RESTARTING)),
        }
    }
}

/// The pins of one node. There are several only while one replaces another.
pub(super) struct Pins {
    engine: Engine,
    /// The value of [`LABEL_PIN`].
    owner: String,
}

impl Pins {
    pub(super) fn new(engine: &Engine, state_dir: &Path) -> Self {
        let path = state_dir
            .canonicalize()
            .unwrap_or_else(|_| state_dir.to_owned());
        Self {
            engine: engine.clone(),
            owner: path.display().to_string(),
        }
    }

    /// Whether a container is a pin of this node.
    pub(super) fn includes(&self, container: &ContainerSummary) -> bool {
        owner(container) == Some(&self.owner)
    }

    /// Pins exactly these volumes, which must exist. The old pin stays until the new one runs.
    pub(super) async fn set(&self, volumes: &BTreeSet<String>) -> Result<(), Failure> {
        let mut old = self.list().await?;
        let is_current = |pin: &Pin| pin.survives_prune && pin.volumes == *volumes;
        match old.iter().position(is_current) {
            Some(index) => drop(old.swap_remove(index)),
            None if volumes.is_empty() => {}
            None => self.start(volumes).await?,
        }
        self.remove(old).await
    }

    /// Unpins one volume.
    pub(super) async fn release(&self, volume: &str) -> Result<(), Failure> {
        let mut old = self.list().await?;
        old.retain(|pin| pin.volumes.contains(volume));
        let running = old.iter().filter(|pin| pin.survives_prune);
        let others = running
            .flat_map(|pin| &pin.volumes)
            .filter(|name| *name != volume);
        let others = BTreeSet::from_iter(others.cloned());
        // On a full disk no container starts, and removing a volume is the remedy.
        if !others.is_empty()
            && let Err(error) = self.start(&others).await
        {
            tracing::warn!(%error, "cannot replace the container {NAME} yet");
        }
        self.remove(old).await
    }

    async fn list(&self) -> Result<Vec<Pin>, Failure> {
        let mut containers = self.engine.labelled(LABEL_PIN, &self.owner).await?;
        containers.retain(|container| self.includes(container));
        Ok(containers.into_iter().map(Pin::from).collect())
    }

    async fn remove(&self, pins: Vec<Pin>) -> Result<(), Failure> {
        for pin in pins {
            self.engine.remove(&pin.id).await?;
        }
        Ok(())
    }

    async fn start(&self, volumes: &BTreeSet<String>) -> Result<(), Failure> {
        self.ensure_image().await?;
        let body = idle_container(NAME, &[(LABEL_PIN, &self.owner)], mounts(volumes));
        let name = format!("{NAME}-{:.8}", skep_proto::id::random());
        let id = self.engine.create(&name, body).await?;
        let started = self.engine.start(&id).await;
        if started.is_err() {
            self.engine.remove(&id).await?;
        }
        started
    }

    async fn ensure_image(&self) -> Result<(), Failure> {
        if self.engine.has_image(NAME).await? {
            return Ok(());
        }
        let options = CreateImageOptionsBuilder::new()
            .from_src("-")
            .repo(NAME)
            .build();
        let archive = bollard::body_full(Bytes::from_static(&EMPTY_TAR));
        let progress = self
            .engine
            .docker()
            .create_image(Some(options), Some(archive), None);
        let imported = progress.try_for_each(|_| std::future::ready(Ok(()))).await;
        imported.map_err(failure("cannot create an empty image"))
    }
}

fn mounts(volumes: &BTreeSet<String>) -> Vec<Mount> {
    let read_only = |typ, source: &str, target| Mount {
        typ: Some(typ),
        source: Some(source.to_owned()),
        target: Some(target),
        read_only: Some(true),
        ..Mount::default()
    };
    let system = SYSTEM_DIRS
        .into_iter()
        .filter(|dir| Path::new(dir).exists());
    let system = system.map(|dir| read_only(MountType::BIND, dir, dir.to_owned()));
    let volumes = volumes.iter().map(|name| Mount {
        volume_options: Some(MountVolumeOptions {
            no_copy: Some(true),
            ..MountVolumeOptions::default()
        }),
        ..read_only(MountType::VOLUME, name, format!("/volumes/{name}"))
    });
    system.chain(volumes).collect()
}

/// Removes the pins that a node which does not run has in the engine at `host`, if there is one.
///
/// # Errors
/// When the engine does not answer.
pub async fn unpin_volumes(host: &str, state_dir: &Path) -> Result<(), Failure> {
    match engine_at(host).await? {
        Some(engine) => Pins::new(&engine, state_dir).set(&BTreeSet::new()).await,
        None => Ok(()),
    }
}
