//! The reconcilers and node sessions of a leader. They are created for each term and keep no state from earlier terms.

use std::{collections::BTreeMap, sync::Arc};

use rand::{RngExt as _, seq::SliceRandom as _};
use skep_orchestrator::{
    Reconciler,
    driver::Driver,
    heartbeat,
    reconciler::{Write, apply_all},
    time::Time,
};
use skep_proto::v1::{Node, node_status::State};
use skep_store::{AnyObject, Error, Route, Store, Subscription, Task, Tx};

use super::{HEARTBEAT, Transaction, calendar::OnCalendar, decisions, sabotage, schedules, time};
use crate::{
    Violation,
    member::Member,
    plan::{MILLISECOND, Micros},
    scene::Scene,
};

/// The time after which a failed write of a node's state is repeated.
const RETRY: Micros = 500 * MILLISECOND;

/// The leadership of one member in one term.
pub(super) struct Term {
    member: u64,
    life: u64,
    /// The term of the consensus protocol.
    pub(super) number: u64,
    pub(super) store: Store,
    /// How much the clock of the member is ahead of virtual time.
    skew: Micros,
    loops: Vec<ReconcilerLoop>,
    /// The nodes that must send heartbeats, by ID.
    sessions: BTreeMap<String, Session>,
    /// Whether the member has new proposals.
    has_proposals: bool,
    /// Whether no reconciler has run in this term.
    is_new: bool,
}

/// A reconciler with its driver, as in `manager/src/reconcile.rs`.
struct ReconcilerLoop {
    driver: Driver<Box<dyn Reconciler>>,
    subscription: Subscription,
    /// The writes of the last plan that are not proposed yet.
    planned: Vec<Write>,
    /// The transactions of the last plan.
    commits: Vec<Transaction>,
}

/// The heartbeats of a node.
#[derive(Clone, Copy, Debug)]
struct Session {
    /// The time at which the node is declared down.
    deadline: Micros,
    /// Whether the node has registered in this term.
    is_open: bool,
}

impl Term {
    pub(super) fn new(member: &Member, number: u64, store: Store, scene: &Scene) -> Self {
        let mut reconcilers = skep_orchestrator::all();
        if let Some(calendar) = scene.calendar {
            reconcilers.push(Box::new(OnCalendar(Default::default(), calendar)));
        }
        let loops = reconcilers.into_iter().map(|reconciler| {
            let kinds = reconciler.watches().iter();
            let (_, subscription) = store.watch(kinds.map(|&kind| Route::Kind(kind)));
            ReconcilerLoop {
                driver: Driver::new(reconciler),
                subscription,
                planned: Vec::new(),
                commits: Vec::new(),
            }
        });
        let mut term = Self {
            member: member.id,
            life: member.life,
            number,
            skew: scene.skew(member.id),
            loops: loops.collect(),
            sessions: BTreeMap::new(),
            has_proposals: true,
            is_new: true,
            store,
        };
        term.expect_nodes(scene.now);
        term
    }

    /// Whether the member still leads in this term.
    pub(super) fn is_of(&self, member: &Member) -> bool {
        let process = member.process.as_ref();
        (member.id, member.life) == (self.member, self.life)
            && process.is_some_and(|process| process.core.leading() == Some(self.number))
    }

    /// Returns the time by the clock of this member.
    pub(super) fn now(&self, scene: &Scene) -> Time {
        time(scene.now + self.skew)
    }

    /// Returns whether there are new proposals since the last call.
    pub(super) fn take_proposals(&mut self) -> bool {
        std::mem::take(&mut self.has_proposals)
    }

    /// Begins a transaction of this leader.
    pub(super) fn update(
        &mut self,
        transaction: impl FnOnce(&mut Tx) -> Result<(), Error> + 'static,
    ) -> Transaction {
        self.has_proposals = true;
        let store = self.store.clone();
        Transaction::begin(async move { store.update(transaction).await })
    }

    /// Runs each reconciler that has a reason to run. Returns the number of plans with writes.
    pub(super) fn run(&mut self, scene: &mut Scene) -> Result<u64, Violation> {
        self.expire(scene.now);
        let now = self.now(scene);
        let mut plans = 0;
        // The reconcilers of the product are separate tasks, so their order varies.
        self.loops.shuffle(&mut scene.rng);
        for entry in &mut self.loops {
            if scene.chance(0.8) && entry.run(&self.store, now, &mut self.is_new, scene)? {
                plans += 1;
                self.has_proposals = true;
            }
        }
        Ok(plans)
    }

    /// Expects the nodes of earlier terms to register.
    fn expect_nodes(&mut self, now: Micros) {
        let snapshot = self.store.snapshot();
        let up = snapshot
            .all::<Node>()
            .filter(|node| node.status().state() != State::Down);
        let deadline = now + HEARTBEAT * Micros::from(heartbeat::GRACE_UNKNOWN);
        let session = Session {
            deadline,
            is_open: false,
        };
        self.sessions = up.map(|node| (node.id.clone(), session)).collect();
        let ids: Vec<_> = self.sessions.keys().cloned().collect();
        // If this fails, the nodes keep their states until they register or are declared down.
        self.update(move |tx| ids.iter().try_for_each(|id| set(tx, id, State::Unknown)));
    }

