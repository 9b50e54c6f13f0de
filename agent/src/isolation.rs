//! Stops tasks of an isolated node, if their service asks for it.
//!
//! Managers replace the tasks of a node that they cannot reach. The old tasks would keep running beside the new
//! ones until the node returns. A service that must never run twice, such as a database with one writer, has a
//! label with the time after which its tasks stop by themselves.

use std::{collections::BTreeMap, time::Duration};

use skep_model::labels::STOP_WHEN_ISOLATED;
use skep_proto::v1;
use tokio::{
    sync::watch,
    time::{Instant, sleep_until, timeout_at},
};

/// The tasks that stop when the node is isolated.
pub(crate) struct Isolation {
    /// The time of the last heartbeat that a manager has answered. At first, the start of the agent.
    contact: watch::Receiver<Instant>,
    /// How long each task may run without contact, by its ID.
    limits: BTreeMap<String, Duration>,
}

impl Isolation {
    pub(crate) fn new(contact: watch::Receiver<Instant>) -> Self {
        Self {
            contact,
            limits: BTreeMap::new(),
        }
    }

    /// Adds a task, if its service has the label.
    pub(crate) fn add(&mut self, task: &v1::Task) {
        if let Some(limit) = limit(task) {
            self.limits.insert(task.id.clone(), limit);
        }
    }

    pub(crate) fn remove(&mut self, id: &str) {
        self.limits.remove(id);
    }

    /// Waits until tasks must stop. Removes them and returns their IDs.
    pub(crate) async fn expired(&mut self) -> Vec<String> {
        let Some(shortest) = self.limits.values().min().copied() else {
            return std::future::pending().await;
        };
        loop {
            let until = *self.contact.borrow_and_update() + shortest;
            match timeout_at(until, self.contact.changed()).await {
                Ok(Ok(())) => {}
                // The sessions have ended, so there will be no further contact.
                Ok(Err(_)) => {
                    sleep_until(until).await;
                    break;
                }
                Err(_) => break,
            }
        }
        let silence = self.contact.borrow().elapsed();
        let is_expired = |limit: &Duration| *limit <= silence;
        let expired = self.limits.iter().filter(|(_, limit)| is_expired(limit));
        let expired: Vec<_> = expired.map(|(id, _)| id.clone()).collect();
        self.limits.retain(|_, limit| !is_expired(limit));
        expired
    }
}

/// Returns how long the task may run without contact. `None` for most tasks. Managers check the label.
fn limit(task: &v1::Task) -> Option<Duration> {
    STOP_WHEN_ISOLATED.get(&task.service_annotations().labels)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn task(id: &str, limit: &str) -> v1::Task {
        let mut task = v1::Task {
            id: id.to_owned(),
            ..Default::default()
        };
        let labels = &mut task.service_annotations_mut().labels;
        labels.insert(STOP_WHEN_ISOLATED.to_string(), limit.to_owned());
        task
    }

    #[tokio::test(start_paused = true)]
    async fn tasks_expire_when_there_was_no_contact_for_their_time() {
        let (contact, receiver) = watch::channel(Instant::now());
        let mut isolation = Isolation::new(receiver);
        isolation.add(&v1::Task::default());
        isolation.add(&task("bad", "soon"));
        assert!(isolation.limits.is_empty());
        for (id, limit) in [("slow", "1m"), ("fast", "10s"), ("gone", "5s")] {
            isolation.add(&task(id, limit));
        }
        isolation.remove("gone");

        let start = Instant::now();
        let beats = async {
            for _ in 0..5 {
                tokio::time::sleep(Duration::from_secs(8)).await;
                contact.send_replace(Instant::now());
            }
            drop(contact);
        };
        let (expired, ()) = tokio::join!(isolation.expired(), beats);
        assert_eq!(expired, ["fast"]);
        assert_eq!(start.elapsed().as_secs(), 50);
        assert_eq!(isolation.expired().await, ["slow"]);
        assert_eq!(start.elapsed().as_secs(), 100);
    }
}
