//! The clock.

use std::time::{Duration, SystemTime};

use skep_orchestrator::time::Time;
use skep_proto::v1::Node;
use skep_store::Store;

/// Returns the current time. Only drivers and I/O may call this, never a decision.
pub fn now() -> Time {
    SystemTime::now().into()
}

/// Pauses a loop that looks at all nodes after each change, for 200 ms among 10,000 nodes and not at all among few.
pub(crate) async fn rest_after_search(store: &Store) {
    let milliseconds = store.snapshot().count::<Node>() as u64 / 50;
    if milliseconds > 0 {
        tokio::time::sleep(Duration::from_millis(milliseconds)).await;
    }
}