    /// Marks nodes as down if their heartbeats have timed out.
    fn expire(&mut self, now: Micros) {
        let lapsed = self.sessions.iter().filter(|(_, it)| it.deadline <= now);
        let lapsed: Vec<_> = lapsed.map(|(id, _)| id.clone()).collect();
        for id in lapsed {
            let node = id.clone();
            let written = self.update(move |tx| set(tx, &node, State::Down)).result();
            match written {
                Some(Err(_)) => {
                    let deadline = now + RETRY;
                    let is_open = false;
                    self.sessions.insert(id, Session { deadline, is_open });
                }
                _ => drop(self.sessions.remove(&id)),
            }
        }
    }

    /// Opens a session for a node. It begins when the transaction is committed.
    pub(super) fn register(&mut self, node: &str, now: Micros) -> Transaction {
        let session = Session {
            deadline: now + HEARTBEAT * Micros::from(heartbeat::GRACE),
            is_open: true,
        };
        self.sessions.insert(node.to_owned(), session);
        let node = node.to_owned();
        self.update(move |tx| match tx.get::<Node>(&node) {
            Some(_) => set(tx, &node, State::Ready),
            None => Err(Error::NotFound),
        })
    }

    /// Records a heartbeat. Returns `false` if the node has to register first.
    pub(super) fn heartbeat(&mut self, node: &str, now: Micros) -> bool {
        let session = self.sessions.get_mut(node).filter(|it| it.is_open);
        session.is_some_and(|session| {
            session.deadline = now + HEARTBEAT * Micros::from(heartbeat::GRACE);
            true
        })
    }
}

/// Sets the state of a node if it exists.
fn set(tx: &mut Tx, id: &str, state: State) -> Result<(), Error> {
    let stored = tx.get::<Node>(id);
    let Some(stored) = stored.filter(|node| node.status().state() != state) else {
        return Ok(());
    };
    let mut node = Node::clone(stored);
    node.status_mut().set_state(state);
    tx.update(node).map(drop)
}

impl ReconcilerLoop {
    /// Runs the reconciler once, unless its last writes are not committed yet. Returns whether it has written.
    fn run(
        &mut self,
        store: &Store,
        now: Time,
        is_new: &mut bool,
        scene: &mut Scene,
    ) -> Result<bool, Violation> {
        if self.planned.is_empty() && self.has_ended(now) {
            self.plan(store, now, is_new, scene)?;
        }
        // Others can write between a plan and its transactions, and between two transactions of a large plan.
        if self.planned.is_empty() || scene.chance(0.3) {
            return Ok(false);
        }
        let length = match scene.chance(0.2) {
            true => scene.rng.random_range(1..=self.planned.len()),
            false => self.planned.len(),
        };
        let batch: Vec<_> = self.planned.drain(..length).collect();
        let store = store.clone();
        self.commits.push(Transaction::begin(async move {
            let written = store.update(|tx| Ok::<_, Error>(apply_all(batch, tx)));
            written.await?.map_or(Ok(()), Err)
        }));
        Ok(true)
    }

    /// Whether all transactions of the last plan have ended. If so, the driver receives their result.
    fn has_ended(&mut self, now: Time) -> bool {
        let results = self.commits.iter_mut().map(Transaction::result);
        let Some(results) = results.collect::<Option<Vec<_>>>() else {
            return false;
        };
        if !std::mem::take(&mut self.commits).is_empty() {
            let result: Result<(), Error> = results.into_iter().collect();
            self.driver.committed(result.as_ref().copied(), now);
        }
        true
    }

    fn plan(
        &mut self,
        store: &Store,
        now: Time,
        is_new: &mut bool,
        scene: &mut Scene,
    ) -> Result<(), Violation> {
        let event = self.subscription.try_next();
        if event.is_none() && self.driver.wake_at().is_none_or(|at| at > now) {
            return Ok(());
        }
        let snapshot = store.snapshot();
        let mut writes = self.driver.run(&snapshot, event, now);
        if let Some(mutation) = scene.mutation {
            let is_first = std::mem::take(is_new);
            writes = sabotage::spoil(mutation, &writes, &snapshot, is_first);
        }
        let parts: Vec<_> = writes.iter().flat_map(Write::parts).collect();
        decisions::check(&parts, &snapshot, now)?;
        if let Some(calendar) = scene.calendar {
            schedules::check(&parts, &snapshot, calendar, now)?;
        }
        writes.iter_mut().for_each(|write| rename(write, scene));
        self.planned = writes;
        Ok(())
    }
}

/// Gives a new object an ID that depends on the seed. The IDs of the product are random.
pub(super) fn rename(write: &mut Write, scene: &mut Scene) {
    if let Write::Group(writes) = write {
        writes.iter_mut().for_each(|write| rename(write, scene));
    } else if let Write::Create(AnyObject::Task(task)) = write {
        let mut renamed = Task::clone(task);
        renamed.id = format!("t{:016x}", scene.rng.random::<u64>());
        *write = Write::Create(renamed.into());
    } else if let Write::Create(AnyObject::Resource(resource)) = write {
        Arc::make_mut(resource).id = format!("r{:016x}", scene.rng.random::<u64>());
    } else if let Write::Create(AnyObject::Extension(extension)) = write {
        Arc::make_mut(extension).id = extension.annotations().name.clone();
    }
}
