//! Requests to the thread that runs the replica.

use skep_proto::v1::RaftMember;
use skep_store::Entry;
use tokio::sync::oneshot;

use crate::{Error, core::Answer, member::MembershipChange};

/// The number of commands that can wait. They are rare.
pub(crate) const MAX_COMMANDS: usize = 64;

/// A request to the thread that runs the replica.
pub(crate) enum Command {
    /// Changes the members. The answer comes when this member has applied the change.
    Change(MembershipChange, Answer),
    /// Transfers leadership. The answer comes when this member does not lead any more.
    Transfer(Answer),
    /// Asks the leader to transfer leadership to this member.
    AskToLead,
    /// Reads the entries after the first index, up to the second one.
    Entries(u64, u64, oneshot::Sender<Result<Vec<Entry>, Error>>),
    /// Reports that the address of a member differs from the one in the log.
    Moved {
        raft_id: u64,
        addr: String,
        /// Whether the report comes from a third member, and not from the member that has moved.
        from_other: bool,
    },
    /// Reports a member that is not in the log yet, but that another member has confirmed.
    Confirmed(RaftMember, Answer),
    /// Reports that a peer has closed a stream to this member.
    StreamClosed(u64),
    /// Transfers leadership and stops.
    Stop,
}
