//! The files of a store. Several processes can use them at the same time.
//!
//! ```text
//! catalogue.json       all images and their names; the only file that says that an image is complete
//! lock                 held for every change of the catalogue, and while unneeded files are moved away
//! configs/DIGEST       the configuration of an image; its modification time records the last use
//! layers/CHAIN/files   an unpacked layer; CHAIN also stands for the layers below it
//! downloads/DIGEST     a packed layer, perhaps not complete; locked by the process that writes or unpacks it
//! containers/NAME      the root file system of a container
//! work/ID.pin          what a running operation needs; locked while it runs
//! work/ID.…            what that operation is making
//! ```

use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    fs::{self, File, OpenOptions, TryLockError},
    io::{self, Write as _},
    os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime},
};

use serde::{Deserialize, Serialize};

use crate::{Error, digest::Digest, error::invalid, tree::Marks};

/// The version of the on-disk format.
const VERSION: u32 = 1;
/// How long an abandoned partial download is kept.
const KEEP_DOWNLOADS: Duration = Duration::from_secs(24 * 3600);

/// All images of a store.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Catalogue {
    version: u32,
    /// The format in which the layers mark deleted files.
    user_marks: bool,
    /// The images by the digest of their configuration.
    pub(crate) images: BTreeMap<Digest, Record>,
    /// The images by their complete reference.
    pub(crate) names: BTreeMap<String, Digest>,
}

/// An image.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    /// The chain IDs of the layers, the lowest first.
    pub(crate) layers: Vec<Digest>,
    /// The size of the unpacked layers.
    pub(crate) bytes: u64,
    /// The digests of manifests and indexes that lead to this image.
    pub(crate) digests: BTreeSet<Digest>,
    /// The repositories that it came from, such as `docker.io/library/nginx`.
    pub(crate) repositories: BTreeSet<String>,
    /// Whether a registry has it, so that it could be pulled again.
    pub(crate) is_pulled: bool,
}

/// The image and the layers that a container uses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Use {
    pub(crate) image: Digest,
    pub(crate) layers: Vec<Digest>,
}

/// The directory of a store.
#[derive(Debug)]
pub(crate) struct Directory {
    path: PathBuf,
    pub(crate) marks: Marks,
}

/// Protects content from deletion until this value is dropped, even if another process cleans up.
#[derive(Debug)]
pub(crate) struct Pin {
    id: String,
    path: PathBuf,
    file: File,
    directory: Arc<Directory>,
}

impl Drop for Pin {
    fn drop(&mut self) {
        // If this fails, the next clean-up removes the file, because it is no longer locked.
        let _ = fs::remove_file(&self.path);
    }
}

impl Pin {
    /// Pins this content. It may already have been deleted, so check that it exists after this call.
    pub(crate) fn keep<'a>(
        &self,
        digests: impl IntoIterator<Item = &'a Digest>,
    ) -> Result<(), Error> {
        let lines = digests
            .into_iter()
            .map(|digest| format!("{}\n", digest.hex()));
        let lines: String = lines.collect();
        let _lock = self.directory.lock()?;
        let written = (&self.file).write_all(lines.as_bytes());
        written.map_err(|error| Error::io(format!("cannot write {}", self.path.display()), error))
    }

    /// Returns a temporary path for this operation. A file that is still there after the operation is deleted.
    pub(crate) fn scratch(&self, name: &str) -> PathBuf {
        self.path.with_file_name(format!("{}.{name}", self.id))
    }
}

