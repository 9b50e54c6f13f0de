//! The events of the containers of a node without an engine. They follow from looking at the containers again and again,
//! so they cost nothing without a client.

use std::{collections::BTreeMap, io, time::Duration};

use bytes::Bytes;
use jiff::Timestamp;
use skep_client::events::{self, Period};
use tokio::{sync::mpsc, time::sleep};

use super::message::Message;
use crate::{
    local::NodeContainers,
    request::Filters,
    routes::containers::{Container, Images, Phase},
};

const PAUSE: Duration = Duration::from_millis(250);

/// Returns the events on the way from the phase `before` to the present one.
fn steps(before: Option<Phase>, now: &Container) -> Vec<Message> {
    let has_passed = |phase| before < Some(phase) && phase <= now.phase;
    let steps = [
        (has_passed(Phase::Created), "create", now.created_at()),
        (has_passed(Phase::Starting), "start", now.started_at()),
        (
            has_passed(Phase::Running) && now.health().is_some(),
            "health_status: healthy",
            now.changed_at(),
        ),
        (has_passed(Phase::Exited), "die", now.changed_at()),
    ];
    let steps = steps.into_iter().filter(|it| it.0);
    steps
        .map(|(_, action, time)| Message::of_container(now, action, time))
        .collect()
}

/// The containers as they were seen last, by the IDs of their tasks.
#[derive(Default)]
pub struct Watcher(BTreeMap<String, Container>);

impl Watcher {
    /// Returns the events since the last call, in the order of their times. The first call returns the whole past.
    pub async fn look(&mut self, node: &dyn NodeContainers) -> Vec<Message> {
        let (mut gone, mut images, mut events) =
            (std::mem::take(&mut self.0), Images::of(node), Vec::new());
        for local in node.list().await {
            let id = local.task.id.clone();
            let container = match gone.remove(&id) {
                Some(before) if before.phase >= Phase::of(&local) => before,
                before => {
                    let now = images.complete(local).await;
                    events.extend(steps(before.map(|it| it.phase), &now));
                    now
                }
            };
            self.0.insert(id, container);
        }
        for container in gone.into_values() {
            let actions = container
                .is_running()
                .then_some("die")
                .into_iter()
                .chain(["destroy"]);
            events
                .extend(actions.map(|it| Message::of_container(&container, it, Timestamp::now())));
        }
        events.sort_by_key(Message::nanos);
        events
    }

    /// Sends the part of `past` that lies in the period, and then new events up to its end.
    pub async fn send(
        mut self,
        node: &dyn NodeContainers,
        mut events: Vec<Message>,
        period: &Period,
        filters: &Filters,
        lines: &mpsc::Sender<Result<Bytes, io::Error>>,
    ) {
        let nanos = |it: &Message| i128::from(it.nanos());
        events.retain(|it| {
            period
                .since
                .is_some_and(|since| nanos(it) >= since.as_nanosecond())
        });
        let mut is_over = period
            .until
            .is_some_and(|it| it <= events::Timestamp::now());
        loop {
            events.retain(|it| {
                it.passes(filters)
                    && period
                        .until
                        .is_none_or(|until| nanos(it) <= until.as_nanosecond())
            });
            for line in events
                .iter()
                .filter_map(|it| serde_json::to_string(it).ok())
            {
                if lines.send(Ok((line + "\n").into())).await.is_err() {
                    return;
                }
            }
            if is_over {
                return;
            }
            sleep(PAUSE).await;
            is_over = period
                .until
                .is_some_and(|it| it <= events::Timestamp::now());
            events = self.look(node).await;
        }
    }
}
