//! The store: a committed snapshot on every manager, and a speculative head on the leader.

use std::{collections::VecDeque, fmt, sync::Arc};

use arc_swap::ArcSwap;
use bytes::Bytes;
use parking_lot::Mutex;
use skep_proto::Timestamp;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use crate::{
    Change, Commit, Error, Image, MAX_PROPOSAL_BYTES, Route, Snapshot, Subscription, Tx, image,
    metrics::COUNTERS,
    spare::Spare,
    table::Tables,
    watch::{self, Watchers},
    wire,
};

/// The largest number of transactions that wait for their commit. This bounds memory. Further
/// callers wait for a free slot before their transaction starts.
const MAX_PENDING: usize = 4096;

/// A transaction that is to be replicated.
#[derive(Clone, Debug)]
pub struct Proposal {
    /// Serialised `InternalRaftRequest`.
    pub data: Bytes,
}

/// Receives the proposals of a leader's store.
///
/// The store calls it in log order and holds its lock meanwhile. An implementation must keep the
/// order, must not block, and must not call the store.
pub trait Propose: Send + Sync {
    /// Accepts the proposal, or fails with [`Error::Busy`] or [`Error::LostLeadership`].
    fn propose(&self, proposal: Proposal) -> Result<(), Error>;
}

/// A committed entry of the log.
#[derive(Clone, Debug)]
pub struct Entry {
    /// Its index in the log.
    pub index: u64,
    /// Serialised `InternalRaftRequest`. Empty for entries that do not change the store.
    pub data: Bytes,
}

/// The store of one manager. Clones share the same data.
#[derive(Clone)]
pub struct Store {
    inner: Arc<Inner>,
}

struct Inner {
    published: ArcSwap<Snapshot>,
    /// Locked while entries are applied. Always locked before `leading` and `watchers`.
    spare: Mutex<Spare>,
    /// `Some` while this manager leads.
    leading: Mutex<Option<Leading>>,
    watchers: Arc<Mutex<Watchers>>,
    /// Has [`MAX_PENDING`] permits.
    slots: Arc<Semaphore>,
    clock: Box<dyn Fn() -> Timestamp + Send + Sync>,
}

/// The state that only a leader has.
struct Leading {
    /// The committed tables with all pending transactions applied. There is no other reference to
    /// them, so each transaction changes them in place.
    head: Tables,
    /// The version of the objects that the next transaction writes. See the crate's documentation.
    next_version: u64,
    next_request: u64,
    pending: VecDeque<Pending>,
    proposals: Arc<dyn Propose>,
}

struct Pending {
    request: u64,
    changes: Vec<Change>,
    /// The writer, and later callers whose result depends on this transaction.
    waiting: Vec<Waiter>,
}

/// A caller that is notified when a transaction is committed or lost.
struct Waiter {
    done: oneshot::Sender<Result<(), Error>>,
    /// Occupied until the transaction ends, even if the caller has stopped waiting.
    _slot: OwnedSemaphorePermit,
}

/// A transaction that is being built. Dropping it restores the head, so a closure that fails or
/// panics leaves no trace.
struct Attempt<'a> {
    leading: &'a mut Leading,
    /// Owns the head until the attempt ends.
    tx: Tx,
}

impl<'a> Attempt<'a> {
    fn new(leading: &'a mut Leading, now: Timestamp) -> Self {
        let head = std::mem::take(&mut leading.head);
        let tx = Tx::new(head, leading.next_version, now);
        Self { leading, tx }
    }

    /// Keeps the changes and records the transaction as pending.
    fn succeeded(mut self, waiter: Waiter) {
        let changes = self.tx.keep();
        let leading = &mut *self.leading;
        leading.pending.push_back(Pending {
            request: leading.next_request,
            changes,
            waiting: vec![waiter],
        });
        leading.next_request = next_request(leading.next_request);
        leading.next_version += 1;
    }
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        self.leading.head = self.tx.revert();
    }
}

impl Leading {
    /// Rebuilds the head from the `committed` tables, so that both share their tree nodes in memory.
    fn share(&mut self, committed: &Tables) {
        self.head = committed.clone();
        for change in self.pending.iter().flat_map(|pending| &pending.changes) {
            change.apply(&mut self.head);
        }
    }
}

type Outcome = oneshot::Receiver<Result<(), Error>>;

