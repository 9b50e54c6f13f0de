//! The messages that wait for a peer, and their order.
//!
//! Appends keep their order, and waiting ones are merged. An append without entries, which only has a new
//! commit index, waits a moment for the next entries. Without this, a cluster with few writers would send
//! twice as many messages. All other messages (heartbeats, votes, answers) need no order and do not
//! wait.

use std::{collections::VecDeque, time::Duration};

use tokio::time::Instant;

use crate::codec::{self, Message, MessageType};

/// The number of messages that can wait. It equals the number of unanswered appends of a replica.
const MAX_WAITING: usize = 256;
/// An append below this size in bytes is merged with the next one. The result stays below the 4 MiB of
/// gRPC, even if the next one has an entry of the largest size.
const MERGE_BYTES: usize = 1024 * 1024;

/// The time for which an append without entries waits for the next one. After the last write, a follower
/// applies the entries that much later, but no caller waits for that.
const COMMIT_DELAY: Duration = Duration::from_millis(5);

/// The time at which the next append can be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// No append is waiting.
    Nothing,
    /// Now.
    Now,
    /// At this time, or when another append is [pushed](Lanes::push).
    At(Instant),
}

/// The messages that wait for a peer.
#[derive(Default)]
pub(super) struct Lanes {
    /// Appends and snapshots, in order.
    ordered: VecDeque<Message>,
    others: VecDeque<Message>,
    /// The end of the delay for an append without entries. It applies only while that append is alone in `ordered`.
    delayed_until: Option<Instant>,
}

impl Lanes {
    /// Whether another message can be [pushed](Self::push).
    pub(super) fn has_room(&self) -> bool {
        self.ordered.len() + self.others.len() < MAX_WAITING
    }

    pub(super) fn push(&mut self, message: Message, now: Instant) {
        if !is_ordered(&message) {
            self.others.push_back(message);
            return;
        }
        let message = match self.ordered.back_mut() {
            Some(last) if codec::size(last) < MERGE_BYTES => match codec::merge(last, message) {
                Ok(()) => return,
                Err(message) => *message,
            },
            _ => message,
        };
        if self.ordered.is_empty() {
            self.delayed_until = Some(now + COMMIT_DELAY);
        }
        self.ordered.push_back(message);
    }

    /// Whether [`Self::next_other`] returns a message.
    pub(super) fn has_other(&self) -> bool {
        !self.others.is_empty()
    }

    pub(super) fn next_other(&mut self) -> Option<Message> {
        self.others.pop_front()
    }

    /// Returns when to call [`Self::next_ordered`].
    pub(super) fn ordered(&self, now: Instant) -> Next {
        match (self.ordered.front(), self.delayed_until) {
            (None, _) => Next::Nothing,
            (Some(first), Some(until))
                if self.ordered.len() == 1 && !is_heavy(first) && now < until =>
            {
                Next::At(until)
            }
            _ => Next::Now,
        }
    }

    /// Returns the next append or snapshot.
    pub(super) fn next_ordered(&mut self) -> Option<Message> {
        self.delayed_until = None;
        self.ordered.pop_front()
    }
}

fn is_ordered(message: &Message) -> bool {
    matches!(
        message.msg_type,
        MessageType::MsgAppend | MessageType::MsgSnapshot
    )
}

/// Whether a message has entries or a snapshot.
pub(super) fn is_heavy(message: &Message) -> bool {
    message.msg_type == MessageType::MsgSnapshot || !message.entries.is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::Entry;

    fn message(msg_type: MessageType) -> Message {
        Message {
            msg_type,
            ..Message::default()
        }
    }

    fn append(index: u64, entries: u64, bytes: usize) -> Message {
        let mut append = message(MessageType::MsgAppend);
        append.index = index;
        for i in 1..=entries {
            append.entries.push(Entry {
                index: index + i,
                data: vec![0; bytes].into(),
                ..Entry::default()
            });
        }
        append
    }

    #[test]
    fn entries_that_wait_are_merged_and_keep_their_order() {
        let (mut lanes, now) = (Lanes::default(), Instant::now());
        lanes.push(append(0, 1, 10), now);
        lanes.push(append(1, 2, 10), now);
        lanes.push(append(9, 1, 10), now);
        assert_eq!(lanes.ordered(now), Next::Now);
        assert_eq!(lanes.next_ordered(), Some(append(0, 3, 10)));
        assert_eq!(lanes.next_ordered(), Some(append(9, 1, 10)));
        assert_eq!(lanes.ordered(now), Next::Nothing);
    }

    #[test]
    fn other_messages_do_not_wait_for_appends() {
        let (mut lanes, now) = (Lanes::default(), Instant::now());
        lanes.push(message(MessageType::MsgSnapshot), now);
        lanes.push(append(9, 1, 10), now);
        lanes.push(message(MessageType::MsgHeartbeat), now);
        assert!(lanes.has_other());
        let heartbeat = message(MessageType::MsgHeartbeat);
        assert_eq!(lanes.next_other(), Some(heartbeat));
        assert!(!lanes.has_other());
        assert_eq!(
            lanes.next_ordered(),
            Some(message(MessageType::MsgSnapshot))
        );
        assert_eq!(lanes.next_ordered(), Some(append(9, 1, 10)));
    }

    #[test]
    fn a_commit_index_waits_a_moment_for_the_next_entries() {
        let (mut lanes, now) = (Lanes::default(), Instant::now());
        let mut commit = append(5, 0, 0);
        commit.commit = 5;
        lanes.push(commit.clone(), now);
        let later = now + COMMIT_DELAY;
        assert_eq!(lanes.ordered(now), Next::At(later));
        assert_eq!(lanes.ordered(later), Next::Now);
        lanes.push(append(5, 1, 10), now);
        let mut both = append(5, 1, 10);
        both.commit = 5;
        assert_eq!(lanes.ordered(now), Next::Now);
        assert_eq!(lanes.next_ordered(), Some(both));
        // Appends that cannot be merged do not wait.
        lanes.push(commit.clone(), now);
        lanes.push(append(9, 1, 10), now);
        assert_eq!(lanes.ordered(now), Next::Now);
        assert_eq!(lanes.next_ordered(), Some(commit));
    }

    #[test]
    fn merged_appends_fit_in_a_message_and_numbers_are_bounded() {
        let (mut lanes, now) = (Lanes::default(), Instant::now());
        for i in 0..8 {
            lanes.push(append(i, 1, 512 * 1024), now);
        }
        lanes.push(append(8, 1, 1536 * 1024), now);
        while let Some(next) = lanes.next_ordered() {
            assert!(codec::size(&next) < 4 * 1024 * 1024);
        }
        while lanes.has_room() {
            lanes.push(message(MessageType::MsgHeartbeat), now);
        }
        assert_eq!(lanes.others.len(), MAX_WAITING);
    }
}
