//! The kept parts of logs on the disk. Everything here blocks.
//!
//! Each is one file, `worker/logs/STACK/SERVICE/NAME/log`. The name of its directory says all else about it, so one
//! rename keeps it, and a listing opens no file.

use std::{
    fmt, fs, io,
    path::{Path, PathBuf},
    str::FromStr,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use jiff::Timestamp;
use skep_model::labels::{KEEP_LOGS, STACK};

use super::files;
use crate::{executor::TaskContext, task_store::is_safe};

const DEFAULT_AGE: Duration = Duration::from_secs(7 * 24 * 3600);
/// The directory for services without a stack. No stack can have this name.
const NO_STACK: &str = "=";
/// A failure is the first of a series if the service had none for this many seconds.
const CALM: i64 = 3600;
/// The bytes that a part counts beyond its size. So a limit of space also limits their number.
const OVERHEAD: u64 = 32 << 10;

/// The bytes that this process has kept so far. With that, nobody has to list the parts to notice growth.
pub(crate) static ADDED: AtomicU64 = AtomicU64::new(0);

/// The way in which a part ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    Plain,
    Failure,
    /// The first of a series of failures, which usually shows the cause.
    FirstFailure,
    /// The part was deleted to make room.
    Gap,
}

const ENDINGS: [(Ending, &str); 4] = [
    (Ending::Plain, "plain"),
    (Ending::Failure, "failure"),
    (Ending::FirstFailure, "first"),
    (Ending::Gap, "gap"),
];

/// The name of a part. Times are Unix seconds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Name {
    /// No line is older than `first`, and all are older than `end`.
    pub first: i64,
    pub end: i64,
    pub expiry: i64,
    pub ending: Ending,
    pub slot: u64,
    pub service_id: String,
    pub task_id: String,
    /// Orders the parts of a task that begin in the same second.
    pub number: u64,
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            first,
            end,
            expiry,
            slot,
            service_id,
            task_id,
            number,
            ..
        } = self;
        let ending = ENDINGS.iter().find(|(ending, _)| *ending == self.ending);
        let ending = ending.map_or("", |(_, word)| word);
        write!(
            f,
            "{first}.{end}.{expiry}.{ending}.{slot}.{service_id}.{task_id}.{number}"
        )
    }
}

impl FromStr for Name {
    type Err = Box<dyn std::error::Error>;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let [
            first,
            end,
            expiry,
            ending,
            slot,
            service_id,
            task_id,
            number,
        ] = Vec::from_iter(text.split('.'))[..]
        else {
            return Err("not the name of a part".into());
        };
        Ok(Self {
            first: first.parse()?,
            end: end.parse()?,
            expiry: expiry.parse()?,
            ending: ENDINGS
                .iter()
                .find(|(_, word)| *word == ending)
                .ok_or("unknown ending")?
                .0,
            slot: slot.parse()?,
            service_id: service_id.to_owned(),
            task_id: task_id.to_owned(),
            number: number.parse()?,
        })
    }
}

/// A kept part of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Kept {
    /// The directory of its service.
    pub home: PathBuf,
    pub name: Name,
}

impl Kept {
    pub fn dir(&self) -> PathBuf {
        self.home.join(self.name.to_string())
    }

    pub fn size(&self) -> u64 {
        let file = fs::metadata(files::path(&self.dir(), 0));
        file.map_or(0, |file| file.len() + OVERHEAD)
    }

    /// Deletes its lines, and leaves a gap with another name.
    pub fn replace_by(&self, gap: &Name) -> io::Result<()> {
        fs::remove_dir_all(self.dir())?;
        fs::create_dir(self.home.join(gap.to_string()))
    }
}

pub(crate) fn root(state_dir: &Path) -> PathBuf {
    state_dir.join("worker").join("logs")
}

