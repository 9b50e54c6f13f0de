//! Asks secret drivers for values while other assignments are sent.
//!
//! A task that needs such a value is sent together with it, because the agent starts the task at once.
//! A slow driver delays no other task.

use std::{collections::BTreeMap, time::Duration};

use futures_util::future::join_all;
use skep_proto::v1::{
    self, Assignment, AssignmentChange, Secret, TaskState, assignment::Item,
    assignment_change::AssignmentAction,
};
use skep_store::{Snapshot, Task};
use tokio::{
    task::JoinSet,
    time::{Instant, timeout_at},
};
use tracing::warn;

use super::dependencies::change;
use crate::secret_drivers::SecretDrivers;

/// The time limit for all values that one task needs.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The values that a session waits for.
pub(super) struct SecretValues {
    drivers: SecretDrivers,
    /// The open requests. Each returns the ID of a task, and its secrets with their values. They
    /// run in separate tokio tasks. Otherwise an agent that does not read its stream would stop
    /// them. The requests of other nodes would then wait, because the number of concurrent ones is
    /// limited.
    requests: JoinSet<(String, Vec<AssignmentChange>)>,
    /// The tasks with a request, by ID. The value is the assignment that must wait for the request. It is
    /// `None` if the agent already has the task.
    waiting: BTreeMap<String, Option<AssignmentChange>>,
}

impl SecretValues {
    pub fn new(drivers: SecretDrivers) -> Self {
        Self {
            drivers,
            requests: JoinSet::new(),
            waiting: BTreeMap::new(),
        }
    }

    /// Requests the missing values of secrets in `changes`. Returns the changes that need not wait for
    /// them.
    pub fn hold_back(
        &mut self,
        changes: Vec<AssignmentChange>,
        snapshot: &Snapshot,
    ) -> Vec<AssignmentChange> {
        let mut missing: BTreeMap<String, Vec<Secret>> = BTreeMap::new();
        let mut others = Vec::new();
        for change in changes {
            match change.assignment {
                Some(Assignment {
                    item: Some(Item::Secret(secret)),
                }) if needs_value(&secret) => {
                    let task_id = user(&secret).to_owned();
                    missing.entry(task_id).or_default().push(secret);
                }
                assignment => others.push(AssignmentChange {
                    assignment,
                    ..change
                }),
            }
        }
        for (task_id, secrets) in missing {
            self.request(task_id, secrets, snapshot);
        }
        let mut ready = Vec::new();
        for change in others {
            self.pass(change, &mut ready);
        }
        ready
    }

    /// Whether a task must wait before the agent gets it.
    pub fn holds_back_tasks(&self) -> bool {
        self.waiting.values().any(Option::is_some)
    }

    /// Waits until the drivers have answered for a task. Returns its secrets, and the task if it had to
    /// wait for them. Cancelling the wait loses nothing.
    ///
    /// A secret without a value is left out. Its task then fails on the node with a message, and the task
    /// that replaces it asks the driver again.
    pub async fn next(&mut self) -> Vec<AssignmentChange> {
        loop {
            match self.requests.join_next().await {
                Some(Ok((task_id, mut changes))) => {
                    // The task may have been removed in the meantime.
                    let Some(task) = self.waiting.remove(&task_id) else {
                        continue;
                    };
                    changes.extend(task);
                    if !changes.is_empty() {
                        return changes;
                    }
                }
                // The panic ends the stream, and the agent opens a new session.
                Some(Err(error)) if error.is_panic() => {
                    std::panic::resume_unwind(error.into_panic())
                }
                Some(Err(_)) => {}
                None => return std::future::pending().await,
            }
        }
    }

