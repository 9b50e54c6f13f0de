//! A leader with a wrong clock hands over. It would issue certificates that no node accepts, and refuse the valid ones.

use super::Core;

/// Clocks agree if they differ by at most this many seconds.
const TOLERANCE: u64 = 300;

/// A voter that can be reached.
struct Clock {
    id: u64,
    /// The seconds by which it is ahead of the leader's.
    offset: i64,
}

/// Returns a voter whose clock agrees with those of a majority, while the leader's agrees with none of these. Such a
/// voter has no reason to hand over again.
fn better_leader(peers: &[Clock], voters: usize) -> Option<u64> {
    let others = || {
        let peers = peers.iter();
        peers.filter(|peer| peer.offset.unsigned_abs() > TOLERANCE)
    };
    let has_majority = |candidate: &&Clock| {
        let agrees = |peer: &&Clock| peer.offset.abs_diff(candidate.offset) <= TOLERANCE;
        others().filter(agrees).count() > voters / 2
    };
    others().find(has_majority).map(|candidate| candidate.id)
}

impl Core {
    /// Reports by how many seconds the clock of a peer is ahead.
    pub(crate) fn peer_clock(&mut self, id: u64, offset: i64) {
        match offset {
            0 => self.clock_offsets.remove(&id),
            _ => self.clock_offsets.insert(id, offset),
        };
        self.status_changed = true;
    }

    pub(super) fn transfer_if_clock_is_wrong(&mut self) {
        let replica = &self.replica;
        if self.clock_offsets.is_empty() || !replica.role().leads || replica.is_transferring() {
            return;
        }
        let votes = |id: &&u64| !replica.learners().contains(id);
        let voters = Vec::from_iter(replica.members().keys().filter(votes).copied());
        let reachable = voters.iter().filter(|id| self.peers.is_reachable(**id));
        let clocks = reachable.filter_map(|&id| {
            let offset = *self.clock_offsets.get(&id)?;
            Some(Clock { id, offset })
        });
        if let Some(to) = better_leader(&Vec::from_iter(clocks), voters.len()) {
            tracing::warn!("the clock differs from that of most managers; transferring leadership");
            self.replica.transfer_leader(to);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_majority_that_agrees_takes_over() {
        for (offsets, voters, expected) in [
            (&[-9000, -9010][..], 3, Some(1)),
            (&[9000, 0], 3, None),
            (&[9000, -9000], 3, None),
            (&[200, 200], 3, None),
            (&[9000], 2, None),
            (&[9000], 3, None),
            (&[9000, 9000, 0, 0], 5, None),
            (&[-500, 9000, 9000, 9000], 5, Some(2)),
        ] {
            let clocks = offsets.iter().zip(1..);
            let clocks = Vec::from_iter(clocks.map(|(&offset, id)| Clock { id, offset }));
            assert_eq!(better_leader(&clocks, voters), expected, "{offsets:?}");
        }
    }
}
