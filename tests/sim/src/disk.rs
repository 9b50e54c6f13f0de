//! A disk whose writes take time, and which survives a crash of its member. After a crash, it contains all
//! writes that it has reported as durable, and perhaps the one in progress.

use std::{collections::VecDeque, sync::Arc};

use rand::{RngExt, rngs::StdRng};
use skep_raft::{
    Batch, Error, Loaded, LocalMember, LogStore, MemoryLog, Rotation, SealedLog, SnapshotWriter,
    WrittenSnapshot,
    drive::{self, Append, LogJob},
};

use super::{keys::Keys, platter::Platter};

/// The largest number of writes that a crash can undo with [`Mutation::SkipSync`](crate::Mutation::SkipSync).
const UNSYNCED: usize = 4;

#[derive(Debug)]
enum Work {
    Append(Batch),
    Save {
        snapshot: WrittenSnapshot,
        compact: u64,
    },
    /// Drops old entries.
    Drop,
}

pub(super) struct Disk {
    /// The durable data. The open log is a clone that shares it.
    platter: Platter,
    /// The keys that encrypt the log.
    pub(super) keys: Keys,
    /// The log that the running member has opened.
    log: SealedLog<Platter>,
    jobs: VecDeque<LogJob>,
    /// The number of jobs that can wait.
    room: usize,
    /// The write in progress, and the number of its last append.
    writing: Option<(Work, Option<u64>)>,
    /// The index up to which old entries are being dropped.
    compact: Option<u64>,
    /// Writes that were reported as durable but are not. Always empty without a mutation.
    unsynced: VecDeque<Work>,
    /// Whether writes are reported as durable too early.
    pub(super) lies: bool,
    /// Whether the next write fails.
    pub(super) fails: bool,
    /// The factor by which the disk is slower than planned.
    pub(super) slow: u64,
}

impl Disk {
    /// Creates an empty disk. With `lies`, it reports writes as durable too early. With `keeps`, it keeps dropped
    /// entries.
    pub(super) fn new(room: usize, lies: bool, keeps: bool) -> Result<Self, Error> {
        let platter = Platter::new(MemoryLog::default(), keeps);
        let keys = Keys::default();
        Ok(Self {
            log: SealedLog::open(platter.clone(), Arc::new(keys.clone()))?,
            platter,
            keys,
            jobs: VecDeque::new(),
            room,
            writing: None,
            compact: None,
            unsynced: VecDeque::new(),
            lies,
            fails: false,
            slow: 1,
        })
    }

    /// Opens the log. This continues an interrupted key change.
    pub(super) fn open(&mut self) -> Result<Loaded, Error> {
        self.keys.power_on();
        self.log = SealedLog::open(self.platter.clone(), Arc::new(self.keys.clone()))?;
        self.log.load()
    }

    /// Checks that a member could open its log now.
    pub(super) fn check(&self) -> Result<(), Error> {
        self.keys.power_on();
        SealedLog::open(self.platter.clone(), Arc::new(self.keys.clone())).map(|_| ())
    }

    /// Ends all faults.
    pub(super) fn mend(&mut self) {
        self.slow = 1;
        self.fails = false;
        self.keys.mend();
    }

    /// Returns the handle for key changes.
    pub(super) fn rotation(&self) -> Option<Rotation> {
        self.log.rotation()
    }

    /// Writes the identity of a new member, and the first entry of a new group.
    pub(super) fn found(&mut self, member: &LocalMember, first: bool) -> Result<(), Error> {
        self.log.set_member(member)?;
        match first {
            true => self.log.append(&drive::bootstrap(member)),
            false => Ok(()),
        }
    }

    pub(super) fn snapshot_writer(&self) -> Arc<dyn SnapshotWriter> {
        self.log.snapshot_writer()
    }

    pub(super) fn has_room(&self) -> bool {
        self.jobs.len() < self.room
    }

    /// Queues a job. Returns `false` if there is no room.
    pub(super) fn submit(&mut self, job: LogJob) -> bool {
        let room = self.has_room();
        if room {
            self.jobs.push_back(job);
        }
        room
    }

    /// Begins the next write. Returns `false` if there is none, or another one is in progress.
    pub(super) fn begin(&mut self) -> bool {
        if self.writing.is_some() {
            return false;
        }
        let Some(job) = self.jobs.pop_front() else {
            // Like the real log writer, drop old entries while no job is waiting.
            self.writing = self.compact.map(|_| (Work::Drop, None));
            return self.writing.is_some();
        };
        self.writing = Some(match job {
            LogJob::Save { snapshot, compact } => (Work::Save { snapshot, compact }, None),
            LogJob::Append(append) => {
                let (append, next) = drive::merge_appends(append, || self.jobs.pop_front());
                if let Some(next) = next {
                    self.jobs.push_front(next);
                }
                let Append { number, batch } = append;
                (Work::Append(batch), Some(number))
            }
        });
        true
    }

    /// Whether the write in progress contains only a term, vote or commit index.
    pub(super) fn writes_vote(&self) -> bool {
        let Some((Work::Append(batch), _)) = &self.writing else {
            return false;
        };
        drive::entries(batch).next().is_none() && drive::snapshot_index(batch).is_none()
    }

    /// Ends the write. Returns the number of the last append in it, if there is one.
    pub(super) fn finish(&mut self) -> Result<Option<u64>, Error> {
        let Some((work, number)) = self.writing.take() else {
            return Ok(None);
        };
        if self.fails {
            // The write may survive the crash that follows.
            self.writing = Some((work, number));
            return Err(Error::Log {
                action: "write",
                reason: "no space left on device".to_owned(),
            });
        }
        self.unsynced.push_back(work);
        let kept = if self.lies { UNSYNCED } else { 0 };
        while self.unsynced.len() > kept
            && let Some(work) = self.unsynced.pop_front()
        {
            self.write(work)?;
        }
        Ok(number)
    }

    fn write(&mut self, work: Work) -> Result<(), Error> {
        match work {
            Work::Append(batch) => {
                self.log.append(&batch)?;
                self.drop_old()
            }
            Work::Save { snapshot, compact } => {
                self.log.save_snapshot(&snapshot)?;
                self.compact = Some(compact);
                Ok(())
            }
            Work::Drop => self.drop_old(),
        }
    }

    fn drop_old(&mut self) -> Result<(), Error> {
        if let Some(index) = self.compact
            && self.log.compact(index)?
        {
            self.compact = None;
        }
        Ok(())
    }

    /// Writes all queued jobs and closes the log.
    pub(super) fn close(&mut self, rng: &mut StdRng) -> Result<(), Error> {
        while self.writing.is_some() || !self.jobs.is_empty() {
            self.begin();
            match self.finish() {
                Err(_) if self.fails || self.keys.power_lost() => break,
                written => written?,
            };
        }
        self.crash(rng)
    }

    /// Closes the log after a crash. Some of the writes that are not durable survive, in order. None
    /// survives after the power was lost during a key change.
    pub(super) fn crash(&mut self, rng: &mut StdRng) -> Result<(), Error> {
        let mut unfinished: Vec<Work> = self.unsynced.drain(..).collect();
        unfinished.extend(self.writing.take().map(|(work, _)| work));
        let survive = rng.random_range(0..=unfinished.len());
        for work in unfinished.into_iter().take(survive) {
            if self.keys.power_lost() {
                break;
            }
            match self.write(work) {
                Err(_) if self.keys.power_lost() => {}
                written => written?,
            }
        }
        self.jobs.clear();
        self.compact = None;
        self.fails = false;
        Ok(())
    }
}
