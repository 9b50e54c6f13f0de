//! Decides when a reconciler runs, and with which trigger.

use std::time::Duration;

use skep_store::{Change, Error, Event, Snapshot};

use crate::{
    reconciler::{Reconciler, Trigger, View, Write},
    time::Time,
};

/// The delay before the next run after a write error other than a conflict.
const RETRY: Duration = Duration::from_millis(500);

/// A reconciler, and the time of its next run.
///
/// This is the part of a reconciler's loop that needs no I/O. The caller waits for events and for
/// [`Self::wake_at`], and commits the writes.
#[derive(Debug)]
pub struct Driver<R> {
    reconciler: R,
    /// The time that the reconciler requested.
    wake_at: Option<Time>,
    /// When failed writes are planned again.
    retry_at: Option<Time>,
    /// Whether the next run must look at everything.
    resync: bool,
    /// The objects that the last run changed, as they were in its snapshot. If the writes fail, they are
    /// the changes of the next run.
    written: Vec<Change>,
}

impl<R: Reconciler> Driver<R> {
    /// Creates the driver. The first run is due at once.
    pub fn new(reconciler: R) -> Self {
        Self {
            reconciler,
            wake_at: None,
            retry_at: Some(Time::default()),
            resync: true,
            written: Vec::new(),
        }
    }

    /// Returns the time of the next run if no event comes before.
    pub fn wake_at(&self) -> Option<Time> {
        self.wake_at.into_iter().chain(self.retry_at).min()
    }

    /// Whether a run with this event looks at everything.
    pub fn would_resync(&self, event: Option<&Event>) -> bool {
        self.resync || matches!(event, Some(Event::Lagged(_)))
    }

    /// Runs the reconciler because of an event, or because [`Self::wake_at`] has come. Returns the
    /// writes to commit. After that, call [`Self::committed`].
    ///
    /// `snapshot` must be taken after `event` was received. It may be newer: the missing events cause
    /// another run.
    pub fn run(&mut self, snapshot: &Snapshot, event: Option<Event>, now: Time) -> Vec<Write> {
        let mut changes = std::mem::take(&mut self.written);
        let trigger = match event {
            _ if self.resync => Trigger::Resync,
            Some(Event::Lagged(_)) => Trigger::Resync,
            Some(Event::Commits(commits)) => {
                let committed = commits.iter().flat_map(|commit| &commit.changes);
                changes.extend(committed.cloned());
                Trigger::Changes(changes)
            }
            None if changes.is_empty() => Trigger::Timer,
            None => Trigger::Changes(changes),
        };
        self.resync = false;
        self.retry_at = None;
        let plan = self.reconciler.plan(&View {
            snapshot,
            trigger: &trigger,
            now,
        });
        debug_assert!(
            plan.wake_at.is_none_or(|at| at > now),
            "{} wants to run again at once",
            self.reconciler.name()
        );
        // A plan made from a list of changes did not look at everything, so it must not postpone an
        // earlier wake-up.
        let due = self
            .wake_at
            .filter(|_| matches!(trigger, Trigger::Changes(_)));
        self.wake_at = due.into_iter().chain(plan.wake_at).min();
        for write in &plan.writes {
            write.present(snapshot, &mut self.written);
        }
        plan.writes
    }

    /// Records whether the writes of the last run were committed.
    pub fn committed(&mut self, result: Result<(), &Error>, now: Time) {
        match result {
            Ok(()) => self.written.clear(),
            // Somebody else changed the object first. If that change fails too, there is no event for it,
            // so the next run must not wait for one.
            Err(Error::OutOfSequence | Error::NotFound) => self.retry_at = Some(now),
            Err(error) => {
                let is_conflict = matches!(error, Error::Exists);
                self.resync = true;
                self.retry_at = Some(if is_conflict { now } else { now + RETRY });
            }
        }
    }
}
