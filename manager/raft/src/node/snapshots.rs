//! Writing snapshots beside the log.
//!
//! A snapshot of the store costs nothing to take. A separate thread encodes and writes it in small
//! pieces, so it delays neither the replica nor the log, and it is never completely in memory.

use std::{future::pending, sync::Arc};

use tokio::task::JoinHandle;

use super::Node;
use crate::{Error, OwnSnapshot, SnapshotWriter, WrittenSnapshot, metrics::COUNTERS};

/// A new snapshot: its content for peers, and its file for the log.
pub(super) type Written = (OwnSnapshot, WrittenSnapshot);

/// The task that writes a snapshot.
pub(super) struct SnapshotTask {
    writer: Arc<dyn SnapshotWriter>,
    task: Option<JoinHandle<Result<Written, Error>>>,
}

impl Drop for SnapshotTask {
    fn drop(&mut self) {
        if let Some(task) = &self.task {
            task.abort();
        }
    }
}

impl SnapshotTask {
    pub(super) fn new(writer: Arc<dyn SnapshotWriter>) -> Self {
        Self { writer, task: None }
    }

    /// Waits until a snapshot is written. Never returns if there is none in progress.
    pub(super) async fn written(&mut self) -> Result<Written, Error> {
        let Some(task) = &mut self.task else {
            return pending().await;
        };
        let written = task.await;
        self.task = None;
        written.map_err(|error| Error::Thread(error.to_string()))?
    }

    /// Waits until no snapshot is being written.
    pub(super) async fn close(mut self) {
        if let Some(task) = self.task.take() {
            task.abort();
            // The result is ignored. A written snapshot has no effect until `LogStore::save_snapshot` is called.
            let _ = task.await;
        }
    }
}

impl Node {
    /// Starts to write a snapshot if one is due.
    pub(super) fn start_snapshot(&mut self) {
        let Some((header, store)) = self.core.start_snapshot() else {
            return;
        };
        let writer = self.snapshots.writer.clone();
        let write = move || {
            let _latency = COUNTERS.snapshot_latency.start_timer();
            let snapshot = header.with_store(store);
            let written = writer.write(&snapshot)?;
            Ok((snapshot, written))
        };
        self.snapshots.task = Some(tokio::task::spawn_blocking(write));
    }

    /// Makes a written snapshot the current one.
    pub(super) fn save_snapshot(&mut self, (own, written): Written) {
        let index = written.index();
        let has_room = self.disk.has_room();
        if let Some(job) = self.core.snapshot_written(own, written, has_room)
            && self.disk.submit(job)
        {
            self.publish_snapshot_size();
            tracing::info!(index, "raft snapshot taken");
        }
    }

    pub(super) fn publish_snapshot_size(&self) {
        COUNTERS
            .snapshot_size
            .set(self.core.snapshot_bytes() as i64);
    }
}
