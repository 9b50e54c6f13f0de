//! Linearizable reads, and reading the log.

use std::sync::{Arc, Weak};

use skep_store::Entry;
use tokio::sync::oneshot;

use crate::{Error, command::Command, handle::Inner, metrics::COUNTERS};

/// A handle for reads that does not keep replication running. Services that belong to open connections
/// use it instead of a [`crate::Raft`].
#[derive(Clone, Debug)]
pub struct Reader {
    inner: Weak<Inner>,
}

impl Reader {
    pub(crate) fn new(inner: &Arc<Inner>) -> Self {
        Self {
            inner: Arc::downgrade(inner),
        }
    }

    /// Waits until the store of this leader contains every write that was acknowledged before the call.
    /// Returns the index that the store has applied.
    ///
    /// A quorum confirms that this member still leads. Calls that arrive together share the cost.
    ///
    /// # Errors
    /// - [`Error::NotLeader`] if this member does not lead, or stops leading.
    /// - [`Error::Timeout`] if there is no quorum in time.
    /// - [`Error::Stopped`] if replication has stopped.
    pub async fn barrier(&self) -> Result<u64, Error> {
        let _latency = COUNTERS.read_latency.start_timer();
        let (reads, limit) = {
            let inner = self.inner.upgrade().ok_or(Error::Stopped)?;
            (inner.reads.clone(), inner.request_timeout)
        };
        let read = async {
            let (done, answer) = oneshot::channel();
            reads.send(done).await.map_err(|_| Error::Stopped)?;
            answer.await.unwrap_or(Err(Error::Stopped))
        };
        match tokio::time::timeout(limit, read).await {
            Ok(answer) => answer,
            Err(_) => Err(Error::Timeout(limit)),
        }
    }

    /// Returns the entries after index `after`, up to `through`, that the store has applied. Any member
    /// can do this, because it reads from memory.
    ///
    /// One call returns about 1 MiB at most. Call it again with the index of the last entry. The result
    /// is empty if there are no such entries.
    ///
    /// # Errors
    /// - [`Error::Compacted`] if the entry after `after` is not in memory any more.
    /// - [`Error::Stopped`] if replication has stopped.
    pub async fn entries_after(&self, after: u64, through: u64) -> Result<Vec<Entry>, Error> {
        let commands = {
            let inner = self.inner.upgrade().ok_or(Error::Stopped)?;
            inner.commands.clone()
        };
        let (done, answer) = oneshot::channel();
        let sent = commands.send(Command::Entries(after, through, done)).await;
        sent.map_err(|_| Error::Stopped)?;
        answer.await.unwrap_or(Err(Error::Stopped))
    }
}
