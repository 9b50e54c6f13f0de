//! The store of a node.

mod add;
mod blobs;
mod changes;
mod download;
mod export;
mod load;
mod pull;
mod reclaim;
mod roots;

use std::{
    fs,
    path::Path,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::SystemTime,
};

use rustix::fs::StatVfs;

pub use blobs::Blobs;
pub use export::Exported;
pub(crate) use load::read_images;
pub use reclaim::Removed;
pub use roots::Root;

use crate::{
    Error, ImageConfig, Settings,
    digest::Digest,
    directory::{Catalogue, Directory, Pin, Record},
    error::invalid,
    manifest::parse_config,
    registry::Registries,
    source::parse_reference,
};

/// A directory with images and the root file systems of containers, all for one platform. Clones share it.
#[derive(Clone, Debug)]
pub struct Store {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    directory: Arc<Directory>,
    settings: Settings,
    registries: Registries,
    turns: crate::Turns,
    /// Whether overlayfs works here.
    has_overlay: OnceLock<bool>,
    reservation: OnceLock<reclaim::Reservation>,
}

/// An image in the store. It is not removed while this value exists.
#[derive(Clone, Debug)]
pub struct Image {
    inner: Arc<ImageInner>,
}

#[derive(Debug)]
struct ImageInner {
    id: String,
    digest: Option<String>,
    key: Digest,
    layers: Vec<Digest>,
    config: ImageConfig,
    _pin: Pin,
}

impl Image {
    /// Returns the digest of the image's configuration, `sha256:…`. It identifies the image, as in `docker image ls`.
    pub fn id(&self) -> &str {
        &self.inner.id
    }

    /// Returns the digest that a registry knows the image by, `sha256:…`. An image from a `docker save` archive can
    /// have none.
    pub fn digest(&self) -> Option<&str> {
        self.inner.digest.as_deref()
    }

    /// Returns the configuration.
    pub fn config(&self) -> &ImageConfig {
        &self.inner.config
    }
}

/// An image in a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Summary {
    /// The digest of the image's configuration, `sha256:…`.
    pub id: String,
    /// The complete references of this image, such as `docker.io/library/nginx:1.27`. Empty if its tags refer to newer
    /// images now.
    pub names: Vec<String>,
    /// The digests that registries know it by.
    pub digests: Vec<String>,
    /// The size of its unpacked layers in bytes. A shared layer counts towards every image that has it.
    pub bytes: u64,
    /// The time at which it was pulled, loaded or last used.
    pub used: SystemTime,
    /// The containers that use it.
    pub containers: Vec<String>,
    /// Whether it comes from a registry or from the cluster, and not from an archive.
    pub is_pulled: bool,
}

impl Store {
    /// Opens a store. Creates the directory if it does not exist. Deletes incomplete files left by a crash.
    ///
    /// # Errors
    /// Also fails if a setting for registries is not valid, or names a file that cannot be read.
    pub async fn open(directory: &Path, settings: Settings) -> Result<Self, Error> {
        let (path, checked) = (directory.to_owned(), settings.clone());
        let registries = run(move || Registries::new(&checked)?.with_checked_logins()).await?;
        let directory = run(move || Directory::open(&path)).await?;
        Ok(Self {
            inner: Arc::new(Inner {
                directory,
                settings,
                registries,
                turns: crate::Turns::default(),
                has_overlay: OnceLock::new(),
                reservation: OnceLock::new(),
            }),
        })
    }

    /// Finds a local image by its reference, digest or ID. An ID can be shortened.
    pub async fn get(&self, reference: &str) -> Result<Option<Image>, Error> {
        let reference = reference.to_owned();
        self.run(move |store| {
            let found = find(&store.directory.catalogue()?, &reference)?;
            found.map_or(Ok(None), |image| store.image(&image))
        })
        .await
    }

    /// Lists all images, sorted by name.
    pub async fn list(&self) -> Result<Vec<Summary>, Error> {
        self.run(|store| {
            // The lock gives a consistent view of the catalogue and the containers.
            let listed = store.directory.look(|catalogue, uses| {
                let images = catalogue.images.iter();
                images
                    .map(|(id, record)| {
                        summary(store, id, record, catalogue, uses.containers_of(id))
                    })
                    .collect()
            });
            let mut images: Vec<Summary> = listed?;
            images.sort_by(|a, b| {
                (a.names.is_empty(), &a.names, &a.id).cmp(&(b.names.is_empty(), &b.names, &b.id))
            });
            Ok(images)
        })
        .await
    }

    /// Runs an operation on the disk in a thread that may block.
    async fn run<T: Send + 'static>(
        &self,
        operation: impl FnOnce(&Inner) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let inner = Arc::clone(&self.inner);
        run(move || operation(&inner)).await
    }
}

