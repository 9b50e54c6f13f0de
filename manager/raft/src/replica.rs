//! One member of the group as a state machine without clock, socket, thread or disk.
//!
//! The driver passes ticks, messages and proposals to a [`Replica`], and reports which appends are
//! durable. [`Replica::take_output`] returns messages to send, an append to write, and committed
//! entries. The driver must execute the outputs in order.
//!
//! A leader sends new entries while its own disk still writes them. All other members send an answer
//! only when the append that it acknowledges is durable.

mod changes;
mod check;
mod engines;
mod output;
mod read;
mod ready;
mod snapshot;
mod tail;
mod view;

use std::{collections::VecDeque, ops::Range};

use bytes::Bytes;
use raft::{RawNode, ReadOnlyOption, SnapshotStatus, StateRole};
use slog::Drain;

pub(crate) use self::changes::is_change;
use self::{changes::OwnRemoval, engines::Engines, ready::Unpersisted, tail::Tail};
pub use self::{
    output::{Append, Committed, Outgoing, Output, ReadIndex, Restored, Role},
    snapshot::SnapshotHeader,
};
use crate::{
    Error, Ticks,
    codec::{self, ConfState, Entry, HardState, Incoming, Message, MessageType},
    log::{Loaded, LogId},
    member::Membership,
};

/// The largest size in bytes of the entries in one message. A larger entry is sent alone. Several
/// messages can be merged before they are sent, so this is well below the 4 MiB that a peer accepts.
const MAX_MESSAGE_BYTES: u64 = 512 * 1024;
/// The number of unanswered messages with entries per peer.
const MAX_INFLIGHT_MESSAGES: usize = 256;
/// The largest size in bytes of uncommitted entries. It bounds the memory of a leader that has no
/// quorum. Further proposals wait.
const MAX_UNCOMMITTED_BYTES: u64 = 32 * 1024 * 1024;
/// The largest size in bytes of the committed entries in one output. Applying them must take much
/// less time than an election.
const MAX_COMMITTED_BYTES: u64 = 1024 * 1024;

/// The settings of a replica.
#[derive(Clone, Debug)]
pub struct ReplicaConfig {
    /// Its Raft ID.
    pub raft_id: u64,
    /// The timing of the group.
    pub ticks: Ticks,
    /// The election timeout in ticks. The replica draws a random value from this range for each
    /// election. The lower end must be at least that of `ticks`. With a range of one value, the
    /// replica is deterministic.
    pub election_ticks: Range<usize>,
}

impl ReplicaConfig {
    /// Creates the default settings.
    pub fn new(raft_id: u64) -> Self {
        Self::with_ticks(raft_id, Ticks::default())
    }

    /// Creates settings with the timing of the group.
    ///
    /// Each member waits for a random time of one to one and a half election timeouts, so two
    /// members rarely become candidates at the same time. With the default and ticks of 100 ms, an
    /// unreachable leader is replaced within 1.5 s.
    pub fn with_ticks(raft_id: u64, ticks: Ticks) -> Self {
        let election = ticks.election as usize;
        Self {
            raft_id,
            ticks,
            election_ticks: election..election + (election / 2).max(1),
        }
    }
}

/// One member of the group as a state machine. Its driver executes the outputs in order.
pub struct Replica {
    node: RawNode<Tail>,
    membership: Membership,
    conf_state: ConfState,
    /// The role in the latest output.
    role: Role,
    /// The newest term, vote and commit index.
    hard_state: HardState,
    /// The commit index in the latest append. Not every new commit index is written.
    appended_commit: u64,
    /// The term, vote and commit index that are durable.
    persisted_state: HardState,
    /// Outputs whose messages must wait until an append is durable.
    unpersisted: VecDeque<Unpersisted>,
    /// Committed entries that are not in an output yet. The first one is a membership change whose
    /// commit index is not durable.
    unapplied: VecDeque<Entry>,
    /// Messages for the next output.
    ready_messages: Vec<Message>,
    /// The decoded content of a snapshot that the library has accepted but not returned yet.
    incoming: Option<(u64, codec::Content)>,
    /// A snapshot from the leader that is not durable yet.
    restoring: Option<Restoring>,
    /// The index of the last entry or snapshot in an output.
    applied: u64,
    removed: bool,
    /// Set while this leader, which is not a member any more, informs the others of its removal.
    own_removal: Option<OwnRemoval>,
    /// The number of ticks since a peer has last needed the offered snapshot.
    offered_ticks: usize,
    /// The last index of the log at each of the latest ticks, newest first.
    last_indexes: VecDeque<u64>,
    engines: Engines,
}

