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
/// Each iteration with proposals costs a write to the log and a message to each peer. The pause adds
/// little latency, because a write in a burst already takes several times longer.
const BURST_PAUSE: Duration = Duration::from_millis(1);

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
}

impl Proposals {
    pub(super) fn new(proposer: Proposer) -> Self {
        Self {
            proposer,
            next: None,
            paused_until: None,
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

    /// Proposes what the store has queued, as far as there is room.
    pub(super) fn propose(
        &mut self,
        now: Instant,
        mut next: impl FnMut() -> Option<QueuedProposal>,
    ) {
        if self.proposals.paused_until.is_some_and(|end| now < end) {
            return;
        }
        self.proposals.paused_until = None;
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
        if batch.len() >= BURST {
            self.proposals.paused_until = Some(now + BURST_PAUSE);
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
