//! A simulated cluster: a store, the reconcilers, simulated agents, and a clock that jumps to the next
//! event.
//!
//! It shows what a change would do ([`crate::forecast`]). The scenario tests use it too.

use std::{
    collections::BTreeSet,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll, Waker},
    time::Duration,
};

use parking_lot::Mutex;
use skep_proto::v1::{Service, TaskState, node_status};
use skep_store::{
    Change, Entry, Error, Event, Proposal, Propose, Route, Snapshot, Store, Subscription, Task, Tx,
};

use super::facts::{is_on_node, node_of};
use crate::{
    agents::{Agents, regression, state_on_node},
    canary,
    driver::Driver,
    reconciler::{Reconciler, Write, apply_all, batches},
    time::Time,
};

/// The memory in bytes that a stored object needs in addition to its encoded size, roughly.
const OBJECT_BYTES: usize = 1000;

/// A reconciler with its driver and its events.
struct ReconcilerLoop {
    driver: Driver<Box<dyn Reconciler>>,
    subscription: Subscription,
}

/// A log without replication. It commits every proposal.
#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<Proposal>>>);

impl Propose for Log {
    fn propose(&self, proposal: Proposal) -> Result<(), Error> {
        self.0.lock().push(proposal);
        Ok(())
    }
}

/// A simulated cluster.
pub(crate) struct Simulation {
    pub store: Store,
    log: Log,
    index: u64,
    clock: Arc<AtomicU64>,
    loops: Vec<ReconcilerLoop>,
    commits: Subscription,
    /// The IDs of the tasks that an agent may have to act on.
    active: BTreeSet<String>,
    pub agents: Agents,
    /// Whether agents report between a plan and its commit, which causes conflicts.
    pub is_hurried: bool,
    /// The memory of all objects that the reconcilers have created.
    pub created_bytes: usize,
}

impl Simulation {
    /// Creates a copy of a cluster. Changes of the copy do not affect the original.
    pub fn new(snapshot: &Snapshot, now: Time) -> Self {
        let clock = Arc::new(AtomicU64::new(nanos(now)));
        let read = clock.clone();
        let store = Store::new(move || time_at(&read).into());
        store.restore(snapshot.index(), snapshot.clone());
        let log = Log::default();
        store.lead(1, Arc::new(log.clone()));
        let (_, commits) = store.watch([Route::All]);
        let on_nodes = snapshot.all::<Task>().filter(|task| is_on_node(task));
        let mut simulation = Self {
            store,
            log,
            index: snapshot.index(),
            clock,
            loops: Vec::new(),
            commits,
            active: on_nodes.map(|task| task.id.clone()).collect(),
            agents: Agents::default(),
            is_hurried: false,
            created_bytes: 0,
        };
        simulation.change_leader();
        simulation
    }

    /// Replaces all reconcilers by new ones, as a change of leader does.
    pub fn change_leader(&mut self) {
        self.loops.clear();
        for reconciler in super::all() {
            self.add_reconciler(reconciler);
        }
    }

    /// Adds a reconciler until the next change of leader.
    pub fn add_reconciler(&mut self, reconciler: Box<dyn Reconciler>) {
        let kinds = reconciler.watches().iter();
        let (_, subscription) = self.store.watch(kinds.map(|&kind| Route::Kind(kind)));
        self.loops.push(ReconcilerLoop {
            driver: Driver::new(reconciler),
            subscription,
        });
    }

    /// Removes all reconcilers, so that a test can run its own.
    #[cfg(test)]
    pub fn remove_reconcilers(&mut self) {
        self.loops.clear();
    }

    /// Returns the simulated time.
    pub fn now(&self) -> Time {
        time_at(&self.clock)
    }

    /// Sets the clock. Nothing runs.
    pub fn set_time(&mut self, time: Time) {
        self.clock.store(nanos(time), Ordering::Relaxed);
    }

    pub fn snapshot(&self) -> Snapshot {
        self.store.snapshot()
    }

    /// Runs and commits a transaction.
    pub fn update<R, E: From<Error>>(
        &mut self,
        transaction: impl FnOnce(&mut Tx) -> Result<R, E>,
    ) -> Result<R, E> {
        // Each transaction has a different time.
        self.clock.fetch_add(1000, Ordering::Relaxed);
        let result = {
            let mut update = pin!(self.store.update(transaction));
            let mut context = Context::from_waker(Waker::noop());
            loop {
                if let Poll::Ready(result) = update.as_mut().poll(&mut context) {
                    break result;
                }
                let proposals = std::mem::take(&mut *self.log.0.lock());
                for proposal in proposals {
                    self.index += 1;
                    let data = proposal.data;
                    self.store.apply(&[Entry {
                        index: self.index,
                        data,
                    }])?;
                }
            }
        };
        while let Some(event) = self.commits.try_next() {
            self.observe(event);
        }
        result
    }

