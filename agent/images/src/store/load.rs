//! Loads images from archives and directories.

use std::{
    fs::File,
    io::{self, Read, Seek as _, Write as _},
    path::Path,
    sync::{Arc, atomic::AtomicBool},
};

use super::{Cancelled, Inner, Store, Summary, add::Add};
use crate::{
    Error, Limits, Platform,
    compression::{MAGIC, decompress, is_compressed},
    digest::Digest,
    directory::Pin,
    error::invalid,
    manifest::{check_config, parse_config},
    source::{Found, Source},
};

/// The number of bytes that are copied between two checks of the free space.
const PIECE: u64 = 32 << 20;

impl Store {
    /// Loads all images from a `docker save` archive or an OCI layout. The layout can be a tar archive or a directory.
    /// An archive can be compressed with gzip, zstd or xz, and it can be a pipe. For a multi-platform image, only this
    /// machine's platform is loaded.
    pub async fn load(&self, path: &Path) -> Result<Vec<Summary>, Error> {
        let (path, shown) = (path.to_owned(), path.display().to_string());
        let cancelled = Cancelled::default();
        let flag = Arc::clone(&cancelled.0);
        let loaded = self.run(move |store| store.load(&path, &flag)).await;
        let loaded = loaded.map_err(|error| error.of(shown))?;
        let mut images = self.list().await?;
        images.retain(|image| loaded.iter().any(|id| id.to_string() == image.id));
        Ok(images)
    }
}

impl Inner {
    fn load(&self, path: &Path, is_cancelled: &AtomicBool) -> Result<Vec<Digest>, Error> {
        let pin = self.directory.pin()?;
        // Unpacked, the layers need at least as much space as the archive.
        self.make_room(path.metadata().map_or(0, |archive| archive.len()))?;
        let source = self.open_source(path, &pin)?;
        let mut ids = Vec::new();
        for found in source.images(&Platform::host())? {
            let id = Digest::of(&found.config);
            let added = self.add_found(&source, found, false, is_cancelled);
            added.map_err(|error| error.of(format!("image {id}")))?;
            ids.push(id);
        }
        Ok(ids)
    }

    pub(super) fn add_found(
        &self,
        source: &Source,
        found: Found,
        is_pulled: bool,
        is_cancelled: &AtomicBool,
    ) -> Result<(), Error> {
        let layers = check_config(&found.config, found.layers.len(), &self.settings.limits)?;
        let add = Add::new(
            Digest::of(&found.config),
            found.config,
            layers,
            self.directory.pin()?,
        );
        add.pin.keep([&add.id])?;
        add.pin.keep(add.layers.iter().map(|layer| &layer.chain))?;
        for (position, file) in found.layers.iter().enumerate() {
            if !self.has_layer(&add.layers[position].chain) {
                let added = source
                    .open(file)
                    .and_then(|packed| self.add_layer(&add, position, packed, is_cancelled));
                added.map_err(|error| error.of(format!("layer {file}")))?;
            }
        }
        self.commit(&add, &found.names, found.digests, is_pulled)?;
        Ok(())
    }

    fn open_source(&self, path: &Path, pin: &Pin) -> Result<Source, Error> {
        let failed = |error| Error::io("cannot be read", error);
        if path.is_dir() {
            return Ok(Source::Directory(path.to_owned()));
        }
        let mut file = File::open(path).map_err(failed)?;
        let mut start = Vec::new();
        let is_regular = file.metadata().map_err(failed)?.is_file();
        (&file)
            .take(MAGIC)
            .read_to_end(&mut start)
            .map_err(failed)?;
        if !is_regular || is_compressed(&start) {
            // The archive must be seekable, because its files are not in the order in which they are needed.
            file = self.unpack_source(&pin.scratch("archive"), start.chain(file))?;
        }
        file.rewind().map_err(failed)?;
        Source::index(file)
    }

    /// Decompresses an archive into a temporary file.
    fn unpack_source(&self, path: &Path, packed: impl Read + Send) -> Result<File, Error> {
        let failed = |error| Error::io("cannot be unpacked", error);
        let mut file = File::create_new(path)
            .and_then(|_| File::options().read(true).write(true).open(path))
            .map_err(failed)?;
        // Unlink the open file now, so that a crash does not leave it behind.
        std::fs::remove_file(path).map_err(failed)?;
        let mut content = decompress(packed)?;
        let mut total = 0;
        loop {
            self.check_space(0)?;
            let count = io::copy(&mut content.by_ref().take(PIECE), &mut file).map_err(failed)?;
            total += count;
            if total > self.settings.limits.unpacked_bytes {
                return Err(invalid!(
                    "the archive is larger than {} bytes",
                    self.settings.limits.unpacked_bytes
                ));
            }
            if count == 0 {
                return file.flush().map(|()| file).map_err(failed);
            }
        }
    }
}

/// Reads all images of an archive without storing them. Returns how many are valid.
pub(crate) fn read_images(file: File, limits: &Limits) -> Result<usize, Error> {
    let images = Source::index(file)?.images(&Platform::host())?;
    Ok(images
        .iter()
        .filter(|image| parse_config(&image.config, limits).is_ok())
        .count())
}
