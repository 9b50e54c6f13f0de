//! The network between the members. It delays, loses, duplicates and reorders messages. Links can be cut in
//! one direction or both.

use std::collections::{BTreeMap, BTreeSet};

use rand::{RngExt, rngs::StdRng};
use skep_raft::drive::WireMessage;

use super::plan::{MILLISECOND, Micros, SECOND, Scenario};

/// The bandwidth of a normal link in bytes per millisecond.
const BANDWIDTH: u64 = 100_000;

#[derive(Debug, Default)]
pub(super) struct Network {
    /// The links on which no message arrives, as (sender, receiver).
    pub(super) cut: BTreeSet<(u64, u64)>,
    /// The factors by which links are slower, by (sender, receiver).
    pub(super) slow: BTreeMap<(u64, u64), u64>,
    /// The arrival time of the last message on each link.
    latest: BTreeMap<(u64, u64), Micros>,
    /// Whether all faults have ended.
    pub(super) healed: bool,
}

impl Network {
    /// Returns the arrival times of the copies of a message. The list is empty if the message is lost.
    pub(super) fn arrivals(
        &mut self,
        rng: &mut StdRng,
        plan: &Scenario,
        now: Micros,
        link: (u64, u64),
        message: &WireMessage,
    ) -> Vec<Micros> {
        if self.cut.contains(&link) || (!self.healed && rng.random_bool(plan.lost)) {
            return Vec::new();
        }
        let doubled = !self.healed && rng.random_bool(plan.doubled);
        let factor = self.slow.get(&link).copied().unwrap_or(1);
        let mut arrivals = Vec::with_capacity(2);
        for _ in 0..1 + u32::from(doubled) {
            let travel = rng.random_range(plan.delay.clone())
                + message.bytes.len() as u64 * MILLISECOND / BANDWIDTH;
            let mut at = now + travel * factor;
            if !self.healed && rng.random_bool(plan.late) {
                at += rng.random_range(0..4 * SECOND);
            } else if !self.healed && message.kind == "vote" && rng.random_bool(plan.late_vote) {
                at += rng.random_range(plan.lateness.clone());
            } else if plan.ordered {
                let latest = self.latest.entry(link).or_default();
                at = at.max(*latest + 1);
                *latest = at;
            }
            arrivals.push(at);
        }
        arrivals
    }

    pub(super) fn mend(&mut self) {
        self.cut.clear();
        self.slow.clear();
    }
}
