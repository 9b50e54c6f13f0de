//! Loads images from archives and directories.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    fs::File,
    io::{self, Read, Seek as _, SeekFrom, Write as _},
    ops::Range,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    sync::{Arc, atomic::AtomicBool},
};

use serde::Deserialize;
use tar::EntryType;

use super::{Cancelled, Inner, Store, Summary, add::Add, parse_reference};
use crate::{
    Error, Limits, Platform,
    archive::Entries,
    compression::{MAGIC, decompress, is_compressed},
    digest::Digest,
    directory::Pin,
    error::invalid,
    manifest::{Descriptor, Document, MAX_DOCUMENT, check_config, parse, parse_config},
};

/// How many files an archive of images can have. An image has about three for each layer.
const MAX_FILES: usize = 20_000;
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

/// An image in an archive.
pub(super) struct Found {
    pub(super) config: Vec<u8>,
    /// The names of the files with the layers.
    pub(super) layers: Vec<String>,
    pub(super) names: Vec<String>,
    pub(super) digests: BTreeSet<Digest>,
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

/// An archive or a directory that contains images.
pub(super) enum Source {
    Directory(PathBuf),
    /// An archive, with the byte range of each file.
    Archive(File, HashMap<String, Range<u64>>),
}

impl Source {
    pub(super) fn index(file: File) -> Result<Self, Error> {
        let skip = |file: &mut File, count: u64| {
            let count = i64::try_from(count).map_err(io::Error::other)?;
            file.seek(SeekFrom::Current(count)).map(drop)
        };
        let mut entries = Entries::new(file, skip);
        let mut files = HashMap::new();
        let mut links = Vec::new();
        while let Some(entry) = entries.next()? {
            if files.len() + links.len() >= MAX_FILES {
                return Err(invalid!("it has more than {MAX_FILES} files"));
            }
            let Some(name) = plain(&String::from_utf8_lossy(&entry.path)) else {
                continue;
            };
            match entry.kind {
                EntryType::Regular => {
                    let position = entries.reader().stream_position();
                    let position = position.map_err(|error| Error::io("cannot be read", error))?;
                    files.insert(name, position..position.saturating_add(entry.size));
                }
                // Old versions of Docker store a shared layer once. The other images refer to it with a link.
                EntryType::Symlink => {
                    let target = String::from_utf8_lossy(&entry.link).into_owned();
                    links.push((name, target));
                }
                _ => {}
            }
        }
        for (name, target) in links {
            let target = target.strip_prefix("../").and_then(plain);
            if let Some(found) = target.and_then(|target| files.get(&target).cloned()) {
                files.insert(name, found);
            }
        }
        Ok(Self::Archive(entries.into_inner(), files))
    }

    /// Opens a file. Its name comes from the archive, so it must not lead out of a directory.
    pub(super) fn open(&self, name: &str) -> Result<Box<dyn Read + Send + '_>, Error> {
        let missing = || invalid!("there is no file {name:?}");
        let name = plain(name).ok_or_else(missing)?;
        match self {
            Self::Directory(path) => match File::open(path.join(&name)) {
                Ok(file) => Ok(Box::new(file)),
                Err(error) if error.kind() == io::ErrorKind::NotFound => Err(missing()),
                Err(error) => Err(Error::io(format!("cannot read {name}"), error)),
            },
            Self::Archive(file, files) => {
                let range = files.get(&name).ok_or_else(missing)?;
                Ok(Box::new(Section {
                    file,
                    position: range.start,
                    end: range.end,
                }))
            }
        }
    }

    fn has(&self, name: &str) -> bool {
        match self {
            Self::Directory(path) => path.join(name).is_file(),
            Self::Archive(_, files) => files.contains_key(name),
        }
    }

    pub(super) fn document(&self, name: &str) -> Result<Vec<u8>, Error> {
        let mut content = Vec::new();
        let read = self
            .open(name)?
            .take(MAX_DOCUMENT + 1)
            .read_to_end(&mut content);
        read.map_err(|error| Error::io(format!("cannot read {name}"), error))?;
        match content.len() as u64 > MAX_DOCUMENT {
            true => Err(invalid!("{name} is larger than {MAX_DOCUMENT} bytes")),
            false => Ok(content),
        }
    }

    /// Reads content of an OCI layout, and checks it.
    fn blob(&self, digest: &Digest) -> Result<Vec<u8>, Error> {
        let content = self.document(&blob_name(digest))?;
        match Digest::of(&content) == *digest {
            true => Ok(content),
            false => Err(invalid!(
                "the content of {} has another digest",
                blob_name(digest)
            )),
        }
    }

