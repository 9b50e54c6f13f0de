//! The result of a run.

use std::{sync::atomic::Ordering, time::Duration};

use serde::Serialize;

use super::{Options, client::Tally, ledger::Fault};

/// The maximum number of violations that a report describes.
const MAX_FOUND: usize = 20;

/// The counts of injected faults, and a list of unexpected failures.
#[derive(Debug, Default)]
pub(super) struct Counts {
    pub kills: u64,
    pub stops: u64,
    pub partitions: u64,
    pub slowed: u64,
    pub broken: u64,
    /// Descriptions of unexpected failures of managers.
    pub wrong: Vec<String>,
}

/// The result of a run.
#[derive(Debug, Serialize)]
pub struct Report {
    managers: u8,
    clients: u64,
    seconds: u64,
    seed: u64,
    /// Acknowledged writes.
    writes: u64,
    /// Refused writes.
    refused: u64,
    /// Writes that may have been executed or not.
    unknown: u64,
    /// Answered reads.
    reads: u64,
    /// Missing acknowledged writes.
    lost: usize,
    /// Refused writes that were executed, and removed objects that exist again.
    resurrected: usize,
    /// Writes that were executed twice, and invalid writes that were accepted.
    doubled: usize,
    /// Reads that did not return an earlier acknowledged write.
    stale: usize,
    /// Versions that did not increase.
    versions: usize,
    /// Managers that ended unexpectedly, did not recover, or have a different state.
    broken_managers: usize,
    kills: u64,
    stops: u64,
    partitions: u64,
    slowed: u64,
    broken: u64,
    /// The longest time without an acknowledged write.
    longest_gap_ms: u64,
    /// The time from a restart of all managers until they have the same state.
    recovery_ms: u64,
    /// Descriptions of the first [`MAX_FOUND`] violations.
    found: Vec<String>,
}

impl Report {
    pub(super) fn new(
        options: &Options,
        seed: u64,
        tally: &Tally,
        counts: &Counts,
        (longest_gap, recovery): (Duration, Duration),
        (found, wrong): (Vec<(Fault, String)>, Vec<String>),
    ) -> Self {
        let of = |kind: Fault| found.iter().filter(|(fault, _)| *fault == kind).count();
        let texts = wrong.iter().cloned();
        let texts = texts.chain(
            found
                .iter()
                .map(|(fault, text)| format!("{fault:?}: {text}")),
        );
        Self {
            managers: options.managers,
            clients: options.clients,
            seconds: options.seconds,
            seed,
            writes: tally.writes.load(Ordering::Relaxed),
            refused: tally.refused.load(Ordering::Relaxed),
            unknown: tally.unknown.load(Ordering::Relaxed),
            reads: tally.reads.load(Ordering::Relaxed),
            lost: of(Fault::Lost),
            resurrected: of(Fault::Resurrected),
            doubled: of(Fault::Doubled),
            stale: of(Fault::Stale),
            versions: of(Fault::Version),
            broken_managers: wrong.len(),
            kills: counts.kills,
            stops: counts.stops,
            partitions: counts.partitions,
            slowed: counts.slowed,
            broken: counts.broken,
            longest_gap_ms: longest_gap.as_millis() as u64,
            recovery_ms: recovery.as_millis() as u64,
            found: texts.take(MAX_FOUND).collect(),
        }
    }

    /// Whether the run has found no violation. A run without writes proves nothing, so it is not clean.
    pub fn is_clean(&self) -> bool {
        self.found.is_empty() && self.writes > 0
    }
}
