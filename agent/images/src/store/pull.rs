//! Pulls images from registries.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use skep_model::image::Reference;

use super::{
    Image, Store,
    add::{Add, repository},
    find, parse_reference,
};
use crate::{
    Credentials, Error, ImageConfig, Platform,
    digest::Digest,
    error::invalid,
    manifest::{Document, Manifest, check_config, parse_config},
    registry::{DOCUMENT_TIMEOUT, Registry, SHORT_TIMEOUT},
};

/// The largest number of indexes and manifests that are read for one image.
const MAX_DOCUMENTS: usize = 8;

impl Store {
    /// Returns the image that a task names, for a container that starts now.
    ///
    /// A reference with a tag is looked up each time, because the tag may have moved. If that fails, a local copy is used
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
            None => self.pull(reference, credentials, platform).await,
            Some(image) => {
                let pulled = self.pull_within(SHORT_TIMEOUT, reference, credentials, platform);
                Ok(pulled.await.unwrap_or_else(|error| {
                    tracing::warn!(image = reference, %error, "cannot pull the image; using the local one");
                    image
                }))
            }
        }
    }

    /// Returns the configuration that [`Self::ensure`] would give, without any layer. Also returns the digest, if the
    /// registry has named one.
    pub async fn describe(
        &self,
        reference: &str,
        credentials: &Credentials,
        platform: &Platform,
    ) -> Result<(Option<String>, ImageConfig), Error> {
        let local = self
            .get(reference)
            .await?
            .map(|image| image.config().clone());
        let named = parse_reference(reference)?;
        if let Some(config) = local
            .clone()
            .filter(|_| named.digest.is_some() || named.is_id())
        {
            return Ok((named.digest.map(str::to_owned), config));
        }
        let read = |registry: Arc<Registry>| async move {
            let digest = registry.digest(named.version(), SHORT_TIMEOUT).await?;
            let digest = digest.map(|digest| digest.to_string());
            let version = digest.clone().unwrap_or_else(|| named.version().to_owned());
            let (manifest, _) = resolve(&registry, version, platform).await?;
            let bytes = registry.document(&manifest.config.digest).await?;
            Ok((digest, parse_config(&bytes, &self.inner.settings.limits)?.0))
        };
        let found = Box::pin(self.inner.registries.ask(&named, credentials, read)).await;
        found.or_else(|error| {
            local
                .map(|config| (None, config))
                .ok_or(error.of(reference))
        })
    }

    /// Asks the registry for an image with these credentials, even if the store has it.
    pub async fn check_access(
        &self,
        reference: &str,
        credentials: &Credentials,
    ) -> Result<(), Error> {
        let named = parse_reference(reference)?;
        let ask = |registry: Arc<Registry>| async move {
            // A refusal gives no digest, and no error either.
            match registry.digest(named.version(), SHORT_TIMEOUT).await? {
                Some(_) => Ok(()),
                None => registry.manifest(named.version()).await.map(drop),
            }
        };
        let found = Box::pin(self.inner.registries.ask(&named, credentials, ask)).await;
        found.map_err(|error| error.of(reference))
    }

    /// Pulls an image from its registry. Downloads only the missing layers.
    pub async fn pull(
        &self,
        reference: &str,
        credentials: &Credentials,
        platform: &Platform,
    ) -> Result<Image, Error> {
        self.pull_within(DOCUMENT_TIMEOUT, reference, credentials, platform)
            .await
    }

    /// Pulls an image. `timeout` limits the question which digest its tag has.
    async fn pull_within(
        &self,
        timeout: Duration,
        reference: &str,
        credentials: &Credentials,
        platform: &Platform,
    ) -> Result<Image, Error> {
        let named = parse_reference(reference)?;
        let pull = |registry| self.pull_from(registry, &named, platform, timeout);
        let pulled = Box::pin(self.inner.registries.ask(&named, credentials, pull)).await;
        pulled.map_err(|error| error.of(reference))
    }

    async fn pull_from(
        &self,
        registry: Arc<Registry>,
        named: &Reference<'_>,
        platform: &Platform,
        timeout: Duration,
    ) -> Result<Image, Error> {
        let name = &named.to_string();
        let digest = match named.digest {
            Some(digest) => Some(Digest::parse(digest)?),
            None => registry.digest(named.version(), timeout).await?,
        };
        let version = digest
            .as_ref()
            .map_or_else(|| named.version().to_owned(), Digest::to_string);
        // The name is part of the key, so that a slow registry cannot delay pulls from another one.
        let turn = self.inner.turns.of(format!("{name} {version}"));
        let _turn = match digest {
            Some(_) => Some(turn.lock().await),
            None => None,
        };
        if let Some(digest) = digest {
            let text = version.clone();
            let id = self
                .run(move |store| find(&store.directory.catalogue()?, &text))
                .await?;
            if let Some(id) = id
                && let Some(image) = self.name(&id, name, &[digest].into()).await?
            {
                return Ok(image);
            }
        }
        let (manifest, digests) = resolve(&registry, version, platform).await?;
        let id = manifest.config.digest.clone();
        if let Some(image) = self.name(&id, name, &digests).await? {
            return Ok(image);
        }
        let config = registry.document(&id).await?;
        let layers = check_config(&config, manifest.layers.len(), &self.inner.settings.limits)?;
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
        self.fetch_layers(&registry, &manifest.layers, &add).await?;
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
    version: String,
    platform: &Platform,
) -> Result<(Manifest, BTreeSet<Digest>), Error> {
    // An index inside an index may lack the platform, and then the next entry of the outer one counts.
    let mut waiting = vec![(version, BTreeSet::new())];
    for _ in 0..MAX_DOCUMENTS {
        let next = waiting.pop();
        let (version, mut digests) =
            next.ok_or_else(|| invalid!("there is no image for {platform}"))?;
        let bytes = registry.manifest(&version).await?;
        digests.insert(Digest::of(&bytes));
        match Document::parse(&bytes)? {
            Document::Image(manifest) => return Ok((manifest, digests)),
            Document::Index(index) => {
                let fitting = platform.select(&index).into_iter().take(MAX_DOCUMENTS);
                waiting.extend(
                    fitting
                        .rev()
                        .map(|it| (it.digest.to_string(), digests.clone())),
                );
            }
        }
    }
    Err(invalid!(
        "there is no image for {platform} in the first {MAX_DOCUMENTS} indexes"
    ))
}
