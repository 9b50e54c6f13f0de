//! Replacing a leader whose process has ended, without waiting for the election timeout.
//!
//! When a process ends, the operating system closes its connections and refuses new ones. The driver
//! reports this as soon as it has seen both. The report can be wrong, for example because of a firewall.
//! So it is only a hint: this member forgets its leader and starts an election early.
//!
//! The election begins with a pre-vote, as always. A member that still has a leader ignores it. So an
//! election needs a majority of members with the same report. If only a minority receives a wrong
//! report, nothing changes: the next heartbeat makes them follow the leader again. An unreachable
//! leader, which sends no report, is replaced after the election timeout.
//!
//! A member accepts one report in each term. If the leader is still there after it, something on the
//! network causes wrong reports, and they would come again and again. A majority would then sometimes
//! receive wrong reports at the same time, and replace a healthy leader.

use std::time::Duration;

use tokio::time::Instant;

use super::Core;

/// The delay until the first member starts an election. In this time, the others receive the report too.
const FIRST_DELAY: Duration = Duration::from_millis(10);
/// The delay between two members that start an election. In this time, the first one wins or fails. If all
/// of them started together, they would split the votes.
const NEXT_DELAY: Duration = Duration::from_millis(50);
/// The delay between two members in the last turn. Afterwards, the election timeout is over anyway.
const LAST_DELAY: Duration = Duration::from_millis(400);

/// An election that is due before the election timeout.
///
/// Members that need longer than [`NEXT_DELAY`] to reach each other can split the votes. So the members take
/// turns again until there is a leader, with twice the delay each time, up to [`LAST_DELAY`].
#[derive(Clone, Copy, Debug)]
pub(super) struct EarlyElection {
    pub(super) at: Instant,
    /// The number of members that start an election before this one.
    position: u32,
    /// The delay between two members.
    delay: Duration,
}

impl Core {
    /// Reports that the process of a peer has ended: its connections were closed, and its address refuses
    /// new ones.
    pub fn peer_ended(&mut self, id: u64, now: Instant) {
        let role = self.replica.role();
        if role.leader != id || role.leads || role.term == self.reported_term {
            return;
        }
        if !self.replica.forget_leader() {
            return;
        }
        self.reported_term = role.term;
        let own = self.replica.raft_id();
        let earlier = self.replica.voters().iter();
        let earlier = earlier.filter(|voter| **voter < own && **voter != id);
        tracing::info!(
            leader = format_args!("{id:x}"),
            "the process of the leader has ended; starting an election"
        );
        let position = earlier.count() as u32;
        self.early_election = Some(EarlyElection {
            at: now + FIRST_DELAY + NEXT_DELAY * position,
            position,
            delay: NEXT_DELAY,
        });
    }

    /// Starts the early election if it is due and there is no leader.
    pub(super) fn start_early_election(&mut self, now: Instant) {
        let Some(election) = self.early_election.take_if(|election| election.at <= now) else {
            return;
        };
        let role = self.replica.role();
        if role.leader != 0 {
            return;
        }
        // If the term has advanced, another member has started an election. Skip the first turn so that it can finish.
        let is_first = election.delay == NEXT_DELAY;
        if !is_first || role.term == self.reported_term {
            self.replica.campaign();
        }
        if election.delay < LAST_DELAY {
            let members = self.replica.voters().len() as u32;
            self.early_election = Some(EarlyElection {
                at: election.at + election.delay * (members + election.position),
                delay: election.delay * 2,
                ..election
            });
        }
    }
}
