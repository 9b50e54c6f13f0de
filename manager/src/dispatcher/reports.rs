//! Stores the task statuses that agents report. Many reports share one transaction.
//!
//! SwarmKit answers a report before it is stored. Here the answer comes after the batch was
//! committed. So an acknowledged report is durable.

mod memory;

use std::{
    collections::{HashMap, hash_map},
    sync::Arc,
};

use prost::Message as _;
use skep_orchestrator::{canary, time::Time};
use skep_proto::v1::{
    Service, TaskState, TaskStatus, update_task_status_request::TaskStatusUpdate,
};
use skep_store::{Error, Snapshot, Store, Task, Tx};
use tokio::sync::{mpsc, oneshot};
use tonic::Status;

use self::memory::{ReportMemory, Reservation, memory_bytes};
use super::status;
use crate::{batch::write_all, metrics::COUNTERS};

/// The number of reports that can wait for a batch, which is the size of one batch. Further reports
/// wait in their own calls. So do reports that would together be too large (see [`ReportMemory`]).
const QUEUE: usize = 10_000;

/// A batch with this many task statuses accepts no further report. SwarmKit uses the same value.
const BATCH: usize = 10_000;

/// The maximum size of a status in bytes. A larger status could make the transaction too large, so the
/// reports of other nodes would fail too. The statuses of Docker's agents are much smaller.
const MAX_STATUS_BYTES: usize = 256 * 1024;

/// The report of one call.
pub(super) struct Report {
    node_id: String,
    updates: Vec<(String, TaskStatus)>,
    reservation: Reservation,
    done: oneshot::Sender<Result<(), Error>>,
}

/// The queue of reports for the next batch.
pub(super) struct Reports {
    queue: mpsc::Sender<Report>,
    memory: ReportMemory,
}

impl Reports {
    /// Creates the queue. Returns its other end for [`commit`].
    pub fn new() -> (Self, mpsc::Receiver<Report>) {
        let (queue, receiver) = mpsc::channel(QUEUE);
        let memory = ReportMemory::new();
        (Self { queue, memory }, receiver)
    }
}

/// Accepts the report of a node with a valid session, and waits until it is stored.
pub(super) async fn report(
    store: &Store,
    reports: &Reports,
    node_id: String,
    updates: Vec<TaskStatusUpdate>,
) -> Result<(), Status> {
    let updates = admit(&store.snapshot(), &node_id, updates)?;
    if updates.is_empty() {
        return Ok(());
    }
    COUNTERS.reported_statuses.inc_by(updates.len() as u64);
    let reservation = reports
        .memory
        .reserve(&node_id, memory_bytes(&updates))
        .await?;
    let (done, stored) = oneshot::channel();
    let report = Report {
        node_id,
        updates,
        reservation,
        done,
    };
    reports
        .queue
        .send(report)
        .await
        .map_err(|_| status::stopped())?;
    stored
        .await
        .map_err(|_| status::stopped())?
        .map_err(status::from_store)
}

/// Returns the updates that must be stored. If one is for the task of another node, the whole
/// report is refused.
fn admit(
    snapshot: &Snapshot,
    node_id: &str,
    updates: Vec<TaskStatusUpdate>,
) -> Result<Vec<(String, TaskStatus)>, Status> {
    let mut admitted = Vec::with_capacity(updates.len());
    for update in updates {
        // A task could never leave an unknown state, because states only increase.
        let Some(mut status) = update
            .status
            .filter(|status| TaskState::try_from(status.state).is_ok())
        else {
            continue;
        };
        // A time outside of the calendar could not be written as JSON. The report is not refused,
        // because the node would end its session and send the same report again.
        status.timestamp = status.timestamp.map(skep_proto::nearest_time);
        let Some(task) = snapshot.get::<Task>(&update.task_id) else {
            continue;
        };
        if task.node_id != node_id {
            let text = "cannot update a task not assigned this node";
            return Err(Status::permission_denied(text));
        }
        if status.encoded_len() > MAX_STATUS_BYTES {
            return Err(Status::resource_exhausted(
                "the status of a task is too large",
            ));
        }
        // Each node repeats all statuses to a new leader. The stored ones need no transaction.
        if is_news(task.status(), &mut status) {
            admitted.push((update.task_id, status));
        }
    }
    Ok(admitted)
}

