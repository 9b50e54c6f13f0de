//! The allocations for one write, in all threads of the managers and the client. Unlike a time, they are repeatable on a
//! busy machine. The count covers the whole process, so this program has only one test.
#![allow(clippy::unwrap_used)] // Test helpers may panic.

use std::alloc::System;

use skep_tests::cluster::{Cluster, configs::config_of};
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

const ROUNDS: usize = 80;
/// A round is short, so that some fall between two heartbeats even on a starved machine.
const WRITES_PER_ROUND: usize = 4;

/// Returns the allocations per write of the cheapest round. Heartbeats and timers add some to the other rounds.
async fn allocations_per_write(managers: usize) -> usize {
    let cluster = Cluster::start(managers, 0).await;
    let mut control = cluster.control_of(&cluster.leader().await).await;
    let mut counts = Vec::new();
    for round in 0..ROUNDS {
        let region = Region::new(ALLOCATOR);
        for write in 0..WRITES_PER_ROUND {
            let request = config_of(&format!("config-{round}-{write}"), 100);
            control.create_config(request).await.unwrap();
        }
        let change = region.change();
        counts.push((change.allocations + change.reallocations) / WRITES_PER_ROUND);
    }
    counts.into_iter().min().unwrap()
}

/// The limits are a tenth above the present numbers.
#[tokio::test]
async fn a_write_needs_no_more_allocations() {
    for (managers, present) in [(1, 129), (3, 224)] {
        let count = Box::pin(allocations_per_write(managers)).await;
        eprintln!("allocations per write with {managers} managers: {count}");
        assert!(
            count <= present * 11 / 10,
            "{managers} managers: {count} instead of {present}"
        );
    }
}
