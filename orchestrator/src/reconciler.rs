//! The interface of reconcilers.
//!
//! A [`Reconciler`] is a pure function: it receives a snapshot, the changes and the time, and
//! returns the writes that it proposes and the time of its next run. It has no I/O, no tasks, no
//! locks and no clock. A [`Driver`](crate::driver::Driver) tells when to run it.

use std::sync::Arc;

use prost::Message as _;
use skep_store::{AnyObject, Change, Error, Kind, Object, Snapshot, Tx};

use crate::time::Time;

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
    /// The writes. They are committed in this order, in one or more transactions.
    pub writes: Vec<Write>,
    /// The time of the next run if nothing changes before.
    pub wake_at: Option<Time>,
}

/// A write. It fails if the object was changed after the snapshot on which the reconciler decided.
#[derive(Clone, Debug)]
pub enum Write {
    /// Creates an object.
    Create(AnyObject),
    /// Replaces an object. `meta.version` must be the version in the snapshot.
    Update(AnyObject),
    /// Removes an object.
    Remove(AnyObject),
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

    /// Requests the next run no later than `at`.
    pub fn wake_at(&mut self, at: Time) {
        self.wake_at = Some(self.wake_at.map_or(at, |earlier| earlier.min(at)));
    }
}

impl Write {
    /// Returns a no-op change for the target of this write: both its old and new state come from the snapshot. `None`
    /// if the write creates the object.
    pub(crate) fn present(&self, snapshot: &Snapshot) -> Option<Change> {
        fn stored<T: Object>(snapshot: &Snapshot, object: &Arc<T>) -> Option<AnyObject> {
            snapshot
                .get::<T>(object.id())
                .map(|stored| stored.clone().wrap())
        }
        let any = match self {
            Self::Create(_) => return None,
            Self::Update(any) | Self::Remove(any) => any,
        };
        let old = each_kind!(any, object => stored(snapshot, object))?;
        let new = old.clone();
        Some(Change::Update { old, new })
    }

    /// Returns the size in bytes of the object in a transaction.
    pub fn size(&self) -> usize {
        let (Self::Create(any) | Self::Update(any) | Self::Remove(any)) = self;
        each_kind!(any, object => object.encoded_len())
    }

    /// Adds the write to a transaction. Fails if the object was changed since the snapshot. The other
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
        }
    }
}

fn remove<T: Object>(tx: &mut Tx, object: &Arc<T>) -> Result<(), Error> {
    match tx.get::<T>(object.id()) {
        Some(stored) if stored.version() != object.version() => Err(Error::OutOfSequence),
        _ => tx.remove::<T>(object.id()).map(drop),
    }
}
