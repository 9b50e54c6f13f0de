//! The parameters of a run: its size, speed and faults. They are drawn from the seed, so that runs differ
//! more than with fixed parameters.

use std::ops::Range;

use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::mutation::Mutation;

/// Microseconds of virtual time.
pub(super) type Micros = u64;
pub(super) const MILLISECOND: Micros = 1000;
pub(super) const SECOND: Micros = 1_000_000;
/// The length of a tick of an exact clock.
pub(super) const TICK: Micros = 100 * MILLISECOND;

#[derive(Clone, Debug)]
pub(super) struct Scenario {
    /// The number of members before the faults begin.
    pub(super) members: usize,
    /// The limits for the number of members while the cluster grows and shrinks.
    pub(super) sizes: Range<usize>,
    pub(super) clients: usize,
    /// The time between two operations of a client.
    pub(super) think: Range<Micros>,
    /// The time of a longer pause after some operations.
    pub(super) rest: Range<Micros>,
    /// The time in which faults happen.
    pub(super) duration: Micros,
    /// The time between two faults.
    pub(super) calm: Range<Micros>,
    /// The delay of a message.
    pub(super) delay: Range<Micros>,
    /// Whether the messages on a link keep their order.
    pub(super) ordered: bool,
    /// The probability that a message is lost.
    pub(super) lost: f64,
    /// The probability that a message arrives twice.
    pub(super) doubled: f64,
    /// The probability that a message is seconds late.
    pub(super) late: f64,
    /// The probability that a lost message makes its receiver believe that the process of the sender has
    /// ended.
    pub(super) wrong_end: f64,
    /// Whether links are the only thing that fails.
    pub(super) only_links: bool,
    /// The probability that a request for a vote is late.
    pub(super) late_vote: f64,
    /// The additional delay of a late request for a vote.
    pub(super) lateness: Range<Micros>,
    /// The election timeout in ticks. Each start of a member draws one from this range.
    pub(super) election_ticks: Range<usize>,
    /// The time for a write to disk.
    pub(super) sync: Range<Micros>,
    /// The number of jobs that can wait for the disk.
    pub(super) disk_queue: usize,
    /// The time between a request and the iteration that processes it.
    pub(super) turn: Range<Micros>,
    pub(super) snapshot_interval: u64,
    pub(super) entries_kept: u64,
    /// The largest relative error of a clock's speed.
    pub(super) drift: f64,
    /// The probability that a member crashes right after a write. Index 1 is for writes of only a term, vote or commit
    /// index. Index 0 is for all other writes.
    pub(super) crashes: [f64; 2],
    /// The size of the objects in bytes.
    pub(super) data: Range<usize>,
    /// The time between two checks of a watcher.
    pub(super) watch: Range<Micros>,
    /// The largest difference between the clocks of two members. Only decisions about services depend on it.
    pub(super) skew: Micros,
}

