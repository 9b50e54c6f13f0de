//! Lists, creates and removes the named volumes of this executor.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    sync::Arc,
};

use futures_util::future::{BoxFuture, FutureExt as _};
use skep_model::{
    service::container,
    volume::{NodeVolume, directory::is_directory, is_name},
};
use skep_proto::v1::Task;
use skep_volumes::{STAGED, VolumeDriver, Writer, blocking};
use tokio::time::Instant;
use tonic::Status;

use super::{Driver, MAX_FILE, Options, Volume, lock};
use crate::{
    disk,
    executor::{
        docker::{volumes, writers},
        oci::{host::Host, rootfs::clean},
    },
};

/// The value that a list shows for a damaged file.
const UNKNOWN: &str = "unknown";

/// The directory with the named volumes.
pub(in super::super) struct Directories {
    pub dir: PathBuf,
    pub state_dir: PathBuf,
    pub host: Arc<Host>,
    pub docker_host: Option<String>,
}

fn at(dir: PathBuf) -> Volume {
    Volume {
        dir,
        ..Volume::default()
    }
}

impl Volume {
    pub(super) fn describe(&self) -> io::Result<Option<NodeVolume>> {
        // The directory is absent for a moment while its content is replaced.
        let Ok(found) = fs::metadata(&self.dir).or_else(|_| fs::metadata(self.beside(STAGED)))
        else {
            return Ok(None);
        };
        let read = |suffix: &str| -> io::Result<Option<Vec<u8>>> {
            match disk::read(&self.beside(suffix), MAX_FILE) {
                Err(error) if error.kind() == ErrorKind::InvalidFilename => Ok(None),
                read => read,
            }
        };
        // A damaged file must neither fail the whole list, nor let the volume count as a local one.
        let parse =
            |bytes: Vec<u8>| serde_json::from_slice::<BTreeMap<String, String>>(&bytes).ok();
        let unknown = || BTreeMap::from([("type".to_owned(), UNKNOWN.to_owned())]);
        let options = read("~options")?.map(|bytes| parse(bytes).unwrap_or_else(unknown));
        let mut options = options.unwrap_or_default();
        options.retain(|_, value| !value.is_empty());
        let driver = match read("~driver")?.as_deref().map(<[u8]>::trim_ascii) {
            None => "local".to_owned(),
            Some([]) => UNKNOWN.to_owned(),
            Some(name) => String::from_utf8_lossy(name).into_owned(),
        };
        Ok(Some(NodeVolume {
            name: self.name().into_owned(),
            path: self.dir.clone(),
            driver,
            options,
            labels: read("~labels")?.and_then(parse).unwrap_or_default(),
            created_at: found.created().ok(),
        }))
    }
}

fn names(dir: &Path) -> io::Result<BTreeSet<String>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(BTreeSet::new()),
        entries => entries?.collect::<io::Result<Vec<_>>>()?,
    };
    let names = entries.iter().map(|it| {
        it.file_name()
            .to_string_lossy()
            .trim_end_matches(STAGED)
            .to_owned()
    });
    Ok(names.filter(|it| is_name(it)).collect())
}

impl Directories {
    /// Returns the name of the directory that a task has for a `VOLUME` of its image.
    async fn image_volume(
        &self,
        task: &Task,
        is_at: impl Fn(&str) -> bool,
    ) -> Result<Option<String>, Status> {
        let images = &self.host.images;
        let tag = container(task.spec())
            .map(|spec| spec.image.clone())
            .unwrap_or_default();
        let image = images.get(&images.image_of(&task.id).unwrap_or(tag)).await;
        let image = image.map_err(|error| Status::internal(error.to_string()))?;
        let number = match image {
            Some(image) => image.config().volumes.iter().position(|path| is_at(path)),
            // Most images have one at most.
            None => Some(0),
        };
        Ok(number.map(|number| format!("image-{number}")))
    }
}

impl VolumeDriver for Directories {
    fn state_dir(&self) -> Option<&Path> {
        Some(&self.state_dir)
    }

    fn list(&self, name: String) -> BoxFuture<'_, Result<Vec<NodeVolume>, Status>> {
        let dir = self.dir.clone();
        blocking(move || {
            let names = if name.is_empty() {
                names(&dir)?
            } else {
                [name].into()
            };
            names
                .iter()
                .filter_map(|it| at(dir.join(it)).describe().transpose())
                .collect()
        })
        .boxed()
    }

    fn writers<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Vec<Writer>, Status>> {
        // An engine has named volumes of its own.
        match self.docker_host.as_ref().filter(|_| is_directory(name)) {
            Some(host) => writers::find_at(host, name).boxed(),
            None => async { Ok(Vec::new()) }.boxed(),
        }
    }

    fn in_unused_engine<'a>(
        &'a self,
        name: &'a str,
        deadline: Instant,
    ) -> BoxFuture<'a, Option<NodeVolume>> {
        async move { volumes::find_at(self.docker_host.as_ref()?, name, deadline).await }.boxed()
    }

    fn anonymous<'a>(
        &'a self,
        task: &'a Task,
        target: &'a str,
    ) -> BoxFuture<'a, Result<Option<PathBuf>, Status>> {
        async move {
            let Some(spec) = container(task.spec()) else {
                return Ok(None);
            };
            let own = self
                .state_dir
                .join("worker")
                .join("tasks")
                .join(&task.id)
                .join("volumes");
            let is_at = |other: &str| clean(Path::new(other)) == clean(Path::new(target));
            let name = match spec.mounts.iter().position(|mount| is_at(&mount.target)) {
                Some(number) => Some(number.to_string()),
                None if !own.exists() => None,
                None => self.image_volume(task, is_at).await?,
            };
            Ok(name.map(|name| own.join(name)).filter(|dir| dir.is_dir()))
        }
        .boxed()
    }

    fn create(&self, asked: NodeVolume) -> BoxFuture<'_, Result<(), Status>> {
        let (mut volume, host) = (at(self.dir.join(&asked.name)), Arc::clone(&self.host));
        blocking(move || {
            volume.labels = asked.labels;
            let invalid = |why| io::Error::new(ErrorKind::InvalidInput, why);
            (volume.driver, volume.options) = match asked.driver.as_str() {
                "" | "local" => (Driver::Local, Options::of(&asked.options).map_err(invalid)?),
                _ => (Driver::Plugin(asked.driver, asked.options), None),
            };
            volume.create(Path::new("/"), &host.plugins)
        })
        .boxed()
    }

    fn remove(&self, name: String) -> BoxFuture<'_, Result<(), Status>> {
        let (volume, host) = (at(self.dir.join(&name)), Arc::clone(&self.host));
        blocking(move || {
            let lock = lock(&volume.dir);
            let _held = lock.lock();
            if let Some(driver) = volume.stored_driver()? {
                host.plugins.remove(&driver, &name)?;
            }
            // A volume is complete or does not exist, even after a crash.
            let old = volume.beside(disk::UNFINISHED);
            disk::remove_dir(&old)?;
            fs::rename(&volume.dir, &old)?;
            for suffix in ["~options", "~driver", "~labels"] {
                match fs::remove_file(volume.beside(suffix)) {
                    Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                    _ => {}
                }
            }
            disk::remove_dir(&old)
        })
        .boxed()
    }
}
