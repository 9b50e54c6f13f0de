//! The interface of reconcilers.
//!
//! A [`Reconciler`] is a pure function: it receives a snapshot, the changes and the time, and
//! returns the writes that it proposes and the time of its next run. It has no I/O, no tasks, no
//! locks and no clock. A [`Driver`](crate::driver::Driver) tells when to run it.

use std::sync::Arc;

use prost::Message as _;
use skep_store::{AnyObject, Change, Error, Kind, MAX_PROPOSAL_BYTES, Object, Snapshot, Tx};

use crate::time::Time;

/// The largest size of a group in bytes. The remainder of a transaction is for what the store adds to each object.
const MAX_GROUP_BYTES: usize = MAX_PROPOSAL_BYTES / 8 * 7;

macro_rules! each_kind {
    ($any:expr, $object:ident => $body:expr) => {
        match $any {
            AnyObject::Node($object) => $body,
            AnyObject::Service($object) => $body,
            AnyObject::Task($object) => $body,
            AnyObject::Network($object) => $body,
            AnyObject::Cluster($object) => $body,
            AnyObject::Secret($object) => $body,
            AnyObject::Config($object) => $body,
            AnyObject::Resource($object) => $body,
            AnyObject::Extension($object) => $body,
            AnyObject::Volume($object) => $body,
        }
    };
}

/// A component that runs on the leader and proposes writes to the store.
pub trait Reconciler: Send {
    /// Its name in logs and metrics.
    fn name(&self) -> &'static str;

    /// The kinds of objects that its decisions depend on. Changes of other kinds do not run it.
    fn watches(&self) -> &'static [Kind];

    /// Decides what to write.
    ///
    /// The driver calls this again only after the writes of the last plan were committed or have failed. The objects of
    /// failed writes are among the changes of the next run. Every decision must follow from `view.snapshot` and
    /// `view.now` alone. `view.trigger` only helps to skip objects that have not changed.
    fn plan(&mut self, view: &View<'_>) -> Plan;
}

/// The input of a reconciler.
#[derive(Debug)]
pub struct View<'a> {
    /// The committed objects.
    pub snapshot: &'a Snapshot,
    /// The reason for this run.
    pub trigger: &'a Trigger,
    /// The current time.
    pub now: Time,
}

/// The reason why a reconciler runs.
#[derive(Debug)]
pub enum Trigger {
    /// Any object may have changed.
    Resync,
    /// Exactly these objects have changed since the last run.
    Changes(Vec<Change>),
    /// Nothing has changed. The time that the last plan requested has come.
    Timer,
}

impl Reconciler for Box<dyn Reconciler> {
    fn name(&self) -> &'static str {
        (**self).name()
    }
    fn watches(&self) -> &'static [Kind] {
        (**self).watches()
    }
    fn plan(&mut self, view: &View<'_>) -> Plan {
        (**self).plan(view)
    }
}

/// The writes that a reconciler proposes, and when it must run again.
#[derive(Debug, Default)]
pub struct Plan {
    /// The writes. They are committed in this order, in one or more transactions. Each can fail alone.
    ///
    /// So a decision must not rely on another write of the plan. Either both are in [a group](Self::together), or the
    /// decision waits for the next plan, which sees the result.
    pub writes: Vec<Write>,
    /// The time of the next run if nothing changes before.
    pub wake_at: Option<Time>,
}

/// A write. It fails if the object was changed after the snapshot on which the reconciler decided.
#[derive(Clone, Debug, PartialEq)]
pub enum Write {
    /// Creates an object.
    Create(AnyObject),
    /// Replaces an object. `meta.version` must be the version in the snapshot.
    Update(AnyObject),
    /// Removes an object.
    Remove(AnyObject),
    /// Writes nothing, but fails if the object was changed. That is useful in a group.
    Expect(AnyObject),
    /// Commits all of these writes, or none of them.
    Group(Vec<Write>),
}

impl Plan {
    /// Adds the creation of an object.
    pub fn create(&mut self, object: impl Into<AnyObject>) {
        self.writes.push(Write::Create(object.into()));
    }

    /// Adds an update of an object that was copied from the snapshot and changed.
    pub fn update(&mut self, object: impl Into<AnyObject>) {
        self.writes.push(Write::Update(object.into()));
    }

    /// Adds the removal of an object of the snapshot.
    pub fn remove<T: Object>(&mut self, object: &Arc<T>) {
        self.writes.push(Write::Remove(object.clone().wrap()));
    }

