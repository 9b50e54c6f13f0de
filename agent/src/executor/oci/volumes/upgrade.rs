//! Takes over the data of tasks from the version that gave each `VOLUME` of an image an anonymous volume, even inside a
//! named one. That data would be deleted with its task, and the next task would not see it.
//!
//! It moves when its task has ended, or when the next task of its slot starts. Everything here blocks.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock, Weak},
    time::SystemTime,
};

use parking_lot::Mutex;
use skep_images::Store;
use skep_model::{service::container, task, volume};
use skep_proto::v1::{self, TaskState, mount::Type};
use skep_volumes::{Known, has_generation};
use tokio::runtime::Handle;

use super::{
    Volume,
    merge::{Merge, hidden_dir},
    nested::Nested,
    volumes_dir,
};
use crate::executor::{TaskContext, oci::has_container};

/// The file among the anonymous volumes of a task which says that none of them covers data.
const SETTLED: &str = "settled";

/// The tasks that have a container on this node, or had one.
#[derive(Default)]
pub(in super::super) struct Residents {
    all: Mutex<Vec<Weak<Resident>>>,
    /// Locked while data moves, so that no task starts on it meanwhile.
    merging: Mutex<()>,
}

pub(in super::super) struct Resident {
    /// With its templates expanded.
    task: Arc<v1::Task>,
    dir: PathBuf,
    state_dir: PathBuf,
    stage: Mutex<Stage>,
    /// Whether its anonymous volumes may cover data.
    is_old: Mutex<bool>,
    covers: OnceLock<Vec<Cover>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// It runs if it has a container.
    Present,
    Starting,
    Ended,
}

/// The start of a task. It counts as running until this is dropped, although it has no container yet.
pub(in super::super) struct Starting<'a>(&'a Resident);

impl Drop for Starting<'_> {
    fn drop(&mut self) {
        *self.0.stage.lock() = Stage::Present;
    }
}

/// An anonymous volume inside a mount.
struct Cover {
    /// The position of the `VOLUME` in the image.
    number: usize,
    /// `None` if the image is gone, so that the place is unknown.
    nested: Option<Nested>,
}

impl Residents {
    /// Registers a task until the result is dropped.
    pub fn enter(&self, context: &TaskContext) -> Arc<Resident> {
        let own = context.dir.join("volumes");
        let has_ended = context.task.status().state() > TaskState::Running;
        let resident = Arc::new(Resident {
            task: Arc::clone(&context.task),
            dir: context.dir.clone(),
            state_dir: context.state_dir.clone(),
            stage: Mutex::new(if has_ended {
                Stage::Ended
            } else {
                Stage::Present
            }),
            is_old: Mutex::new(own.exists() && !own.join(SETTLED).exists()),
            covers: OnceLock::new(),
        });
        let mut all = self.all.lock();
        all.retain(|other| other.strong_count() > 0);
        all.push(Arc::downgrade(&resident));
        resident
    }

    fn list(&self) -> Vec<Arc<Resident>> {
        self.all.lock().iter().filter_map(Weak::upgrade).collect()
    }

    /// Returns the images of the tasks that have not ended.
    pub fn images(&self) -> Vec<String> {
        let live = self
            .list()
            .into_iter()
            .filter(|resident| !resident.has_ended());
        live.filter_map(|resident| Some(container(resident.task.spec())?.image.clone()))
            .collect()
    }

    /// Gives the volumes of a task that is about to start the data of earlier tasks.
    pub fn start<'a>(&self, resident: &'a Resident, images: &Store) -> io::Result<Starting<'a>> {
        *resident.stage.lock() = Stage::Starting;
        let starting = Starting(resident);
        self.merge(resident, images).map(|()| starting)
    }

    /// Saves the data of a task whose container has ended. Its root directory should still exist, which names its image.
    pub fn end(&self, resident: &Resident, images: &Store) -> io::Result<()> {
        *resident.stage.lock() = Stage::Ended;
        match resident.is_old() {
            true => self.merge(resident, images),
            false => Ok(()),
        }
    }

    fn merge(&self, cause: &Resident, images: &Store) -> io::Result<()> {
        let mut related = self.list();
        related.retain(|other| other.task.id == cause.task.id || other.shares_volume(cause));
        if !related.iter().any(|other| other.is_old()) {
            return Ok(());
        }
        let _merging = self.merging.lock();
        let (mut merges, mut ended) = (Vec::new(), Vec::new());
        for owner in related.iter().filter(|other| other.is_old()) {
            let is_replaced = !cause.has_ended() && owner.precedes(cause) && owner.is_running();
            if !owner.has_ended() && !is_replaced {
                continue;
            }
            // The directory must not be replaced under a container that has its own data there, or a mount.
            let is_busy = related.iter().any(|other| {
                ![&owner.task.id, &cause.task.id].contains(&&other.task.id)
                    && (other.is_old() || other.service() == owner.service())
                    && other.is_running()
            });
            for cover in owner.covers(images)? {
                merges.push((owner.plan(cover, is_busy)?, owner, is_replaced));
            }
            ended.extend((!is_replaced).then_some(owner));
        }
        merges.sort_by_cached_key(|(merge, ..)| merge.last_use());
        for (merge, owner, is_running) in merges {
            merge.run(is_running).map_err(|error| {
                let remedy = match error.kind() {
                    io::ErrorKind::CrossesDevices => {
                        "; that task must stop first, so update the service once with --update-order stop-first"
                    }
                    _ => "",
                };
                io::Error::other(format!(
                    "cannot move the data of task {} from {} into its named volume: {error}{remedy}",
                    task::name(&owner.task),
                    merge.anonymous.display()
                ))
            })?;
        }
        ended.into_iter().try_for_each(|owner| owner.settle())
    }
}

