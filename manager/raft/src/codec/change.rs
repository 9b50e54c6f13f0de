//! The encoding of membership changes in the log.
//!
//! They have the format of etcd's `raftpb.ConfChange`. Its type numbers differ from those of the
//! consensus library: in etcd, 2 is an update and 3 adds a learner; in the library, 2 adds a
//! learner and 3 does not exist. Only this file knows these numbers. All other code uses
//! [`MembershipChange`].

use bytes::Bytes;
use prost::Message as _;
use skep_proto::v1;

use super::library;
use crate::{Error, member::MembershipChange};

const ADD_NODE: i32 = 0;
const REMOVE_NODE: i32 = 1;
const UPDATE_NODE: i32 = 2;
const ADD_LEARNER_NODE: i32 = 3;

/// `raftpb.ConfChange`. Numbers are written even if they are zero, as in etcd.
#[derive(Clone, PartialEq, prost::Message)]
struct Wire {
    #[prost(uint64, optional, tag = "1")]
    id: Option<u64>,
    #[prost(int32, optional, tag = "2")]
    kind: Option<i32>,
    #[prost(uint64, optional, tag = "3")]
    node_id: Option<u64>,
    /// A serialised `RaftMember`, absent for a removal.
    #[prost(bytes = "bytes", optional, tag = "4")]
    context: Option<Bytes>,
}

/// Encodes the data of an entry with a change. `id` is unique among the changes of a proposer.
pub(crate) fn encode_change(id: u64, change: &MembershipChange) -> Bytes {
    let (kind, node_id, member) = match change {
        MembershipChange::Add(member) => (ADD_NODE, member.raft_id, Some(member)),
        MembershipChange::AddLearner(member) => (ADD_LEARNER_NODE, member.raft_id, Some(member)),
        MembershipChange::Update(member) => (UPDATE_NODE, member.raft_id, Some(member)),
        MembershipChange::Remove(raft_id) => (REMOVE_NODE, *raft_id, None),
    };
    let wire = Wire {
        id: Some(id),
        kind: Some(kind),
        node_id: Some(node_id),
        context: member.map(|member| member.encode_to_vec().into()),
    };
    wire.encode_to_vec().into()
}

/// Decodes the data of an entry. Returns the ID of the change and the change itself.
pub(crate) fn decode_change(data: &Bytes) -> Result<(u64, MembershipChange), Error> {
    let malformed = |error: prost::DecodeError| Error::malformed("membership change", error);
    let wire = Wire::decode(data.clone()).map_err(malformed)?;
    let member = || -> Result<v1::RaftMember, Error> {
        let context = wire.context.clone().unwrap_or_default();
        let mut member = v1::RaftMember::decode(context).map_err(malformed)?;
        member.raft_id = wire.node_id();
        Ok(member)
    };
    if wire.node_id() == 0 {
        return Err(Error::malformed("membership change", "no member is named"));
    }
    let change = match wire.kind() {
        ADD_NODE => MembershipChange::Add(member()?),
        REMOVE_NODE => MembershipChange::Remove(wire.node_id()),
        UPDATE_NODE => MembershipChange::Update(member()?),
        ADD_LEARNER_NODE => MembershipChange::AddLearner(member()?),
        kind => {
            let reason = format!("it is of the unknown kind {kind}");
            return Err(Error::malformed("membership change", reason));
        }
    };
    Ok((wire.id(), change))
}

/// Converts a change for the consensus library. `None` for a change of address, which does not
/// concern it.
pub(crate) fn for_library(change: &MembershipChange) -> Option<library::ConfChange> {
    let (change_type, node_id) = match change {
        MembershipChange::Add(member) => (library::ConfChangeType::AddNode, member.raft_id),
        MembershipChange::AddLearner(member) => {
            (library::ConfChangeType::AddLearnerNode, member.raft_id)
        }
        MembershipChange::Remove(raft_id) => (library::ConfChangeType::RemoveNode, *raft_id),
        MembershipChange::Update(_) => return None,
    };
    Some(library::ConfChange {
        change_type,
        node_id,
        ..library::ConfChange::default()
    })
}
