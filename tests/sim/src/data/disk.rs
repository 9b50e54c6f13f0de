//! The state directories of the nodes: their volume driver, the copies on them, and their faults.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use clap::ValueEnum;
use futures_util::{FutureExt as _, future::BoxFuture};
use skep_model::volume::{NodeVolume, account::BEFORE_FAILOVER, is_name, standby::TEMPORARY};
use skep_volumes::{STAGED, VolumeDriver, Writer, beside, blocking, content::duplicate};
use tonic::Status;

use super::ledger::{self, Content, FILE};

/// The nodes that run tasks. Each has a state directory of its name.
pub(super) const WORKERS: [&str; 3] = ["node1", "node2", "node3"];

/// The two volumes of the database.
pub(super) const GROUP: [&str; 2] = ["shop_data", "shop_wal"];

const UNMOUNTED: &str = "unmounted";

/// A copy of a volume, as it is on a disk.
#[derive(Clone, Debug)]
pub(super) struct Found {
    pub node: &'static str,
    pub volume: String,
    pub place: Place,
    pub dir: PathBuf,
    pub content: Content,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Place {
    /// A volume with this name, which a failover may have changed.
    Volume(String),
    /// The standby with this ID, and one of its kept points or the newest.
    Standby {
        id: String,
        point: Option<String>,
    },
    Staged,
}

/// A change of a disk that Skep has not made.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum DiskFault {
    /// The node boots without the disk of its volumes.
    Unmount,
    Mount,
    /// The administrator replaces the disk of the volumes with an empty one.
    Wipe,
    /// The provider takes an image of the server.
    SaveImage,
    RestoreImage,
    /// Somebody deletes the volumes of the database.
    DeleteVolumes,
    /// Somebody deletes their files.
    DeleteFiles,
    DeleteStandbys,
    /// A file of each newest recovery point changes, without a new size or time.
    RotNewest,
    /// The same for the kept recovery points.
    RotKept,
}

impl DiskFault {
    pub fn needs_reboot(self) -> bool {
        !matches!(
            self,
            Self::SaveImage | Self::DeleteStandbys | Self::RotNewest | Self::RotKept
        )
    }
}

#[derive(Clone, Copy)]
pub(super) struct Disk(pub &'static str);

fn names(dir: &Path) -> BTreeSet<String> {
    fs::read_dir(dir)
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|entry| entry.file_name().into_string().ok())
        .collect()
}

fn remove(path: &Path) -> io::Result<()> {
    match path.symlink_metadata() {
        Ok(found) if found.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(_) => Ok(()),
    }
}

fn copy_tree(from: &Path, to: &Path) -> io::Result<()> {
    remove(to)?;
    fs::create_dir(to)?;
    duplicate(from, to, None)
}

/// Returns the copies on all disks.
pub(super) fn scan() -> Vec<Found> {
    WORKERS
        .into_iter()
        .flat_map(|node| Disk(node).scan())
        .collect()
}

