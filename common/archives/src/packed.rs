//! Reads the images of an archive as blobs, for a push to a cluster.

use std::{
    fs::File,
    io::{self, Cursor, Read, Seek as _},
    path::Path,
};

use crate::{
    Error, Limits, Platform,
    compression::{MAGIC, decompress, is_compressed},
    digest::{Digest, Measured},
    error::invalid,
    manifest::{check_config, parse},
    source::{Found, Source},
};

/// An archive of `docker save`, or an OCI layout. All methods block.
pub struct Archive(Source);

/// An image in an [`Archive`].
#[derive(Debug)]
pub struct Packed {
    /// Its complete references.
    pub names: Vec<String>,
    /// The platform that its configuration names.
    pub platform: Platform,
    /// The digests and sizes of the configuration, and then of the layers.
    pub blobs: Vec<(String, u64)>,
    config: Vec<u8>,
    layers: Vec<String>,
}

impl Archive {
    /// Opens a file, a pipe or a directory.
    pub fn open(path: &Path) -> Result<Self, Error> {
        match path.is_dir() {
            true => Ok(Self(Source::Directory(path.to_owned()))),
            false => Self::of(File::open(path).map_err(|it| Error::io("cannot be read", it))?),
        }
    }

    /// Reads an archive from the present position of a file. A compressed one or a pipe is copied to a temporary file.
    pub fn of(mut file: File) -> Result<Self, Error> {
        let failed = |error| Error::io("cannot be read", error);
        let mut start = Vec::new();
        (&file)
            .take(MAGIC)
            .read_to_end(&mut start)
            .map_err(failed)?;
        if !file.metadata().map_err(failed)?.is_file() || is_compressed(&start) {
            let mut content = decompress(start.chain(file))?.take(Limits::default().unpacked_bytes);
            let copied = tempfile::tempfile()
                .and_then(|mut copy| io::copy(&mut content, &mut copy).map(|_| copy));
            file = copied.map_err(|it| {
                Error::io("cannot be unpacked to the directory that TMPDIR names", it)
            })?;
        }
        file.rewind().map_err(failed)?;
        Source::index(file).map(Self)
    }

    /// Returns its images. Of those for several platforms, it returns the best one for `platform`.
    pub fn images(&self, platform: &Platform) -> Result<Vec<Packed>, Error> {
        self.0
            .images(platform)?
            .into_iter()
            .map(|it| self.measure(it))
            .collect()
    }

    fn measure(&self, found: Found) -> Result<Packed, Error> {
        let Found {
            config,
            layers,
            names,
            ..
        } = found;
        let unpacked = check_config(&config, layers.len(), &Limits::default())?;
        let mut blobs = vec![(Digest::of(&config).to_string(), config.len() as u64)];
        for (name, expected) in layers.iter().zip(unpacked) {
            let failed = |error| Error::io(format!("cannot read {name}"), error);
            let mut content = Measured::new(self.0.open(name)?, u64::MAX);
            let size = io::copy(&mut content, &mut io::sink()).map_err(failed)?;
            let digest = content.digest();
            // Otherwise each task would fail, long after the push has succeeded.
            if digest != expected && !name.ends_with(&format!("/{}", digest.hex())) {
                let content = Measured::new(
                    decompress(self.0.open(name)?)?,
                    Limits::default().unpacked_bytes,
                );
                if content.finish().map_err(failed)? != expected {
                    return Err(invalid!(
                        "the layer {name} is damaged; save the image again"
                    ));
                }
            }
            blobs.push((digest.to_string(), size));
        }
        let platform = parse(&config, "image configuration")?;
        Ok(Packed {
            names,
            platform,
            blobs,
            config,
            layers,
        })
    }

    /// Opens the blob at a position in [`Packed::blobs`].
    pub fn read(
        &self,
        image: &Packed,
        position: usize,
    ) -> Result<Box<dyn Read + Send + '_>, Error> {
        match position.checked_sub(1) {
            None => Ok(Box::new(Cursor::new(image.config.clone()))),
            Some(layer) => self.0.open(&image.layers[layer]),
        }
    }
}
