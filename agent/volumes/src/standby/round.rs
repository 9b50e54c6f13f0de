//! A round on the node of the original. Everything here blocks.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, BufWriter, Read, Seek as _, Write},
    path::{Path, PathBuf},
    time::Duration,
};

use rustix::fs::{Mode, OFlags};
use skep_model::{
    backup::large_data_advice,
    volume::{
        directory::as_volume_name,
        history::{Synced, count_sync},
        standby::{TEMPORARY, is_worth_another_pass},
    },
};
use skep_proto::skep::{CommitPoint, PointSource, StandbyPoint};
use skep_proto_internal::inventory::VolumeReport;

use super::{room::Bounded, store::Store};
use crate::{
    content::{self, Sender},
    description::{self, Description},
    session::Pause,
};

const BUFFER: usize = 128 << 10;

/// The volumes of a standby, with what their senders know about it.
pub(super) struct Round {
    pub id: String,
    /// The sources as the leader names them.
    pub originals: Vec<PointSource>,
    /// The same, with the names under which a standby stores them. They differ for the host directories of an export.
    pub sources: Vec<PointSource>,
    volumes: BTreeMap<String, Volume>,
    /// Whether the senders have the state of the point with the ID of this round.
    is_complete: bool,
}

struct Volume {
    dir: PathBuf,
    sender: Sender,
    /// The last pass, in a file without a name.
    spool: Option<File>,
}

impl Round {
    /// Begins a round. `dirs` are those of the sources. Also returns the ID of the point whose hashes it has from `last`.
    pub fn open(
        id: String,
        originals: Vec<PointSource>,
        dirs: Vec<PathBuf>,
        last: Option<Self>,
    ) -> (Self, Option<String>) {
        let sources = Vec::from_iter(originals.iter().map(|original| PointSource {
            name: as_volume_name(&original.name),
            ..original.clone()
        }));
        let last = last.filter(|last| last.is_complete && last.sources == sources);
        let (known, mut earlier) = last
            .map(|last| (Some(last.id), last.volumes))
            .unwrap_or_default();
        let volumes = BTreeMap::from_iter(sources.iter().zip(dirs).map(|(source, dir)| {
            let sender = earlier
                .remove(&source.name)
                .map_or_else(Sender::for_standby, |volume| volume.sender);
            (
                source.name.clone(),
                Volume {
                    dir,
                    sender,
                    spool: None,
                },
            )
        }));
        (
            Self {
                id,
                originals,
                sources,
                volumes,
                is_complete: false,
            },
            known,
        )
    }

    fn volume(&mut self, name: &str) -> io::Result<&mut Volume> {
        let found = self.volumes.get_mut(name);
        found
            .ok_or_else(|| io::Error::other(format!("the sync does not include the volume {name}")))
    }

    /// Returns the names of the volumes without any file.
    pub fn empty(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for (name, volume) in &self.volumes {
            if !content::has_files(&volume.dir)? {
                names.push(name.clone());
            }
        }
        Ok(names)
    }

    /// Returns the histories of the volumes.
    pub fn reports(&self) -> io::Result<Vec<VolumeReport>> {
        let report = |(name, volume): (&String, &Volume)| {
            Ok(VolumeReport {
                name: name.clone(),
                history: description::history(&volume.dir)?,
                ..VolumeReport::default()
            })
        };
        self.volumes.iter().map(report).collect()
    }

    pub fn learn(&mut self, name: &str, description: impl Read) -> io::Result<()> {
        let volume = self.volume(name)?;
        // The old hashes go first, so that the memory does not hold both.
        volume.sender = Sender::for_standby();
        volume.sender = Sender::learn(description)?;
        Ok(())
    }

    pub fn send_changes(&mut self, name: &str, out: impl Write) -> io::Result<()> {
        let volume = self.volume(name)?;
        volume.sender.send(&volume.dir, false, out)
    }

