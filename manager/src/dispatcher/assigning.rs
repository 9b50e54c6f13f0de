//! The stream of assignments to a node.
//!
//! Each message contains the changes of all queued commits. A new commit is sent at once. Only a task
//! that needs a value from a secret driver waits for it. If the node does not read the stream, commits
//! wait in the store subscription. If that overflows, the next message has the difference between the
//! current state and the last message.

use std::sync::Arc;

use futures_util::stream::{self, BoxStream, StreamExt as _};
use skep_proto::v1::{AssignmentChange, AssignmentsMessage, Volume};
use skep_store::{AnyObject, Commit, Event, Route, Snapshot, Subscription};
use tokio_util::task::task_tracker::TaskTrackerToken;
use tonic::Status;

use super::{
    assignments::{Assignments, Sequence, Touched},
    secret_values::SecretValues,
    term::{Handle, Term},
};

struct Assigning {
    term: Arc<Term>,
    handle: Handle,
    _counted: TaskTrackerToken,
    subscription: Subscription,
    assignments: Assignments,
    secret_values: SecretValues,
    sequence: Sequence,
    next: Next,
}

/// The next message.
enum Next {
    /// All assignments of the node in this snapshot.
    Complete(Box<Snapshot>),
    /// All assignments but the tasks, which the agent has from its last session.
    Resumed(Vec<AssignmentChange>),
    Changes,
    Nothing,
}

/// Creates the stream of assignments for a session. `assigned` is the value of [`skep_proto::ASSIGNED`].
pub(super) fn stream(
    term: Arc<Term>,
    handle: Handle,
    assigned: Option<&str>,
) -> BoxStream<'static, Result<AssignmentsMessage, Status>> {
    let node_id = &handle.node_id;
    let (snapshot, subscription) = term.store.watch([Route::Node(node_id.clone())]);
    let resumed = assigned.and_then(Sequence::after);
    let resumed = resumed.and_then(|(sequence, digest)| {
        let (assignments, changes) = Assignments::resume(node_id, &snapshot, digest)?;
        Some((assignments, sequence, Next::Resumed(changes)))
    });
    let (assignments, sequence, next) = resumed.unwrap_or_else(|| {
        let assignments = match assigned {
            Some(_) => Assignments::resumable(node_id),
            None => Assignments::new(node_id),
        };
        let next = Next::Complete(Box::new(snapshot));
        (assignments, Sequence::default(), next)
    });
    let assigning = Assigning {
        _counted: term.streams.token(),
        assignments,
        secret_values: SecretValues::new(term.secret_drivers.clone()),
        sequence,
        term,
        handle,
        subscription,
        next,
    };
    stream::unfold(assigning, async |mut assigning| {
        Some((assigning.next().await?, assigning))
    })
    .boxed()
}

impl Assigning {
    async fn next(&mut self) -> Option<Result<AssignmentsMessage, Status>> {
        match std::mem::replace(&mut self.next, Next::Changes) {
            Next::Complete(snapshot) => {
                let changes = tokio::select! {
                    biased;
                    () = self.handle.gone.cancelled() => return Some(Err(self.final_error())),
                    changes = complete(&mut self.assignments, &mut self.secret_values, &snapshot) => changes,
                };
                return Some(Ok(self.message(changes)));
            }
            Next::Resumed(changes) => return Some(Ok(self.message(changes))),
            Next::Changes => {}
            Next::Nothing => return None,
        }
        loop {
            let changes = tokio::select! {
                biased;
                () = self.handle.gone.cancelled() => return Some(Err(self.final_error())),
                event = self.subscription.next() => self.changes(&event),
                changes = self.secret_values.next() => changes,
            };
            if !changes.is_empty() {
                return Some(Ok(self.message(changes)));
            }
        }
    }

    fn message(&mut self, changes: Vec<AssignmentChange>) -> AssignmentsMessage {
        let has_all = !self.secret_values.holds_back_tasks();
        let digest = self.assignments.digest().filter(|_| has_all);
        self.sequence.message(changes, digest)
    }

    /// Returns the changes of an event that can be sent now.
    fn changes(&mut self, event: &Event) -> Vec<AssignmentChange> {
        let (snapshot, changes) = match event {
            Event::Lagged(snapshot) => (snapshot, self.assignments.changes(snapshot, None)),
            Event::Commits(commits) => {
                let Some(last) = commits.last() else {
                    return Vec::new();
                };
                let touched = touched(commits, &self.handle.node_id);
                let changes = self.assignments.changes(&last.snapshot, Some(&touched));
                (&last.snapshot, changes)
            }
        };
        self.secret_values.hold_back(changes, snapshot)
    }

    fn final_error(&mut self) -> Status {
        self.next = Next::Nothing;
        self.term.final_error(&self.handle)
    }
}

/// Returns all assignments for the first message of a session.
///
/// An agent removes every task that this message does not list, and forgets all secrets. So the message
/// must list tasks that the agent may be starting right now, together with their secrets. This function
/// waits for the secret drivers of these tasks, but not for those of running tasks.
async fn complete(
    assignments: &mut Assignments,
    secret_values: &mut SecretValues,
    snapshot: &Snapshot,
) -> Vec<AssignmentChange> {
    let mut changes = secret_values.hold_back(assignments.changes(snapshot, None), snapshot);
    while secret_values.holds_back_tasks() {
        changes.extend(secret_values.next().await);
    }
    changes
}

/// Returns the tasks and volumes of the node that these commits have changed.
fn touched<'a>(commits: &'a [Arc<Commit>], node_id: &str) -> Touched<'a> {
    let mut touched = Touched::default();
    for change in commits.iter().flat_map(|commit| commit.of_node(node_id)) {
        for object in [Some(change.object()), change.old()].into_iter().flatten() {
            match object {
                AnyObject::Task(task) if task.node_id == node_id => {
                    touched.tasks.insert(&task.id);
                }
                AnyObject::Volume(volume) if is_published(volume, node_id) => {
                    touched.volumes.insert(&volume.id);
                }
                _ => {}
            }
        }
    }
    touched
}

fn is_published(volume: &Volume, node_id: &str) -> bool {
    let mut published = volume.publish_status.iter();
    published.any(|status| status.node_id == node_id)
}
