//! Downloads layers and unpacks them.

use std::{
    fs::{File, OpenOptions, TryLockError},
    io::{self, Seek as _},
    os::unix::fs::{MetadataExt as _, OpenOptionsExt as _},
    sync::Arc,
    time::Duration,
};

use reqwest::{Response, StatusCode, header::CONTENT_RANGE};
use tokio::{io::AsyncWriteExt as _, sync::Semaphore, time::sleep};
use tokio_util::task::AbortOnDropHandle;

use super::{Cancelled, Store, add::Add, run};
use crate::{
    Error,
    digest::{Digest, Measured},
    error::invalid,
    manifest::Descriptor,
    registry::Registry,
};

/// How many layers are downloaded at the same time. Docker's default is the same.
const DOWNLOADS: usize = 3;
/// The maximum number of consecutive download attempts that fail without receiving data.
const ATTEMPTS: u32 = 5;
const FIRST_PAUSE: Duration = Duration::from_millis(500);
/// The interval for checking whether another task has finished the same layer.
const POLL: Duration = Duration::from_millis(50);

impl Store {
    /// Downloads and unpacks the missing layers.
    pub(super) async fn fetch_layers(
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
        if packed.size == 0 && packed.digest != Digest::of(b"") {
            return Err(invalid!(
                "the manifest does not state its size; build the image again"
            ));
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
                Err(error @ Error::NotFound(_)) if !packed.urls.is_empty() => {
                    return Err(
                        error.and("the layer's `urls` are not used, so push it to the registry")
                    );
                }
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
