//! Starting and ceasing to lead, and transferring leadership.

use std::time::Duration;

use rand::RngExt as _;
use tokio::time::Instant;

use super::{Answer, Core};
use crate::Error;

/// The number of ticks without a durable append after which a leader transfers leadership.
///
/// The heartbeats of a leader continue while its disk stalls. So no other member becomes a candidate,
/// but no write succeeds either. The limit is five times the default election timeout, so that a slow
/// disk does not cause one transfer after another.
const MAX_STALLED_TICKS: usize = 50;

/// The time limit for transferring leadership before a member stops.
const TRANSFER_TIMEOUT: Duration = Duration::from_millis(1500);

impl Core {
    /// Lets the store lead if this member leads and has applied all entries of earlier leaders. These
    /// end with the empty entry of this term.
    pub(super) fn start_leading(&mut self) {
        let role = self.replica.role();
        if self.leading.is_some()
            || !role.leads
            || !self.replica.applied_in_term()
            || self.replica.applied() < self.lead_after
        {
            return;
        }
        let proposals = (self.proposals.proposer)(role.term);
        self.store.lead(self.rng.random(), proposals);
        self.leading = Some(role.term);
        self.status_changed = true;
        tracing::info!(term = role.term, "this manager leads the cluster");
    }

    /// Ends the leadership of the store. All requests that need this leader fail.
    pub fn stop_leading(&mut self) {
        if self.leading.take().is_some() {
            self.store.follow();
            self.status_changed = true;
            tracing::info!("this manager does not lead the cluster any more");
        }
        self.lead_after = 0;
        self.reads.refuse();
        let changes = self.changes.cancel();
        self.results
            .extend(changes.map(|answer| (answer, Err(Error::NotLeader))));
        let transfers = self.transfers.drain(..);
        self.results
            .extend(transfers.map(|answer| (answer, Ok(()))));
    }

    /// Requests that another member leads. The answer comes when this member has stopped leading.
    pub fn request_transfer(&mut self, answer: Answer) {
        match self.transfer() {
            Ok(()) => self.transfers.push(answer),
            refused => self.results.push((answer, refused)),
        }
    }

    /// Asks the leader to transfer leadership to this member. Only Docker engines accept that message.
    pub fn ask_to_lead(&mut self) {
        self.replica.ask_to_lead();
    }

    /// Fails the requests for a transfer that did not succeed in time.
    pub(super) fn fail_transfers(&mut self) {
        if !self.replica.is_transferring() {
            let failed = self.transfers.drain(..);
            self.results
                .extend(failed.map(|answer| (answer, Err(Error::HandOver))));
        }
    }

    /// Whether the log writes of this member are stalled, so that its store falls behind.
    pub fn is_stalled(&self) -> bool {
        self.stalled_ticks > MAX_STALLED_TICKS
    }

    pub(super) fn set_stalled_ticks(&mut self, ticks: usize) {
        let was_stalled = self.is_stalled();
        self.stalled_ticks = ticks;
        self.status_changed |= was_stalled != self.is_stalled();
    }

    /// Transfers leadership if the disk of this leader stalls.
    pub(super) fn transfer_if_stalled(&mut self) {
        if self.persisted >= self.appended {
            return self.set_stalled_ticks(0);
        }
        self.set_stalled_ticks(self.stalled_ticks + 1);
        // An election needs a majority that can store its votes. Without one, this member continues to lead, so that
        // it can still answer reads and renew leases.
        if self.is_stalled()
            && self.replica.has_healthy_majority()
            && !self.replica.is_transferring()
            && self.transfer().is_ok()
        {
            tracing::warn!(
                ticks = self.stalled_ticks,
                "log writes are stalled; transferring leadership"
            );
        }
    }

    /// Asks a voter with all committed entries to take over. It chooses the one that has been reachable for the longest time.
    fn transfer(&mut self) -> Result<(), Error> {
        if !self.replica.role().leads {
            return Err(Error::NotLeader);
        }
        let (members, learners) = (self.replica.members(), self.replica.learners());
        let voters = members.keys().filter(|id| !learners.contains(id));
        // A member whose disk stalls is reachable too.
        let current = voters.clone().filter(|id| self.replica.has_committed(**id));
        let to = self
            .peers
            .longest_reachable(current.copied())
            .or_else(|| self.peers.longest_reachable(voters.copied()))
            .ok_or(Error::HandOver)?;
        self.replica.transfer_leader(to);
        Ok(())
    }

    /// Requests that this member stops. A leader first transfers leadership, if another member can take
    /// over.
    pub fn stop(&mut self, now: Instant) {
        let timeout = match self.transfer() {
            Ok(()) => TRANSFER_TIMEOUT,
            Err(_) => Duration::ZERO,
        };
        self.stop_at = Some(now + timeout);
    }

    /// Whether this member was asked to stop and can do so now.
    pub fn has_stopped(&self, now: Instant) -> bool {
        self.stop_at
            .is_some_and(|end| now >= end || !self.replica.role().leads)
    }
}
