//! Describes recent events of the cluster for the user.

use std::collections::VecDeque;

use serde::Serialize;
use skep_model::task::slot_name;
use skep_proto::v1::{Task, TaskState};

use crate::view::{NodeView, ServiceView, seconds, short};

/// The number of events that are kept.
const MAX_EVENTS: usize = 100;

/// An event.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Happened {
    /// The time in Unix seconds.
    pub at: i64,
    /// `bad`, `good` or `plain`.
    pub tone: &'static str,
    pub text: String,
    /// The ID of the object that the event is about.
    pub about: String,
}

/// The recent events in chronological order.
#[derive(Clone, Debug, Default, Serialize)]
#[serde(transparent)]
pub struct Lately(VecDeque<Happened>);

impl Lately {
    /// Adds an event.
    pub fn add(&mut self, event: Happened) {
        if self.0.len() >= MAX_EVENTS {
            self.0.pop_front();
        }
        self.0.push_back(event);
    }

    /// Replaces all events with `events`, sorted by time.
    pub fn begin(&mut self, mut events: Vec<Happened>) {
        events.sort_by_key(|event| event.at);
        self.0.clear();
        events.into_iter().for_each(|event| self.add(event));
    }
}

/// Describes a change of a node. `old` is `None` for a new node.
pub fn node(old: Option<&NodeView>, new: &NodeView, now: i64) -> Option<Happened> {
    let name = &new.name;
    let (tone, text) = match old {
        None => ("good", format!("{name} joined")),
        Some(old) if old.state != new.state => match new.state {
            // A new leader first marks the state of the nodes as unknown. This does not mean that they have failed.
            "ready" if old.state == "down" => ("good", format!("{name} is ready again")),
            "down" => (
                "bad",
                format!("{name} is down{}", colon(&short(&new.reason))),
            ),
            _ => return None,
        },
        Some(old) if old.availability != new.availability => match new.availability {
            "drain" => ("plain", format!("{name} is being drained")),
            "pause" => ("plain", format!("{name} gets no new tasks")),
            _ => ("plain", format!("{name} accepts tasks again")),
        },
        Some(old) if old.manager != new.manager => match new.manager {
            true => ("plain", format!("{name} became a manager")),
            false => ("plain", format!("{name} became a worker")),
        },
        Some(_) => return None,
    };
    Some(event(now, tone, text, &new.id))
}

/// Describes a change of a service. `old` is `None` for a new service.
pub fn service(old: Option<&ServiceView>, new: &ServiceView, now: i64) -> Option<Happened> {
    let name = &new.name;
    let Some(old) = old else {
        return Some(event(now, "plain", format!("{name} was created"), &new.id));
    };
    let state = |service: &ServiceView| service.update.as_ref().map(|update| update.state);
    if state(old) != state(new)
        && let Some(happened) = update(new, now)
    {
        return Some(happened);
    }
    let text = if old.image != new.image {
        format!("{name} changes from {} to {}", old.image, new.image)
    } else if old.replicas != new.replicas {
        let count = |service: &ServiceView| service.replicas.unwrap_or_default();
        format!("{name} scales from {} to {}", count(old), count(new))
    } else if old.spec != new.spec {
        format!("{name} replaces its tasks")
    } else {
        return None;
    };
    Some(event(now, "plain", text, &new.id))
}

/// Describes the state of a service's update.
pub fn update(service: &ServiceView, now: i64) -> Option<Happened> {
    let name = &service.name;
    let update = service.update.as_ref()?;
    let why = colon(&update.message);
    let (tone, text) = match update.state {
        "completed" => ("good", format!("{name} is updated")),
        "rolled back" => ("plain", format!("{name} is back at its previous version")),
        "paused" => ("bad", format!("The update of {name} is paused{why}")),
        "rollback paused" => ("bad", format!("The rollback of {name} is paused{why}")),
        "rolling back" => (
            "bad",
            format!("{name} returns to its previous version{why}"),
        ),
        _ => return None,
    };
    Some(event(now, tone, text, &service.id))
}

/// Returns the failure of a task, or `None` if it has not failed.
pub fn task(task: &Task, node: &str) -> Option<Happened> {
    let status = task.status();
    let verb = match status.state() {
        TaskState::Failed => "failed",
        TaskState::Rejected => "could not start",
        TaskState::Orphaned => "was lost",
        _ => return None,
    };
    let name = slot_name(&task.service_annotations().name, task.slot, "");
    let place = match node {
        "" => String::new(),
        node => format!(" on {node}"),
    };
    let text = format!("{name} {verb}{place}{}", colon(&short(&status.err)));
    let at = seconds(status.timestamp.as_ref());
    Some(event(at, "bad", text, &task.service_id))
}

/// Creates an event.
pub fn event(at: i64, tone: &'static str, text: String, about: &str) -> Happened {
    let about = about.to_owned();
    Happened {
        at,
        tone,
        text,
        about,
    }
}

/// Prefixes `reason` with a colon, unless it is empty.
fn colon(reason: &str) -> String {
    match reason {
        "" => String::new(),
        reason => format!(": {reason}"),
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::v1::{Node, Service, service_spec::Mode, *};

    use super::*;

    fn texts(events: impl IntoIterator<Item = Option<Happened>>) -> Vec<String> {
        let events = events.into_iter().flatten();
        events.map(|event| event.text).collect()
    }

    #[test]
    fn changes_of_a_service_are_told_once() {
        let view = |replicas, state: Option<update_status::UpdateState>| {
            let mut service = Service::default();
            service.spec_mut().annotations_mut().name = "web".to_owned();
            service.spec_mut().mode = Some(Mode::Replicated(ReplicatedService { replicas }));
            service.update_status = state.map(|state| UpdateStatus {
                state: state.into(),
                message: "task failed".to_owned(),
                ..Default::default()
            });
            ServiceView::from(&service)
        };
        use update_status::UpdateState::{Paused, Updating};
        let steps = [
            view(2, None),
            view(3, None),
            view(3, Some(Updating)),
            view(3, Some(Paused)),
            view(3, Some(Paused)),
        ];
        let first = service(None, &steps[0], 1);
        let others = steps
            .windows(2)
            .map(|pair| service(Some(&pair[0]), &pair[1], 1));
        assert_eq!(
            texts([first].into_iter().chain(others)),
            [
                "web was created",
                "web scales from 2 to 3",
                "The update of web is paused: task failed"
            ]
        );
    }

    #[test]
    fn a_node_that_is_down_is_told() {
        let ready = NodeView {
            state: "ready",
            ..NodeView::from(&Node::default())
        };
        let down = NodeView {
            state: "down",
            name: "n1".to_owned(),
            reason: "heartbeat failure".to_owned(),
            ..ready.clone()
        };
        let unknown = NodeView {
            state: "unknown",
            ..ready.clone()
        };
        let told = [
            node(Some(&ready), &unknown, 1),
            node(Some(&unknown), &ready, 1),
            node(Some(&ready), &down, 1),
        ];
        assert_eq!(texts(told), ["n1 is down: heartbeat failure"]);
        assert_eq!(node(Some(&down), &down, 1), None);
    }

    #[test]
    fn the_number_of_events_is_limited() {
        let mut lately = Lately::default();
        let events = (0..500).map(|at| event(at, "plain", String::new(), ""));
        lately.begin(events.rev().collect());
        assert_eq!(lately.0.len(), MAX_EVENTS);
        assert_eq!(lately.0.back().unwrap().at, 499);
    }
}