impl Inner {
    /// Returns an image by its ID, or `None` if it is not in the store.
    fn image(&self, id: &Digest) -> Result<Option<Image>, Error> {
        let pin = self.directory.pin()?;
        pin.keep([id])?;
        // Read the catalogue after pinning, because the image may have been deleted just before.
        let Some(record) = self.directory.catalogue()?.images.remove(id) else {
            return Ok(None);
        };
        pin.keep(&record.layers)?;
        let path = self.directory.config(id);
        let config = match fs::read(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Vec::new(),
            read => {
                read.map_err(|error| Error::io(format!("cannot read {}", path.display()), error))?
            }
        };
        if Digest::of(&config) != *id {
            let path = path.display();
            if !record.is_pulled {
                return Err(invalid!(
                    "{path} of the image {id} is damaged; load the image again"
                ));
            }
            // The next pull writes the file again.
            tracing::warn!(image = %id, %path, "the configuration of an image is damaged");
            return Ok(None);
        }
        self.touch(id);
        Ok(Some(Image {
            inner: Arc::new(ImageInner {
                id: id.to_string(),
                digest: record.digests.first().map(ToString::to_string),
                key: id.clone(),
                layers: record.layers,
                config: parse_config(&config, &self.settings.limits)?.0,
                _pin: pin,
            }),
        }))
    }

    /// Notes that an image is used now.
    fn touch(&self, image: &Digest) {
        // A failure is harmless: this time only affects the order in which images are removed.
        let file = fs::File::open(self.directory.config(image));
        let _ = file.and_then(|file| file.set_modified(SystemTime::now()));
    }

    fn check_space(&self, bytes: u64) -> Result<(), Error> {
        check_space(self.directory.path(), bytes)
    }
}

fn disk(path: &Path) -> Result<StatVfs, Error> {
    let disk = rustix::fs::statvfs(path);
    disk.map_err(|error| {
        Error::io(
            format!("cannot read the free space of {}", path.display()),
            error,
        )
    })
}

/// Fails unless the disk has room for `bytes` plus a reserve for other programs.
fn check_space(path: &Path, bytes: u64) -> Result<(), Error> {
    let disk = disk(path)?;
    let reserve = (disk.f_blocks * disk.f_frsize / 100).min(1 << 30);
    let free = disk.f_bavail * disk.f_frsize;
    if free < bytes.saturating_add(reserve) {
        let path = path.display();
        return Err(Error::DiskFull(format!(
            "the disk of {path} has only {} MiB free, and {} MiB are needed",
            free >> 20,
            bytes.saturating_add(reserve) >> 20
        )));
    }
    Ok(())
}

fn summary(
    store: &Inner,
    id: &Digest,
    record: &Record,
    catalogue: &Catalogue,
    containers: Vec<String>,
) -> Summary {
    let names = catalogue.names.iter().filter(|(_, image)| *image == id);
    let used = fs::metadata(store.directory.config(id)).and_then(|config| config.modified());
    Summary {
        id: id.to_string(),
        names: names.map(|(name, _)| name.clone()).collect(),
        digests: record.digests.iter().map(ToString::to_string).collect(),
        bytes: record.bytes,
        used: used.unwrap_or(SystemTime::UNIX_EPOCH),
        containers,
        is_pulled: record.is_pulled,
    }
}

/// Finds an image by its reference, digest or ID. An ID can be shortened if it remains unique.
fn find(catalogue: &Catalogue, text: &str) -> Result<Option<Digest>, Error> {
    let by_digest = |digest: &Digest| {
        let images = &catalogue.images;
        let known = || {
            images
                .iter()
                .find(|(_, image)| image.digests.contains(digest))
        };
        images
            .get_key_value(digest)
            .or_else(known)
            .map(|(id, _)| id.clone())
    };
    if let Ok(digest) = Digest::parse(text) {
        return Ok(by_digest(&digest));
    }
    let hex = text.strip_prefix("sha256:").unwrap_or(text);
    if let Ok(reference) = parse_reference(text) {
        let named = match reference.digest.map(Digest::parse).transpose()? {
            // The content is the same, whatever repository it comes from.
            Some(digest) => by_digest(&digest),
            None => catalogue.names.get(&reference.to_string()).cloned(),
        };
        if named.is_some() {
            return Ok(named);
        }
    }
    if hex.len() < 4 || !hex.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Ok(None);
    }
    let mut matches = catalogue
        .images
        .keys()
        .filter(|id| id.hex().starts_with(hex));
    match (matches.next(), matches.next()) {
        (Some(_), Some(_)) => Err(invalid!("several images have an ID that begins with {hex}")),
        (id, _) => Ok(id.cloned()),
    }
}

pub(crate) async fn run<T: Send + 'static>(
    operation: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    match tokio::task::spawn_blocking(operation).await {
        Ok(result) => result,
        Err(error) => match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            Err(_) => Err(Error::Registry(
                "the image operation was cancelled because the process is stopping".to_owned(),
            )),
        },
    }
}

/// Tells a blocking operation when the future that waits for it is dropped.
#[derive(Debug, Default)]
struct Cancelled(Arc<AtomicBool>);

impl Drop for Cancelled {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}