/// A snapshot from the leader that is being written to disk.
#[derive(Clone, Copy, Debug)]
struct Restoring {
    /// The number of the append that contains it.
    append: u64,
    index: u64,
}

impl Replica {
    /// Creates a replica that continues from the content of its log. Also returns the store in the
    /// log's snapshot.
    ///
    /// # Errors
    /// If the log has gaps or contradicts itself.
    pub fn new(config: &ReplicaConfig, loaded: Loaded) -> Result<(Self, Option<Restored>), Error> {
        loaded.check()?;
        if let Some(last) = loaded.entries.last()
            && last.term > loaded.hard_state.term
        {
            let reason = format!("entry {} is of a later term than the member", last.index);
            return Err(Error::malformed("raft log", reason));
        }
        let mut membership = Membership::default();
        let mut conf_state = ConfState::default();
        let mut covered = LogId::default();
        let mut restored = None;
        if let Some(snapshot) = &loaded.snapshot {
            let content = codec::decode_snapshot(snapshot)?;
            let metadata = snapshot.get_metadata();
            covered = LogId::of_snapshot(metadata);
            conf_state = metadata.get_conf_state().clone();
            membership = Membership::from_wire(&content.membership);
            restored = Some(Restored {
                index: metadata.index,
                tables: content.store,
            });
        }
        let mut hard_state = loaded.hard_state;
        // Not every commit index is written, and a snapshot contains only committed entries.
        hard_state.commit = hard_state.commit.max(covered.index);
        let tail = Tail::new(
            loaded.entries,
            covered,
            hard_state.clone(),
            conf_state.clone(),
        );
        let library = raft::Config {
            id: config.raft_id,
            election_tick: config.ticks.election as usize,
            heartbeat_tick: config.ticks.heartbeat as usize,
            min_election_tick: config.election_ticks.start,
            max_election_tick: config.election_ticks.end,
            applied: covered.index,
            max_size_per_msg: MAX_MESSAGE_BYTES,
            max_inflight_msgs: MAX_INFLIGHT_MESSAGES,
            check_quorum: true,
            pre_vote: true,
            read_only_option: ReadOnlyOption::Safe,
            max_uncommitted_size: MAX_UNCOMMITTED_BYTES,
            max_committed_size_per_ready: MAX_COMMITTED_BYTES,
            ..raft::Config::default()
        };
        // Below "info", the library formats whole messages.
        let drain = slog::LevelFilter::new(tracing_slog::TracingSlogDrain, slog::Level::Info);
        let logger = slog::Logger::root(drain.fuse(), slog::o!());
        let node = RawNode::new(&library, tail, &logger)?;
        let replica = Self {
            node,
            membership,
            conf_state,
            role: Role {
                term: hard_state.term,
                ..Role::default()
            },
            appended_commit: hard_state.commit,
            persisted_state: hard_state.clone(),
            hard_state,
            unpersisted: VecDeque::new(),
            unapplied: VecDeque::new(),
            ready_messages: Vec::new(),
            incoming: None,
            restoring: None,
            applied: covered.index,
            removed: false,
            own_removal: None,
            offered_ticks: 0,
            last_indexes: VecDeque::new(),
            engines: Engines::default(),
        };
        Ok((replica, restored))
    }

    /// Advances the replica's time by one tick.
    pub fn tick(&mut self) {
        self.age_offer();
        self.tick_own_removal();
        self.record_last_index();
        if self.removed || (!self.is_raft_leader() && !self.can_campaign()) {
            return;
        }
        if !self.skips_tick() {
            self.node.tick();
        }
        self.ask_engines();
    }

    /// Starts an election without waiting for the timeout if this replica is the only voter.
    pub fn campaign_if_only_voter(&mut self) {
        if self.is_only_voter() {
            self.campaign();
        }
    }

    /// Starts an election without waiting for the timeout. Like every election, it begins with a pre-vote.
    pub(crate) fn campaign(&mut self) {
        let is_voter = self.conf_state.voters.contains(&self.node.raft.id);
        if is_voter && !self.is_raft_leader() && self.can_campaign() && !self.removed {
            // Only messages of peers can make this fail.
            let _ = self.node.campaign();
        }
    }

    /// Makes a follower forget its leader, so that it grants votes before the election timeout. The next
    /// message from the leader reverses this. Returns `false` if this replica is not a follower.
    pub(crate) fn forget_leader(&mut self) -> bool {
        let is_follower = self.node.raft.state == StateRole::Follower;
        if is_follower {
            self.node.raft.leader_id = raft::INVALID_ID;
        }
        is_follower
    }

