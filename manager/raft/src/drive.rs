//! The interface for the simulator, which drives the [`Core`] instead of the product.
//!
//! The simulator handles messages and batches without the types of the consensus library.
//! [`forget_vote`] injects a fault, to prove that the simulator finds it.

use bytes::Bytes;

use crate::{
    Batch, Error, Incoming, Loaded, LocalMember,
    codec::{self, MessageType},
};
pub use crate::{
    core::{Answer, Core, LogJob, Proposer, QueuedProposal, Read},
    disk::merge_appends,
    log::LogId,
    member::MembershipChange,
    replica::{Append, Committed, Outgoing, Output, Replica, ReplicaConfig, Role},
};

/// A serialised message to a peer.
#[derive(Clone, Debug)]
pub struct WireMessage {
    /// The Raft ID of the receiver.
    pub to: u64,
    /// Whether it contains a snapshot. The sender must be told whether that was delivered.
    pub has_snapshot: bool,
    /// The type of message, for traces.
    pub kind: &'static str,
    /// The whole message.
    pub bytes: Bytes,
}

/// Serialises a message.
pub fn encode(outgoing: Outgoing) -> Result<WireMessage, Error> {
    let (to, has_snapshot) = (outgoing.to(), outgoing.has_snapshot());
    let message = outgoing.into_message()?;
    Ok(WireMessage {
        to,
        has_snapshot,
        kind: kind(message.msg_type),
        bytes: codec::encode(&message)?.into(),
    })
}

/// Decodes a message. Returns the Raft ID of the sender too.
pub fn incoming(bytes: &Bytes) -> Result<(u64, Incoming), Error> {
    let message: codec::Message = codec::decode(bytes)?;
    Ok((message.from, Incoming::new(message)?))
}

fn kind(kind: MessageType) -> &'static str {
    match kind {
        MessageType::MsgAppend => "append",
        MessageType::MsgAppendResponse => "append response",
        MessageType::MsgHeartbeat => "heartbeat",
        MessageType::MsgHeartbeatResponse => "heartbeat response",
        MessageType::MsgRequestVote => "vote",
        MessageType::MsgRequestVoteResponse => "vote response",
        MessageType::MsgRequestPreVote => "pre-vote",
        MessageType::MsgRequestPreVoteResponse => "pre-vote response",
        MessageType::MsgSnapshot => "snapshot",
        MessageType::MsgTimeoutNow => "timeout now",
        _ => "other",
    }
}

/// Returns the position and data of each entry in a batch.
pub fn entries(batch: &Batch) -> impl Iterator<Item = (LogId, &[u8])> {
    let entries = batch.entries.iter();
    entries.map(|entry| (LogId::of(entry), &entry.data[..]))
}

/// Returns the index of the snapshot in a batch.
pub fn snapshot_index(batch: &Batch) -> Option<u64> {
    let snapshot = batch.snapshot.as_ref();
    snapshot.map(|snapshot| snapshot.get_metadata().index)
}

/// Returns the first entry of a new group.
pub fn bootstrap(founder: &LocalMember) -> Batch {
    founder.bootstrap()
}

/// Clears the stored vote, as if its write had never reached the disk.
pub fn forget_vote(loaded: &mut Loaded) {
    loaded.hard_state.vote = 0;
}
