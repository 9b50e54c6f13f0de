//! Volumes of this node: directories that outlive their containers.
//!
//! A volume with options is an empty directory. Its options are in a file beside it, and each task mounts what they
//! name. The volume of a plugin is an empty directory, too, with the name of its driver in a file beside it. No volume
//! can have `~` in its name, so such files never collide with one.

pub(super) mod attached;
mod driver;
mod merge;
mod nested;
mod options;
mod plugins;
mod upgrade;

use std::{
    borrow::Cow,
    collections::BTreeMap,
    fs::{self, File},
    io,
    os::fd::AsFd,
    path::{Path, PathBuf},
    sync::Arc,
};

use oci_spec::runtime::Mount;
use parking_lot::Mutex;
use rustix::{
    fs::{Mode, OFlags, ResolveFlags, StatVfsMountFlags, openat2, statvfs},
    io::Errno,
};
use skep_volumes::beside;

pub(super) use self::{
    driver::Directories,
    merge::hidden_labels,
    nested::Nested,
    options::Options,
    plugins::Plugins,
    upgrade::{Resident, Residents},
};
use super::rootfs;
use crate::disk;

const MAX_FILE: u64 = 1 << 20;

/// The source of a mount.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Source {
    /// A directory or file of the host.
    Host {
        path: PathBuf,
        /// Whether a missing directory is created.
        create: bool,
        /// Whether it must be on a shared mount.
        shared: bool,
    },
    Volume(Box<Volume>),
    Memory,
}

/// A volume, as one mount uses it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Volume {
    pub(super) dir: PathBuf,
    /// The directory of the image whose content an empty volume gets.
    pub(super) filled_from: Option<PathBuf>,
    pub(super) driver: Driver,
    pub(super) options: Option<Options>,
    /// The part of the volume that the container gets.
    pub(super) subpath: Option<PathBuf>,
    /// The labels of a new volume.
    pub(super) labels: BTreeMap<String, String>,
    /// The directories below the target that the image declares as volumes.
    pub(super) nested: Vec<PathBuf>,
}

/// The driver that a mount asks for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Driver {
    /// The driver that has the volume. For a new volume, this is `local`.
    Any,
    #[default]
    Local,
    /// A plugin, and the options for a new volume.
    Plugin(String, BTreeMap<String, String>),
}

/// Returns the directory of the named volumes in a state directory.
pub fn volumes_dir(state_dir: &Path) -> PathBuf {
    state_dir.join("worker").join("volumes")
}

/// Creates the sources of mounts, and returns the mounts with their paths on the host. `root` and `bundle` are the
/// directories of the container. Blocks.
pub(super) fn provide(
    asked: &[(Mount, Source)],
    root: &Path,
    bundle: &Path,
    plugins: &Plugins,
) -> Result<Vec<Mount>, String> {
    let failed = |volume: &Volume, error| format!("volume {}: {error}", volume.name());
    // All volumes are created first, because only one of their mounts may have the options.
    for (_, source) in asked {
        match source {
            Source::Host {
                path,
                create,
                shared,
            } => check_host(path, *create, *shared)?,
            Source::Volume(volume) => {
                let created = volume.create(root, plugins);
                created.map_err(|it| failed(volume, it))?;
            }
            Source::Memory => {}
        }
    }
    let mounts = asked.iter().enumerate().map(|(number, (mount, source))| {
        let mut mount = mount.clone();
        if let Source::Volume(volume) = source {
            let opened = volume.open(&mut mount, number, root, bundle, plugins);
            opened.map_err(|it| failed(volume, it))?;
        }
        if *source != Source::Memory {
            keep_restrictions(&mut mount);
        }
        Ok(mount)
    });
    mounts.collect()
}

/// Adds the restrictions that the source of a bind mount has on the host. crun would lift them.
fn keep_restrictions(mount: &mut Mount) {
    let found = mount.source().as_ref().and_then(|it| statvfs(it).ok());
    let flags = found.map_or(StatVfsMountFlags::empty(), |it| it.f_flag);
    let all = [
        (StatVfsMountFlags::RDONLY, "ro"),
        (StatVfsMountFlags::NOSUID, "nosuid"),
        (StatVfsMountFlags::NODEV, "nodev"),
        (StatVfsMountFlags::NOEXEC, "noexec"),
    ];
    let mut options = mount.options().clone().unwrap_or_default();
    options.extend(
        all.iter()
            .filter(|(flag, _)| flags.contains(*flag))
            .map(|(_, word)| (*word).to_owned()),
    );
    mount.set_options(Some(options));
}