    pub(super) fn images(&self, platform: &Platform) -> Result<Vec<Found>, Error> {
        let docker = match self.has("manifest.json") {
            true => self.docker_images()?,
            false => Vec::new(),
        };
        if !self.has("index.json") {
            return match docker.is_empty() {
                true => Err(invalid!(
                    "it has no images; it is neither from `docker save` nor an OCI layout"
                )),
                false => Ok(docker),
            };
        }
        let Document::Index(index) = Document::parse(&self.document("index.json")?)? else {
            return Err(invalid!("index.json is not an index"));
        };
        // Only Docker's `manifest.json` has all names, and only the OCI index has the digests.
        let mut names: BTreeMap<Digest, Vec<String>> = BTreeMap::new();
        for image in docker {
            names
                .entry(Digest::of(&image.config))
                .or_default()
                .extend(image.names);
        }
        let mut images = Vec::new();
        let mut best = BTreeMap::new();
        for entry in platform.select(&index) {
            // A name can have images for several platforms that run here.
            let distance = entry.distance(platform);
            if entry.platform.is_some()
                && *best.entry(oci_name(entry)).or_insert(distance) != distance
            {
                continue;
            }
            let mut image = self.oci_image(entry, platform)?;
            image
                .names
                .extend(names.remove(&Digest::of(&image.config)).unwrap_or_default());
            image.names.sort_unstable();
            image.names.dedup();
            images.push(image);
        }
        match images.is_empty() {
            true => Err(invalid!("there is no image for {platform}")),
            false => Ok(images),
        }
    }

    fn oci_image(&self, entry: &Descriptor, platform: &Platform) -> Result<Found, Error> {
        let mut digests = BTreeSet::from([entry.digest.clone()]);
        let mut document = Document::parse(&self.blob(&entry.digest)?)?;
        if let Document::Index(index) = &document {
            // Docker saves the index of all platforms, even if it has the content of only one.
            let fitting = platform.select(index);
            let best = fitting
                .into_iter()
                .find(|image| self.has(&blob_name(&image.digest)));
            let best = best.ok_or_else(|| invalid!("there is no image for {platform}"))?;
            digests.insert(best.digest.clone());
            document = Document::parse(&self.blob(&best.digest)?)?;
        }
        let Document::Image(manifest) = document else {
            return Err(invalid!("nested image indexes are not supported"));
        };
        Ok(Found {
            config: self.blob(&manifest.config.digest)?,
            layers: manifest
                .layers
                .iter()
                .map(|layer| blob_name(&layer.digest))
                .collect(),
            names: complete(oci_name(entry))?,
            digests,
        })
    }

    fn docker_images(&self) -> Result<Vec<Found>, Error> {
        #[derive(Deserialize)]
        #[serde(rename_all = "PascalCase")]
        struct Item {
            config: String,
            #[serde(default)]
            repo_tags: Option<Vec<String>>,
            #[serde(default)]
            layers: Option<Vec<String>>,
        }
        let items: Vec<Item> = parse(&self.document("manifest.json")?, "file manifest.json")?;
        let found = items.into_iter().map(|item| {
            let config = self.document(&item.config)?;
            let name = item.config.rsplit('/').next().unwrap_or_default();
            let expected = Digest::from_hex(name.trim_end_matches(".json"));
            if expected.is_some_and(|expected| expected != Digest::of(&config)) {
                return Err(invalid!(
                    "the content of {} has another digest",
                    item.config
                ));
            }
            Ok(Found {
                config,
                layers: item.layers.unwrap_or_default(),
                names: complete(item.repo_tags.iter().flatten())?,
                digests: BTreeSet::new(),
            })
        });
        found.collect()
    }
}

fn oci_name(entry: &Descriptor) -> Option<&String> {
    let annotation = |name: &str| entry.annotations.get(name);
    annotation("io.containerd.image.name").or_else(|| {
        // This annotation is often only a tag, which is not enough to name an image.
        annotation("org.opencontainers.image.ref.name").filter(|name| name.contains(['/', ':']))
    })
}

fn blob_name(digest: &Digest) -> String {
    format!("blobs/sha256/{}", digest.hex())
}

/// Completes references as Docker does.
fn complete<'a>(names: impl IntoIterator<Item = &'a String>) -> Result<Vec<String>, Error> {
    let names = names.into_iter();
    names
        .map(|name| parse_reference(name).map(|name| name.to_string()))
        .collect()
}

/// Returns a relative path without `.`, or `None` if it contains `..` or is absolute.
fn plain(path: &str) -> Option<String> {
    let parts: Vec<_> = path
        .split('/')
        .filter(|part| !matches!(*part, "" | "."))
        .collect();
    let is_plain = !path.starts_with('/') && !parts.contains(&"..") && !parts.is_empty();
    is_plain.then(|| parts.join("/"))
}

/// A part of a file.
struct Section<'a> {
    file: &'a File,
    position: u64,
    end: u64,
}

impl Read for Section<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let left = usize::try_from(self.end - self.position).unwrap_or(usize::MAX);
        let wanted = left.min(buffer.len());
        let count = self.file.read_at(&mut buffer[..wanted], self.position)?;
        if count == 0 && wanted > 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.position += count as u64;
        Ok(count)
    }
}
