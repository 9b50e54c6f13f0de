//! Validates messages from peers.
//!
//! The library trusts its peers and panics on many unexpected messages. Peers are authenticated, but a
//! fault in one of them must not stop the others.

use std::collections::BTreeSet;

use super::Replica;
use crate::{
    Error,
    codec::{Message, MessageType},
};

/// The largest valid term or index. No group reaches it. The library adds to both without a check for
/// overflow.
const HIGHEST: u64 = u64::MAX / 2;
/// The largest number of terms by which a message may be ahead. An election takes about a second, so
/// no member was ever away for so many terms. Without this limit, a broken peer could use up all terms.
const MAX_TERMS_AHEAD: u64 = 1 << 32;

impl Replica {
    /// Checks that the library can process a message, and that peers may send this type.
    pub(super) fn check(&self, message: &Message) -> Result<(), Error> {
        let refuse = |reason: &str| Err(Error::malformed("raft message", reason));
        let raft = &self.node.raft;
        if message.to != raft.id || message.from == raft.id || message.from == 0 {
            return refuse("it is not for this member");
        }
        if message.term == 0 {
            return refuse("it has no term");
        }
        if highest(message) > HIGHEST {
            return refuse("its term or index is impossibly high");
        }
        if message.term > raft.term.saturating_add(MAX_TERMS_AHEAD) {
            return refuse("its term is too far ahead");
        }
        let last = raft.raft_log.last_index();
        match message.msg_type {
            MessageType::MsgRequestVote
            | MessageType::MsgRequestVoteResponse
            | MessageType::MsgRequestPreVote
            | MessageType::MsgRequestPreVoteResponse
            | MessageType::MsgHeartbeatResponse
            | MessageType::MsgTimeoutNow => Ok(()),
            MessageType::MsgHeartbeat if message.term >= raft.term && message.commit > last => {
                if !self.membership.members.is_empty() && !self.knows(message.from) {
                    return refuse("its sender is not a member and names a later commit index");
                }
                // A leader sends this commit index only if this member has acknowledged its entry.
                Err(Error::Lost {
                    acknowledged: message.commit,
                    last,
                })
            }
            MessageType::MsgHeartbeat => Ok(()),
            MessageType::MsgAppend => {
                let mut expected = (message.index + 1..).zip(&message.entries);
                if expected.any(|(index, entry)| entry.index != index) {
                    return refuse("entries are not consecutive");
                }
                let mut term = message.log_term;
                for entry in &message.entries {
                    if entry.term < term || entry.term > message.term || entry.term == 0 {
                        return refuse("an entry has an impossible term");
                    }
                    term = entry.term;
                }
                // Earlier leaders can send such entries. The library ignores them.
                if message.term >= raft.term && self.contradicts_committed(message) {
                    return refuse("another entry is already committed at this index");
                }
                Ok(())
            }
            // An answer to an earlier leader can name entries that do not exist any more. The library
            // ignores it.
            MessageType::MsgAppendResponse
                if self.is_raft_leader()
                    && message.term == raft.term
                    && !message.reject
                    && message.index > last =>
            {
                refuse("it acknowledges entries that were never sent")
            }
            MessageType::MsgAppendResponse => Ok(()),
            MessageType::MsgSnapshot => {
                let metadata = message.get_snapshot().get_metadata();
                let conf_state = metadata.get_conf_state();
                let (voters, learners) = (&conf_state.voters, &conf_state.learners);
                let members: BTreeSet<_> = voters.iter().chain(learners).collect();
                let plain = members.len() == voters.len() + learners.len()
                    && !voters.is_empty()
                    && !members.contains(&0)
                    && conf_state.voters_outgoing.is_empty()
                    && conf_state.learners_next.is_empty()
                    && !conf_state.auto_leave;
                if metadata.term == 0 || metadata.term > message.term {
                    return refuse("its snapshot has an impossible term");
                }
                if metadata.index == 0 || !plain {
                    return refuse("its snapshot has no usable configuration");
                }
                Ok(())
            }
            _ => refuse("members do not send this type to each other"),
        }
    }

    /// Whether a message has a different entry than this replica at an index that is committed.
    fn contradicts_committed(&self, message: &Message) -> bool {
        let log = &self.node.raft.raft_log;
        let committed = message.entries.iter();
        let mut committed = committed.take_while(|entry| entry.index <= log.committed);
        // The library returns 0 as the term of a compacted entry.
        committed.any(|entry| {
            let known = log.term(entry.index).unwrap_or(0);
            known != 0 && known != entry.term
        })
    }

    /// Whether a valid message must have no effect now.
    pub(super) fn is_ignored(&self, message: &Message) -> bool {
        let raft = &self.node.raft;
        match message.msg_type {
            // Ignore a candidate that is not a member, unless its log is longer. In that case, the missing entries may
            // add it as a member. Without this vote there might be no leader.
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote => {
                let log = &raft.raft_log;
                let is_longer =
                    (message.log_term, message.index) > (log.last_term(), log.last_index());
                !is_longer && !self.knows(message.from)
            }
            // Only the current leader transfers leadership, and only if this replica can take over.
            MessageType::MsgTimeoutNow => {
                message.from != raft.leader_id || message.term != raft.term || !self.can_campaign()
            }
            _ => false,
        }
    }

    /// Whether a peer is a member, or an entry that is not applied yet adds it.
    fn knows(&self, raft_id: u64) -> bool {
        self.membership.members.contains_key(&raft_id)
            || self.joining().any(|member| member.raft_id == raft_id)
    }
}

/// Returns the highest term or index in a message.
fn highest(message: &Message) -> u64 {
    let metadata = message.get_snapshot().get_metadata();
    let entries = message.entries.iter();
    let entries = entries.flat_map(|entry| [entry.term, entry.index]);
    let numbers = [
        message.term,
        message.log_term,
        message.index,
        message.commit,
        message.commit_term,
        message.reject_hint,
        message.request_snapshot,
        metadata.term,
        metadata.index,
    ];
    entries.chain(numbers).max().unwrap_or(0)
}
