//! Linearizable reads: they see every write that was acknowledged before them.
//!
//! Reads share rounds. In a round, a quorum confirms that this member leads, and the store applies all
//! entries that were committed when the round began. Reads that arrive during a round wait for the next
//! one, so the cost of a round does not depend on their number.

use tokio::sync::oneshot;

use super::Core;
use crate::{Error, replica::ReadIndex};

/// The number of reads that can share a round. Further reads wait in their queue.
pub(crate) const MAX_READS: usize = 4096;

/// Receives the index that the store has applied for a read.
pub type Read = oneshot::Sender<Result<u64, Error>>;

/// The reads that wait, and the current round.
#[derive(Default)]
pub(super) struct Reads {
    /// The reads for the next round.
    waiting: Vec<Read>,
    round: Option<Round>,
    /// The number of the last round.
    last: u64,
}

struct Round {
    number: u64,
    /// The index that the store must have applied. Known when a quorum has confirmed the round.
    index: Option<u64>,
    reads: Vec<Read>,
}

impl Reads {
    /// Records the answer of a quorum. It is ignored if the round was cancelled.
    pub(super) fn confirm(&mut self, read: ReadIndex) {
        if let Some(round) = &mut self.round
            && round.number == read.context
        {
            round.index = Some(read.index);
        }
    }

    /// Cancels the round and all waiting reads, because this member does not lead.
    pub(super) fn refuse(&mut self) {
        let round = self.round.take().map_or_else(Vec::new, |round| round.reads);
        for read in round.into_iter().chain(self.waiting.drain(..)) {
            // The caller may have gone away.
            let _ = read.send(Err(Error::NotLeader));
        }
    }

    /// Ends the round if it is confirmed and the store has applied enough.
    pub(super) fn finish(&mut self, applied: u64) {
        let is_done = |round: &mut Round| round.index.is_some_and(|index| index <= applied);
        let round = self.round.take_if(is_done);
        for read in round.map_or_else(Vec::new, |round| round.reads) {
            // The caller may have gone away.
            let _ = read.send(Ok(applied));
        }
    }
}

impl Core {
    /// Whether a new round could begin. If not, reads wait in their queue.
    pub fn accepts_read(&self) -> bool {
        self.reads.round.is_none()
    }

    /// Adds a read to the next round.
    pub fn queue_read(&mut self, read: Read) {
        self.reads.waiting.push(read);
    }

    /// Begins a round if there are reads and no round is in progress.
    pub(super) fn start_reads(&mut self, mut next: impl FnMut() -> Option<Read>) {
        let reads = &mut self.reads;
        if reads.round.is_some() {
            return;
        }
        while reads.waiting.len() < MAX_READS
            && let Some(read) = next()
        {
            reads.waiting.push(read);
        }
        reads.waiting.retain(|read| !read.is_closed());
        if reads.waiting.is_empty() {
            return;
        }
        let number = reads.last + 1;
        if self.leading.is_none() || self.replica.read_index(number).is_err() {
            reads.refuse();
            return;
        }
        reads.last = number;
        reads.round = Some(Round {
            number,
            index: None,
            reads: std::mem::take(&mut reads.waiting),
        });
    }
}
