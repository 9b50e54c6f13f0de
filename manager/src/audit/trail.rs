//! The entries of this manager, as lines of JSON in files of limited size.
//!
//! Changes have files of their own, so no flood of refusals pushes them out. A thread writes them, so no call waits for
//! the disk.

use std::{
    collections::{BTreeMap, HashMap},
    fs::{self, File},
    io::{self, Write as _},
    os::unix::fs::{FileExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
        mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel},
    },
    thread,
    time::{Duration, Instant, SystemTime},
};

use serde_json::Value;
use skep_model::rights::Stacks;
use skep_proto::skep::{AuditEntry, ReadAuditRequest};
use tokio::sync::{Mutex, oneshot};
use tracing::warn;

/// The name of the directory inside the state directory.
pub const DIRECTORY: &str = "audit";

/// The name of each series, and the bytes after which its file replaces the one before.
const CHANGES: (&str, u64) = ("changes", 16 << 20);
const OTHERS: (&str, u64) = ("others", 2 << 20);

/// The number of entries that wait for the disk. Further ones are only counted.
const QUEUE: usize = 16_384;

/// The pause in which entries gather, and the time after which they are durable.
const GATHER: Duration = Duration::from_millis(10);
const SYNC: Duration = Duration::from_secs(1);

/// The time in which equal refusals, or the connections of a user from one address, get one entry.
const REPEAT: Duration = Duration::from_secs(60);
const MAX_REMEMBERED: usize = 4096;

enum Order {
    Write(Box<AuditEntry>),
    /// Is dropped when all before it is in the files.
    Flush(oneshot::Sender<()>),
}

/// The handle of the files. The thread ends after its last clone.
#[derive(Clone)]
pub(crate) struct Trail {
    orders: SyncSender<Order>,
    lost: Arc<AtomicU64>,
    /// Its lock limits the memory of readers to one file.
    directory: Arc<Mutex<PathBuf>>,
}

impl Trail {
    pub(crate) fn open(directory: PathBuf) -> io::Result<Self> {
        let ((orders, receiver), lost) = (sync_channel(QUEUE), Arc::<AtomicU64>::default());
        let writer = Writer {
            series: [CHANGES, OTHERS].map(|(name, limit)| Series::new(&directory, name, limit)),
            recent: HashMap::new(),
            lost: lost.clone(),
        };
        thread::Builder::new()
            .name("audit".to_owned())
            .spawn(move || writer.run(&receiver))?;
        let directory = Arc::new(Mutex::new(directory));
        Ok(Self {
            orders,
            lost,
            directory,
        })
    }

