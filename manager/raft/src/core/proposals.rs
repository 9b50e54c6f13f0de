//! Proposes the writes of the leader's store.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use skep_store::Propose;
use tokio::time::Instant;

use super::Core;

/// The largest size in bytes of the proposals in one iteration. This fits in one message to each peer.
const MAX_BYTES: usize = 512 * 1024;
/// An iteration with at least this many proposals is a burst: many writers are active, and each of them
/// soon has the next proposal.
pub(super) const BURST: usize = 16;
/// The pause after a burst, in which proposals accumulate.
///
/// Each iteration with proposals costs a write to the log and a message to each peer. With a pause of one
/// millisecond, 256 clients get about a tenth fewer writes. A few writers never cause a pause.
const BURST_PAUSE: Duration = Duration::from_millis(4);
/// The number of further pauses while a burst waits for its commit. Then the members are busy, and fewer
/// messages help them. The limit keeps several messages in flight on a link with a long delay.
pub(super) const MORE_PAUSES: u32 = 1;

/// Creates the queue into which the store of a leader puts its proposals. The argument is the term,
/// which each [`QueuedProposal`] contains.
pub type Proposer = Box<dyn Fn(u64) -> Arc<dyn Propose> + Send>;

/// A proposal of the store of a leader.
#[derive(Debug)]
pub struct QueuedProposal {
    /// The term in which the store leads. After that term, the store has given up the proposal, so it
    /// must be dropped.
    pub term: u64,
    /// The data of the entry.
    pub data: Bytes,
}

/// The proposals that wait.
pub(super) struct Proposals {
    pub(super) proposer: Proposer,
    /// The next proposal, taken from the queue but not proposed yet.
    next: Option<QueuedProposal>,
    /// The end of the pause after a burst.
    paused_until: Option<Instant>,
    /// How often that pause may still be repeated.
    repeats: u32,
}

impl Proposals {
    pub(super) fn new(proposer: Proposer) -> Self {
        Self {
            proposer,
            next: None,
            paused_until: None,
            repeats: 0,
        }
    }

    pub(super) fn paused_until(&self) -> Option<Instant> {
        self.paused_until
    }
}

impl Core {
    /// Whether [`Self::queue_proposal`] accepts a proposal now. If not, the proposals wait in their
    /// queue.
    pub fn accepts_proposal(&self) -> bool {
        self.proposals.next.is_none() && self.proposals.paused_until.is_none()
    }

    /// Adds a proposal for the next iteration.
    pub fn queue_proposal(&mut self, proposal: QueuedProposal) {
        self.proposals.next = Some(proposal);
    }

    /// Whether as many entries as in a burst wait for their commit.
    fn is_busy(&self) -> bool {
        self.replica
            .last_index()
            .saturating_sub(self.replica.applied())
            >= BURST as u64
    }

    /// Proposes what the store has queued, as far as there is room.
    pub(super) fn propose(
        &mut self,
        now: Instant,
        mut next: impl FnMut() -> Option<QueuedProposal>,
    ) {
        if self.proposals.paused_until.is_some_and(|end| now < end) {
            return;
        }
        if self.proposals.paused_until.take().is_some()
            && self.proposals.repeats > 0
            && self.is_busy()
        {
            self.proposals.repeats -= 1;
            self.proposals.paused_until = Some(now + BURST_PAUSE);
            return;
        }
        let mut batch = Vec::new();
        let mut bytes = 0;
        while let Some(proposal) = self.proposals.next.take().or_else(&mut next) {
            if self.leading != Some(proposal.term) {
                continue;
            }
            let sum = bytes + proposal.data.len();
            if (bytes > 0 && sum > MAX_BYTES) || !self.replica.has_room(sum) {
                self.proposals.next = Some(proposal);
                break;
            }
            bytes = sum;
            batch.push(proposal.data);
        }
        // If proposals are left over, the message is full, and a longer pause would not make the next one larger.
        let can_grow = self.proposals.next.is_none();
        if batch.len() >= BURST || (can_grow && !batch.is_empty() && self.is_busy()) {
            self.proposals.paused_until = Some(now + BURST_PAUSE);
            self.proposals.repeats = if can_grow { MORE_PAUSES } else { 0 };
        }
        if let Err(error) = self.replica.propose(batch) {
            // The store relies on these proposals and their order. So it stops leading, and leads again
            // when it has applied all that is already in the log.
            tracing::warn!(%error, "proposals were refused");
            self.stop_leading();
            self.lead_after = self.replica.last_index();
        }
    }
}