impl Scenario {
    pub(super) fn draw(seed: u64) -> Self {
        // The run has a separate generator. So a new parameter does not change runs that do not use it.
        let rng = &mut StdRng::seed_from_u64(seed ^ 0x5eed_0f0a_91a4);
        let pick = |rng: &mut StdRng, of: &[u64]| of[rng.random_range(0..of.len())];
        let members = pick(rng, &[1, 3, 3, 3, 4, 5]) as usize;
        let delay = pick(rng, &[1, 1, 5, 40]) * MILLISECOND;
        let sync = pick(rng, &[100, 1000, 1000, 10_000, 60_000]);
        let bad_network = rng.random_bool(0.6);
        let mut plan = Self {
            members,
            sizes: rng.random_range(1..=3)..rng.random_range(4..=7),
            clients: rng.random_range(2..=12),
            think: 0..pick(rng, &[1, 5, 50, 200]) * MILLISECOND,
            rest: 0..0,
            duration: rng.random_range(8..=25) * SECOND,
            calm: 1..pick(rng, &[200, 600, 2000]) * MILLISECOND,
            delay: delay / 10 + 20..delay + 30,
            ordered: rng.random_bool(0.5),
            lost: if bad_network {
                pick(rng, &[0, 1, 5, 15]) as f64 / 100.0
            } else {
                0.0
            },
            doubled: if bad_network {
                pick(rng, &[0, 1, 5, 20]) as f64 / 100.0
            } else {
                0.0
            },
            late: if bad_network {
                pick(rng, &[0, 1, 3]) as f64 / 100.0
            } else {
                0.0
            },
            wrong_end: 0.0,
            only_links: false,
            late_vote: pick(rng, &[0, 0, 30]) as f64 / 100.0,
            lateness: MILLISECOND..pick(rng, &[50, 500]) * MILLISECOND,
            election_ticks: 10..pick(rng, &[13, 15, 15]) as usize,
            sync: sync / 4..sync + 50,
            disk_queue: pick(rng, &[1, 2, 16, 1024]) as usize,
            turn: 1..pick(rng, &[20, 500, 5000]),
            snapshot_interval: pick(rng, &[0, 5, 20, 20, 100, 500]),
            entries_kept: pick(rng, &[0, 1, 5, 20, 200]),
            drift: pick(rng, &[0, 5, 25, 60]) as f64 / 100.0,
            crashes: [[0.0, 0.0], [0.0, 0.1], [0.003, 0.3]][rng.random_range(0..3)],
            data: 0..pick(rng, &[10, 100, 100, 4000]) as usize,
            watch: 1..pick(rng, &[5, 100, 2000]) * MILLISECOND,
            skew: 0,
        };
        if rng.random_ratio(1, 24) {
            // There are few faults, and so many writes that watchers lag.
            plan.clients = 40;
            plan.think = 0..5 * MILLISECOND;
            plan.delay = 50..300;
            plan.sync = 50..300;
            plan.data = 0..10;
            plan.calm = SECOND..3 * SECOND;
            plan.duration = 4 * SECOND;
            plan.lost = 0.0;
            plan.crashes = [0.0, 0.0];
            plan.watch = SECOND..30 * SECOND;
        }
        let operations = if plan.clients == 40 { 6000 } else { 1200 };
        // A client makes such a pause after one operation in ten.
        plan.rest = 0..20 * plan.clients as u64 * plan.duration / operations;
        plan.wrong_end = pick(rng, &[0, 10, 50]) as f64 / 100.0;
        plan
    }

    /// Adapts the plan to a run in which only links fail.
    pub(super) fn limit_to_links(&mut self) {
        self.only_links = true;
        self.members = self.members.max(3);
        self.sizes.start = 3;
        self.crashes = [0.0, 0.0];
    }

    /// Adapts the plan to a run with services. The writes of reconcilers and agents replace most of those of the
    /// clients. There are fewer faults, because the cluster must make progress between them.
    pub(super) fn add_services(&mut self, seed: u64) {
        self.clients = 2;
        self.think = 0..500 * MILLISECOND;
        self.rest = 0..2 * SECOND;
        self.data = 0..100;
        self.calm.end *= 5;
        self.duration *= 2;
        // There are many more entries, and snapshots would take most of the time.
        self.snapshot_interval *= 10;
        self.skew = [0, 0, 20, 800][(seed % 4) as usize] * MILLISECOND;
    }

    /// Adapts the plan to a mutation that only has an effect in rare situations.
    pub(super) fn provoke(&mut self, mutation: Mutation) {
        if mutation == Mutation::VoteTwice {
            // Several candidates must compete in the same term, and a voter must restart in between.
            self.members = self.members.max(3);
            self.sizes.start = 3;
            self.calm = MILLISECOND..300 * MILLISECOND;
            self.election_ticks = 10..12;
            self.delay = MILLISECOND..40 * MILLISECOND;
            self.sync = 50..500;
            self.crashes = [0.0, 0.5];
            self.late_vote = 0.5;
            self.lateness = MILLISECOND..100 * MILLISECOND;
        }
    }
}