/// Returns the lock of a volume. It is no lock of its directory, because programs in containers take those.
fn lock(dir: &Path) -> Arc<Mutex<()>> {
    static LOCKS: Mutex<BTreeMap<PathBuf, Arc<Mutex<()>>>> = Mutex::new(BTreeMap::new());
    let mut locks = LOCKS.lock();
    locks.retain(|_, lock| Arc::strong_count(lock) > 1);
    Arc::clone(locks.entry(dir.to_owned()).or_default())
}

fn has_entries(dir: &Path) -> bool {
    fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_some())
}

fn check_host(path: &Path, create: bool, shared: bool) -> Result<(), String> {
    let name = path.display();
    if create && !path.exists() {
        disk::create_public_dirs(path).map_err(|error| format!("cannot create {name}: {error}"))?;
    }
    // The text is that of Docker, which users search for.
    let real = path
        .canonicalize()
        .map_err(|_| format!("bind source path does not exist: {name}"))?;
    if shared && !attached::is_shared(&real).map_err(|error| error.to_string())? {
        return Err(format!(
            "path {name} is not on a shared mount; run `mount --make-shared` for its mount point"
        ));
    }
    Ok(())
}

impl Volume {
    fn name(&self) -> Cow<'_, str> {
        self.dir.file_name().unwrap_or_default().to_string_lossy()
    }

    fn beside(&self, suffix: &str) -> PathBuf {
        beside(&self.dir, suffix)
    }

    fn stored_options(&self) -> io::Result<Option<Options>> {
        disk::read_json(&self.beside("~options"), MAX_FILE).map_err(|error| match error.kind() {
            io::ErrorKind::InvalidData => io::Error::new(
                error.kind(),
                format!("{error}; write the options of the volume into its mount"),
            ),
            _ => error,
        })
    }

    /// Returns the name of the plugin that has the volume.
    fn stored_driver(&self) -> io::Result<Option<String>> {
        let bytes = disk::read(&self.beside("~driver"), MAX_FILE)?;
        Ok(bytes.map(|name| String::from_utf8_lossy(name.trim_ascii()).into_owned()))
    }

    /// Returns the advice for a stored driver that does not work, because its file can be cut short.
    fn driver_advice(&self) -> String {
        let file = self.beside("~driver");
        format!(
            "if that is not its driver, write the right name into {}",
            file.display()
        )
    }

    fn has_local_data(&self) -> bool {
        has_entries(&self.dir)
    }

    /// Creates the volume if it does not exist, with the driver that has it or that the mount asks for.
    fn create(&self, root: &Path, plugins: &Plugins) -> io::Result<()> {
        let lock = lock(&self.dir);
        let _held = lock.lock();
        if !self.labels.is_empty() && !self.dir.is_dir() {
            fs::create_dir_all(self.dir.parent().unwrap_or(&self.dir))?;
            disk::write(&self.beside("~labels"), &serde_json::to_vec(&self.labels)?)?;
        }
        let stored = self.stored_driver()?;
        let taken = |driver: &str| {
            Err(io::Error::other(format!(
                "on this node, it has the driver {driver}; give the volume another name; {}",
                self.driver_advice()
            )))
        };
        let driver = match (&self.driver, stored.as_deref()) {
            (Driver::Any, Some(_)) => return Ok(()),
            (Driver::Any, None) if !self.dir.is_dir() => plugins.owner(&self.name())?,
            (Driver::Any | Driver::Local, None) => None,
            (Driver::Local, Some(driver)) => return taken(driver),
            (Driver::Plugin(asked, _), Some(driver)) if asked != driver => return taken(driver),
            (Driver::Plugin(..), None) if self.has_local_data() => return taken("local"),
            (Driver::Plugin(asked, options), _) => {
                plugins.create(asked, &self.name(), options)?;
                Some(asked.clone())
            }
        };
        let Some(driver) = driver else {
            return self.create_local(root);
        };
        if stored.is_none() {
            fs::create_dir_all(self.dir.parent().unwrap_or(&self.dir))?;
            disk::write(&self.beside("~driver"), driver.as_bytes())?;
        }
        disk::create_public_dirs(&self.dir)
    }

    /// Creates the directory of the volume if it does not exist, and stores its options.
    fn create_local(&self, root: &Path) -> io::Result<()> {
        if self.dir.is_dir() && self.options.is_none() {
            return Ok(());
        }
        fs::create_dir_all(self.dir.parent().unwrap_or(&self.dir))?;
        let stored = match self.stored_options() {
            // The options of the mount replace the damaged ones.
            Err(error) if error.kind() == io::ErrorKind::InvalidData && self.options.is_some() => {
                None
            }
            stored => stored?,
        };
        let file = self.beside("~options");
        if self.options.is_some() && self.options != stored {
            if self.has_local_data() {
                return Err(io::Error::other(
                    "it has data on this node, which its new options would hide; give the volume another name",
                ));
            }
            disk::write(&file, &serde_json::to_vec(&self.options)?)?;
        }
        if self.dir.is_dir() {
            return Ok(());
        }
        if self.options.is_none() && stored.is_some() {
            // The operator has deleted the volume that had these options.
            fs::remove_file(file)?;
        }
        let from = self.filled_from.as_deref();
        let from = from.filter(|_| self.options.is_none() && self.subpath.is_none());
        let built = disk::build_dir(&self.dir, |new| fill(new, root, from));
        // The volume does not exist, so it has no labels.
        built.inspect_err(|_| drop(fs::remove_file(self.beside("~labels"))))
    }

    /// Mounts what the options name, fills an empty volume, and points `mount` at the result.
    fn open(
        &self,
        mount: &mut Mount,
        number: usize,
        root: &Path,
        bundle: &Path,
        plugins: &Plugins,
    ) -> io::Result<()> {
        let lock = lock(&self.dir);
        let _held = lock.lock();
        let mut path = match (self.stored_driver()?, self.stored_options()?) {
            (Some(driver), _) => {
                let mounted =
                    plugins.mount(&driver, &self.name(), &attached::record(bundle, number)?);
                mounted.map_err(|error| match plugins.drivers().contains(&driver) {
                    true => error,
                    false => io::Error::other(format!("{error}; {}", self.driver_advice())),
                })?
            }
            (None, None) => self.dir.clone(),
            (None, Some(options)) => match options.bind() {
                Some((path, mut flags)) => {
                    check_host(path, false, false).map_err(io::Error::other)?;
                    let own = mount.options().iter().flatten();
                    flags.extend(own.filter(|it| *it != "rbind").cloned());
                    mount.set_options(Some(flags));
                    path.to_owned()
                }
                None => attached::file_system(bundle, &self.dir, &options)?,
            },
        };
        if let Some(subpath) = &self.subpath {
            // A running container can put a link into the volume at any time. So the open file is mounted, not its path.
            let flags = OFlags::PATH | OFlags::CLOEXEC;
            let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_MAGICLINKS;
            let part = openat2(File::open(&path)?, subpath, flags, Mode::empty(), resolve);
            let part = part.map_err(|error| match error {
                Errno::XDEV => io::Error::other(format!("subpath {subpath:?} leads out of it")),
                _ => io::Error::other(format!(
                    "subpath {subpath:?}: {error}; create it in the volume first"
                )),
            })?;
            path = attached::part(bundle, number, &part)?;
        }
        if path.is_dir() {
            fill(File::open(&path)?, root, self.filled_from.as_deref())?;
            for below in &self.nested {
                if let Some(dir) = nested::open_dir(&path, below)? {
                    fill(&dir, root, Some(&mount.destination().join(below)))?;
                }
            }
        }
        mount.set_source(Some(path));
        Ok(())
    }
}