/// Returns the directories in one, or only that with the name `only` unless this is empty.
fn children(dir: &Path, only: &str) -> io::Result<Vec<PathBuf>> {
    if !only.is_empty() {
        return Ok(Vec::from_iter(is_safe(only).then(|| dir.join(only))));
    }
    match fs::read_dir(dir) {
        Err(error)
            if matches!(
                error.kind(),
                io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
            ) =>
        {
            Ok(Vec::new())
        }
        entries => entries?.map(|entry| Ok(entry?.path())).collect(),
    }
}

fn of_service(home: &Path) -> io::Result<Vec<Kept>> {
    let parts = children(home, "")?.into_iter().filter_map(|dir| {
        let name = dir.file_name()?.to_str()?.parse().ok()?;
        Some(Kept {
            home: home.to_owned(),
            name,
        })
    });
    Ok(parts.collect())
}

/// Lists the parts of a stack or a service, the oldest first. An empty name means any.
pub(crate) fn list(root: &Path, stack: &str, service: &str) -> io::Result<Vec<Kept>> {
    let mut parts = Vec::new();
    for stack in children(root, stack)? {
        for home in children(&stack, service)? {
            parts.extend(of_service(&home)?);
        }
    }
    parts.sort_by_key(|part| (part.name.first, part.name.number));
    Ok(parts)
}

/// The place for the log of one task.
#[derive(Clone, Debug)]
pub(crate) struct Shelf {
    home: PathBuf,
    age: Duration,
    slot: u64,
    service_id: String,
    task_id: String,
}

impl Shelf {
    /// Returns `None` if the log of a task is not to be kept.
    pub fn of(context: &TaskContext) -> Option<Self> {
        let (task, service) = (&context.task, context.task.service_annotations());
        let age = KEEP_LOGS.get(&service.labels).unwrap_or(DEFAULT_AGE);
        let stack = service.labels.get(STACK).filter(|stack| is_safe(stack));
        (!age.is_zero() && is_safe(&service.name) && is_safe(&task.service_id)).then(|| Self {
            home: root(&context.state_dir)
                .join(stack.map_or(NO_STACK, String::as_str))
                .join(&service.name),
            age,
            slot: task.slot,
            service_id: task.service_id.clone(),
            task_id: task.id.clone(),
        })
    }

    /// Moves all files of the log in `dir` here.
    pub fn put_all(&self, dir: &Path, has_failed: bool) -> io::Result<()> {
        let paths = (0..)
            .map(|age| files::path(dir, age))
            .take_while(|path| path.exists());
        let paths = Vec::from_iter(paths);
        let start = paths.iter().rev().find_map(|path| files::span(path).ok()?);
        let is_recent_failure = |part: &Kept| {
            matches!(part.name.ending, Ending::Failure | Ending::FirstFailure)
                && start.as_ref().is_some_and(|own| {
                    part.name.first <= own.start && own.start < part.name.end + CALM
                })
        };
        let ending = match has_failed {
            false => Ending::Plain,
            true if of_service(&self.home)?.iter().any(is_recent_failure) => Ending::Failure,
            true => Ending::FirstFailure,
        };
        paths
            .iter()
            .rev()
            .try_for_each(|path| self.put(path, ending))
    }

    /// Moves a file of the log here, unless it has no line.
    pub fn put(&self, path: &Path, ending: Ending) -> io::Result<()> {
        let Some(span) = files::span(path)? else {
            return Ok(());
        };
        let name = Name {
            first: span.start,
            end: span.end,
            expiry: span.end.saturating_add_unsigned(self.age.as_secs()),
            ending,
            slot: self.slot,
            service_id: self.service_id.clone(),
            task_id: self.task_id.clone(),
            number: u64::try_from(Timestamp::now().as_nanosecond()).unwrap_or(0),
        };
        let part = Kept {
            home: self.home.clone(),
            name,
        };
        // Only the daemon's user may read the file. A power cut may lose it, as it may the end of any log.
        fs::create_dir_all(part.dir())?;
        fs::rename(path, files::path(&part.dir(), 0))?;
        ADDED.fetch_add(part.size(), Ordering::Relaxed);
        Ok(())
    }
}
