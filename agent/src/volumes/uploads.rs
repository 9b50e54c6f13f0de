//! Gives the mounts of a task the files that a deploy has uploaded.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use prost::Message as _;
use skep_images::{Blobs, Turns};
use skep_model::{
    service::container,
    upload::{self, Mode, Upload},
    volume::NodeVolume,
};
use skep_proto::{
    skep::UploadManifest,
    v1::{Mount, Task, mount::Type, task_spec::Runtime},
};
use skep_volumes::{Base, Volumes, beside, blocking, content, uploaded::Uploaded};
use tonic::{Code, Status};

use crate::{cluster_images::Fetcher, disk, executor::container::files, failure::Failure};

/// Returns the directory with the read-only copies of the task that has the directory `dir`.
pub(crate) fn copies_dir(dir: &Path) -> PathBuf {
    dir.join("uploads")
}

fn copy_dir(dir: &Path, number: usize) -> PathBuf {
    copies_dir(dir).join(number.to_string())
}

fn copies(task: &Task) -> Vec<(Mount, Upload)> {
    let copies = upload::of_task(task.spec()).filter(|(_, upload)| upload.mode == Mode::Copy);
    copies
        .map(|(mount, upload)| (mount.clone(), upload))
        .collect()
}

fn subpath(mount: &Mount) -> &str {
    mount
        .volume_options
        .as_ref()
        .map_or("", |options| &options.subpath)
}

/// Returns the task as its executor must run it: with bind mounts of its copies.
pub(crate) fn bind_copies(mut task: Arc<Task>, dir: &Path) -> Arc<Task> {
    for (number, (copy, _)) in copies(&task).into_iter().enumerate() {
        if let Some(Runtime::Container(spec)) = &mut Arc::make_mut(&mut task).spec_mut().runtime
            && let Some(mount) = spec.mounts.iter_mut().find(|mount| **mount == copy)
        {
            let mut source = copy_dir(dir, number);
            source.extend(Path::new(subpath(&copy)).file_name());
            *mount = Mount {
                r#type: Type::Bind.into(),
                source: source.to_string_lossy().into_owned(),
                target: copy.target,
                readonly: true,
                ..Mount::default()
            };
        }
    }
    task
}

/// The uploads of a node.
pub(crate) struct Uploads {
    pub volumes: Volumes,
    pub fetcher: Fetcher,
    pub blobs: Blobs,
    /// By task ID.
    pub turns: Turns,
}

/// An upload that is on this node.
#[derive(Default)]
struct Fetched {
    files: upload::Files,
    /// The digest of the tar archive.
    archive: String,
}

impl Uploads {
    /// Provides all uploads of the task with the directory `dir`.
    pub async fn provide(&self, task: &Arc<Task>, dir: &Path) -> Result<(), Failure> {
        let provided = async {
            for (number, (mount, upload)) in copies(task).into_iter().enumerate() {
                self.copy(task, &mount, &upload, copy_dir(dir, number))
                    .await?;
            }
            for (mount, upload) in upload::of_task(task.spec()) {
                if upload.mode != Mode::Copy {
                    self.fill(mount, upload).await?;
                }
            }
            Ok(())
        };
        provided.await.map_err(|status: Status| {
            let why = format!("cannot get the uploaded files: {}", status.message());
            match status.code() {
                Code::NotFound | Code::InvalidArgument | Code::ResourceExhausted => {
                    Failure::Fatal(why)
                }
                _ => Failure::Temporary(why),
            }
        })
    }

    async fn fetch(&self, id: &str) -> Result<Fetched, Status> {
        if id.is_empty() {
            return Ok(Fetched::default());
        }
        let archive = self.fetcher.fetch(id).await?.pop().unwrap_or_default();
        let (blobs, id) = (self.blobs.clone(), id.to_owned());
        blocking(move || {
            let mut bytes = Vec::new();
            blobs.get(&id, &mut bytes).map_err(io::Error::other)?;
            let files = UploadManifest::decode(&*bytes)?.files;
            Ok(Fetched { files, archive })
        })
        .await
    }

    async fn copy(
        &self,
        task: &Arc<Task>,
        mount: &Mount,
        upload: &Upload,
        dir: PathBuf,
    ) -> Result<(), Status> {
        let turn = self.turns.of(task.id.clone()).lock_owned().await;
        if dir.exists() {
            return Ok(());
        }
        let (fetched, blobs) = (self.fetch(&upload.id).await?, self.blobs.clone());
        let inner = inner_mounts(task, mount);
        blocking(move || {
            let _turn = turn;
            disk::create_dir(dir.parent().unwrap_or(&dir))?;
            let new = Uploaded(beside(&dir, disk::UNFINISHED));
            disk::build_dir(&dir, |_| {
                fetched.unpack(&blobs, &new.0)?;
                inner.iter().try_for_each(|inner| inner.create(&new))
            })
        })
        .await
    }