    fn observe(&mut self, event: Event) {
        let Event::Commits(commits) = event else {
            return;
        };
        for change in commits.iter().flat_map(|commit| &commit.changes) {
            check(change);
            if let Some(task) = change.current::<Task>()
                && is_on_node(task)
            {
                self.active.insert(task.id.clone());
            }
        }
    }

    /// Runs each reconciler once, if it has a reason to run. Returns whether anything changed.
    pub fn decide(&mut self) -> bool {
        let mut any = false;
        for n in 0..self.loops.len() {
            let now = self.now();
            let entry = &mut self.loops[n];
            let is_due = entry.driver.wake_at().is_some_and(|at| at <= now);
            let event = entry.subscription.try_next();
            if event.is_none() && !is_due {
                continue;
            }
            let writes = entry.driver.run(&self.store.snapshot(), event, now);
            any |= !writes.is_empty();
            if self.is_hurried {
                any |= self.act();
            }
            let result = self.commit(writes);
            let now = self.now();
            self.loops[n]
                .driver
                .committed(result.as_ref().copied(), now);
        }
        any
    }

    fn commit(&mut self, writes: Vec<Write>) -> Result<(), Error> {
        let parts = writes.iter().flat_map(Write::parts);
        let created = parts.filter(|write| matches!(write, Write::Create(_)));
        self.created_bytes += created.map(|it| it.size() + OBJECT_BYTES).sum::<usize>();
        let mut result = Ok(());
        for batch in batches(writes) {
            let conflict = self.update(|tx| Ok::<_, Error>(apply_all(batch, tx)))?;
            result = conflict.map_or(result, Err);
        }
        result
    }

    /// Moves each task on an available node to its next state. Returns whether anything changed.
    pub fn act(&mut self) -> bool {
        let snapshot = self.snapshot();
        let mut any = false;
        for id in std::mem::take(&mut self.active) {
            let task = snapshot.get::<Task>(&id);
            let Some(task) = task.filter(|task| is_on_node(task)) else {
                continue;
            };
            let node = node_of(&snapshot, task);
            let is_up = node.is_some_and(|node| node.status().state() == node_status::State::Ready);
            if let Some(next) = self.agents.next(task, self.now()).filter(|_| is_up) {
                any |= self.report(&id, next).is_ok();
            } else {
                self.active.insert(id);
            }
        }
        any
    }

    /// Stores a task state in the same way as the dispatcher does for a report.
    pub fn report(&mut self, id: &str, state: TaskState) -> Result<(), Error> {
        let now = self.now();
        self.update(|tx| {
            let task = tx.get::<Task>(id).ok_or(Error::NotFound)?;
            let mut task = Task::clone(task);
            let mut status = task.status().clone();
            status.set_state(state);
            status.applied_at = Some(now.into());
            canary::park(&task, &mut status, || {
                tx.get::<Service>(&task.service_id).map(Arc::as_ref)
            });
            task.status = Some(status);
            tx.update(task).map(drop)
        })
    }

    /// Returns the time of the next event, unless something can happen now.
    pub fn next_wake(&self) -> Option<Time> {
        let snapshot = self.snapshot();
        let active = self.active.iter().filter_map(|id| snapshot.get::<Task>(id));
        let crashes = active
            .filter(|task| state_on_node(task) == TaskState::Running)
            .filter_map(|task| self.agents.crashes_at(task));
        self.loops
            .iter()
            .filter_map(|entry| entry.driver.wake_at())
            .chain(crashes)
            .min()
    }
}

fn nanos(time: Time) -> u64 {
    let since = time.saturating_since(Time::default());
    u64::try_from(since.as_nanos()).unwrap_or(u64::MAX)
}

fn time_at(clock: &AtomicU64) -> Time {
    Time::default() + Duration::from_nanos(clock.load(Ordering::Relaxed))
}

/// Checks in tests that a task only makes progress.
fn check(change: &Change) {
    if let Change::Update { old, new } = change
        && let (Some(old), Some(new)) = (old.get::<Task>(), new.get::<Task>())
    {
        debug_assert_eq!(regression(old, new), None, "{new:?}");
    }
}
