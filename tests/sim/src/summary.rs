//! Statistics of runs. They show that the runs have tested something.

use std::fmt;

/// The statistics of one or more successful runs.
#[derive(Clone, Copy, Debug, Default)]
pub struct Summary {
    /// A hash of all events.
    pub trace: u64,
    /// The number of events.
    pub steps: u64,
    /// The virtual time in milliseconds.
    pub virtual_ms: u64,
    /// Committed entries.
    pub entries: u64,
    /// Operations that were acknowledged.
    pub acknowledged: u64,
    /// Operations that were refused.
    pub refused: u64,
    /// Operations whose result is unknown.
    pub unknown: u64,
    /// Linearizable reads that were answered.
    pub reads: u64,
    /// Times that a member was started.
    pub starts: u64,
    /// Elections that were started. A pre-vote is not an election.
    pub elections: u64,
    /// Terms with a leader.
    pub leaders: u64,
    /// Wrong reports that the process of a member has ended.
    pub wrong_ends: u64,
    /// Snapshots that members have taken, and that they have received from leaders.
    pub snapshots: [u64; 2],
    /// Times that a watcher was too slow and started again from a snapshot.
    pub lagged: u64,
    /// Completed key changes.
    pub keys: u64,
    /// The number of members that were asked to stop, and how many of them transferred leadership first.
    pub stops: [u64; 2],
    /// Transfers of leadership because the disk of a leader stalled.
    pub stalled: u64,
    /// Changes of services and nodes by the operator.
    pub changes: u64,
    /// Scheduled runs, those of them in the hour after the clocks have changed, and decisions to skip one.
    pub runs: [u64; 3],
    /// Plans of reconcilers with writes.
    pub plans: u64,
    /// The services whose last update was completed, rolled back, and paused.
    pub updates: [u64; 3],
}

impl Summary {
    /// Adds the statistics of another run.
    pub fn add(&mut self, other: &Self) {
        self.trace ^= other.trace;
        self.steps += other.steps;
        self.virtual_ms += other.virtual_ms;
        self.entries += other.entries;
        self.acknowledged += other.acknowledged;
        self.refused += other.refused;
        self.unknown += other.unknown;
        self.reads += other.reads;
        self.starts += other.starts;
        self.elections += other.elections;
        self.leaders += other.leaders;
        self.wrong_ends += other.wrong_ends;
        for (sum, more) in self.snapshots.iter_mut().zip(other.snapshots) {
            *sum += more;
        }
        self.lagged += other.lagged;
        self.keys += other.keys;
        self.stalled += other.stalled;
        self.changes += other.changes;
        self.plans += other.plans;
        for (sum, more) in self.updates.iter_mut().zip(other.updates) {
            *sum += more;
        }
        for (sum, more) in self.runs.iter_mut().zip(other.runs) {
            *sum += more;
        }
        for (sum, more) in self.stops.iter_mut().zip(other.stops) {
            *sum += more;
        }
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [taken, restored] = self.snapshots;
        let [stops, transferred] = self.stops;
        write!(
            f,
            "{} virtual seconds, {} events, {} entries, {} operations acknowledged, {} refused, {} \
             unknown, {} reads, {} starts, {} elections, {} leaders, {} wrong reports of an end, {taken} snapshots taken, {restored} restored, {} \
             watchers lagged, {} keys changed, {stops} stops, {transferred} after a transfer, {} transfers of stalled leaders",
            self.virtual_ms / 1000,
            self.steps,
            self.entries,
            self.acknowledged,
            self.refused,
            self.unknown,
            self.reads,
            self.starts,
            self.elections,
            self.leaders,
            self.wrong_ends,
            self.lagged,
            self.keys,
            self.stalled,
        )?;
        if self.changes == 0 {
            return Ok(());
        }
        let [runs, after_change, skipped] = self.runs;
        let [completed, rolled_back, paused] = self.updates;
        write!(
            f,
            ", {} changes of services and nodes, {} plans, {completed} updates completed, {rolled_back} rolled back, \
             {paused} paused, {runs} scheduled runs, {after_change} just after a change of the clocks, \
             {skipped} skipped",
            self.changes, self.plans,
        )
    }
}