    /// Writes the last passes to the disk of `spools` while the tasks are frozen. Returns the parts of a commit that this node knows.
    pub fn freeze(
        &mut self,
        pause: impl Pause,
        budget: Duration,
        spools: &Path,
    ) -> io::Result<CommitPoint> {
        for volume in self.volumes.values_mut() {
            let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
            volume.spool = Some(rustix::fs::open(spools, flags, Mode::RUSR | Mode::WUSR)?.into());
        }
        let mut empty = Vec::new();
        let paused = pause.run(budget, || {
            for volume in self.volumes.values_mut() {
                let spool = volume.spool.as_ref().ok_or(io::ErrorKind::NotFound)?;
                let mut out = BufWriter::with_capacity(BUFFER, Bounded::new(spool, spools));
                volume.sender.send(&volume.dir, true, &mut out)?;
                out.flush()?;
            }
            empty = self.empty()?;
            Ok(())
        });
        let paused = paused.map_err(|error| match error.kind() {
            io::ErrorKind::TimedOut => io::Error::other(format!(
                "reading the changed files takes longer than the pause limit of {budget:?}, so the tasks were \
                 resumed; {}",
                large_data_advice()
            )),
            _ => error,
        })?;
        self.is_complete = true;
        let point = Some(StandbyPoint {
            id: self.id.clone(),
            pause: paused.try_into().ok(),
            sources: self.sources.clone(),
            ..StandbyPoint::default()
        });
        Ok(CommitPoint {
            point,
            empty,
            ..CommitPoint::default()
        })
    }

    /// Counts this sync in the history of each volume, and adds the descriptions to the last passes.
    ///
    /// This follows the freeze, so a disk that has the new count also has the data of the recovery point.
    pub fn append_descriptions(&mut self, standby_id: &str, empty: &[String]) -> io::Result<()> {
        let point_id = self.id.clone();
        for source in self.sources.clone() {
            let synced = match empty.contains(&source.name) {
                false => Synced::Files,
                true if empty.len() < self.sources.len() => Synced::EmptyVolume,
                true => Synced::EmptyGroup,
            };
            let volume = self.volume(&source.name)?;
            if !standby_id.starts_with(TEMPORARY) {
                description::change_history(&source.name, &volume.dir, |history| {
                    history.record_id = source.record_id;
                    count_sync(history, standby_id, &point_id, synced);
                });
            }
            Description::load(&volume.dir)?
                .send(volume.spool.as_ref().ok_or(io::ErrorKind::NotFound)?)?;
        }
        Ok(())
    }

    /// Returns the last pass of a volume. Its space is free when the file is closed.
    pub fn take_spool(&mut self, name: &str) -> io::Result<File> {
        let mut spool = self
            .volume(name)?
            .spool
            .take()
            .ok_or(io::ErrorKind::NotFound)?;
        spool.rewind().map(|()| spool)
    }

    /// Copies the volumes to a standby on this node, while the tasks run.
    pub fn copy_changes(&mut self, store: &Store) -> io::Result<()> {
        let (id, mut sizes) = (self.id.clone(), Vec::new());
        while is_worth_another_pass(&sizes) {
            let mut size = 0;
            for (name, volume) in &mut self.volumes {
                let (reader, writer) = io::pipe()?;
                size += std::thread::scope(|scope| {
                    let sent = scope.spawn(|| {
                        let mut out = BufWriter::with_capacity(BUFFER, writer);
                        volume
                            .sender
                            .send(&volume.dir, false, &mut out)
                            .and_then(|()| out.flush())
                    });
                    let mut pass = reader.take(u64::MAX);
                    let stored = store
                        .store(&id, name, &mut pass)
                        .map(|()| u64::MAX - pass.limit());
                    drop(pass);
                    match sent.join().map_err(|_| {
                        io::Error::other("the thread that reads the volume has panicked")
                    })? {
                        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error),
                        _ => stored,
                    }
                })?;
            }
            sizes.push(size);
        }
        Ok(())
    }
}
