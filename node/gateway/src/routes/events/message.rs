//! One event, as a client reads it.

use serde::Serialize;
use skep_client::events::Event;
use skep_model::task::slot_name;
use skep_proto::v1::{Annotations, object::Object as Kind};

use crate::{api::Map, request::Filters, routes::containers::Container};

/// The supported event filters. A filter such as `service` matches the IDs and names of objects of that type.
pub const FILTERS: [&str; 14] = [
    "type",
    "event",
    "scope",
    "label",
    "node",
    "service",
    "task",
    "network",
    "secret",
    "config",
    "volume",
    "container",
    "image",
    "daemon",
];

/// The kinds of objects for which there is a filter.
const KINDS: [&str; 10] = [
    "node",
    "service",
    "task",
    "network",
    "secret",
    "config",
    "volume",
    "container",
    "image",
    "daemon",
];

/// A change of an object.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Message {
    /// The old names of three fields. Clients before version 1.52 of the API may rely on them.
    #[serde(flatten)]
    legacy: Map,
    r#type: &'static str,
    action: &'static str,
    actor: Actor,
    #[serde(rename = "scope")]
    scope: &'static str,
    #[serde(rename = "time")]
    seconds: i64,
    #[serde(rename = "timeNano")]
    nanos: i64,
    #[serde(skip)]
    labels: Map,
}

#[derive(Debug, Serialize)]
struct Actor {
    #[serde(rename = "ID")]
    id: String,
    #[serde(rename = "Attributes")]
    attributes: Map,
}

impl Message {
    /// Gives an event the form that engines use.
    pub fn new(event: Event) -> Self {
        let mut attributes = Map::new();
        attributes.insert("name".to_owned(), name(&event.object, &event.annotations));
        for (what, old, new) in event.changed.into_iter().flatten() {
            attributes.insert(format!("{what}.old"), old);
            attributes.insert(format!("{what}.new"), new);
        }
        if let Kind::Task(task) = event.object {
            attributes.insert("service.id".to_owned(), task.service_id);
            attributes.insert("node.id".to_owned(), task.node_id);
            attributes.retain(|_, value| !value.is_empty());
        }
        Self {
            legacy: Map::new(),
            r#type: event.kind,
            action: event.action,
            actor: Actor {
                id: event.id,
                attributes,
            },
            scope: "swarm",
            seconds: event.time.as_second(),
            nanos: event.time.as_nanosecond().try_into().unwrap_or_default(),
            labels: event.annotations.labels,
        }
    }

    /// Returns an event of a container on this node.
    pub fn of_container(
        container: &Container,
        action: &'static str,
        time: jiff::Timestamp,
    ) -> Self {
        let owned = |(key, value): (&str, &str)| (key.to_owned(), value.to_owned());
        let (image, mut attributes) = (container.spec.image.as_str(), container.labels.clone());
        attributes.extend([("name", &*container.name), ("image", image)].map(owned));
        // The code of a container that was removed while it ran is not known.
        if action == "die" && !container.is_running() {
            attributes.insert("exitCode".to_owned(), container.exit_code().to_string());
        }
        Self {
            legacy: [("status", action), ("id", &container.id), ("from", image)]
                .map(owned)
                .into(),
            r#type: "container",
            action,
            actor: Actor {
                id: container.id.clone(),
                attributes,
            },
            scope: "local",
            seconds: time.as_second(),
            nanos: time.as_nanosecond().try_into().unwrap_or_default(),
            labels: container.labels.clone(),
        }
    }

    /// Returns the time in nanoseconds since 1970.
    pub fn nanos(&self) -> i64 {
        self.nanos
    }

    /// Whether the client wants this event.
    pub fn passes(&self, filters: &Filters) -> bool {
        let name = self.actor.attributes.get("name");
        let is_named = |wanted: &String| {
            !wanted.is_empty()
                && (self.actor.id.starts_with(wanted.as_str())
                    || name.is_some_and(|name| name.starts_with(wanted.as_str())))
        };
        let mut objects = KINDS.iter().map(|kind| (*kind, filters.values(kind)));
        let has_image = |wanted: &String| {
            let rest = self
                .legacy
                .get("from")
                .and_then(|it| it.strip_prefix(wanted.as_str()));
            rest.is_some_and(|it| it.is_empty() || it.starts_with([':', '@']))
        };
        filters.pass("type", self.r#type)
            && (filters.pass("event", self.action)
                || filters.pass("event", self.action.split(':').next().unwrap_or_default()))
            && filters.pass("scope", self.scope)
            && filters.has_labels(&self.labels)
            && objects.all(|(kind, wanted)| {
                wanted.is_empty()
                    || kind == self.r#type && wanted.iter().any(is_named)
                    || kind == "image" && wanted.iter().any(has_image)
            })
    }
}

fn name(object: &Kind, annotations: &Annotations) -> String {
    match object {
        Kind::Node(node) if annotations.name.is_empty() => {
            let description = node.description.as_ref();
            description.map_or_else(String::new, |it| it.hostname.clone())
        }
        Kind::Task(task) => slot_name(&annotations.name, task.slot, &task.node_id),
        _ => annotations.name.clone(),
    }
}

#[cfg(test)]
mod tests {
    use skep_client::events::Past;
    use skep_proto::v1::{
        Object, ReplicatedService, Service, WatchActionKind, service_spec::Mode, watch_message,
    };

    use super::*;
    use crate::routes::events::properties::properties;

    fn service(replicas: u64) -> Option<Object> {
        let mut service = Service {
            id: "id1".to_owned(),
            ..Default::default()
        };
        let spec = service.spec_mut();
        spec.mode = Some(Mode::Replicated(ReplicatedService { replicas }));
        spec.annotations_mut().name = "web".to_owned();
        spec.annotations_mut()
            .labels
            .insert("a".to_owned(), "b".to_owned());
        let updated_at = skep_proto::Timestamp {
            seconds: 1_795_229_357,
            nanos: 623_216_716,
        };
        service.meta_mut().updated_at = Some(updated_at);
        let object = Some(Kind::Service(service));
        Some(Object { object })
    }

    fn updated() -> Message {
        let change = watch_message::Event {
            action: WatchActionKind::WatchActionUpdate.into(),
            object: service(2),
            old_object: service(1),
        };
        Message::new(Past::new(false).event(change, 1, properties).unwrap())
    }

    #[test]
    fn an_event_looks_as_an_engine_writes_it() {
        assert_eq!(
            serde_json::to_string(&updated()).unwrap(),
            r#"{"Type":"service","Action":"update","Actor":{"ID":"id1","Attributes":{"name":"web","replicas.new":"2","replicas.old":"1"}},"scope":"swarm","time":1795229357,"timeNano":1795229357623216716}"#
        );
    }

    #[test]
    fn filters_select_events() {
        let passes = |filters: &str| updated().passes(&Filters::parse(filters, &FILTERS).unwrap());
        for filters in [
            "",
            r#"{"type":["service","node"],"event":["update"],"scope":["swarm"]}"#,
            r#"{"service":["web"]}"#,
            r#"{"service":["id1"],"label":["a=b","a"]}"#,
        ] {
            assert!(passes(filters), "{filters}");
        }
        for filters in [
            r#"{"type":["node"]}"#,
            r#"{"event":["create"]}"#,
            r#"{"scope":["local"]}"#,
            r#"{"service":["db"]}"#,
            r#"{"container":["web"]}"#,
            r#"{"label":["a=c"]}"#,
        ] {
            assert!(!passes(filters), "{filters}");
        }
    }
}
