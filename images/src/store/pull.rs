//! Pulls images from registries.

use std::{
    collections::BTreeSet,
    fs::{File, OpenOptions, TryLockError},
    io::{self, Seek as _},
    os::unix::fs::{MetadataExt as _, OpenOptionsExt as _},
    sync::Arc,
    time::Duration,
};

use reqwest::{Response, StatusCode, header::CONTENT_RANGE};
use tokio::{io::AsyncWriteExt as _, sync::Semaphore, time::sleep};
use tokio_util::task::AbortOnDropHandle;

use super::{
    Cancelled, Image, Store,
    add::{Add, repository},
    parse_reference, run,
};
use crate::{
    Credentials, Error, Platform,
    digest::{Digest, Measured},
    error::invalid,
    manifest::{Descriptor, Document, Manifest, parse_config},
    registry::{Registry, client},
};

/// How many layers are downloaded at the same time. Docker's default is the same.
const DOWNLOADS: usize = 3;
/// The maximum number of consecutive download attempts that fail without receiving data.
const ATTEMPTS: u32 = 5;
const FIRST_PAUSE: Duration = Duration::from_millis(500);
/// The interval for checking whether another task has finished the same layer.
const POLL: Duration = Duration::from_millis(50);
/// The maximum nesting depth of image indexes.
const MAX_INDEXES: usize = 3;

impl Store {
    /// Returns the image that a task names, for a container that starts now.
    ///
    /// A reference with a tag is pulled each time, because the tag may have moved. If that fails, a local copy is used
    /// if there is one. A reference with a digest is pulled only if the image is not in the store. An image ID is never
    /// pulled.
    ///
    /// Dropping the future stops the download. The next call continues it.
    pub async fn ensure(
        &self,
        reference: &str,
        credentials: &Credentials,
        platform: &Platform,
    ) -> Result<Image, Error> {
        let local = self.get(reference).await?;
        let is_id = Digest::parse(reference).is_ok();
        match local {
            Some(image) if is_id || parse_reference(reference)?.digest.is_some() => Ok(image),
            None if is_id => Err(Error::NotFound(format!(
                "{reference}; an image cannot be pulled by its ID"
            ))),
            local => match (self.pull(reference, credentials, platform).await, local) {
                (Err(error), Some(image)) => {
                    tracing::warn!(image = reference, %error, "cannot pull the image; using the local one");
                    Ok(image)
                }
                (pulled, _) => pulled,
            },
        }
    }

    /// Pulls an image from its registry. Downloads only the missing layers.
    pub async fn pull(
        &self,
        reference: &str,
        credentials: &Credentials,
        platform: &Platform,
    ) -> Result<Image, Error> {
        let named = parse_reference(reference)?;
        let http = match self.inner.http.get() {
            Some(http) => http.clone(),
            None => {
                let created = run(client).await?;
                self.inner.http.get_or_init(|| created).clone()
            }
        };
        let insecure = &self.inner.settings.insecure_registries;
        let registry = Arc::new(Registry::new(http, &named, credentials, insecure));
        let version = named.version();
        let pulled = self
            .pull_from(&registry, version, &named.to_string(), platform)
            .await;
        pulled.map_err(|error| error.of(reference))
    }

    async fn pull_from(
        &self,
        registry: &Arc<Registry>,
        version: &str,
        name: &str,
        platform: &Platform,
    ) -> Result<Image, Error> {
        let (manifest, digests) = resolve(registry, version, platform).await?;
        let id = manifest.config.digest.clone();
        let known = self.name(&id, name, &digests).await?;
        if let Some(image) = known {
            return Ok(image);
        }
        let config = registry.document(&id).await?;
        if Digest::of(&config) != id {
            return Err(invalid!(
                "the registry sent a configuration with another digest than {id}"
            ));
        }
        let (_, layers) = parse_config(&config, &self.inner.settings.limits)?;
        if layers.len() != manifest.layers.len() {
            return Err(invalid!(
                "the configuration does not describe the layers of the manifest"
            ));
        }
        let pin = self.run(|store| store.directory.pin()).await?;
        let add = Arc::new(Add::new(id, config, layers, pin));
        let packed: Vec<_> = manifest
            .layers
            .iter()
            .map(|layer| layer.digest.clone())
            .collect();
        let (added, kept) = (Arc::clone(&add), packed.clone());
        self.run(move |_| {
            added.pin.keep([&added.id])?;
            added
                .pin
                .keep(added.layers.iter().map(|layer| &layer.chain))?;
            added.pin.keep(&kept)
        })
        .await?;
        self.fetch_layers(registry, &manifest.layers, &add).await?;
        let name = name.to_owned();
        self.run(move |store| {
            let image = store.commit(&add, &[name], digests, true)?;
            // Release the pin first. Otherwise the clean-up would keep the downloads.
            drop(add);
            store.directory.clean(&packed)?;
            Ok(image)
        })
        .await
    }

