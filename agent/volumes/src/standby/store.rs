//! One standby on the disk. Everything here blocks.
//!
//! ```text
//! point                   the newest point; absent until the first round is complete
//! tree/VOLUME             its content, which passes patch in place
//! about                   its description and checksums; each kept point has a copy
//! incoming/ROUND/N        the passes of a round, each after a line with its volume
//! committed/N, point      a complete round that is not applied yet
//! points/ID/point, tree   the points that it keeps
//! ```
//!
//! # Rules
//! - A round counts after one rename, to `committed`. Only then does the tree change, and a crash repeats the present pass.
//! - Kept points share unchanged files with each other, and never with the tree.

mod about;
pub(super) mod integrity;
mod listing;
#[cfg(test)]
mod tests;

use std::{
    fs::{self, File},
    io::{self, BufRead as _, BufReader, BufWriter, ErrorKind, Read, Write},
    os::{fd::AsFd as _, unix::fs::MetadataExt as _},
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use prost::Message as _;
use skep_host::disk;
use skep_model::volume::standby::{
    point_kind::{self, PointKind},
    retention,
};
use skep_proto::skep::{CommitPoint, StandbyPoint};
use skep_proto_internal::inventory::DamagedFile;

pub(super) use self::listing::{empty, entries, kept, newest, point_dirs};
use self::{
    about::About,
    listing::{may_have_files, read_point},
};
use super::room::{self, Bounded};
use crate::{
    content::{self, Twin},
    description::Description,
};

const POINT: &str = "point";
const TREE: &str = "tree";
const ABOUT: &str = "about";
const INCOMING: &str = "incoming";
const COMMITTED: &str = "committed";
const POINTS: &str = "points";
/// A file that is written before a point is copied. So the point has every file of the tree that is older.
const BEGUN: &str = "begun";
const MAX_POINT: u64 = 1 << 20;
const BUFFER: usize = 128 << 10;

/// Whether an error would come again however often a round is applied.
///
/// Any other kind may pass, such as a lack of space or of descriptors, a failing disk, and kinds that Rust adds later.
fn is_damage(error: &io::Error) -> bool {
    use ErrorKind::{
        AlreadyExists, CrossesDevices, DirectoryNotEmpty, FileTooLarge, InvalidData,
        InvalidFilename, InvalidInput, IsADirectory, NotADirectory, NotFound, Other,
        PermissionDenied, TooManyLinks, UnexpectedEof, Unsupported,
    };
    // This kind has no stable name.
    let link_loop = io::Error::from_raw_os_error(libc::ELOOP).kind();
    [
        AlreadyExists,
        CrossesDevices,
        DirectoryNotEmpty,
        FileTooLarge,
        InvalidData,
        InvalidFilename,
        InvalidInput,
        IsADirectory,
        NotADirectory,
        NotFound,
        Other,
        PermissionDenied,
        TooManyLinks,
        UnexpectedEof,
        Unsupported,
        link_loop,
    ]
    .contains(&error.kind())
}

/// A standby, locked. IDs and the names of volumes must be safe as file names.
pub(super) struct Store {
    dir: PathBuf,
    _lock: File,
}

impl Store {
    /// Waits until no other call uses the standby. It must exist.
    pub fn lock(dir: PathBuf) -> io::Result<Self> {
        let lock = File::open(&dir)?;
        lock.lock()?;
        Ok(Self { dir, _lock: lock })
    }

    fn at(&self, names: &[&str]) -> PathBuf {
        names
            .iter()
            .fold(self.dir.clone(), |path, name| path.join(name))
    }

    /// Returns the directory of a round, unless a later one has begun.
    fn round(&self, id: &str) -> io::Result<PathBuf> {
        let dir = Some(self.at(&[INCOMING, id])).filter(|dir| dir.exists());
        dir.ok_or_else(|| {
            io::Error::other("this volume sync was cancelled because another sync has started")
        })
    }

    fn tree(&self, volume: &str) -> io::Result<PathBuf> {
        let dir = self.at(&[TREE, volume]);
        disk::create_dir(&dir).map(|()| dir)
    }

    /// Begins a round, and forgets those that were not committed. Only a round may give up a damaged point.
    pub fn begin(&self, round_id: &str) -> io::Result<()> {
        disk::remove_dir(&self.at(&[INCOMING]))?;
        self.drop_regular_while(|| room::check(&self.dir, 0).is_err())?;
        match self.apply() {
            Err(error) if is_damage(&error) && self.at(&[COMMITTED, POINT]).exists() => {
                tracing::error!(dir = %self.dir.display(), %error, "a standby is damaged; the next round repairs it");
                fs::remove_file(self.at(&[POINT])).or_else(|error| match error.kind() {
                    ErrorKind::NotFound => Ok(()),
                    _ => Err(error),
                })?;
                disk::sync_dir(&self.dir)?;
                fs::remove_file(self.at(&[COMMITTED, POINT]))?;
                disk::remove_dir(&self.at(&[COMMITTED]))?;
                disk::sync_dir(&self.dir)?;
            }
            applied => applied?,
        }
        disk::create_dir(&self.at(&[INCOMING, round_id]))
    }

    /// Writes the hashes of the copy of a volume.
    pub fn describe(&self, round_id: &str, volume: &str, out: impl Write) -> io::Result<()> {
        self.round(round_id)?;
        content::describe(&self.tree(volume)?, out)
    }

    /// Stores a pass. Before the first point, there is nothing to protect, so it goes straight into the tree.
    pub fn store(&self, round_id: &str, volume: &str, pass: impl Read) -> io::Result<()> {
        let (round, mut pass) = (self.round(round_id)?, Bounded::new(pass, &self.dir));
        let mut store = || {
            let has_volume =
                |point: StandbyPoint| point.sources.iter().any(|source| source.name == volume);
            if !newest(&self.dir)?.is_some_and(has_volume) {
                return About::open(&self.dir)?.receive(
                    volume,
                    &self.tree(volume)?,
                    BufReader::with_capacity(BUFFER, &mut pass),
                );
            }
            let file = File::create_new(round.join(format!("{:06}", entries(&round)?.len())))?;
            let mut out = BufWriter::with_capacity(BUFFER, &file);
            writeln!(out, "{volume}")?;
            io::copy(&mut pass, &mut out)?;
            out.flush()?;
            file.sync_all()
        };
        // The sender has succeeded only after its last byte.
        let stored = store().and_then(|()| io::copy(&mut pass, &mut io::sink()).map(drop));
        stored.inspect_err(|error| self.give_up(error))
    }

    /// Frees the space of a round that has failed.
    fn give_up(&self, error: &io::Error) {
        let _ = disk::remove_dir(&self.at(&[INCOMING]));
        if error.kind() == ErrorKind::StorageFull {
            let _ = self.drop_regular_while(|| true);
        }
    }

    /// Makes the passes of a round the newest point, and keeps that if it has a note or a regular one is due.
    pub fn commit(&self, round_id: &str, commit: &CommitPoint) -> io::Result<()> {
        let (round, point) = (
            self.round(round_id)?,
            commit.point.clone().unwrap_or_default(),
        );
        let prepare = || {
            self.keep_before(&point, commit)?;
            let sizes = entries(&round)?
                .into_iter()
                .filter_map(|pass| Some(pass.metadata().ok()?.len()));
            room::check(&self.dir, sizes.max().unwrap_or(0))?;
            disk::write(&round.join(POINT), &point.encode_to_vec())
        };
        prepare().inspect_err(|error| self.give_up(error))?;
        fs::rename(round, self.at(&[COMMITTED]))?;
        disk::sync_dir(&self.dir)?;
        self.apply()?;
        if !integrity::known_damage(&self.dir)?.is_empty() {
            integrity::confirm(&self.dir, &[], || false)?;
        }
        if !point.note.is_empty() {
            self.keep(&point)?;
        }
        Ok(())
    }

    /// Keeps a regular point if one is due and the disk has ample room, and deletes old points.
    pub fn tidy(&self) -> io::Result<()> {
        let Some(point) = read_point(&self.dir)? else {
            return Ok(());
        };
        let now = point.time.unwrap_or_default();
        if point.note.is_empty() && retention::is_due(&kept(&self.dir)?, now) {
            match self.keep_if_there_is_room(&point, 2) {
                Err(error) if error.kind() == ErrorKind::StorageFull => {}
                result => result?,
            }
        }
        let points = kept(&self.dir)?;
        retention::surplus(&points, now)
            .into_iter()
            .try_for_each(|point| self.drop_point(&point.id))
    }

    /// Keeps the newest point if `next` is no continuation of it. Fails if that would leave nothing.
    fn keep_before(&self, next: &StandbyPoint, commit: &CommitPoint) -> io::Result<()> {
        let Some(mut point) = read_point(&self.dir)? else {
            return Ok(());
        };
        let mut emptied = commit.empty.iter().chain(&commit.emptied);
        let was_emptied = emptied.any(|name| may_have_files(&self.at(&[TREE, name])));
        let was_replaced = point
            .sources
            .iter()
            .any(|source| !next.sources.contains(source));
        if was_emptied || was_replaced {
            point_kind::LAST.clone_into(&mut point.note);
            self.keep(&point).map_err(|error| {
                let text = format!(
                    "the standby must first keep its data from {}, but {error}; free up space, or delete that data \
                     with `swarmctl volume rm --standby`",
                    point.note
                );
                io::Error::new(error.kind(), text)
            })?;
        }
        if was_emptied && !was_replaced && commit.empty.len() == next.sources.len() {
            let (name, id) = (
                commit.empty.first().map_or("VOLUME", String::as_str),
                &point.id,
            );
            return Err(io::Error::other(format!(
                "the primary is empty, so the standby keeps its data; restore that data with `swarmctl volume \
                 revert {name} {id:.12}`, or delete it with `swarmctl volume rm --standby {name}`"
            )));
        }
        Ok(())
    }

    /// Applies a committed round. A pass is deleted before the next one begins, because it cannot follow that.
    fn apply(&self) -> io::Result<()> {
        let committed = self.at(&[COMMITTED]);
        let Some(bytes) = disk::read(&committed.join(POINT), MAX_POINT)? else {
            return disk::remove_dir(&committed);
        };
        let point = StandbyPoint::decode(&*bytes)?;
        let about = About::open(&self.dir)?;
        for pass in entries(&committed)?
            .into_iter()
            .filter(|path| !path.ends_with(POINT))
        {
            let (mut input, mut volume) = (
                BufReader::with_capacity(BUFFER, File::open(&pass)?),
                String::new(),
            );
            input.read_line(&mut volume)?;
            about.receive(volume.trim_end(), &self.tree(volume.trim_end())?, input)?;
            fs::remove_file(pass)?;
            disk::sync_dir(&committed)?;
        }
        for tree in entries(&self.at(&[TREE]))? {
            if !point
                .sources
                .iter()
                .any(|source| tree.ends_with(&source.name))
            {
                disk::remove_dir(&tree)?;
            }
        }
        about.assign(&point.id)?;
        fs::rename(committed.join(POINT), self.at(&[POINT]))?;
        fs::remove_dir(committed)?;
        disk::sync_dir(&self.dir)
    }

    /// Keeps the tree as a point. Regular points make room for it.
    fn keep(&self, point: &StandbyPoint) -> io::Result<()> {
        match self.keep_if_there_is_room(point, 1) {
            Err(error) if error.kind() == ErrorKind::StorageFull => {
                self.drop_regular_while(|| true)?;
                self.keep_if_there_is_room(point, 1)
            }
            result => result,
        }
    }

    /// The disk must be able to spare `factor` times the size of the tree.
    fn keep_if_there_is_room(&self, point: &StandbyPoint, factor: u64) -> io::Result<()> {
        let (tree, dir) = (self.at(&[TREE]), self.at(&[POINTS, &point.id]));
        if let Some(kept) = read_point(&dir)? {
            // A snapshot by hand stays one. Otherwise the stronger reason counts.
            let noted = if PointKind::of(&kept) < PointKind::of(point) {
                point
            } else {
                &kept
            };
            return disk::write(&dir.join(POINT), &noted.encode_to_vec());
        }
        let size = content::size(&tree, Instant::now() + Duration::from_secs(600));
        room::check(&self.dir, size.unwrap_or(0).saturating_mul(factor))?;
        let last = kept(&self.dir)?
            .first()
            .map(|last| self.at(&[POINTS, &last.id]))
            .filter(|last| integrity::known_damage(last).is_ok_and(|files| files.is_empty()));
        let since = last
            .as_ref()
            .and_then(|last| Some(last.join(BEGUN).metadata().ok()?.mtime()));
        let twin = last.map(|last| last.join(TREE));
        let twin = twin
            .as_deref()
            .zip(since)
            .map(|(directory, since)| Twin { directory, since });
        // A crash may have left an incomplete one.
        let leftovers = entries(&self.at(&[POINTS]))?.into_iter();
        leftovers
            .filter(|path| path.to_string_lossy().ends_with(disk::UNFINISHED))
            .try_for_each(|path| disk::remove_dir(&path))?;
        disk::create_dir(&self.at(&[POINTS]))?;
        let new = self.at(&[POINTS, &format!("{}{}", point.id, disk::UNFINISHED)]);
        disk::build_dir(&dir, |_| {
            fs::write(new.join(BEGUN), "")?;
            fs::write(new.join(POINT), point.encode_to_vec())?;
            if About::of(&self.dir)?.is_some() {
                fs::create_dir(new.join(ABOUT))?;
                skep_images::copy_tree(
                    File::open(self.at(&[ABOUT]))?.as_fd(),
                    File::open(new.join(ABOUT))?.as_fd(),
                )?;
            }
            fs::create_dir(new.join(TREE))?;
            content::duplicate(&tree, &new.join(TREE), twin)
        })
    }

    fn drop_point(&self, id: &str) -> io::Result<()> {
        let gone = self.at(&[POINTS, &format!("{id}{}", disk::UNFINISHED)]);
        fs::rename(self.at(&[POINTS, id]), &gone)?;
        disk::sync_dir(&self.at(&[POINTS]))?;
        disk::remove_dir(&gone)
    }

    /// Deletes regular points, the oldest first. The newest state matters more.
    fn drop_regular_while(&self, is_short: impl Fn() -> bool) -> io::Result<()> {
        let regular = kept(&self.dir)?
            .into_iter()
            .rev()
            .filter(|point| point.note.is_empty());
        regular
            .take_while(|_| is_short())
            .try_for_each(|point| self.drop_point(&point.id))
    }

    /// Returns the directory with the content of a volume at a point. It stays as it is while this lock is held.
    pub fn content(&self, point_id: &str, volume: &str) -> io::Result<PathBuf> {
        let dir = self.point_dir(point_id)?.join(TREE).join(volume);
        Some(dir).filter(|dir| dir.is_dir()).ok_or_else(gone)
    }

    /// Returns the description of a volume at a point.
    pub fn description(&self, point_id: &str, volume: &str) -> io::Result<Description> {
        About::of(&self.point_dir(point_id)?)?.map_or(Ok(Description::default()), |about| {
            about.description(volume)
        })
    }

    /// The newest point can be a kept one too. Its tree comes first, because a failover uses that.
    fn point_dir(&self, point_id: &str) -> io::Result<PathBuf> {
        let kept = self.at(&[POINTS, point_id]);
        if read_point(&kept)?.is_some()
            && newest(&self.dir)?.is_none_or(|point| point.id != point_id)
        {
            return Ok(kept);
        }
        self.newest_tree(point_id).map(|_| self.dir.clone())
    }

    /// Compares a point with its checksums. After `budget`, it reads only files that look changed.
    pub fn verify(&self, point_id: &str, budget: Duration) -> io::Result<()> {
        let began = Instant::now();
        self.examine(&self.point_dir(point_id)?, &[], || began.elapsed() < budget)
    }

    /// Stores which files of the point in `dir` are damaged, and repairs a kept point where the newest one can.
    pub fn examine(
        &self,
        dir: &Path,
        suspects: &[DamagedFile],
        has_time: impl Fn() -> bool,
    ) -> io::Result<()> {
        if dir == self.dir {
            self.apply()?;
        }
        let damaged = integrity::confirm(dir, suspects, has_time)?;
        if damaged.is_empty() {
            return Ok(());
        }
        tracing::warn!(dir = %dir.display(), files = damaged.len(), "a recovery point differs from its checksums");
        match dir == self.dir {
            true => Ok(()),
            false => integrity::repair(dir, &self.dir, &damaged),
        }
    }

    /// Deletes a kept point.
    pub fn remove_point(&self, point_id: &str) -> io::Result<()> {
        read_point(&self.at(&[POINTS, point_id]))?.ok_or_else(gone)?;
        self.drop_point(point_id)
    }

    fn newest_tree(&self, point_id: &str) -> io::Result<PathBuf> {
        self.apply()?;
        let is_newest = read_point(&self.dir)?.is_some_and(|point| point.id == point_id);
        is_newest.then(|| self.at(&[TREE])).ok_or_else(gone)
    }

    /// Fills an empty directory with links to the newest point, which stays whole until the cluster has switched.
    pub fn promote(&self, point_id: &str, volume: &str, to: &Path) -> io::Result<()> {
        disk::remove_dir(&self.at(&[INCOMING]))?;
        let directory = &self.newest_tree(point_id)?.join(volume);
        self.description(point_id, volume)?.store(to, disk::write)?;
        content::duplicate(
            directory,
            to,
            Some(Twin {
                directory,
                since: i64::MAX,
            }),
        )
    }

    /// Deletes all but the kept points. The newest one goes first, so that a crash leaves no point with missing files.
    pub fn clear(&self) -> io::Result<()> {
        for point in [self.at(&[COMMITTED, POINT]), self.at(&[POINT])]
            .iter()
            .filter(|path| path.exists())
        {
            fs::remove_file(point)?;
        }
        for name in [INCOMING, COMMITTED, TREE, ABOUT] {
            disk::remove_dir(&self.at(&[name]))?;
        }
        // A promoted tree shares its files with the volumes, so it must not return after a power cut.
        disk::sync_dir(&self.dir)
    }

    /// Deletes the standby.
    pub fn remove(self) -> io::Result<()> {
        self.clear()?;
        for point in kept(&self.dir)? {
            self.drop_point(&point.id)?;
        }
        disk::remove_dir(&self.dir)
    }
}

fn gone() -> io::Error {
    io::Error::other("the standby no longer has this recovery point; see `swarmctl volume points`")
}
