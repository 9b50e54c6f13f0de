//! A copy of the cluster state, shared by all browsers.
//!
//! One watch keeps it up to date while there is at least one browser. Changes are collected for a moment and sent
//! together. A browser that is too slow for them gets the whole copy again, so memory stays bounded.

use std::{
    convert::Infallible,
    pin::pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use futures_util::{StreamExt as _, stream};
use skep_client::{Client, Error, Mirrored, Objects};
use skep_proto::v1::ListClustersRequest;
use tokio::{
    sync::{broadcast, watch},
    task::JoinSet,
    time::{MissedTickBehavior, interval, sleep, timeout},
};
use tracing::debug;

use crate::{
    connection::Connection,
    state::{Answer, State},
    status,
};

/// The time for which changes are collected.
const TICK: Duration = Duration::from_millis(100);

/// The number of messages that wait for a slow browser.
const QUEUE: usize = 64;

/// The intervals, in ticks, for polling the status of the managers and the reasons why tasks wait.
const MANAGERS_EVERY: u32 = 10;
const WAITS_EVERY: u32 = 15;
/// The same for the results of the leader's checks.
const CHECKS_EVERY: u32 = 20;

/// The pause before everything is read again after an error.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// How long the copy is kept up to date after the last browser has left. The browser may just be reloading the page.
const LINGER: Duration = Duration::from_secs(10);

/// The copy and its browsers.
pub struct Mirror {
    state: Mutex<State>,
    changes: broadcast::Sender<Arc<str>>,
    /// The number of browsers.
    browsers: watch::Sender<usize>,
}

/// A browser's connection. The mirror stops watching some time after the last one is dropped.
pub struct Subscription {
    mirror: Arc<Mirror>,
    changes: broadcast::Receiver<Arc<str>>,
    /// Whether the browser must get the whole copy next.
    is_behind: bool,
}

impl Mirror {
    /// Creates a mirror without browsers.
    pub fn new() -> Arc<Self> {
        Arc::new(Self {
            state: Mutex::default(),
            changes: broadcast::channel(QUEUE).0,
            browsers: watch::Sender::new(0),
        })
    }

    /// Adds a browser.
    pub fn subscribe(self: &Arc<Self>) -> Subscription {
        self.browsers.send_modify(|count| *count += 1);
        Subscription {
            mirror: self.clone(),
            changes: self.changes.subscribe(),
            is_behind: true,
        }
    }

    /// Follows the cluster while there are browsers. Never returns.
    pub async fn run(&self, connection: &Connection) {
        let mut browsers = self.browsers.subscribe();
        loop {
            // The sender cannot be dropped, because this function borrows it.
            let _ = browsers.wait_for(|count| *count > 0).await;
            let mut left = browsers.clone();
            let all_left = async {
                loop {
                    let _ = left.wait_for(|count| *count == 0).await;
                    if timeout(LINGER, left.wait_for(|count| *count > 0))
                        .await
                        .is_err()
                    {
                        return;
                    }
                }
            };
            tokio::select! {
                () = all_left => {}
                () = self.follow(connection) => {}
            }
            *self.state() = State::default();
        }
    }

    async fn follow(&self, connection: &Connection) {
        loop {
            let ended = async {
                let client = connection.client().await?;
                self.follow_with(client).await
            };
            let Err(error) = ended.await;
            debug!(%error, "reloading the state for the web page");
            self.state().set_problem(match error.is_connection() {
                true => connection.outage().to_owned(),
                false => format!("{}.", error.to_string().trim_end_matches('.')),
            });
            self.send_changes();
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Reads everything, and follows the changes until some are lost.
    async fn follow_with(&self, client: &Client) -> Result<Infallible, Error> {
        // A stream keeps the ticks below from cancelling a step of the mirror.
        let mut steps = pin!(stream::unfold(
            skep_client::Mirror::new(client),
            async |mut mirror| { Some((mirror.next_of_machines().await, mirror)) }
        ));
        // Nothing is sent before the copy is complete.
        if let Some(Mirrored::All(objects)) = steps.next().await.transpose()? {
            self.load(client, objects).await?;
        }
        let mut ticks = interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut questions = JoinSet::new();
        let mut tick = 0_u32;
        loop {
            tokio::select! {
                Some(step) = steps.next() => match step? {
                    Mirrored::Changes(changes) => self.state().apply(changes),
                    Mirrored::All(objects) => self.load(client, objects).await?,
                },
                Some(Ok(answer)) = questions.join_next() => self.state().set(answer),
                _ = ticks.tick() => {
                    self.send_changes();
                    tick = tick.wrapping_add(1);
                    // Without a leader, requests take longer than the polling interval. Do not let them pile up.
                    if questions.len() < 2 {
                        self.ask(client, tick, &mut questions);
                    }
                }
            }
        }
    }

    fn ask(&self, client: &Client, tick: u32, questions: &mut JoinSet<Answer>) {
        let client = client.clone();
        if tick % MANAGERS_EVERY == 1 {
            questions.spawn(async move { Answer::Managers(status::managers(&client).await) });
        } else if tick % WAITS_EVERY == 2 {
            let services = self.state().waiting();
            questions.spawn(async move { Answer::Waits(status::waits(&client, services).await) });
        } else if tick % CHECKS_EVERY == 3 {
            questions.spawn(async move { Answer::Failing(status::failing(&client).await) });
        }
    }

    async fn load(&self, client: &Client, all: Objects) -> Result<(), Error> {
        let mut control = client.control();
        let request = ListClustersRequest::default();
        let clusters = control.list_clusters(request).await?.into_inner().clusters;
        let managers = status::managers(client).await.unwrap_or_default();
        let mut state = State::new(&clusters, &all.nodes, &all.services, &all.tasks, managers);
        state.set(Answer::Failing(status::failing(client).await));
        *self.state() = state;
        Ok(())
    }

    /// Sends the pending changes to all browsers.
    fn send_changes(&self) {
        let mut state = self.state();
        if let Some(message) = state.take_changes() {
            // Sending fails if no browser is connected. The lock keeps changes and full copies of the state in order.
            let _ = self.changes.send(message.into());
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // A poisoned lock is safe to use. At worst the copy is stale, and the next change corrects it.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Subscription {
    /// Waits for the next JSON message. The first one contains the whole state.
    pub async fn next(&mut self) -> Arc<str> {
        if !self.is_behind
            && let Ok(message) = self.changes.recv().await
        {
            return message;
        }
        // The browser is new, or it was too slow and changes are lost.
        self.is_behind = false;
        let state = self.mirror.state();
        self.changes = self.mirror.changes.subscribe();
        // Changes that wait for the next tick are in this copy already. Receiving them once more is harmless.
        state.all().into()
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.mirror.browsers.send_modify(|count| *count -= 1);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use skep_proto::v1::{
        Task, TaskState, TaskStatus, WatchActionKind, WatchMessage, object::Object,
        watch_message::Event,
    };

    use super::*;

    fn message(state: TaskState) -> WatchMessage {
        let task = Task {
            id: "t".to_owned(),
            service_id: "s".to_owned(),
            status: Some(TaskStatus {
                state: state.into(),
                ..Default::default()
            }),
            ..Default::default()
        };
        let object = skep_proto::v1::Object {
            object: Some(Object::Task(task)),
        };
        let event = Event {
            action: WatchActionKind::WatchActionUpdate as i32,
            object: Some(object),
            old_object: None,
        };
        WatchMessage {
            events: vec![event],
            version: None,
        }
    }

    fn read(text: &str) -> Value {
        serde_json::from_str(text).unwrap()
    }

    #[tokio::test]
    async fn a_browser_gets_everything_first_and_then_changes() {
        let mirror = Mirror::new();
        mirror.state().apply(message(TaskState::Starting));
        mirror.send_changes();
        let mut browser = mirror.subscribe();
        let all = read(&browser.next().await);
        assert_eq!(all["tasks"]["t"]["state"], "starting");
        // Several changes of one task are merged into one message.
        mirror.state().apply(message(TaskState::Running));
        mirror.state().apply(message(TaskState::Failed));
        mirror.send_changes();
        mirror.send_changes();
        let changes = read(&browser.next().await);
        assert_eq!(changes["tasks"], json!({ "t": null }));
        assert!(changes["lately"][0]["text"].is_string());
        mirror.state().apply(message(TaskState::Running));
        mirror.send_changes();
        let changes = read(&browser.next().await);
        assert_eq!(changes["tasks"]["t"]["state"], "running");
    }

    #[tokio::test]
    async fn a_slow_browser_gets_everything_again() {
        let mirror = Mirror::new();
        let mut browser = mirror.subscribe();
        browser.next().await;
        for _ in 0..=QUEUE {
            mirror.state().apply(message(TaskState::Starting));
            mirror.send_changes();
            mirror.state().apply(message(TaskState::Running));
            mirror.send_changes();
        }
        let all = read(&browser.next().await);
        assert_eq!(all["loaded"], false, "this field is only in whole copies");
        assert_eq!(all["tasks"]["t"]["state"], "running");
    }
}
