//! The work that a replica requests from its driver.

use bytes::Bytes;
use skep_store::Image;

use crate::{Error, OwnSnapshot, codec::Message, log::Batch, member::MembershipChange};

/// The term and leader that a replica knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Role {
    /// The replica's term.
    pub term: u64,
    /// The Raft ID of the leader, 0 if there is none.
    pub leader: u64,
    /// Whether the replica is the leader itself.
    pub leads: bool,
}

/// A message to a peer.
#[derive(Clone, Debug)]
pub struct Outgoing {
    /// The message. If it has a snapshot, that contains only the metadata.
    pub(crate) message: Message,
    /// The snapshot with its data.
    pub(crate) snapshot: Option<OwnSnapshot>,
}

impl Outgoing {
    /// Returns the Raft ID of the receiver.
    pub fn to(&self) -> u64 {
        self.message.to
    }

    /// Whether the message contains a snapshot. The driver must report whether it was delivered.
    pub fn has_snapshot(&self) -> bool {
        self.snapshot.is_some()
    }

    /// Returns the message with all its data. Use it only for small snapshots.
    pub(crate) fn into_message(self) -> Result<Message, Error> {
        let mut message = self.message;
        if let Some(snapshot) = self.snapshot {
            message.set_snapshot(snapshot.stored().map_err(Error::log("read snapshot"))?);
        }
        Ok(message)
    }
}

/// A write to the log. Call [`super::Replica::persisted`] with its number when it is durable.
#[derive(Debug)]
pub struct Append {
    /// Grows with every append. Reporting one as durable includes all earlier ones.
    pub number: u64,
    /// The data to write.
    pub batch: Batch,
}

/// A committed entry.
#[derive(Clone, Debug)]
pub struct Committed {
    /// Its index in the log.
    pub index: u64,
    /// Its data. Empty if the entry does not change the store.
    pub data: Bytes,
    /// The membership change in the entry, with its ID. The replica has already applied it.
    pub change: Option<(u64, MembershipChange)>,
}

/// The store in a snapshot.
#[derive(Debug)]
pub struct Restored {
    /// The index of the last entry in the snapshot.
    pub index: u64,
    /// The tables of the store.
    pub tables: Image,
}

/// The answer to [`super::Replica::read_index`]: the read may continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadIndex {
    /// The context of the request.
    pub context: u64,
    /// The index that the store must have applied first. The entries may come in a later output.
    pub index: u64,
}

/// The work that a replica requests. Do it in the order of the fields.
#[derive(Debug, Default)]
pub struct Output {
    /// The new role, if it has changed. If this replica was the leader, its pending proposals have failed.
    pub role: Option<Role>,
    /// Messages to send. They may be lost, delayed or reordered.
    pub messages: Vec<Outgoing>,
    /// A write to the log.
    pub append: Option<Append>,
    /// The store in a snapshot from the leader. It replaces the present one.
    pub restored: Option<Restored>,
    /// Entries to apply to the store.
    pub committed: Vec<Committed>,
    /// Reads that a quorum has confirmed.
    pub reads: Vec<ReadIndex>,
    /// Whether the members or their addresses have changed.
    pub members_changed: bool,
}