impl Directory {
    /// Opens the directory, and creates it if it does not exist.
    pub(crate) fn open(path: &Path) -> Result<Arc<Self>, Error> {
        let failed = |error| Error::io(format!("cannot use {}", path.display()), error);
        // Files in images can have the set-user-ID bit. Other users of the machine must not reach them.
        let mut builder = fs::DirBuilder::new();
        builder.recursive(true).mode(0o700);
        for part in ["configs", "layers", "downloads", "containers", "work"] {
            builder.create(path.join(part)).map_err(failed)?;
        }
        let path = path.canonicalize().map_err(failed)?;
        let mut directory = Self {
            path,
            marks: match rustix::process::geteuid().is_root() {
                true => Marks::Trusted,
                false => Marks::User,
            },
        };
        let lock = directory.lock()?;
        match directory.read_catalogue()? {
            Some(catalogue) if catalogue.user_marks => directory.marks = Marks::User,
            Some(_) if directory.marks == Marks::User => {
                return Err(invalid!(
                    "the images in {} belong to root; run this as root",
                    directory.path.display()
                ));
            }
            Some(_) => {}
            None => directory.write_catalogue(&Catalogue {
                version: VERSION,
                user_marks: directory.marks == Marks::User,
                images: BTreeMap::new(),
                names: BTreeMap::new(),
            })?,
        }
        drop(lock);
        directory.clean(&[])?;
        Ok(Arc::new(directory))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn config(&self, image: &Digest) -> PathBuf {
        self.path.join("configs").join(image.hex())
    }

    /// Returns the directory of an unpacked layer.
    pub(crate) fn layer(&self, chain: &Digest) -> PathBuf {
        self.path.join("layers").join(chain.hex())
    }

    pub(crate) fn download(&self, digest: &Digest) -> PathBuf {
        self.path.join("downloads").join(digest.hex())
    }

    pub(crate) fn container(&self, name: &str) -> PathBuf {
        self.path.join("containers").join(name)
    }

    /// Locks the catalogue until the result is dropped. The lock is never held for long.
    fn lock(&self) -> Result<File, Error> {
        let path = self.path.join("lock");
        let lock = || {
            let mut options = OpenOptions::new();
            let file = options
                .write(true)
                .create(true)
                .truncate(false)
                .mode(0o600)
                .open(&path)?;
            file.lock().map(|()| file)
        };
        lock().map_err(|error| Error::io(format!("cannot lock {}", path.display()), error))
    }

    fn read_catalogue(&self) -> Result<Option<Catalogue>, Error> {
        let path = self.path.join("catalogue.json");
        let text = match fs::read(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(Error::io(format!("cannot read {}", path.display()), error)),
        };
        let catalogue: Catalogue = serde_json::from_slice(&text).map_err(|error| {
            let path = path.display();
            invalid!("{path} is damaged: {error}; delete it to start with no images")
        })?;
        if catalogue.version > VERSION {
            let path = self.path.display();
            return Err(invalid!(
                "a newer version of swarmd has written the images in {path}"
            ));
        }
        Ok(Some(catalogue))
    }

    fn write_catalogue(&self, catalogue: &Catalogue) -> Result<(), Error> {
        let path = self.path.join("catalogue.json");
        let write = || skep_files::write(&path, &serde_json::to_vec(catalogue)?);
        write().map_err(|error| Error::io(format!("cannot write {}", path.display()), error))
    }

    /// Returns the catalogue as it is now.
    pub(crate) fn catalogue(&self) -> Result<Catalogue, Error> {
        self.read_catalogue()?
            .ok_or_else(|| invalid!("{} was deleted", self.path.join("catalogue.json").display()))
    }

    /// Changes the catalogue. On return, the catalogue and all layers in it are durable. Nothing changes if `change`
    /// fails.
    pub(crate) fn change<T>(
        &self,
        change: impl FnOnce(&mut Catalogue, &Uses) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let _lock = self.lock()?;
        let mut catalogue = self.catalogue()?;
        let uses = self.uses()?;
        let result = change(&mut catalogue, &uses)?;
        self.write_catalogue(&catalogue)?;
        Ok(result)
    }

    /// Calls `look` with a consistent view of the catalogue and of the content in use.
    pub(crate) fn look<T>(&self, look: impl FnOnce(&Catalogue, &Uses) -> T) -> Result<T, Error> {
        let _lock = self.lock()?;
        Ok(look(&self.catalogue()?, &self.uses()?))
    }

    /// Writes all files of this file system to the disk.
    pub(crate) fn sync(&self) -> Result<(), Error> {
        let synced = File::open(&self.path).and_then(|file| Ok(rustix::fs::syncfs(file)?));
        synced.map_err(|error| Error::io("cannot write the layers to the disk", error))
    }

    /// Begins an operation.
    pub(crate) fn pin(self: &Arc<Self>) -> Result<Pin, Error> {
        let id = format!("{:016x}", rand::random::<u64>());
        let path = self.path.join("work").join(format!("{id}.pin"));
        let create = || {
            // Without this lock, a clean-up could find the new file before it is locked, and delete it as stale.
            let _lock = self.lock().map_err(io::Error::other)?;
            let mut options = OpenOptions::new();
            let file = options
                .append(true)
                .create_new(true)
                .mode(0o600)
                .open(&path)?;
            file.lock().map(|()| file)
        };
        let file = create();
        let file =
            file.map_err(|error| Error::io(format!("cannot create {}", path.display()), error))?;
        let directory = Arc::clone(self);
        Ok(Pin {
            id,
            path,
            file,
            directory,
        })
    }

    /// Returns the content that containers and running operations use. The catalogue must be locked.
    fn uses(&self) -> Result<Uses, Error> {
        let failed = |error| Error::io(format!("cannot read {}", self.path.display()), error);
        let mut uses = Uses::default();
        for (name, path) in list(&self.path.join("containers")).map_err(failed)? {
            if let Some(used) = read_use(&path) {
                uses.containers.insert(name, used);
            }
        }
        for (name, path) in list(&self.path.join("work")).map_err(failed)? {
            let Some(id) = name.strip_suffix(".pin") else {
                continue;
            };
            let is_alive = match File::open(&path) {
                Ok(file) => matches!(file.try_lock(), Err(TryLockError::WouldBlock)),
                Err(_) => false,
            };
            if is_alive {
                let text = fs::read_to_string(&path).unwrap_or_default();
                uses.pinned
                    .extend(text.lines().filter_map(Digest::from_hex));
                uses.operations.insert(id.to_owned());
            }
        }
        Ok(uses)
    }

    /// Deletes all files that are not needed by the catalogue, a container or a running operation. Also deletes the
    /// downloads listed in `finished`, unless they are pinned.
    pub(crate) fn clean(&self, finished: &[Digest]) -> Result<(), Error> {
        let failed = |error| Error::io(format!("cannot clean {}", self.path.display()), error);
        let lock = self.lock()?;
        let catalogue = self.catalogue()?;
        let uses = self.uses()?;
        let mut needed: HashSet<&str> = uses.pinned.iter().map(Digest::hex).collect();
        let records = catalogue
            .images
            .iter()
            .map(|(id, image)| (id, &image.layers));
        let containers = uses
            .containers
            .values()
            .map(|used| (&used.image, &used.layers));
        for (image, layers) in records.chain(containers) {
            needed.insert(image.hex());
            needed.extend(layers.iter().map(Digest::hex));
        }
        let is_done = |name: &str| finished.iter().any(|digest| digest.hex() == name);
        let work = self.path.join("work");
        // Deleting a layer is slow. So only rename it while the lock is held, and delete it afterwards.
        let throw_away = |path: &Path| {
            fs::rename(
                path,
                work.join(format!("{:016x}.old", rand::random::<u64>())),
            )
        };
        for part in ["layers", "configs"] {
            for (name, path) in list(&self.path.join(part)).map_err(failed)? {
                if !needed.contains(&*name) {
                    throw_away(&path).map_err(failed)?;
                }
            }
        }
        for (name, path) in list(&self.path.join("downloads")).map_err(failed)? {
            let is_pinned =
                Digest::from_hex(&name).is_some_and(|digest| uses.pinned.contains(&digest));
            if !is_pinned && (is_done(&name) || age(&path) > KEEP_DOWNLOADS) {
                fs::remove_file(&path).map_err(failed)?;
            }
        }
        let left = list(&work).map_err(failed)?;
        drop(lock);
        for (name, path) in left {
            if !name
                .split('.')
                .next()
                .is_some_and(|id| uses.operations.contains(id))
            {
                delete(&path).map_err(failed)?;
            }
        }
        Ok(())
    }
}

/// The content that containers and running operations use.
#[derive(Debug, Default)]
pub(crate) struct Uses {
    pub(crate) containers: BTreeMap<String, Use>,
    pub(crate) pinned: HashSet<Digest>,
    operations: HashSet<String>,
}

impl Uses {
    /// Returns the containers that use an image.
    pub(crate) fn containers_of(&self, image: &Digest) -> Vec<String> {
        let users = self
            .containers
            .iter()
            .filter(|(_, used)| used.image == *image);
        users.map(|(name, _)| name.clone()).collect()
    }
}

/// Reads which image and layers the container in this directory uses.
pub(crate) fn read_use(container: &Path) -> Option<Use> {
    let text = fs::read(container.join("image.json")).ok()?;
    serde_json::from_slice(&text).ok()
}

/// Returns the names and paths in a directory.
pub(crate) fn list(directory: &Path) -> io::Result<Vec<(String, PathBuf)>> {
    let entries = fs::read_dir(directory)?.map(|entry| {
        let entry = entry?;
        Ok((
            entry.file_name().to_string_lossy().into_owned(),
            entry.path(),
        ))
    });
    entries.collect()
}

/// Deletes a file or a directory. Another process may delete it at the same time.
pub(crate) fn delete(path: &Path) -> io::Result<()> {
    let deleted = match fs::symlink_metadata(path) {
        Ok(found) if found.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) => Err(error),
    };
    deleted.or_else(|error| match error.kind() {
        io::ErrorKind::NotFound => Ok(()),
        _ => Err(error),
    })
}

fn age(path: &Path) -> Duration {
    let changed = fs::metadata(path).and_then(|found| found.modified());
    let age = changed.map(|changed| SystemTime::now().duration_since(changed));
    age.ok().and_then(Result::ok).unwrap_or_default()
}
