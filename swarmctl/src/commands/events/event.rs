//! One event: what happened to which object.

use std::{collections::HashMap, fmt};

use serde_json::{Value, json};
use skep_client::events::{self, Timestamp};
use skep_model::{image::without_digest, task::short_name};
use skep_proto::v1::{
    Annotations, NodeRole, TaskState, node_spec::Availability, node_status::State as NodeState,
    object::Object as Kind, service_spec::Mode, task_spec::Runtime, update_status::UpdateState,
};

use crate::{
    commands::list::{Properties, labels},
    output::{node_name, one_line},
};

/// A change that is visible to users.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Event {
    pub version: u64,
    pub time: Timestamp,
    kind: &'static str,
    action: &'static str,
    id: String,
    name: String,
    /// Names, old values and new values.
    changes: Vec<(&'static str, String, String)>,
    /// More properties for filters.
    related: Properties,
}

impl Event {
    /// Describes a change. Returns `None` if no user-visible field has changed.
    pub(super) fn new(event: events::Event, nodes: &HashMap<String, String>) -> Option<Self> {
        let is_same_spec = event
            .old
            .is_some_and(|old| !has_new_spec(&old, &event.object));
        let changes = match event.changed {
            // The values of a removed object did not change.
            _ if event.action == "remove" => Vec::new(),
            Some(changes) if changes.is_empty() && is_same_spec => return None,
            Some(changes) => changes,
            None => {
                let known = event
                    .properties
                    .into_iter()
                    .filter(|(_, value)| !value.is_empty());
                known
                    .map(|(name, value)| (name, String::new(), value))
                    .collect()
            }
        };
        Some(Self {
            version: event.version,
            time: event.time,
            kind: event.kind,
            action: event.action,
            id: event.id,
            name: name(&event.object, &event.annotations),
            changes,
            related: related(&event.object, &event.annotations, nodes),
        })
    }

    pub(super) fn time_text(&self) -> String {
        let time = Timestamp::from_second(self.time.as_second()).unwrap_or(self.time);
        time.to_string()
    }

    pub(super) fn to_json(&self) -> Value {
        let changes = self.changes.iter();
        let changes = changes.map(|(name, old, new)| {
            let change = json!({ "old": old, "new": new });
            (key(name), change)
        });
        json!({
            "version": self.version.to_string(),
            "time": self.time.to_string(),
            "type": self.kind,
            "action": self.action,
            "id": self.id,
            "name": self.name,
            "changes": changes.collect::<serde_json::Map<_, _>>(),
        })
    }

    /// Returns the properties for filters.
    pub(super) fn properties(&self) -> Properties {
        let mut properties = vec![
            ("type", self.kind.to_owned()),
            ("event", self.action.to_owned()),
            ("id", self.id.clone()),
            ("name", self.name.clone()),
        ];
        properties.extend(self.related.iter().cloned());
        properties
    }
}

/// Returns the name of a property in JSON: `desiredState`.
fn key(name: &str) -> String {
    match name.split_once(' ') {
        Some((first, rest)) => {
            let (initial, rest) = rest.split_at(1);
            format!("{first}{}{rest}", initial.to_uppercase())
        }
        None => name.to_owned(),
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = one_line(&self.name);
        let (kind, action) = (self.kind, self.action);
        write!(f, "{} {kind:<7} {action} {name}", self.time_text())?;
        for (index, (what, old, new)) in self.changes.iter().enumerate() {
            let (old, new) = (one_line(old), one_line(new));
            let separator = if index == 0 { "  " } else { ", " };
            match (old.as_str(), new.as_str()) {
                ("", new) => write!(f, "{separator}{what}: {new}")?,
                (old, "") => write!(f, "{separator}no {what} any more (was {old})")?,
                (old, new) => write!(f, "{separator}{what}: {old} -> {new}")?,
            }
        }
        Ok(())
    }
}

fn name(object: &Kind, annotations: &Annotations) -> String {
    match object {
        Kind::Task(task) => short_name(task),
        Kind::Node(node) => node_name(node),
        _ => annotations.name.clone(),
    }
}

fn has_new_spec(old: &Kind, new: &Kind) -> bool {
    match (old, new) {
        (Kind::Service(old), Kind::Service(new)) => old.spec != new.spec,
        (Kind::Node(old), Kind::Node(new)) => old.spec != new.spec,
        (Kind::Cluster(old), Kind::Cluster(new)) => old.spec != new.spec,
        (Kind::Network(old), Kind::Network(new)) => old.spec != new.spec,
        (Kind::Volume(old), Kind::Volume(new)) => old.spec != new.spec,
        _ => true,
    }
}