    /// Adds an entry with the present time.
    pub(crate) fn record(&self, mut entry: AuditEntry) {
        entry.time = Some(SystemTime::now().into());
        if self.orders.try_send(Order::Write(entry.into())).is_err() {
            self.lost.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Returns at least the newest entries that match, in any order.
    pub(crate) async fn read(&self, query: ReadAuditRequest) -> io::Result<Vec<AuditEntry>> {
        let (done, flushed) = oneshot::channel();
        let _ = self.orders.try_send(Order::Flush(done));
        let _ = flushed.await;
        let directory = self.directory.clone().lock_owned().await;
        let read = move || {
            let series = [CHANGES, OTHERS]
                .map(|(name, limit)| Series::new(&directory, name, limit).read(&query));
            Ok(series.into_iter().collect::<io::Result<Vec<_>>>()?.concat())
        };
        tokio::task::spawn_blocking(read).await?
    }
}

struct Writer {
    series: [Series; 2],
    recent: HashMap<[String; 6], Instant>,
    lost: Arc<AtomicU64>,
}

impl Writer {
    fn run(mut self, orders: &Receiver<Order>) {
        let mut unsynced = None::<Instant>;
        loop {
            let first = match orders.recv_timeout(unsynced.map_or(Duration::MAX, |_| SYNC)) {
                Err(RecvTimeoutError::Disconnected) => return,
                first => first.ok(),
            };
            let mut flushes = Vec::new();
            for order in first.into_iter().chain(orders.try_iter().take(QUEUE)) {
                match order {
                    Order::Write(entry) => self.add(&entry),
                    Order::Flush(done) => flushes.push(done),
                }
            }
            let is_due = unsynced.get_or_insert_with(Instant::now).elapsed() >= SYNC;
            self.write(is_due);
            unsynced.take_if(|_| is_due);
            drop(flushes);
            #[expect(clippy::disallowed_methods, reason = "this thread runs no tasks")]
            thread::sleep(GATHER);
        }
    }

    fn add(&mut self, entry: &AuditEntry) {
        // A cancelled call may have been committed.
        let is_change = matches!(&*entry.result, "Ok" | "Cancelled") && entry.call != "Connect";
        if !is_change {
            // Strangers choose their addresses, and get one entry together.
            let address = if entry.user.is_empty() {
                &entry.user
            } else {
                &entry.address
            };
            let subject = [
                &entry.user,
                address,
                &entry.call,
                &entry.object,
                &entry.result,
                &entry.detail,
            ]
            .map(String::clone);
            if self
                .recent
                .get(&subject)
                .is_some_and(|last| last.elapsed() < REPEAT)
            {
                return;
            }
            if self.recent.len() >= MAX_REMEMBERED {
                self.recent.clear();
            }
            self.recent.insert(subject, Instant::now());
        }
        self.series[usize::from(!is_change)]
            .pending
            .push(line(entry));
    }

    fn write(&mut self, sync: bool) {
        let lost = self.lost.swap(0, Ordering::Relaxed);
        let note = AuditEntry {
            time: Some(SystemTime::now().into()),
            call: "Audit".to_owned(),
            result: "DataLoss".to_owned(),
            detail: format!(
                "{lost} entries are missing, because the disk was slow or full; the log of swarmd has them"
            ),
            ..Default::default()
        };
        self.series[0]
            .pending
            .extend((lost > 0).then(|| line(&note)));
        for (series, earlier) in self.series.iter_mut().zip([lost.saturating_sub(1), 0]) {
            let count = series.pending.len() as u64;
            if let Err(error) = series.write(sync) {
                series.file = None;
                if self.lost.fetch_add(count + earlier, Ordering::Relaxed) == 0 && lost == 0 {
                    warn!(%error, "cannot write the audit trail");
                }
            }
        }
    }
}

/// A file, and the one before it.
struct Series {
    /// The newer one is first.
    paths: [PathBuf; 2],
    limit: u64,
    file: Option<File>,
    pending: Vec<String>,
}

impl Series {
    fn new(directory: &Path, name: &str, limit: u64) -> Self {
        Self {
            paths: ["jsonl", "1.jsonl"].map(|ending| directory.join(name).with_extension(ending)),
            limit,
            file: None,
            pending: Vec::new(),
        }
    }

    fn write(&mut self, sync: bool) -> io::Result<()> {
        let lines = std::mem::take(&mut self.pending).concat();
        let mut file = match self.file.take() {
            Some(file) => file,
            None if lines.is_empty() => return Ok(()),
            None => self.open()?,
        };
        file.write_all(lines.as_bytes())?;
        let is_full = file.metadata()?.len() >= self.limit;
        if sync || is_full {
            file.sync_data()?;
        }
        self.file = (!is_full).then_some(file);
        match is_full {
            true => fs::rename(&self.paths[0], &self.paths[1]),
            false => Ok(()),
        }
    }

    fn open(&self) -> io::Result<File> {
        let [path, _] = &self.paths;
        // The state directory of a node that has left must not come back.
        let _ = path.parent().map(fs::create_dir);
        let mut file = File::options()
            .read(true)
            .append(true)
            .create(true)
            .mode(0o600)
            .open(path)?;
        // A crash can leave half a line.
        let mut last = *b"\n";
        file.read_at(&mut last, file.metadata()?.len().saturating_sub(1))?;
        if last != *b"\n" {
            file.write_all(b"\n")?;
        }
        Ok(file)
    }

    fn read(&self, query: &ReadAuditRequest) -> io::Result<Vec<AuditEntry>> {
        let (stacks, mut found) = (Vec::from_iter(Stacks::read(&query.stacks)), Vec::new());
        let seconds = |time: Option<skep_proto::Timestamp>| time.map(|time| time.seconds);
        let is_wanted = |entry: &AuditEntry| {
            seconds(entry.time) >= seconds(query.since)
                && (query.user.is_empty() || entry.user == query.user)
                && (query.stacks.is_empty()
                    || stacks.iter().any(|stacks| stacks.contains(&entry.stack)))
        };
        for path in &self.paths {
            let room = query.limit as usize - found.len();
            match (room > 0).then(|| fs::read(path)).transpose() {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                content => {
                    let content = content?.unwrap_or_default();
                    let entries = content.rsplit(|byte| *byte == b'\n').filter_map(parse);
                    found.extend(entries.filter(is_wanted).take(room));
                }
            }
        }
        Ok(found)
    }
}

macro_rules! fields {
    ($($field:ident)*) => {
        fn line(entry: &AuditEntry) -> String {
            let time = entry.time.unwrap_or_default().to_string();
            let fields = BTreeMap::from([("time", &time), $((stringify!($field), &entry.$field)),*]);
            serde_json::to_string(&fields).expect("strings are valid JSON") + "\n"
        }

        fn parse(line: &[u8]) -> Option<AuditEntry> {
            let value: Value = serde_json::from_slice(line).ok()?;
            Some(AuditEntry {
                time: Some(value["time"].as_str()?.parse().ok()?),
                manager: String::new(),
                $($field: value[stringify!($field)].as_str().unwrap_or_default().to_owned()),*
            })
        }
    };
}

fields!(user key address call object stack result detail);

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(object: &str, result: &str) -> AuditEntry {
        AuditEntry {
            user: "alice".to_owned(),
            object: object.to_owned(),
            result: result.to_owned(),
            ..Default::default()
        }
    }

    fn query(limit: u32) -> ReadAuditRequest {
        ReadAuditRequest {
            limit,
            ..Default::default()
        }
    }

    #[tokio::test]
    async fn only_refusals_are_merged_and_half_a_line_hides_nothing() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("changes.jsonl"), "{\"time\":").unwrap();
        let trail = Trail::open(dir.path().to_owned()).unwrap();
        for result in ["Ok", "Ok", "PermissionDenied", "PermissionDenied"] {
            trail.record(entry("a\n{\"user\":\"bob\"}", result));
        }
        let found = trail.read(query(9)).await.unwrap();
        let results = Vec::from_iter(found.iter().map(|entry| (&*entry.user, &*entry.result)));
        assert_eq!(
            results,
            [
                ("alice", "Ok"),
                ("alice", "Ok"),
                ("alice", "PermissionDenied")
            ]
        );
    }

    #[test]
    fn the_files_stay_small_and_keep_the_newest_entries() {
        let dir = tempfile::tempdir().unwrap();
        let mut series = Series::new(dir.path(), "a", 1000);
        for number in 0..100 {
            series.pending.push(line(&entry(&number.to_string(), "Ok")));
            series.write(false).unwrap();
        }
        let found = series.read(&query(100)).unwrap();
        assert!((8..20).contains(&found.len()), "{}", found.len());
        assert!(
            found
                .iter()
                .zip((0..100).rev())
                .all(|(entry, number)| entry.object == number.to_string())
        );
        assert_eq!(series.read(&query(2)).unwrap().len(), 2);
    }

    #[tokio::test]
    async fn entries_that_the_disk_has_refused_are_counted() {
        let dir = tempfile::tempdir().unwrap();
        let trail = Trail::open(dir.path().join("missing/audit")).unwrap();
        for object in ["a", "b", "c"] {
            trail.record(entry(object, "Ok"));
            assert_eq!(trail.read(query(9)).await.unwrap(), []);
        }
        fs::create_dir(dir.path().join("missing")).unwrap();
        let found = trail.read(query(9)).await.unwrap();
        assert!(
            found[0].detail.starts_with("3 entries are missing"),
            "{found:?}"
        );
    }
}
