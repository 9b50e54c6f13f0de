//! Limits the memory for reports that wait to be stored. The limit is in bytes, because a single
//! call may carry megabytes.
//!
//! All nodes share the limit. When it is reached, calls wait in order. Each node has a smaller
//! limit of its own, and is refused beyond that. So one node alone cannot make the others wait.

use std::{
    collections::{HashMap, hash_map::Entry},
    sync::Arc,
};

use parking_lot::Mutex;
use prost::Message as _;
use skep_proto::v1::TaskStatus;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::Status;

use super::super::status;

/// The limit for all reports in bytes, as [`memory_bytes`] counts them. Several of the largest
/// transactions fit. So the log never has to wait for the next report.
const MAX_BYTES: u32 = 64 * 1024 * 1024;

/// The limit for one node in bytes: two calls with the largest default size of a gRPC message (4
/// MiB).
const MAX_NODE_BYTES: u32 = 8 * 1024 * 1024;

/// The memory for the reports of one term.
pub(in super::super) struct ReportMemory {
    free: Arc<Semaphore>,
    /// The bytes of each node that has waiting reports.
    taken: Arc<Mutex<HashMap<String, u32>>>,
}

/// The memory of one report. Dropping this value frees it.
pub(super) struct Reservation {
    _shared: OwnedSemaphorePermit,
    _own: NodeReservation,
}

/// The bytes of one report that count against the limit of its node.
struct NodeReservation {
    taken: Arc<Mutex<HashMap<String, u32>>>,
    node_id: String,
    bytes: u32,
}

impl ReportMemory {
    pub fn new() -> Self {
        Self {
            free: Arc::new(Semaphore::new(MAX_BYTES as usize)),
            taken: Arc::default(),
        }
    }

    /// Reserves memory for a report of `bytes`. Waits if the common limit is reached.
    ///
    /// # Errors
    /// If the node has reached its own limit.
    pub async fn reserve(&self, node_id: &str, bytes: usize) -> Result<Reservation, Status> {
        let own = self.reserve_for_node(node_id, bytes)?;
        let shared = Arc::clone(&self.free).acquire_many_owned(own.bytes).await;
        Ok(Reservation {
            _shared: shared.map_err(|_| status::stopped())?,
            _own: own,
        })
    }

    fn reserve_for_node(&self, node_id: &str, bytes: usize) -> Result<NodeReservation, Status> {
        let mut taken = self.taken.lock();
        let before = taken.get(node_id).copied().unwrap_or(0);
        let after = u32::try_from(bytes)
            .ok()
            .and_then(|bytes| before.checked_add(bytes))
            .filter(|after| *after <= MAX_NODE_BYTES)
            .ok_or_else(|| {
                Status::resource_exhausted(format!(
                    "cannot accept {bytes} bytes of task statuses while {before} bytes from this node \
                     are waiting to be stored: report less at a time"
                ))
            })?;
        taken.insert(node_id.to_owned(), after);
        Ok(NodeReservation {
            taken: Arc::clone(&self.taken),
            node_id: node_id.to_owned(),
            bytes: after - before,
        })
    }
}

impl Drop for NodeReservation {
    fn drop(&mut self) {
        let mut taken = self.taken.lock();
        if let Entry::Occupied(mut entry) = taken.entry(std::mem::take(&mut self.node_id)) {
            let left = entry.get().saturating_sub(self.bytes);
            if left == 0 {
                entry.remove();
            } else {
                entry.insert(left);
            }
        }
    }
}

/// Returns the approximate memory of reported statuses in bytes. An empty status counts, too.
pub(super) fn memory_bytes(updates: &[(String, TaskStatus)]) -> usize {
    let contents = updates
        .iter()
        .map(|(task_id, status)| task_id.len() + status.encoded_len())
        .sum::<usize>();
    size_of_val(updates).saturating_add(contents)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tonic::Code;

    use super::*;

    const MAX_NODE: usize = MAX_NODE_BYTES as usize;

    #[tokio::test]
    async fn a_node_is_refused_what_goes_beyond_its_share() {
        let memory = ReportMemory::new();
        let first = memory.reserve("n1", MAX_NODE - 10).await.unwrap();
        for bytes in [11, MAX_NODE, usize::MAX] {
            let refusal = memory.reserve("n1", bytes).await.err().unwrap();
            assert_eq!(refusal.code(), Code::ResourceExhausted);
        }
        let second = memory.reserve("n1", 10).await.unwrap();
        let _other = memory.reserve("n2", MAX_NODE).await.unwrap();
        drop(first);
        assert!(
            memory.reserve("n1", MAX_NODE).await.is_err(),
            "10 bytes are still reserved"
        );
        drop(second);
        drop(memory.reserve("n1", MAX_NODE).await.unwrap());
        assert_eq!(memory.taken.lock().len(), 1, "only n2 has anything waiting");
    }

    #[tokio::test]
    async fn nodes_wait_while_the_room_is_full() {
        let memory = ReportMemory::new();
        let mut reservations = Vec::new();
        for number in 0..(MAX_BYTES / MAX_NODE_BYTES) {
            reservations.push(
                memory
                    .reserve(&format!("n{number}"), MAX_NODE)
                    .await
                    .unwrap(),
            );
        }
        let mut late = Box::pin(memory.reserve("late", MAX_NODE));
        assert!(late.as_mut().now_or_never().is_none());
        reservations.pop();
        let _place = late.await.unwrap();
        let gone = Box::pin(memory.reserve("gone", 1)).now_or_never();
        assert!(gone.is_none(), "full again");
        assert!(
            !memory.taken.lock().contains_key("gone"),
            "a cancelled wait leaves no reservation"
        );
    }

    #[test]
    fn empty_statuses_are_not_for_nothing() {
        let updates = vec![(String::new(), TaskStatus::default()); 1000];
        assert!(memory_bytes(&updates) >= 1000 * size_of::<TaskStatus>());
        let large = TaskStatus {
            message: "x".repeat(100_000),
            ..Default::default()
        };
        assert!(memory_bytes(&[("t1".to_owned(), large)]) > 100_000);
    }
}