impl Waiter {
    fn new(slot: OwnedSemaphorePermit) -> (Self, Outcome) {
        let (done, outcome) = oneshot::channel();
        (Self { done, _slot: slot }, outcome)
    }

    fn notify(self, outcome: Result<(), Error>) {
        // An error means that the caller has stopped waiting.
        let _ = self.done.send(outcome);
    }
}

impl Store {
    /// Creates an empty store that does not lead. `clock` provides the `created_at` and
    /// `updated_at` times of objects.
    pub fn new(clock: impl Fn() -> Timestamp + Send + Sync + 'static) -> Self {
        Self {
            inner: Arc::new(Inner {
                published: ArcSwap::default(),
                spare: Mutex::default(),
                leading: Mutex::new(None),
                watchers: Arc::default(),
                slots: Arc::new(Semaphore::new(MAX_PENDING)),
                clock: Box::new(clock),
            }),
        }
    }

    /// Returns an immutable view of the committed objects. O(1), takes no lock.
    pub fn snapshot(&self) -> Snapshot {
        Snapshot::clone(&self.inner.published.load())
    }

    /// Returns the current snapshot, and a subscription to the later commits that match one of
    /// `routes`.
    pub fn watch(&self, routes: impl IntoIterator<Item = Route>) -> (Snapshot, Subscription) {
        watch::subscribe(&self.inner.watchers, routes)
    }

    /// Runs a transaction and waits until it is committed.
    ///
    /// The closure reads the results of all earlier transactions, committed or not. The next
    /// transaction does not wait for this one.
    ///
    /// The result of the closure, even an error, is returned only after everything that it has read
    /// is committed.
    ///
    /// # Errors
    /// The closure's own error, or [`Error::LostLeadership`] if this manager does not lead or stops
    /// leading before the commit. In the second case the write may still be committed later.
    pub async fn update<R, E: From<Error>>(
        &self,
        transaction: impl FnOnce(&mut Tx) -> Result<R, E>,
    ) -> Result<R, E> {
        let _total = COUNTERS.write_latency.start_timer();
        let slot = self.inner.slots.clone().acquire_owned().await;
        let slot = slot.map_err(|_| Error::LostLeadership)?;
        let (result, committed) = self.begin(slot, transaction)?;
        if let Some(committed) = committed {
            let _raft = COUNTERS.commit_latency.start_timer();
            committed.await.unwrap_or(Err(Error::LostLeadership))?;
        }
        result
    }

    /// Builds and proposes a transaction. The receiver is notified when everything that the
    /// transaction depends on is committed. It is `None` if nothing is pending.
    fn begin<R, E: From<Error>>(
        &self,
        slot: OwnedSemaphorePermit,
        transaction: impl FnOnce(&mut Tx) -> Result<R, E>,
    ) -> Result<(Result<R, E>, Option<Outcome>), E> {
        let mut locked = self.inner.leading.lock();
        let _locked = COUNTERS.lock_duration.start_timer();
        let leading = locked.as_mut().ok_or(Error::LostLeadership)?;
        let mut attempt = Attempt::new(leading, (self.inner.clock)());
        let mut result = transaction(&mut attempt.tx);
        let request = attempt.leading.next_request;
        let data = match &result {
            Ok(_) if !attempt.tx.changes().is_empty() => {
                wire::encode(request, attempt.tx.changes())
            }
            _ => Bytes::new(),
        };
        if data.len() > MAX_PROPOSAL_BYTES {
            // The size may depend on uncommitted data, so this error waits like every other result.
            result = Err(Error::TooLarge.into());
        }
        if result.is_err() || data.is_empty() {
            let committed = attempt.leading.pending.back_mut().map(|last| {
                let (waiter, committed) = Waiter::new(slot);
                last.waiting.push(waiter);
                committed
            });
            return Ok((result, committed));
        }
        attempt.leading.proposals.propose(Proposal { data })?;
        let (waiter, committed) = Waiter::new(slot);
        attempt.succeeded(waiter);
        Ok((result, Some(committed)))
    }

    /// Starts accepting writes. Call this only after all entries of earlier leaders have been
    /// applied.
    ///
    /// `first_request` is the ID of the first proposal. It must be random, so that the IDs of two
    /// leaders do not collide.
    pub fn lead(&self, first_request: u64, proposals: Arc<dyn Propose>) {
        let published = self.snapshot();
        *self.inner.leading.lock() = Some(Leading {
            head: Tables::clone(published.tables()),
            next_version: published.index() + 1,
            next_request: first_request.max(1),
            pending: VecDeque::new(),
            proposals,
        });
    }

