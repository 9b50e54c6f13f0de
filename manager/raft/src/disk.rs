//! The thread that writes the log.
//!
//! While one append becomes durable, later ones wait and are then written as one: a sync takes the same
//! time for one entry and for a thousand. The thread drops old entries a few at a time between the
//! appends. When its [`Disk`] is dropped, the thread writes what is queued, closes the log and ends.

use std::{sync::Arc, thread};

use tokio::sync::{
    mpsc::{self, error::TryRecvError},
    watch,
};

use crate::{Error, core::LogJob, log::LogStore, metrics::COUNTERS, replica::Append};

/// The number of jobs that can wait. Waiting appends are written as one, so the queue is full only if
/// the disk stalls. Then the outputs of the replica wait too.
const MAX_JOBS: usize = 1024;
/// The size of a merged append in bytes. One more append can exceed it.
const MAX_APPEND_BYTES: usize = 8 * 1024 * 1024;

/// The progress of the thread.
#[derive(Clone, Debug, Default)]
pub(crate) struct WriteProgress {
    /// The number of the last durable append.
    pub(crate) number: u64,
    /// Set if a write has failed. The thread has ended then.
    pub(crate) failed: Option<Arc<Error>>,
}

/// The handle of the thread.
pub(crate) struct Disk {
    jobs: mpsc::Sender<LogJob>,
    progress: watch::Receiver<WriteProgress>,
}

impl Disk {
    pub(crate) fn spawn(log: Box<dyn LogStore>) -> Result<Self, Error> {
        let (jobs, queue) = mpsc::channel(MAX_JOBS);
        let (done, progress) = watch::channel(WriteProgress::default());
        thread::Builder::new()
            .name("raft-disk".into())
            .spawn(move || run(log, queue, &done))
            .map_err(|error| Error::Thread(error.to_string()))?;
        Ok(Self { jobs, progress })
    }

    pub(crate) fn has_room(&self) -> bool {
        self.jobs.capacity() > 0
    }

    /// Queues a job. Returns `false` if there is no room or the thread has ended.
    pub(crate) fn submit(&self, job: LogJob) -> bool {
        self.jobs.try_send(job).is_ok()
    }

    /// Waits for progress.
    pub(crate) async fn progress(&mut self) -> WriteProgress {
        if self.progress.changed().await.is_err() {
            // Before the thread ends for any other reason, it reports a failure.
            let error = Error::Thread("the thread that writes the log has panicked".into());
            return WriteProgress {
                number: 0,
                failed: Some(Arc::new(error)),
            };
        }
        self.progress.borrow_and_update().clone()
    }

    /// Waits until all queued jobs are done and the log is closed.
    pub(crate) async fn close(self) {
        let Self { jobs, mut progress } = self;
        drop(jobs);
        while progress.changed().await.is_ok() {}
    }
}

fn run(log: Box<dyn LogStore>, queue: mpsc::Receiver<LogJob>, done: &watch::Sender<WriteProgress>) {
    let mut writer = Writer {
        log,
        queue,
        next: None,
        compact: None,
    };
    if let Err(error) = writer.run(done) {
        tracing::error!(%error, "the raft log cannot be written");
        done.send_modify(|progress| progress.failed = Some(Arc::new(error)));
    }
    // `Disk::close` returns when `done` is dropped. The log must be closed before, because the caller may
    // open it again.
    drop(writer);
}

/// The state of the thread.
struct Writer {
    log: Box<dyn LogStore>,
    queue: mpsc::Receiver<LogJob>,
    /// A job that was taken from the queue but not done yet.
    next: Option<LogJob>,
    /// The index up to which entries are being dropped.
    compact: Option<u64>,
}

impl Writer {
    fn run(&mut self, done: &watch::Sender<WriteProgress>) -> Result<(), Error> {
        loop {
            match self.next_job() {
                Ok(LogJob::Append(append)) => {
                    let number = self.write(append)?;
                    done.send_modify(|progress| progress.number = number);
                }
                Ok(LogJob::Save { snapshot, compact }) => {
                    self.log.save_snapshot(&snapshot)?;
                    self.compact = Some(compact);
                }
                Err(TryRecvError::Empty) => {}
                Err(TryRecvError::Disconnected) => return Ok(()),
            }
            // This happens even while jobs wait. Otherwise the log would grow for ever under constant
            // load.
            if let Some(index) = self.compact
                && self.log.compact(index)?
            {
                self.compact = None;
            }
        }
    }

    /// Waits for a job, unless there are entries to drop.
    fn next_job(&mut self) -> Result<LogJob, TryRecvError> {
        match self.next.take() {
            Some(job) => Ok(job),
            None if self.compact.is_some() => self.queue.try_recv(),
            None => self.queue.blocking_recv().ok_or(TryRecvError::Disconnected),
        }
    }

    /// Writes an append together with those that wait. Returns the number of the last one.
    fn write(&mut self, append: Append) -> Result<u64, Error> {
        let (append, next) = merge_appends(append, || self.queue.try_recv().ok());
        self.next = next;
        let _sync = COUNTERS.sync_duration.start_timer();
        self.log.append(&append.batch)?;
        Ok(append.number)
    }
}

/// Merges an append with the following ones from a queue. Also returns the first job from the queue that
/// must be done separately.
pub fn merge_appends(
    mut append: Append,
    mut next: impl FnMut() -> Option<LogJob>,
) -> (Append, Option<LogJob>) {
    let mut size = append.batch.size();
    while size < MAX_APPEND_BYTES
        && let Some(job) = next()
    {
        let LogJob::Append(Append { number, batch }) = job else {
            return (append, Some(job));
        };
        size += batch.size();
        if let Err(batch) = append.batch.merge(batch) {
            let batch = *batch;
            return (append, Some(LogJob::Append(Append { number, batch })));
        }
        append.number = number;
    }
    (append, None)
}