/// Gives an empty directory the content, owner and mode of the directory `from` in the image.
fn fill(dir: impl AsFd, root: &Path, from: Option<&Path>) -> io::Result<()> {
    let from = from.map(|from| rootfs::locate(root, from)).transpose()?;
    let from = from
        .filter(|from| from.is_dir())
        .map(File::open)
        .transpose()?;
    skep_images::fill_volume(from.as_ref().map(File::as_fd), dir.as_fd()).map_err(|error| {
        let remedy = match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                "free up space on its disk"
            }
            _ => "set volume-nocopy to leave it empty",
        };
        io::Error::other(format!(
            "cannot copy the files of the image to it: {error}; {remedy}"
        ))
    })
}

/// Deletes the directories of volumes whose creation or removal was interrupted. Blocks.
pub(super) fn remove_unfinished(volumes: &Path) {
    for entry in fs::read_dir(volumes).into_iter().flatten().flatten() {
        let name = entry.file_name();
        if let Some(name) = name.to_string_lossy().strip_suffix(disk::UNFINISHED) {
            let lock = lock(&volumes.join(name));
            let _held = lock.lock();
            if let Err(error) = disk::remove_dir(&entry.path()) {
                tracing::warn!(volume = name, %error, "cannot remove an unfinished volume");
            }
        }
    }
}

/// Replaces the content of a directory by that of another one. No container may use either meanwhile.
pub(super) fn replace(from: &Path, to: &Path) -> io::Result<()> {
    for entry in fs::read_dir(to)? {
        let entry = entry?;
        match entry.file_type()?.is_dir() {
            true => fs::remove_dir_all(entry.path())?,
            false => fs::remove_file(entry.path())?,
        }
    }
    skep_images::copy_tree(File::open(from)?.as_fd(), File::open(to)?.as_fd())
}

#[cfg(test)]
mod tests;