    /// Downloads and unpacks the missing layers.
    async fn fetch_layers(
        &self,
        registry: &Arc<Registry>,
        packed: &[Descriptor],
        add: &Arc<Add>,
    ) -> Result<(), Error> {
        let missing = add.layers.iter().zip(packed).enumerate();
        let missing = missing.filter(|(_, (layer, _))| !self.inner.has_layer(&layer.chain));
        let missing: Vec<_> = missing
            .map(|(position, (_, packed))| (position, packed.clone()))
            .collect();
        let bytes = missing
            .iter()
            .map(|(_, packed)| packed.size)
            .fold(0, u64::saturating_add);
        self.run(move |store| store.make_room(bytes)).await?;
        let slots = Arc::new(Semaphore::new(DOWNLOADS));
        let downloads: Vec<_> = missing
            .into_iter()
            .map(|(position, packed)| {
                let (store, registry) = (self.clone(), Arc::clone(registry));
                let (slots, add) = (Arc::clone(&slots), Arc::clone(add));
                let digest = packed.digest.clone();
                let download = tokio::spawn(async move {
                    let _slot = slots.acquire().await;
                    store
                        .download(&registry, &packed, &add.layers[position].chain)
                        .await
                });
                (position, digest, AbortOnDropHandle::new(download))
            })
            .collect();
        for (position, digest, download) in downloads {
            let named = |error: Error| error.of(format!("layer {digest}"));
            let done = download
                .await
                .map_err(|error| Error::Registry(error.to_string()))?;
            done.map_err(named)?;
            self.unpack_download(&digest, add, position)
                .await
                .map_err(named)?;
        }
        Ok(())
    }

    /// Downloads a layer, unless it is unpacked already. Resumes a partial download.
    async fn download(
        &self,
        registry: &Registry,
        packed: &Descriptor,
        chain: &Digest,
    ) -> Result<(), Error> {
        let limit = self.inner.settings.limits.layer_bytes;
        if packed.size > limit {
            let size = packed.size;
            return Err(invalid!("it has {size} bytes; the limit is {limit}"));
        }
        let path = self.inner.directory.download(&packed.digest);
        let failed = |error| Error::io(format!("cannot write {}", path.display()), error);
        let mut file = self.claim(&packed.digest).await?;
        let (mut failures, mut is_wrong) = (0, false);
        loop {
            let length = file.metadata().map_err(failed)?.len();
            if self.inner.has_layer(chain) {
                return Ok(());
            }
            if length >= packed.size {
                let (whole, digest) = run(move || Ok((digest_of(&file), file))).await?;
                file = digest;
                if length == packed.size && whole.map_err(failed)? == packed.digest {
                    return Ok(());
                }
                file.set_len(0).map_err(failed)?;
                if is_wrong {
                    return Err(invalid!("the registry sent content with another digest"));
                }
                // The part from an earlier attempt may be corrupt on disk, so download the layer once more.
                is_wrong = true;
                continue;
            }
            let received = match registry.content(&packed.digest, length).await {
                Ok(response) => receive(registry, response, &file, length, packed.size).await,
                Err(error) => Err(error),
            };
            match received {
                Ok(()) => {}
                Err(error) if !matches!(error, Error::Registry(_)) => return Err(error),
                Err(error) => {
                    let has_progress = file.metadata().map_err(failed)?.len() > length;
                    failures = if has_progress { 0 } else { failures + 1 };
                    if failures >= ATTEMPTS {
                        return Err(error);
                    }
                    tracing::debug!(%error, layer = %packed.digest, "download interrupted; resuming");
                    sleep(FIRST_PAUSE * 2u32.pow(failures)).await;
                }
            }
        }
    }

    /// Opens and locks the file of a download. Waits while another task or process writes or unpacks it.
    async fn claim(&self, digest: &Digest) -> Result<File, Error> {
        let path = self.inner.directory.download(digest);
        let failed = |error| Error::io(format!("cannot open {}", path.display()), error);
        loop {
            let mut options = OpenOptions::new();
            options.read(true).append(true).create(true).mode(0o600);
            let file = options.open(&path).map_err(failed)?;
            match file.try_lock() {
                // The previous holder of the lock may have deleted the file.
                Ok(()) if file.metadata().map_err(failed)?.nlink() > 0 => return Ok(file),
                Ok(()) => {}
                Err(TryLockError::WouldBlock) => sleep(POLL).await,
                Err(TryLockError::Error(error)) => return Err(failed(error)),
            }
        }
    }