impl Disk {
    pub fn root(self) -> &'static Path {
        Path::new(self.0)
    }

    pub fn volumes(self) -> PathBuf {
        self.root().join("worker/volumes")
    }

    pub fn is_mounted(self) -> bool {
        !self.root().join(UNMOUNTED).exists()
    }

    /// Returns `None` if the volume does not exist.
    pub fn content(self, volume: &str) -> Option<Content> {
        let dir = self.volumes().join(volume);
        dir.exists().then(|| Content::of_directory(&dir))
    }

    /// Returns the content that a volume gets under a staging ID.
    pub fn staged(self, volume: &str, id: &str) -> Content {
        let dir = self.volumes().join(volume);
        Content::of_directory(
            &Some(beside(&dir, STAGED).join(id))
                .filter(|staged| staged.is_dir())
                .unwrap_or(dir),
        )
    }

    fn scan(self) -> Vec<Found> {
        let mut all = Vec::new();
        let mut add = |volume: &str, place, dir: PathBuf| {
            all.push(Found {
                node: self.0,
                volume: volume.to_owned(),
                place,
                content: Content::of_directory(&dir),
                dir,
            });
        };
        for parent in [self.volumes(), self.root().join(UNMOUNTED)] {
            for name in names(&parent) {
                let dir = parent.join(&name);
                if let Some(volume) = name.strip_suffix(STAGED) {
                    names(&dir)
                        .iter()
                        .for_each(|id| add(volume, Place::Staged, dir.join(id)));
                } else if is_name(&name) {
                    add(
                        name.split(BEFORE_FAILOVER).next().unwrap_or(&name),
                        Place::Volume(name.clone()),
                        dir,
                    );
                }
            }
        }
        for id in names(&self.root().join("standbys"))
            .into_iter()
            .filter(|id| !id.starts_with(TEMPORARY))
        {
            let standby = self.root().join("standbys").join(&id);
            for point in names(&standby.join("points"))
                .into_iter()
                .map(Some)
                .chain([None])
            {
                let dir = point
                    .as_ref()
                    .map_or(standby.clone(), |point| standby.join("points").join(point));
                for volume in names(&dir.join("tree"))
                    .into_iter()
                    .filter(|_| dir.join("point").exists())
                {
                    add(
                        &volume,
                        Place::Standby {
                            id: id.clone(),
                            point: point.clone(),
                        },
                        dir.join("tree").join(&volume),
                    );
                }
            }
        }
        all
    }

    pub fn suffer(self, fault: DiskFault) -> io::Result<()> {
        let (volumes, unmounted, image) = (
            self.volumes(),
            self.root().join(UNMOUNTED),
            self.root().with_extension("image"),
        );
        match fault {
            DiskFault::Unmount if self.is_mounted() => fs::rename(&volumes, unmounted)?,
            DiskFault::Mount if !self.is_mounted() => {
                remove(&volumes).and_then(|()| fs::rename(unmounted, &volumes))?
            }
            DiskFault::RestoreImage if image.exists() => copy_tree(&image, self.root())?,
            DiskFault::Unmount | DiskFault::Mount | DiskFault::RestoreImage => {}
            DiskFault::Wipe => remove(&volumes)?,
            DiskFault::SaveImage => copy_tree(self.root(), &image)?,
            DiskFault::DeleteVolumes => {
                let mut doomed = names(&volumes)
                    .into_iter()
                    .filter(|name| GROUP.iter().any(|own| name.starts_with(own)));
                doomed.try_for_each(|name| remove(&volumes.join(name)))?;
            }
            DiskFault::DeleteFiles => GROUP
                .iter()
                .try_for_each(|name| remove(&volumes.join(name).join(FILE)))?,
            DiskFault::DeleteStandbys => remove(&self.root().join("standbys"))?,
            DiskFault::RotNewest | DiskFault::RotKept => {
                for found in self
                    .scan()
                    .iter()
                    .filter(|found| found.volume == GROUP[0] && found.content != Content::Empty)
                {
                    if matches!(&found.place, Place::Standby { point, .. } if point.is_some() == (fault == DiskFault::RotKept))
                    {
                        rot(&found.dir.join(FILE))?;
                    }
                }
            }
        }
        fs::create_dir_all(volumes)
    }
}

/// The file gets a new inode, because the kernel's clock decides which recovery points share one.
fn rot(file: &Path) -> io::Result<()> {
    let (intact, bytes) = (file.metadata()?, fs::read(file)?);
    fs::remove_file(file)?;
    fs::write(file, ledger::damage(&bytes))?;
    File::open(file)?.set_modified(intact.modified()?)
}

/// The volumes of an executor.
pub(super) struct Driver {
    pub disk: Disk,
    /// The users of a Docker engine may delete a volume without Skep.
    pub is_engine: bool,
}

impl VolumeDriver for Driver {
    fn list(&self, name: String) -> BoxFuture<'_, Result<Vec<NodeVolume>, Status>> {
        let parent = self.disk.volumes();
        let wanted = if name.is_empty() {
            names(&parent)
        } else {
            [name].into()
        };
        let volumes = wanted.into_iter().map(|name| NodeVolume {
            path: parent.join(&name),
            name,
            ..NodeVolume::default()
        });
        let found = volumes
            .filter(|volume| is_name(&volume.name) && volume.path.exists())
            .collect();
        async { Ok(found) }.boxed()
    }

    fn create(&self, volume: NodeVolume) -> BoxFuture<'_, Result<(), Status>> {
        let dir = self.disk.volumes().join(volume.name);
        blocking(|| fs::create_dir_all(dir)).boxed()
    }

    fn remove(&self, name: String) -> BoxFuture<'_, Result<(), Status>> {
        let dir = self.disk.volumes().join(name);
        blocking(|| fs::remove_dir_all(dir)).boxed()
    }

    fn writers<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Result<Vec<Writer>, Status>> {
        async { Ok(Vec::new()) }.boxed()
    }

    fn state_dir(&self) -> Option<&Path> {
        Some(self.disk.root())
    }

    fn witness<'a>(&self, dir: &'a Path) -> &'a Path {
        dir.parent().filter(|_| self.is_engine).unwrap_or(dir)
    }
}
