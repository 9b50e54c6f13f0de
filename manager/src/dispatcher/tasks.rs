//! The deprecated `Tasks` stream, which `Assignments` has replaced. It sends all tasks of a node
//! whenever one changes, and no secrets. Only old agents use it.

use std::{collections::BTreeMap, sync::Arc};

use futures_util::stream::{self, BoxStream, StreamExt as _};
use skep_proto::v1::{TaskState, TasksMessage};
use skep_store::{By, Route, Snapshot, Subscription, Task};
use tokio_util::task::task_tracker::TaskTrackerToken;
use tonic::Status;

use super::{
    assignments::same_but_for_status,
    term::{Handle, Term},
};

struct Tasks {
    term: Arc<Term>,
    handle: Handle,
    _counted: TaskTrackerToken,
    subscription: Subscription,
    /// The tasks that the node has. `None` before the first message.
    sent: Option<BTreeMap<String, Arc<Task>>>,
    ended: bool,
}

/// Creates the stream of tasks for a session.
pub(super) fn stream(
    term: Arc<Term>,
    handle: Handle,
) -> BoxStream<'static, Result<TasksMessage, Status>> {
    let (_, subscription) = term.store.watch([Route::Node(handle.node_id.clone())]);
    let tasks = Tasks {
        _counted: term.streams.token(),
        term,
        handle,
        subscription,
        sent: None,
        ended: false,
    };
    stream::unfold(tasks, async |mut tasks| Some((tasks.next().await?, tasks))).boxed()
}

impl Tasks {
    async fn next(&mut self) -> Option<Result<TasksMessage, Status>> {
        if self.ended {
            return None;
        }
        loop {
            if self.handle.gone.is_cancelled() {
                self.ended = true;
                return Some(Err(self.term.final_error(&self.handle)));
            }
            let tasks = self.present(&self.term.store.snapshot());
            let news = self.sent.as_ref().is_none_or(|sent| !is_same(sent, &tasks));
            self.sent = Some(tasks);
            if news && let Some(sent) = &self.sent {
                let tasks = sent.values().map(|task| task.to_wire()).collect();
                return Some(Ok(TasksMessage { tasks }));
            }
            tokio::select! {
                () = self.handle.gone.cancelled() => {}
                // The event itself is not needed. The next message is built from the latest
                // snapshot.
                _ = self.subscription.next() => {}
            }
        }
    }

    fn present(&self, snapshot: &Snapshot) -> BTreeMap<String, Arc<Task>> {
        snapshot
            .find::<Task>(By::node(&self.handle.node_id))
            .filter(|task| task.status().state() >= TaskState::Assigned)
            .map(|task| (task.id.clone(), task.clone()))
            .collect()
    }
}

/// Whether both lists are equal for the node. The status of tasks is ignored, because it comes from
/// the node itself.
fn is_same(sent: &BTreeMap<String, Arc<Task>>, now: &BTreeMap<String, Arc<Task>>) -> bool {
    sent.len() == now.len()
        && sent.iter().zip(now).all(|((id, sent), (now_id, now))| {
            id == now_id
                && (Arc::ptr_eq(sent, now)
                    || now.status().state() > TaskState::Assigned && same_but_for_status(sent, now))
        })
}