/// Returns the fields that events report. All objects of one type have the same fields in the same order.
/// Records the name of a node in `nodes`.
pub(super) fn state(object: &Kind, nodes: &mut HashMap<String, String>) -> events::Properties {
    if let Kind::Node(node) = object {
        nodes.insert(node.id.clone(), node_name(node));
    }
    let word = |name: &str| name.to_ascii_lowercase().replace('_', " ");
    match object {
        Kind::Task(task) => {
            let status = task.status();
            let state = |state: i32| TaskState::try_from(state).map_or("", |it| it.as_str_name());
            vec![
                ("state", word(state(status.state))),
                ("desired state", word(state(task.desired_state))),
                (
                    "node",
                    nodes.get(&task.node_id).unwrap_or(&task.node_id).clone(),
                ),
                ("error", status.err.clone()),
            ]
        }
        Kind::Node(node) => {
            let spec = node.spec();
            let role = |role: i32| NodeRole::try_from(role).map_or("", |it| it.as_str_name());
            vec![
                (
                    "status",
                    word(NodeState::as_str_name(&node.status().state())),
                ),
                (
                    "availability",
                    word(Availability::as_str_name(&spec.availability())),
                ),
                ("role", word(role(node.role))),
                ("message", node.status().message.clone()),
            ]
        }
        Kind::Service(service) => {
            let spec = service.spec();
            let replicas = match &spec.mode {
                Some(Mode::Replicated(mode)) => mode.replicas.to_string(),
                _ => String::new(),
            };
            let image = match &spec.task().runtime {
                Some(Runtime::Container(container)) => without_digest(&container.image).to_owned(),
                _ => String::new(),
            };
            let update = service.update_status.as_ref();
            let update = update.map_or("", |it| UpdateState::as_str_name(&it.state()));
            vec![
                ("replicas", replicas),
                ("image", image),
                ("update", word(update)),
            ]
        }
        _ => Vec::new(),
    }
}

/// Returns the filter properties that refer to related objects.
fn related(
    object: &Kind,
    annotations: &Annotations,
    nodes: &HashMap<String, String>,
) -> Properties {
    let mut properties: Properties = match object {
        Kind::Task(task) => vec![
            ("service", task.service_id.clone()),
            ("service", annotations.name.clone()),
            ("node", task.node_id.clone()),
            (
                "node",
                nodes.get(&task.node_id).cloned().unwrap_or_default(),
            ),
            (
                "state",
                TaskState::as_str_name(&task.status().state()).to_owned(),
            ),
        ],
        Kind::Service(service) => vec![
            ("service", service.id.clone()),
            ("service", annotations.name.clone()),
        ],
        Kind::Node(node) => vec![
            ("node", node.id.clone()),
            ("node", node_name(node)),
            (
                "role",
                NodeRole::as_str_name(&node.spec().desired_role()).to_owned(),
            ),
            (
                "state",
                NodeState::as_str_name(&node.status().state()).to_owned(),
            ),
        ],
        _ => Vec::new(),
    };
    labels(&mut properties, "label", &annotations.labels);
    properties
}

#[cfg(test)]
mod tests {
    use skep_client::events::Past;
    use skep_proto::v1::{Object, Service, Task, WatchActionKind, watch_message};

    use super::*;

    fn task(state: TaskState, error: &str) -> Object {
        let mut task = Task {
            id: "t1".to_owned(),
            slot: 2,
            ..Default::default()
        };
        task.service_annotations_mut().name = "web".to_owned();
        task.meta_mut().updated_at = Some(skep_proto::Timestamp {
            seconds: 60,
            nanos: 5,
        });
        let status = task.status_mut();
        status.set_state(state);
        status.err = error.to_owned();
        Object {
            object: Some(Kind::Task(task)),
        }
    }

    fn event_of(change: watch_message::Event, version: u64, past: &mut Past) -> Option<Event> {
        let mut nodes = HashMap::new();
        Event::new(
            past.event(change, version, |it| state(it, &mut nodes))?,
            &nodes,
        )
    }

    fn update(old: Option<Object>, new: Object) -> watch_message::Event {
        watch_message::Event {
            action: WatchActionKind::WatchActionUpdate.into(),
            object: Some(new),
            old_object: old,
        }
    }

    #[test]
    fn an_event_says_what_has_changed() {
        let mut past = Past::new(false);
        let change = update(
            Some(task(TaskState::Starting, "")),
            task(TaskState::Failed, "exit\n1"),
        );
        let event = event_of(change, 7, &mut past).unwrap();
        let text =
            "1970-01-01T00:01:00Z task    update web.2  state: starting -> failed, error: exit 1";
        assert_eq!(event.to_string(), text);
        let json = event.to_json();
        assert_eq!(json["version"], "7");
        assert_eq!(json["changes"]["state"]["new"], "failed");
        assert!(event.properties().contains(&("service", "web".to_owned())));
    }

    #[test]
    fn changes_that_nobody_can_see_are_no_events() {
        let mut past = Past::new(false);
        let running = || task(TaskState::Running, "");
        let change = update(Some(running()), running());
        assert_eq!(event_of(change, 1, &mut past), None);
        let service = |version| {
            let mut service = Service::default();
            service.meta_mut().version_mut().index = version;
            Object {
                object: Some(Kind::Service(service)),
            }
        };
        let change = update(Some(service(1)), service(2));
        assert_eq!(event_of(change, 1, &mut past), None);
    }

    #[test]
    fn older_changes_are_compared_with_those_before_them() {
        let mut past = Past::new(true);
        let change = |state| update(None, task(state, ""));
        let first = event_of(change(TaskState::New), 1, &mut past).unwrap();
        assert_eq!(first.changes.len(), 2, "{first}");
        let second = event_of(change(TaskState::Running), 2, &mut past).unwrap();
        let expected = ("state", "new".to_owned(), "running".to_owned());
        assert_eq!(second.changes, [expected]);
        assert_eq!(event_of(change(TaskState::Running), 3, &mut past), None);
        let removal = watch_message::Event {
            action: WatchActionKind::WatchActionRemove.into(),
            object: Some(task(TaskState::Running, "")),
            old_object: None,
        };
        let removal = event_of(removal, 4, &mut past).unwrap();
        assert_eq!(removal.time_text(), "1970-01-01T00:01:00Z");
    }
}