    /// Brings the volume of a mount to its upload.
    pub async fn fill(&self, mount: &Mount, upload: Upload) -> Result<(), Status> {
        let name = &mount.source;
        skep_model::volume::check_name(name).map_err(Status::invalid_argument)?;
        let turn = self.volumes.upload_lock(name).lock_owned().await;
        let mut labels = mount.volume_options.clone().unwrap_or_default().labels;
        labels.retain(|label, _| !label.starts_with("skep."));
        let new = NodeVolume {
            name: name.clone(),
            labels,
            ..NodeVolume::default()
        };
        self.volumes.driver().create(new).await?;
        let path = self.path(name).await?;
        let volume = Uploaded(path.clone());
        let base = blocking(move || volume.base()).await?;
        let is_current = base
            .is_some_and(|base| base.is_data || upload.mode == Mode::Once || base.id == upload.id);
        let fetched = match is_current {
            true => None,
            false => Some(self.fetch(&upload.id).await?),
        };
        let (blobs, subpath) = (self.blobs.clone(), PathBuf::from(subpath(mount)));
        blocking(move || {
            let (_turn, volume) = (turn, Uploaded(path));
            if let Some(mut fetched) = fetched {
                let new = Base {
                    id: upload.id,
                    files: std::mem::take(&mut fetched.files),
                    is_data: upload.mode == Mode::Once,
                    is_written: false,
                };
                volume.update(new, |dir| fetched.unpack(&blobs, dir))?;
            }
            volume.create_dirs(&subpath)
        })
        .await
    }

    /// Returns the directory of a volume.
    pub async fn path(&self, name: &str) -> Result<PathBuf, Status> {
        let found = self.volumes.driver().list(name.to_owned()).await?.pop();
        let found = found.filter(NodeVolume::is_local).map(|volume| volume.path);
        found.ok_or_else(|| Status::not_found(format!("this node has no local volume {name}")))
    }
}

impl Fetched {
    fn unpack(&self, blobs: &Blobs, dir: &Path) -> io::Result<()> {
        let failed = |error| match error {
            skep_images::Error::DiskFull(text) => io::Error::new(io::ErrorKind::StorageFull, text),
            error => io::Error::other(error),
        };
        if self.archive.is_empty() {
            return Ok(());
        }
        // This deletes a damaged blob, so the next attempt fetches it again.
        blobs.get(&self.archive, &mut io::sink()).map_err(failed)?;
        let archive = io::BufReader::new(blobs.open(&self.archive).map_err(failed)?);
        content::import(dir, archive).map(drop).map_err(failed)
    }
}

/// The place of a mount inside a read-only copy. A runtime cannot create it there.
struct Inner {
    path: PathBuf,
    is_file: bool,
}

impl Inner {
    fn create(&self, copy: &Uploaded) -> io::Result<()> {
        if !self.is_file {
            return copy.create_dirs(&self.path);
        }
        copy.create_dirs(self.path.parent().unwrap_or(&self.path))?;
        let path = copy.0.join(&self.path);
        // No container has the copy yet, but the upload can have links.
        if path.parent().is_some_and(|parent| {
            parent
                .canonicalize()
                .is_ok_and(|real| real.starts_with(&copy.0))
        }) {
            let _ = fs::File::create_new(path);
        }
        Ok(())
    }
}

fn inner_mounts(task: &Task, outer: &Mount) -> Vec<Inner> {
    let Some(spec) = container(task.spec()).filter(|_| subpath(outer).is_empty()) else {
        return Vec::new();
    };
    let mounts = spec.mounts.iter().map(|mount| {
        let is_file =
            Path::new(&mount.source).is_file() || Path::new(subpath(mount)).extension().is_some();
        (mount.target.clone(), is_file)
    });
    let files = files::convert(spec).into_iter().flatten();
    let inner = mounts
        .chain(files.map(|file| (file.target, true)))
        .chain(
            ["/etc/hosts", "/etc/hostname", "/etc/resolv.conf"].map(|path| (path.to_owned(), true)),
        )
        .filter_map(|(target, is_file)| {
            let path = Path::new(&target)
                .strip_prefix(&outer.target)
                .ok()?
                .to_owned();
            Some(Inner { path, is_file })
        });
    inner.collect()
}
