//! The queue between the store of a leader and the thread that runs the replica.

use std::sync::Arc;

use skep_store::{Proposal, Propose};
use tokio::sync::mpsc::{self, error::TrySendError};

use crate::core::{Proposer, QueuedProposal};

/// The number of proposals that can wait. The store never has this many in progress.
const MAX_PROPOSALS: usize = 8192;

/// The queue in one term.
struct Queue {
    term: u64,
    sender: mpsc::Sender<QueuedProposal>,
}

impl Propose for Queue {
    fn propose(&self, proposal: Proposal) -> Result<(), skep_store::Error> {
        let queued = self.sender.try_send(QueuedProposal {
            term: self.term,
            data: proposal.data,
        });
        queued.map_err(|error| match error {
            TrySendError::Full(_) => skep_store::Error::Busy,
            TrySendError::Closed(_) => skep_store::Error::LostLeadership,
        })
    }
}

pub(super) fn queue() -> (Proposer, mpsc::Receiver<QueuedProposal>) {
    let (sender, proposals) = mpsc::channel(MAX_PROPOSALS);
    let proposer: Proposer = Box::new(move |term| {
        let sender = sender.clone();
        Arc::new(Queue { term, sender })
    });
    (proposer, proposals)
}
