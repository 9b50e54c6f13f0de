//! Elections in a group in which some members are Docker engines.
//!
//! The ticks of an engine take one second, ten times as long as ours. This has two consequences.
//!
//! - An engine that leads sends a heartbeat every second. Skep managers would start an election before
//!   it arrives. So they count time more slowly while they follow an engine.
//! - An engine ignores candidates for ten seconds after the last heartbeat of its leader. If its vote
//!   is needed, the group would have no leader for that long. Engines make one exception: a candidate
//!   to which the leader has transferred leadership. A Skep candidate claims such a transfer if most
//!   Skep managers have lost the leader too.
//!
//! Neither changes who may win. A member votes once in a term, and only for a candidate whose log has all entries that
//! can be committed.

use std::collections::BTreeSet;

use raft::{CAMPAIGN_TRANSFER, INVALID_ID, StateRole};

use super::Replica;

/// The minimum election timeout in Skep's ticks while an engine leads. In this time, the engine sends three heartbeats.
const ENGINE_TIMEOUT: usize = 30;

/// The state that a replica keeps about the Docker engines in its group.
#[derive(Debug, Default)]
pub(super) struct Engines {
    /// The Raft IDs of the members that are engines.
    known: BTreeSet<u64>,
    /// The number of ticks that were skipped since the library last received a tick.
    skipped: usize,
    /// Whether this member has already claimed a leadership transfer since it lost its leader.
    has_claimed: bool,
}

impl Replica {
    /// Reports that a member is a Docker engine.
    pub(crate) fn add_engine(&mut self, id: u64) {
        self.engines.known.insert(id);
    }

    /// Whether to skip this tick. Ticks are skipped only while this replica follows an engine.
    pub(super) fn skips_tick(&mut self) -> bool {
        let raft = &self.node.raft;
        let follows =
            raft.state == StateRole::Follower && self.engines.known.contains(&raft.leader_id);
        let ticks_per_tick = ENGINE_TIMEOUT.div_ceil(raft.election_timeout().max(1));
        self.engines.skipped += 1;
        if follows && self.engines.skipped < ticks_per_tick {
            return true;
        }
        self.engines.skipped = 0;
        false
    }

    /// Allows another claim once there is a leader. This follows each message, because a leader may last less than a tick.
    pub(super) fn renew_claim(&mut self) {
        self.engines.has_claimed &= self.node.raft.leader_id == INVALID_ID;
    }

    /// Claims a transfer of leadership if the votes of engines are needed and most Skep managers agree.
    pub(super) fn ask_engines(&mut self) {
        let raft = &self.node.raft;
        if self.engines.has_claimed || raft.state != StateRole::PreCandidate || !self.can_campaign()
        {
            return;
        }
        let voters = &self.conf_state.voters;
        let is_ours = |id: &&u64| !self.engines.known.contains(*id);
        let ours = voters.iter().filter(is_ours).count();
        let (agree, ..) = raft.prs().tally_votes();
        // If only one member has lost the leader, the cause may be that member's own link.
        if ours == voters.len() || agree < 2 || agree <= ours / 2 {
            return;
        }
        // A member claims a transfer only once, which is enough to make the engines forget the leader.
        // If an engine has a longer log, only that engine can win. Each further claim would restart its
        // election timeout, and could prevent its election.
        self.engines.has_claimed = true;
        self.node.raft.campaign(CAMPAIGN_TRANSFER);
    }
}
