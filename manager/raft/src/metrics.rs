//! Counters of replication. Its current state is in [`Status`](crate::Status).

use std::sync::LazyLock;

use skep_metrics::{Histogram, IntGauge, durations, gauge};

pub(crate) struct Counters {
    pub(crate) sync_duration: Histogram,
    pub(crate) snapshot_latency: Histogram,
    pub(crate) snapshot_size: IntGauge,
    pub(crate) read_latency: Histogram,
}

pub(crate) static COUNTERS: LazyLock<Counters> = LazyLock::new(|| Counters {
    sync_duration: durations(
        "swarm_raft_log_sync_duration_seconds",
        "Time that an append to the log takes until it is durable.",
    ),
    snapshot_latency: durations(
        "swarm_raft_snapshot_latency_seconds",
        "Time that it takes to write a snapshot.",
    ),
    snapshot_size: gauge(
        "swarm_raft_snapshot_size_bytes",
        "Size of the newest snapshot that this manager has written, 0 without one.",
    ),
    read_latency: durations(
        "swarm_store_read_tx_latency_seconds",
        "Time that a read waits until the store of the leader is known to be current.",
    ),
});
