//! Errors of the store.

use prost::DecodeError;
use skep_model::reason::Conflict;

use crate::MAX_PROPOSAL_BYTES;

/// The reason why a transaction or an entry failed.
///
/// Clients of Docker Swarm match some of these texts, so they must not change.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// An object with this ID exists already.
    #[error("object already exists")]
    Exists,
    /// There is no object with this ID.
    #[error("object does not exist")]
    NotFound,
    /// Another object of this kind has the same name. Upper and lower case count as equal.
    #[error("{}", Conflict::Name.text())]
    NameConflict,
    /// Somebody else changed the object after the caller had read it.
    #[error("{}", Conflict::Version.text())]
    OutOfSequence,
    /// A resource names an extension that is not registered.
    #[error("object kind is unregistered")]
    UnregisteredKind,
    /// Extensions cannot be changed.
    #[error("extensions are immutable")]
    ImmutableExtension,
    /// Resources of this extension exist.
    #[error("cannot delete extension because objects of this type exist in the data store")]
    ExtensionInUse,
    /// This manager does not lead, or stopped leading before the entry was committed. In the second
    /// case the write may still be committed later.
    #[error("raft: failed to process the request: node lost leader status")]
    LostLeadership,
    /// The transaction exceeds [`MAX_PROPOSAL_BYTES`].
    #[error(
        "raft: raft message is too large and can't be sent; \
         the limit of a write is {MAX_PROPOSAL_BYTES} bytes"
    )]
    TooLarge,
    /// The queue of proposals is full.
    #[error("too many writes are waiting to be replicated; try again")]
    Busy,
    /// A committed entry cannot be decoded. This manager must stop.
    #[error("cannot decode entry {index} of the log: {reason}")]
    Corrupt {
        /// Log index of the entry.
        index: u64,
        /// The decoder's error.
        reason: String,
    },
    /// A snapshot of the store cannot be decoded.
    #[error("cannot decode the snapshot: {0}")]
    CorruptSnapshot(#[from] DecodeError),
    /// A later version of the program wrote this entry or snapshot, and it has a part that this
    /// version does not know. Applying it without that part would make the stores of the managers
    /// differ. So this manager must stop.
    #[error(
        "{place} was written by a newer version and contains {what}, which this version does not know; \
         upgrade this manager"
    )]
    Newer {
        /// Names the entry or the snapshot.
        place: String,
        /// Names the unknown field or kind of action.
        what: String,
    },
}