/// Commits the reports in batches. The next batch fills up while one is being replicated.
pub(super) async fn commit(store: &Store, own_node_id: &str, mut queue: mpsc::Receiver<Report>) {
    while let Some(first) = queue.recv().await {
        let mut waiting = Vec::new();
        let mut latest = Latest::default();
        let mut next = Some(first);
        while let Some(report) = next {
            latest.take(report.node_id, report.updates);
            waiting.push((report.done, report.reservation));
            next = if latest.updates < BATCH {
                queue.try_recv().ok()
            } else {
                None
            };
        }
        let stored = write(store, own_node_id, latest.by_task.into_iter().collect()).await;
        for (done, _place) in waiting {
            // The agent may have disconnected.
            let _ = done.send(stored.clone());
        }
    }
}

/// The last status of each task, and the node that has reported it.
#[derive(Default)]
struct Latest {
    by_task: HashMap<String, (String, TaskStatus)>,
    updates: usize,
}

impl Latest {
    fn take(&mut self, node_id: String, updates: Vec<(String, TaskStatus)>) {
        self.updates += updates.len();
        for (task_id, status) in updates {
            match self.by_task.entry(task_id) {
                hash_map::Entry::Occupied(mut entry) => {
                    if status.state >= entry.get().1.state {
                        entry.insert((node_id.clone(), status));
                    }
                }
                hash_map::Entry::Vacant(entry) => {
                    entry.insert((node_id.clone(), status));
                }
            }
        }
    }
}

type Item = (String, (String, TaskStatus));

async fn write(store: &Store, own_node_id: &str, items: Vec<Item>) -> Result<(), Error> {
    let snapshot = store.snapshot();
    let size = |(task_id, (_, status)): &Item| {
        let task = snapshot
            .get::<Task>(task_id)
            .map_or(0, |task| task.encoded_len());
        task.saturating_add(status.encoded_len())
    };
    let write = |tx: &mut Tx, (task_id, (node_id, status)): &Item| {
        apply(tx, task_id, node_id, status, own_node_id)
    };
    write_all(store, &items, size, write).await
}

/// Whether a reported status must replace the stored one. First copies the fields that only managers set to `reported`.
fn is_news(stored: &TaskStatus, reported: &mut TaskStatus) -> bool {
    reported.applied_by.clone_from(&stored.applied_by);
    reported.applied_at = stored.applied_at;
    reported.state >= stored.state && reported != stored
}

fn apply(
    tx: &mut Tx,
    task_id: &str,
    node_id: &str,
    status: &TaskStatus,
    leader: &str,
) -> Result<(), Error> {
    let Some(task) = tx
        .get::<Task>(task_id)
        .filter(|task| task.node_id == node_id)
    else {
        return Ok(());
    };
    let stored = task.status();
    let (mut status, reported) = (status.clone(), status.state());
    canary::park(task, &mut status, || {
        tx.get::<Service>(&task.service_id).map(Arc::as_ref)
    });
    if !is_news(stored, &mut status) {
        return Ok(());
    }
    if stored.state() < TaskState::Running
        && reported == TaskState::Running
        && let Some(created) = task.meta().created_at
    {
        let delay = Time::from(tx.now()).saturating_since(created.into());
        COUNTERS.scheduling_delay.observe(delay.as_secs_f64());
    }
    let mut task = Task::clone(task);
    status.applied_by = leader.to_owned();
    status.applied_at = Some(tx.now());
    task.status = Some(status);
    tx.update(task).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_status_wins_and_none_goes_backwards() {
        let status = |state: TaskState, message: &str| TaskStatus {
            state: state.into(),
            message: message.to_owned(),
            ..Default::default()
        };
        let mut latest = Latest::default();
        let mut take = |status: TaskStatus| {
            latest.take("n1".to_owned(), vec![("t1".to_owned(), status)]);
            latest.by_task["t1"].1.message.clone()
        };
        assert_eq!(take(status(TaskState::Ready, "first")), "first");
        assert_eq!(take(status(TaskState::Running, "second")), "second");
        assert_eq!(take(status(TaskState::Running, "third")), "third");
        assert_eq!(take(status(TaskState::Starting, "late")), "third");
        assert_eq!(latest.updates, 4);
    }
}
