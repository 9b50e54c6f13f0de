//! A member of the group without clock, socket, thread or disk: its replica, its store, and every
//! decision that connects them.
//!
//! The product (`node`) and the simulator drive the same [`Core`]. They report events to it: a tick, a
//! message, a durable append, a peer that cannot be reached. After each event, or several of them, they
//! run one iteration:
//!
//! 1. [`Core::start_requests`] proposes what the store and the callers want, and starts reads.
//! 2. [`Core::take_output`] returns messages to send and an append to write. After that is done,
//!    [`Core::apply`] updates the store. This repeats while there is output and the disk accepts
//!    appends.
//! 3. [`Core::answer_requests`] answers the callers whose requests are finished.
//! 4. [`Core::start_snapshot`] returns a snapshot to write, if one is due.
//!
//! [`Core::wake_at`] returns when the next iteration is due if there is no event.

mod changes;
mod clocks;
mod dead_leader;
mod leadership;
mod proposals;
mod reachability;
mod reads;
mod snapshots;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use rand::{SeedableRng, rngs::StdRng};
use skep_store::{Entry, Store};
use tokio::{sync::oneshot, time::Instant};

pub(crate) use self::reads::MAX_READS;
use self::{
    changes::Changes, dead_leader::EarlyElection, proposals::Proposals,
    reachability::Reachabilities, reads::Reads, snapshots::Snapshots,
};
pub use self::{
    proposals::{Proposer, QueuedProposal},
    reads::Read,
};
use crate::{
    Error, Rotation, WrittenSnapshot,
    codec::Incoming,
    log::Loaded,
    replica::{Append, Output, Replica, ReplicaConfig, is_change},
};

/// A job for the disk. The driver queues jobs and executes them in order.
#[derive(Debug)]
pub enum LogJob {
    /// An append. Consecutive ones can be written as one, see [`merge_appends`](crate::disk::merge_appends).
    Append(Append),
    /// Makes a written snapshot the current one, and then drops the entries up to `compact`.
    Save {
        /// The snapshot.
        snapshot: WrittenSnapshot,
        /// The index of the last entry to drop.
        compact: u64,
    },
}

/// Receives the result of a request.
pub type Answer = oneshot::Sender<Result<(), Error>>;

/// A member of the group with its store: everything that decides, without I/O.
pub struct Core {
    replica: Replica,
    store: Store,
    /// Generates the IDs of requests and membership changes.
    rng: StdRng,
    peers: Reachabilities,
    /// The seconds by which the clock of each peer is ahead of this member's. Without an entry, they agree.
    pub(crate) clock_offsets: BTreeMap<u64, i64>,
    proposals: Proposals,
    changes: Changes,
    reads: Reads,
    snapshots: Snapshots,
    /// The term in which the store leads.
    leading: Option<u64>,
    /// The store may lead when this entry is applied.
    lead_after: u64,
    /// The number of the newest append.
    appended: u64,
    /// The number of the newest append that is durable.
    persisted: u64,
    /// The number of ticks for which appends have waited without any of them becoming durable.
    stalled_ticks: usize,
    /// Set while the process of the leader has ended and there is no new leader yet.
    early_election: Option<EarlyElection>,
    /// The last term in which this member has accepted a report that the leader has ended.
    reported_term: u64,
    /// Callers that wait for another leader.
    transfers: Vec<Answer>,
    /// Results that are sent to their callers with [`Self::answer_requests`].
    results: Vec<(Answer, Result<(), Error>)>,
    /// Set when this member must stop: the time at which it stops even if it still leads.
    stop_at: Option<Instant>,
    /// Whether the status has changed since the driver published it.
    status_changed: bool,
}

impl Core {
    /// Creates a member that continues from the content of its log, and restores `store` from it.
    ///
    /// `rotation` is that of the log. `proposer` creates the queue for the proposals of the store.
    /// `seed` must be random, because it determines the IDs of requests.
    ///
    /// # Errors
    /// If the log has gaps or contradicts itself.
    pub fn new(
        config: &ReplicaConfig,
        loaded: Loaded,
        rotation: Option<Rotation>,
        store: Store,
        proposer: Proposer,
        seed: u64,
    ) -> Result<Self, Error> {
        let snapshots = Snapshots::new(&loaded, rotation);
        let (replica, restored) = Replica::new(config, loaded)?;
        if let Some(restored) = restored {
            store.restore(restored.index, restored.tables);
        }
        Ok(Self {
            replica,
            store,
            rng: StdRng::seed_from_u64(seed),
            peers: Reachabilities::default(),
            clock_offsets: BTreeMap::new(),
            proposals: Proposals::new(proposer),
            changes: Changes::default(),
            reads: Reads::default(),
            snapshots,
            leading: None,
            lead_after: 0,
            appended: 0,
            persisted: 0,
            stalled_ticks: 0,
            early_election: None,
            reported_term: 0,
            transfers: Vec::new(),
            results: Vec::new(),
            stop_at: None,
            status_changed: true,
        })
    }

