//! The store: a committed snapshot on every manager, and a speculative head on the leader.

use std::{collections::VecDeque, fmt, mem, sync::Arc};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use skep_proto::Timestamp;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use crate::{
    Action, Change, Commit, Entry, Error, Image, MAX_PROPOSAL_BYTES, Route, Snapshot, Subscription,
    Tx, image,
    metrics::COUNTERS,
    object::table::Tables,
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

/// The store of one manager. Clones share the same data.
#[derive(Clone)]
pub struct Store {
    inner: Arc<Inner>,
}

struct Inner {
    /// The committed tables. Entries change them in place, so only those tree nodes are copied that a reader still
    /// holds. Written only while `watchers` is locked.
    published: Arc<RwLock<Snapshot>>,
    /// Locked while entries are applied, and while leadership changes. Always locked before `leading` and `watchers`.
    applying: Mutex<()>,
    /// `Some` while this manager leads.
    leading: Mutex<Option<Leading>>,
    watchers: Arc<Mutex<Watchers>>,
    /// Has [`MAX_PENDING`] permits.
    slots: Arc<Semaphore>,
    clock: Box<dyn Fn() -> Timestamp + Send + Sync>,
}

/// The state that only a leader has.
struct Leading {
    /// The committed tables with all pending transactions applied. While a transaction is pending,
    /// the next ones change most tree nodes in place.
    head: Tables,
    /// The version of the objects that the next transaction writes. See the crate's documentation.
    next_version: u64,
    next_request: u64,
    pending: VecDeque<Pending>,
    proposals: Arc<dyn Propose>,
}

struct Pending {
    request: u64,
    /// [`Store::apply`] takes them.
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
        let head = mem::take(&mut leading.head);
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
        let watchers = Watchers::default();
        Self {
            inner: Arc::new(Inner {
                published: watchers.published.clone(),
                applying: Mutex::default(),
                leading: Mutex::new(None),
                watchers: Arc::new(Mutex::new(watchers)),
                slots: Arc::new(Semaphore::new(MAX_PENDING)),
                clock: Box::new(clock),
            }),
        }
    }

    /// Returns an immutable view of the committed objects. O(1). It waits only while [`Self::apply`] inserts the objects
    /// of one batch.
    pub fn snapshot(&self) -> Snapshot {
        self.inner.published.read().clone()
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
        let _applying = self.inner.applying.lock();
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
        let _applying = self.inner.applying.lock();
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
        let _applying = self.inner.applying.lock();
        let entries = entries.iter().filter(|entry| !entry.data.is_empty());
        let mut own = Own::take(&mut self.inner.leading.lock(), entries.clone());
        let mut own_changes = own.changes.iter_mut().map(mem::take);
        let decoded = entries.map(|entry| {
            let transaction = match own_changes.next() {
                Some(changes) => Transaction::Own(changes),
                None => Transaction::Foreign(entry.actions()?),
            };
            Ok((entry.index, transaction))
        });
        let transactions = decoded.collect::<Result<_, Error>>()?;
        self.publish(last.index, own.tables.take(), transactions);
        // Only now: a caller that finds no pending transaction must find the result of the last one in the snapshot.
        own.finish(&self.inner.leading);
        Ok(())
    }

    /// Replaces all tables by a snapshot of the log up to `index`. Subscribers receive only the
    /// objects that differ.
    pub fn restore(&self, index: u64, image: impl Into<Image>) {
        let _applying = self.inner.applying.lock();
        fail_pending(&mut self.inner.leading.lock());
        let snapshot = Snapshot::new(index, image.into().0);
        let mut watchers = self.inner.watchers.lock();
        let changes = if watchers.is_empty() {
            Vec::new()
        } else {
            image::difference(self.snapshot().tables(), snapshot.tables())
        };
        let ends = vec![(index, changes.len())];
        let _freed_without_the_lock =
            mem::replace(&mut *self.inner.published.write(), snapshot.clone());
        watchers.publish(Commit::new(snapshot, changes, ends));
    }

    /// Applies the transactions of the entries up to `index`, and notifies the subscribers. If there are `applied`
    /// tables, those contain the transactions already.
    fn publish(
        &self,
        index: u64,
        applied: Option<Arc<Tables>>,
        transactions: Vec<(u64, Transaction)>,
    ) {
        let (mut changes, mut ends) = (Vec::new(), Vec::with_capacity(transactions.len()));
        let mut watchers = self.inner.watchers.lock();
        let mut published = self.inner.published.write();
        let replaced =
            applied.map(|tables| mem::replace(&mut *published, Snapshot::new(index, tables)));
        let tables = published.advance(index);
        for (index, transaction) in transactions {
            let before = changes.len();
            match transaction {
                Transaction::Own(own) if replaced.is_some() => changes.extend(own),
                Transaction::Own(own) => {
                    changes.extend(own.into_iter().inspect(|it| it.apply(tables)))
                }
                Transaction::Foreign(actions) => {
                    changes.extend(actions.into_iter().filter_map(|it| it.replay(tables)))
                }
            }
            if changes.len() > before {
                ends.push((index, changes.len()));
            }
        }
        let snapshot = published.clone();
        drop(published);
        watchers.publish(Commit::new(snapshot, changes, ends));
        // The replaced tables are freed without a lock.
        drop(watchers);
    }
}

/// The content of a committed entry.
enum Transaction {
    /// This manager has proposed it, and has kept its changes.
    Own(Vec<Change>),
    /// It was decoded from the log.
    Foreign(Vec<Action>),
}

/// The first entries of a batch, as far as they are pending transactions of this manager.
struct Own {
    /// The changes of each.
    changes: Vec<Vec<Change>>,
    /// The tables after the batch, if it commits everything that is pending. No change is applied a second time then.
    tables: Option<Arc<Tables>>,
    /// The leadership that the next entry has ended.
    ended: Option<Leading>,
}

impl Own {
    /// Takes the changes. The transactions stay pending, and further ones can start.
    fn take<'a>(
        leading: &mut Option<Leading>,
        entries: impl Iterator<Item = &'a Entry> + Clone,
    ) -> Self {
        let pending = leading.iter_mut().flat_map(|it| &mut it.pending);
        let own = pending.zip(entries.clone());
        let own =
            own.take_while(|(pending, entry)| pending.request == wire::request_id(&entry.data));
        let changes: Vec<_> = own.map(|(it, _)| mem::take(&mut it.changes)).collect();
        // If another leader wrote an entry, our later transactions did not know of it. They cannot be committed.
        let ended = leading.take_if(|_| changes.len() < entries.count());
        let done = leading
            .as_ref()
            .filter(|it| it.pending.len() == changes.len());
        let tables = done.map(|it| Arc::new(it.head.clone()));
        Self {
            changes,
            tables,
            ended,
        }
    }

    /// Tells the callers the outcome.
    fn finish(mut self, leading: &Mutex<Option<Leading>>) {
        let committed: Vec<_> = match self.ended.as_mut().or(leading.lock().as_mut()) {
            Some(leading) => leading.pending.drain(..self.changes.len()).collect(),
            None => Vec::new(),
        };
        for waiter in committed.into_iter().flat_map(|it| it.waiting) {
            waiter.notify(Ok(()));
        }
        fail_pending(&mut self.ended);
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