    fn request(&mut self, task_id: String, secrets: Vec<Secret>, snapshot: &Snapshot) {
        let Some(task) = snapshot.get::<Task>(&task_id).cloned() else {
            warn!(
                volume_id = task_id,
                "only tasks can have secrets with a driver"
            );
            return;
        };
        self.waiting.insert(task_id.clone(), None);
        let drivers = self.drivers.clone();
        self.requests.spawn(async move {
            let deadline = Instant::now() + TIMEOUT;
            let secrets = secrets.into_iter().map(async |mut secret| {
                let value = timeout_at(deadline, drivers.value(secret.spec(), &task)).await;
                match value.unwrap_or_else(|_| Err("no answer in time".to_owned())) {
                    Ok(value) => {
                        secret.spec_mut().data = value;
                        Some(change(Item::Secret(secret), AssignmentAction::Update))
                    }
                    Err(reason) => {
                        let driver = secret.spec().driver.as_ref().map(|driver| &*driver.name);
                        warn!(
                            secret = secret.id,
                            driver, reason, "the secret driver returned no value"
                        );
                        None
                    }
                }
            });
            let secrets = join_all(secrets).await.into_iter().flatten().collect();
            (task_id, secrets)
        });
    }

    /// Adds the change to `ready`, unless it must wait for a request.
    fn pass(&mut self, change: AssignmentChange, ready: &mut Vec<AssignmentChange>) {
        let is_removal = change.action() == AssignmentAction::Remove;
        let assignment = change.assignment.as_ref();
        match assignment.and_then(|assignment| assignment.item.as_ref()) {
            Some(Item::Task(task)) if is_removal => {
                if let Some(Some(_)) = self.waiting.remove(&task.id) {
                    // The agent has never received the task.
                    return;
                }
            }
            Some(Item::Task(task)) => {
                if let Some(waiting) = self.waiting.get_mut(&task.id) {
                    if is_starting(task) {
                        *waiting = Some(change);
                        return;
                    }
                    *waiting = None;
                }
            }
            // The task has ended and needs no value any more.
            Some(Item::Secret(secret)) if is_removal => {
                ready.extend(self.waiting.remove(user(secret)).flatten());
            }
            _ => {}
        }
        ready.push(change);
    }
}

/// Whether a driver must still provide the value of the secret.
fn needs_value(secret: &Secret) -> bool {
    secret.internal && secret.spec().driver.is_some()
}

/// Returns the ID of the only task or volume that uses a secret with a driver.
fn user(secret: &Secret) -> &str {
    secret.id.split_once('.').map_or("", |(_, user)| user)
}

/// Whether the agent will read the secrets of the task.
fn is_starting(task: &v1::Task) -> bool {
    task.status().state() < TaskState::Running && task.desired_state() <= TaskState::Complete
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use skep_proto::v1::Driver;
    use skep_store::testing::leading;

    use super::*;
    use crate::time;

    #[tokio::test(start_paused = true)]
    async fn a_driver_that_does_not_answer_is_given_up() {
        let dir = tempfile::tempdir().unwrap();
        let _silent = UnixListener::bind(dir.path().join("vault.sock")).unwrap();
        let drivers = SecretDrivers::new(vec![dir.path().into()]);
        let store = leading(|| time::now().into());
        let task = Task {
            id: "t1".to_owned(),
            ..Default::default()
        };
        let created = store.update(|tx| tx.create(task.clone()).map(drop)).await;
        created.unwrap();
        let mut secret = Secret {
            id: "s1.t1".to_owned(),
            internal: true,
            ..Default::default()
        };
        secret.spec_mut().driver = Some(Driver {
            name: "vault".to_owned(),
            ..Default::default()
        });
        let task = change(Item::Task(task.into()), AssignmentAction::Update);
        let secret = change(Item::Secret(secret), AssignmentAction::Update);
        let mut values = SecretValues::new(drivers);
        let began = Instant::now();
        let ready = values.hold_back(vec![secret, task.clone()], &store.snapshot());
        assert!(ready.is_empty() && values.holds_back_tasks());
        assert_eq!(values.next().await, [task]);
        assert!(began.elapsed() >= TIMEOUT);
    }
}