    async fn unpack_download(
        &self,
        digest: &Digest,
        add: &Arc<Add>,
        position: usize,
    ) -> Result<(), Error> {
        // Several images can have this layer. The lock makes sure that only one task unpacks it.
        let file = self.claim(digest).await?;
        let cancelled = Cancelled::default();
        let (flag, add) = (Arc::clone(&cancelled.0), Arc::clone(add));
        self.run(move |store| {
            if store.has_layer(&add.layers[position].chain) {
                return Ok(());
            }
            let rewound = (&file).rewind();
            rewound.map_err(|error| Error::io("cannot read the download", error))?;
            store.add_layer(&add, position, &file, &flag)
        })
        .await
    }

    /// Adds a name to a local image. Returns `None` if the image is not in the store.
    async fn name(
        &self,
        id: &Digest,
        name: &str,
        digests: &BTreeSet<Digest>,
    ) -> Result<Option<Image>, Error> {
        let (id, name, digests) = (id.clone(), name.to_owned(), digests.clone());
        self.run(move |store| {
            let Some(image) = store.image(&id)? else {
                return Ok(None);
            };
            let catalogue = store.directory.catalogue()?;
            let record = catalogue.images.get(&id);
            let is_same = catalogue.names.get(&name) == Some(&id)
                && record.is_some_and(|record| record.digests.is_superset(&digests));
            if !is_same {
                store.directory.change(|catalogue, _| {
                    if let Some(record) = catalogue.images.get_mut(&id) {
                        record.digests.extend(digests);
                        record.repositories.extend(repository(&name));
                        record.is_pulled = true;
                    }
                    catalogue.names.insert(name, id.clone());
                    Ok(())
                })?;
            }
            Ok(Some(image))
        })
        .await
    }
}

/// Follows a tag or digest to the manifest for a platform. Also returns all digests on the way.
async fn resolve(
    registry: &Registry,
    version: &str,
    platform: &Platform,
) -> Result<(Manifest, BTreeSet<Digest>), Error> {
    let mut version = version.to_owned();
    let mut digests = BTreeSet::new();
    for _ in 0..=MAX_INDEXES {
        let bytes = registry.manifest(&version).await?;
        let digest = Digest::of(&bytes);
        if let Ok(wanted) = Digest::parse(&version)
            && wanted != digest
        {
            return Err(invalid!(
                "the registry sent a manifest with another digest than {wanted}"
            ));
        }
        digests.insert(digest);
        match Document::parse(&bytes)? {
            Document::Image(manifest) => return Ok((manifest, digests)),
            Document::Index(index) => {
                let fitting = platform.select(&index);
                let best = fitting.first();
                let best = best.ok_or_else(|| invalid!("there is no image for {platform}"))?;
                version = best.digest.to_string();
            }
        }
    }
    Err(invalid!(
        "image indexes are nested more than {MAX_INDEXES} levels deep"
    ))
}

/// Writes a response body to a file that already has `length` bytes.
async fn receive(
    registry: &Registry,
    mut response: Response,
    file: &File,
    mut length: u64,
    size: u64,
) -> Result<(), Error> {
    let failed = |error| Error::io("cannot write the download", error);
    if length > 0 {
        let range = response
            .headers()
            .get(CONTENT_RANGE)
            .and_then(|range| range.to_str().ok());
        let continues = range.is_some_and(|range| range.starts_with(&format!("bytes {length}-")));
        if response.status() != StatusCode::PARTIAL_CONTENT || !continues {
            file.set_len(0).map_err(failed)?;
            length = 0;
        }
    }
    // Write asynchronously, so that a busy disk does not block this thread. The cloned handle holds the file lock until
    // its last write has ended.
    let mut writer = tokio::fs::File::from_std(file.try_clone().map_err(failed)?);
    let received = async {
        let broken = |error| registry.failed(error);
        while let Some(chunk) = response.chunk().await.map_err(broken)? {
            length += chunk.len() as u64;
            if length > size {
                return Err(invalid!(
                    "the registry sent more than the {size} bytes that the manifest announces"
                ));
            }
            writer.write_all(&chunk).await.map_err(failed)?;
        }
        Ok(())
    }
    .await;
    // Keep the received data, even if the transfer failed.
    writer.flush().await.map_err(failed)?;
    received?;
    match length < size {
        true => Err(Error::Registry(format!(
            "the transfer ended after {length} of {size} bytes"
        ))),
        false => Ok(()),
    }
}

fn digest_of(mut file: &File) -> io::Result<Digest> {
    file.rewind()?;
    Measured::new(file, u64::MAX).finish()
}
