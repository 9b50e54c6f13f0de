//! Packs a local image as blobs, so that other nodes can get it without its registry.

use std::{
    fs,
    io::{self, BufWriter, Read as _, Seek as _, Write},
};

use flate2::{Compression, write::GzEncoder};
use skep_archives::{Archive, Platform};

use super::{Blobs, Store};
use crate::{
    Error,
    compression::{MAGIC, is_compressed},
    digest::{Digest, Hasher, Measured},
    error::invalid,
    pack::{open, pack},
};

/// The digests and sizes of a configuration, and then of its layers.
pub type Exported = Vec<(String, u64)>;

fn failed(error: io::Error) -> Error {
    Error::io("cannot pack the image", error)
}

/// Hashes everything that is written through it.
struct Hashing<W> {
    inner: W,
    hasher: Hasher,
}

impl<W: Write> Write for Hashing<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.inner.write(bytes)?;
        self.hasher.update(&bytes[..count]);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

impl Blobs {
    /// Stores a layer with gzip, which every engine reads.
    fn put_layer(
        &self,
        write: impl FnOnce(&mut dyn Write) -> Result<(), Error>,
    ) -> Result<(String, u64), Error> {
        let mut out = BufWriter::new(GzEncoder::new(self.scratch()?, Compression::fast()));
        write(&mut out)?;
        let out = out
            .into_inner()
            .map_err(|error| failed(error.into_error()))?;
        let mut file = out.finish().map_err(failed)?;
        let size = file.stream_position().map_err(failed)?;
        file.rewind().map_err(failed)?;
        let digest = Measured::new(&file, size)
            .finish()
            .map_err(failed)?
            .to_string();
        if !self.has(&digest, size) {
            file.rewind().map_err(failed)?;
            self.put(&digest, size, file)?;
        }
        Ok((digest, size))
    }

    /// Stores the image in an archive of `docker save`.
    ///
    /// # Errors
    /// If the archive is damaged, or the disk is full.
    pub fn put_archive(&self, archive: &Archive) -> Result<Exported, Error> {
        let image = archive.images(&Platform::host())?.pop();
        let image = image.ok_or_else(|| invalid!("the archive has no image"))?;
        let put = |(position, (digest, size)): (usize, &(String, u64))| {
            let mut start = Vec::new();
            archive
                .read(&image, position)?
                .take(MAGIC)
                .read_to_end(&mut start)
                .map_err(failed)?;
            let mut content = archive.read(&image, position)?;
            match position == 0 || is_compressed(&start) {
                true => self
                    .put(digest, *size, content)
                    .map(|()| (digest.clone(), *size)),
                false => {
                    self.put_layer(|out| io::copy(&mut content, out).map(drop).map_err(failed))
                }
            }
        };
        image.blobs.iter().enumerate().map(put).collect()
    }
}

impl Store {
    /// Stores an image as blobs. The store has only unpacked layers, so they get new digests, and the image gets a new ID.
    pub async fn export(&self, reference: &str, blobs: &Blobs) -> Result<Exported, Error> {
        let image = self.get(reference).await?;
        let (image, blobs) = (
            image.ok_or_else(|| Error::NotFound(reference.to_owned()))?,
            blobs.clone(),
        );
        self.run(move |store| {
            let (mut exported, mut unpacked) = (Exported::new(), Vec::new());
            for layer in &image.inner.layers {
                let files = open(&store.directory.layer(layer).join("files")).map_err(failed)?;
                exported.push(blobs.put_layer(|inner| {
                    let mut out = Hashing {
                        inner,
                        hasher: Hasher::default(),
                    };
                    pack(files, store.directory.marks, false, &mut out)?;
                    unpacked.push(out.hasher.finish().to_string());
                    Ok(())
                })?);
            }
            let config = fs::read(store.directory.config(&image.inner.key)).map_err(failed)?;
            let mut config: serde_json::Map<String, serde_json::Value> =
                serde_json::from_slice(&config).map_err(|error| failed(error.into()))?;
            config.insert(
                "rootfs".to_owned(),
                serde_json::json!({ "type": "layers", "diff_ids": unpacked }),
            );
            let config = serde_json::Value::Object(config).to_string();
            let (digest, size) = (
                Digest::of(config.as_bytes()).to_string(),
                config.len() as u64,
            );
            blobs.put(&digest, size, config.as_bytes())?;
            exported.insert(0, (digest, size));
            Ok(exported)
        })
        .await
    }
}