    /// Makes the current group depend on an object of the snapshot.
    pub fn expect<T: Object>(&mut self, object: &Arc<T>) {
        self.writes.push(Write::Expect(object.clone().wrap()));
    }

    /// Makes a group of the writes that `decide` adds.
    ///
    /// Writes that are too large for one transaction stay separate, because their group could never be committed.
    pub fn together<T>(&mut self, decide: impl FnOnce(&mut Self) -> T) -> T {
        let start = self.writes.len();
        let result = decide(self);
        let added = &self.writes[start..];
        if added.len() > 1 && added.iter().map(Write::size).sum::<usize>() <= MAX_GROUP_BYTES {
            let group = self.writes.split_off(start);
            self.writes.push(Write::Group(group));
        }
        result
    }

    /// Requests the next run no later than `at`.
    pub fn wake_at(&mut self, at: Time) {
        self.wake_at = Some(self.wake_at.map_or(at, |earlier| earlier.min(at)));
    }
}

impl Write {
    /// Returns the writes of a group, or this write itself.
    pub fn parts(&self) -> Vec<&Self> {
        match self {
            Self::Group(writes) => writes.iter().flat_map(Self::parts).collect(),
            write => vec![write],
        }
    }

    /// Adds a no-op change for each stored object that this write changes: both its old and new state come from the
    /// snapshot.
    pub(crate) fn present(&self, snapshot: &Snapshot, changes: &mut Vec<Change>) {
        fn stored<T: Object>(snapshot: &Snapshot, object: &Arc<T>) -> Option<AnyObject> {
            snapshot
                .get::<T>(object.id())
                .map(|stored| stored.clone().wrap())
        }
        match self {
            Self::Create(_) => {}
            Self::Update(any) | Self::Remove(any) | Self::Expect(any) => {
                let old = each_kind!(any, object => stored(snapshot, object));
                changes.extend(old.map(|old| Change::Update {
                    new: old.clone(),
                    old,
                }));
            }
            Self::Group(writes) => writes.iter().for_each(|it| it.present(snapshot, changes)),
        }
    }

    /// Returns the size in bytes of the objects in a transaction.
    pub fn size(&self) -> usize {
        match self {
            Self::Create(any) | Self::Update(any) | Self::Remove(any) => {
                each_kind!(any, object => object.encoded_len())
            }
            Self::Expect(_) => 0,
            Self::Group(writes) => writes.iter().map(Self::size).sum(),
        }
    }

    /// Adds the write to a transaction. Fails if an object was changed since the snapshot. The other
    /// writes of the transaction are not affected.
    pub fn apply(self, tx: &mut Tx) -> Result<(), Error> {
        match self {
            Self::Create(any) => {
                each_kind!(any, object => tx.create(Arc::unwrap_or_clone(object)).map(drop))
            }
            Self::Update(any) => {
                each_kind!(any, object => tx.update(Arc::unwrap_or_clone(object)).map(drop))
            }
            Self::Remove(any) => each_kind!(any, object => remove(tx, &object)),
            Self::Expect(any) => each_kind!(any, object => expect(tx, &object)),
            Self::Group(writes) => {
                tx.all_or_none(|tx| writes.into_iter().try_for_each(|write| write.apply(tx)))
            }
        }
    }
}

/// Divides the writes of a plan into batches that fit into a transaction each.
pub fn batches(writes: Vec<Write>) -> Vec<Vec<Write>> {
    let parts = skep_store::split(&writes, Write::size);
    let lengths: Vec<_> = parts.into_iter().map(<[Write]>::len).collect();
    let mut writes = writes.into_iter();
    let batches = lengths.into_iter();
    batches
        .map(|length| writes.by_ref().take(length).collect())
        .collect()
}

/// Adds those writes to a transaction that do not fail. Returns the last error of the others.
pub fn apply_all(batch: Vec<Write>, tx: &mut Tx) -> Option<Error> {
    batch
        .into_iter()
        .filter_map(|write| write.apply(tx).err())
        .last()
}

fn remove<T: Object>(tx: &mut Tx, object: &Arc<T>) -> Result<(), Error> {
    expect(tx, object)?;
    tx.remove::<T>(object.id()).map(drop)
}

fn expect<T: Object>(tx: &Tx, object: &Arc<T>) -> Result<(), Error> {
    let stored = tx.get::<T>(object.id()).ok_or(Error::NotFound)?;
    match stored.version() == object.version() {
        true => Ok(()),
        false => Err(Error::OutOfSequence),
    }
}