    /// Returns the replica, to read its state.
    pub fn replica(&self) -> &Replica {
        &self.replica
    }

    /// Returns the term in which the store of this member leads and accepts writes.
    pub fn leading(&self) -> Option<u64> {
        self.leading
    }

    /// Whether the status has changed since the last call. The index of the applied entries is not
    /// part of this.
    pub(crate) fn take_status_changed(&mut self) -> bool {
        std::mem::take(&mut self.status_changed)
    }

    /// Advances the time by one tick.
    pub fn tick(&mut self) {
        self.replica.tick();
        self.replica.campaign_if_only_voter();
        self.transfer_if_stalled();
        self.transfer_if_clock_is_wrong();
        self.fail_transfers();
        self.trim_log();
    }

    /// Processes a message from a peer. An invalid one is dropped.
    ///
    /// # Errors
    /// If this member must stop, because its log lacks entries or a newer version has written the
    /// leader's snapshot.
    pub fn step(&mut self, incoming: Incoming) -> Result<(), Error> {
        match self.replica.step(incoming) {
            Err(error) if error.is_newer() || matches!(error, Error::Lost { .. }) => Err(error),
            Err(error) => {
                tracing::debug!(%error, "raft message dropped");
                Ok(())
            }
            Ok(()) => Ok(()),
        }
    }

    /// Reports that the append with this number, and all earlier ones, are durable.
    pub fn persisted(&mut self, number: u64) {
        self.persisted = number;
        self.set_stalled_ticks(0);
        self.replica.persisted(number);
    }

    /// Starts the work that is due: proposals of the store, membership changes, and reads. `proposals`
    /// and `reads` return the next one in their queues.
    pub fn start_requests(
        &mut self,
        now: Instant,
        proposals: impl FnMut() -> Option<QueuedProposal>,
        reads: impl FnMut() -> Option<Read>,
    ) {
        self.start_early_election(now);
        self.propose(now, proposals);
        self.propose_changes();
        self.start_reads(reads);
    }

    /// Returns work for the driver, if there is any. The driver sends the messages, writes the append,
    /// and then passes the output to [`Self::apply`].
    ///
    /// # Errors
    /// If this member must stop. [`Error::Removed`] if it is not a member any more.
    pub fn take_output(&mut self) -> Result<Option<Output>, Error> {
        if self.replica.is_removed() {
            return Err(Error::Removed);
        }
        if !self.replica.has_output() {
            return Ok(None);
        }
        let mut output = self.replica.take_output()?;
        self.status_changed |= output.members_changed || output.role.is_some();
        if let Some(role) = output.role
            && (!role.leads || self.leading.is_some_and(|term| term != role.term))
        {
            // The store must stop leading before it applies entries of the next leader.
            self.stop_leading();
        }
        for read in output.reads.drain(..) {
            self.reads.confirm(read);
        }
        if let Some(append) = &output.append {
            self.appended = append.number;
            // The status lists the members that an entry adds even before it is committed, because
            // they may already send messages.
            self.status_changed |= append.batch.entries.iter().any(is_change);
        }
        Ok(Some(output))
    }

    /// Updates the store from an output whose messages are sent and whose append is queued for writing.
    ///
    /// # Errors
    /// If a committed entry cannot be applied. This member must stop then.
    pub fn apply(&mut self, output: Output) -> Result<(), Error> {
        if let Some(restored) = output.restored {
            self.snapshots.restored(restored.index);
            self.store.restore(restored.index, restored.tables);
        }
        if !output.committed.is_empty() {
            let mut entries = Vec::with_capacity(output.committed.len());
            for committed in output.committed {
                if let Some((id, _)) = committed.change {
                    self.results.extend(self.changes.committed(id));
                }
                entries.push(Entry {
                    index: committed.index,
                    data: committed.data,
                });
            }
            self.store.apply(&entries)?;
        }
        self.start_leading();
        self.replica.campaign_if_only_voter();
        Ok(())
    }

    /// Answers the callers whose requests are finished. Call this after the status is published, so
    /// that it already shows the result.
    pub fn answer_requests(&mut self) {
        for (answer, result) in self.results.drain(..) {
            // The caller may have gone away.
            let _ = answer.send(result);
        }
        self.reads.finish(self.replica.applied());
    }

    /// Returns when the next iteration is due if there is no event before.
    pub fn wake_at(&self) -> Option<Instant> {
        let election_at = self.early_election.map(|election| election.at);
        let times = [self.proposals.paused_until(), self.stop_at, election_at];
        times.into_iter().flatten().min()
    }
}