    /// Stops accepting writes. All pending transactions fail with [`Error::LostLeadership`], but
    /// their entries may still be committed and applied later.
    pub fn follow(&self) {
        fail_pending(&mut self.inner.leading.lock());
    }

    /// Applies committed entries in log order and publishes them together.
    ///
    /// # Errors
    /// [`Error::Corrupt`] if an entry cannot be decoded, [`Error::Newer`] if a later version of the
    /// program wrote it. Nothing of the batch is published then, and this manager must stop.
    pub fn apply(&self, entries: &[Entry]) -> Result<(), Error> {
        let Some(last) = entries.last() else {
            return Ok(());
        };
        let mut spare = self.inner.spare.lock();
        let published = self.inner.published.load().tables().clone();
        let share = spare.is_due();
        let mut tables = spare.take(&published);
        let mut changes = Vec::new();
        let mut ends = Vec::new();
        let mut waiting = Vec::new();
        // This lock is held until the new snapshot is published. A caller that finds no pending
        // transaction must find the result of the last one in the snapshot.
        let mut leading = self.inner.leading.lock();
        for entry in entries.iter().filter(|entry| !entry.data.is_empty()) {
            let tables = Arc::make_mut(&mut tables);
            if let Some(own) = own(&mut leading, &entry.data) {
                own.changes.iter().for_each(|change| change.apply(tables));
                changes.extend(own.changes);
                waiting.extend(own.waiting);
            } else {
                // Another leader wrote this entry. Our pending transactions did not know of it, so
                // they cannot be committed any more.
                fail_pending(&mut leading);
                changes.extend(wire::replay(entry.index, &entry.data, tables)?);
            }
            if changes.len() > ends.last().map_or(0, |&(_, end)| end) {
                ends.push((entry.index, changes.len()));
            }
        }
        if share && let Some(leading) = &mut *leading {
            leading.share(&tables);
        }
        spare.put(published, &changes);
        let snapshot = Snapshot::new(last.index, tables);
        self.publish(&mut self.inner.watchers.lock(), snapshot, changes, ends);
        drop(leading);
        for waiter in waiting {
            waiter.notify(Ok(()));
        }
        Ok(())
    }

    /// Replaces all tables by a snapshot of the log up to `index`. Subscribers receive only the
    /// objects that differ.
    pub fn restore(&self, index: u64, image: impl Into<Image>) {
        let mut spare = self.inner.spare.lock();
        *spare = Spare::default();
        self.follow();
        let snapshot = Snapshot::new(index, image.into().0);
        let mut watchers = self.inner.watchers.lock();
        let changes = if watchers.is_empty() {
            Vec::new()
        } else {
            image::difference(self.inner.published.load().tables(), snapshot.tables())
        };
        let ends = vec![(index, changes.len())];
        self.publish(&mut watchers, snapshot, changes, ends);
    }

    fn publish(
        &self,
        watchers: &mut Watchers,
        snapshot: Snapshot,
        changes: Vec<Change>,
        ends: Vec<(u64, usize)>,
    ) {
        self.inner.published.store(Arc::new(snapshot.clone()));
        if changes.is_empty() {
            watchers.advance(snapshot);
        } else {
            watchers.publish(Commit {
                snapshot,
                changes,
                ends,
            });
        }
    }
}

/// Removes and returns the oldest pending transaction if the entry contains it.
fn own(leading: &mut Option<Leading>, data: &[u8]) -> Option<Pending> {
    let pending = &mut leading.as_mut()?.pending;
    if pending.front()?.request == wire::request_id(data) {
        pending.pop_front()
    } else {
        None
    }
}

/// Ends leadership and fails all pending transactions.
fn fail_pending(leading: &mut Option<Leading>) {
    for pending in leading
        .take()
        .into_iter()
        .flat_map(|leading| leading.pending)
    {
        for waiter in pending.waiting {
            waiter.notify(Err(Error::LostLeadership));
        }
    }
}

/// Returns the ID after `request`. It is never 0, because an entry without an ID decodes as 0.
fn next_request(request: u64) -> u64 {
    request.wrapping_add(1).max(1)
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store")
            .field("index", &self.snapshot().index())
            .finish_non_exhaustive()
    }
}