    /// Processes a message from a peer.
    ///
    /// # Errors
    /// If the message is invalid. It is dropped, and the replica can continue. There are two
    /// exceptions after which it must stop: [`Error::Lost`], and a snapshot from the leader that a
    /// later version has written.
    pub fn step(&mut self, incoming: Incoming) -> Result<(), Error> {
        if self.removed {
            return Ok(());
        }
        let Incoming { message, snapshot } = incoming;
        self.check(&message)?;
        if self.is_ignored(&message) {
            return Ok(());
        }
        let snapshot =
            snapshot.map(|content| (message.get_snapshot().get_metadata().index, content));
        match self.node.step(message) {
            // The peer was removed, or this replica does not know it yet.
            Ok(()) | Err(raft::Error::StepPeerNotFound) => {}
            Err(error) => return Err(error.into()),
        }
        if let Some((index, content)) = snapshot
            && self
                .node
                .snap()
                .is_some_and(|s| s.get_metadata().index == index)
        {
            self.incoming = Some((index, content?));
        }
        self.renew_claim();
        self.finish_own_removal();
        Ok(())
    }

    /// Whether the replica accepts proposals of `bytes` bytes in total now.
    pub fn has_room(&self, bytes: usize) -> bool {
        let uncommitted = self.node.raft.uncommitted_size();
        self.leads()
            && self.node.raft.lead_transferee.is_none()
            && (uncommitted == 0 || uncommitted + bytes <= MAX_UNCOMMITTED_BYTES as usize)
    }

    /// Appends entries to the log of the group: all of them or none.
    ///
    /// # Errors
    /// [`Error::NotLeader`] if this replica does not lead.
    pub fn propose(&mut self, data: Vec<Bytes>) -> Result<(), Error> {
        if data.is_empty() {
            return Ok(());
        }
        if !self.leads() || self.removed {
            return Err(Error::NotLeader);
        }
        let mut message = Message {
            msg_type: MessageType::MsgPropose,
            from: self.node.raft.id,
            ..Message::default()
        };
        for data in data {
            message.mut_entries().push(Entry {
                data,
                ..Entry::default()
            });
        }
        Ok(self.node.step(message)?)
    }

    /// Starts a transfer of leadership to a member. If that member does not take over within an
    /// election timeout, this replica continues to lead.
    pub fn transfer_leader(&mut self, to: u64) {
        self.node.transfer_leader(to);
    }

    /// Asks the leader to transfer leadership to this replica.
    pub fn ask_to_lead(&mut self) {
        if self.can_campaign() && !self.is_raft_leader() {
            self.node.transfer_leader(self.node.raft.id);
        }
    }

    /// Whether a transfer of leadership is in progress. The replica accepts no proposals then.
    pub fn is_transferring(&self) -> bool {
        self.leads() && self.node.raft.lead_transferee.is_some()
    }

    /// Reports that a message to `peer` was lost.
    pub fn report_unreachable(&mut self, peer: u64) {
        self.node.report_unreachable(peer);
    }

    /// Reports whether a snapshot was delivered to `peer`.
    pub fn report_snapshot(&mut self, peer: u64, delivered: bool) {
        self.node.report_snapshot(
            peer,
            match delivered {
                true => SnapshotStatus::Finish,
                false => SnapshotStatus::Failure,
            },
        );
    }

    /// Whether this replica leads the group and accepts proposals. A leader that has removed itself
    /// does not.
    fn leads(&self) -> bool {
        self.is_raft_leader() && self.own_removal.is_none()
    }

    /// Whether the other members see this replica as their leader. This includes a leader that has
    /// removed itself and informs the others.
    fn is_raft_leader(&self) -> bool {
        self.node.raft.state == StateRole::Leader
    }

    /// Whether this replica is the only voter of the group.
    pub(crate) fn is_only_voter(&self) -> bool {
        self.conf_state.voters == [self.node.raft.id]
    }

    /// Whether the replica may start an election. The library panics if it does so while a snapshot
    /// is not durable. It also panics if the replica is the only voter and has entries that are not durable.
    fn can_campaign(&self) -> bool {
        let log = &self.node.raft.raft_log;
        self.restoring.is_none()
            && log.unstable_snapshot().is_none()
            && (!self.is_only_voter() || log.persisted == log.last_index())
    }
}

#[cfg(test)]
mod group;