impl Resident {
    pub fn is_old(&self) -> bool {
        *self.is_old.lock()
    }

    /// Records that no anonymous volume of the task covers data.
    pub fn settle(&self) -> io::Result<()> {
        let own = self.dir.join("volumes");
        if own.exists() {
            // This need not be durable. Without the file, the next daemon only looks again.
            fs::write(own.join(SETTLED), "")?;
        }
        *self.is_old.lock() = false;
        Ok(())
    }

    fn has_ended(&self) -> bool {
        *self.stage.lock() == Stage::Ended
    }

    fn is_running(&self) -> bool {
        let stage = *self.stage.lock();
        stage == Stage::Starting
            || stage == Stage::Present && has_container(&self.state_dir, &self.task.id)
    }

    fn service(&self) -> &str {
        &self.task.service_annotations().name
    }

    fn precedes(&self, other: &Self) -> bool {
        self.task.id != other.task.id
            && (self.service(), self.task.slot) == (other.service(), other.task.slot)
    }

    fn shares_volume(&self, other: &Self) -> bool {
        volume::named(self.task.spec())
            .any(|own| volume::named(other.task.spec()).any(|mount| mount.source == own.source))
    }

    fn mounts(&self) -> &[v1::Mount] {
        container(self.task.spec()).map_or(&[], |spec| &spec.mounts)
    }

    fn anonymous(&self, number: usize) -> PathBuf {
        self.dir.join(format!("volumes/image-{number}"))
    }

    fn covers(&self, images: &Store) -> io::Result<&[Cover]> {
        if let Some(covers) = self.covers.get() {
            return Ok(covers);
        }
        let Some(spec) = container(self.task.spec()).filter(|spec| !spec.mounts.is_empty()) else {
            return Ok(&[]);
        };
        let name = images.image_of(&self.task.id);
        let image = Handle::current().block_on(images.get(name.as_deref().unwrap_or(&spec.image)));
        let volumes = volumes_dir(&self.state_dir);
        let covers = match image.map_err(io::Error::other)? {
            Some(image) => {
                let targets = image.config().volumes.iter().enumerate();
                let covers = targets.filter_map(|(number, target)| {
                    let nested = Nested::find(&spec.mounts, target, &volumes, None);
                    nested.is_some().then_some(Cover { number, nested })
                });
                covers.collect()
            }
            None if volume::named(self.task.spec()).next().is_none() => Vec::new(),
            None => {
                let entries = fs::read_dir(self.dir.join("volumes"))?.flatten();
                let covers = entries.filter_map(|entry| {
                    let number = entry.file_name().to_str()?.strip_prefix("image-")?.parse();
                    Some(Cover {
                        number: number.ok()?,
                        nested: None,
                    })
                });
                covers.collect()
            }
        };
        Ok(self.covers.get_or_init(|| covers))
    }

    fn plan(&self, cover: &Cover, is_busy: bool) -> io::Result<Merge> {
        let volumes = volumes_dir(&self.state_dir);
        let nested = cover.nested.as_ref();
        let named = nested
            .map(|nested| (nested, &self.mounts()[nested.mount]))
            .filter(|(_, mount)| mount.r#type() == Type::Volume);
        let covered = match named {
            Some((nested, mount)) if !is_busy && !mount.readonly => {
                let dir = self.data_dir(&volumes, &mount.source)?;
                dir.map(|dir| (dir, nested.in_volume(mount)))
            }
            _ => None,
        };
        let end = fs::metadata(self.dir.join("end.json")).and_then(|end| end.modified());
        let owner = named.map_or(self.service(), |(_, mount)| &mount.source);
        let id = format!("{}-{}", self.task.id, cover.number);
        Ok(Merge {
            anonymous: self.anonymous(cover.number),
            used_until: match self.has_ended() {
                true => end.ok(),
                false => Some(SystemTime::now()),
            },
            covered,
            hidden: hidden_dir(&volumes, owner, &id),
        })
    }

    /// Returns the directory of a volume, if it is on this host and still has the content that the task had.
    fn data_dir(&self, volumes: &Path, name: &str) -> io::Result<Option<PathBuf>> {
        let volume = Volume {
            dir: volumes.join(name),
            ..Volume::default()
        };
        if !volume.dir.exists() && Known::open(Some(&self.state_dir)).has(name) {
            let dir = volume.dir.display();
            return Err(io::Error::other(format!(
                "{dir} is missing; mount its disk"
            )));
        }
        let is_same = has_generation(&volume.dir, volume::generation(&self.task, name))?;
        let dir = match (volume.stored_driver()?, volume.stored_options()?) {
            (None, None) => Some(volume.dir),
            (None, Some(options)) => options.bind().map(|(path, _)| path.to_owned()),
            (Some(_), _) => None,
        };
        Ok(dir.filter(|dir| is_same && dir.is_dir()))
    }
}
