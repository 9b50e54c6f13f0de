//! Matching of changes against a watch request. These are pure functions.

use prost::Message as _;
use skep_proto::v1::{
    Object, Version, WatchActionKind, WatchMessage, WatchRequest, object::Object as Wire,
    watch_message::Event, watch_request::WatchEntry,
};
use skep_store::{Action, AnyObject, Change, Entry, Kind, Object as _, Route};

use super::condition::Condition;

/// The largest number of entries in a request. Every change is compared with each of them.
const MAX_ENTRIES: usize = 1024;

/// The largest size in bytes of the events in a message. A larger event is sent alone. gRPC clients
/// accept 4 MiB by default.
const MAX_MESSAGE_BYTES: usize = 1024 * 1024;

/// All valid bits of an action mask.
const ACTIONS: i32 = WatchActionKind::WatchActionCreate as i32
    | WatchActionKind::WatchActionUpdate as i32
    | WatchActionKind::WatchActionRemove as i32;

/// The reason why a request is invalid. The texts are the same as in SwarmKit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum BadRequest {
    #[error("no kind of object specified")]
    NoKind,
    #[error("conflicting filters specified")]
    ConflictingFilters,
    #[error("unrecognized action")]
    UnrecognizedAction,
    #[error("a watch takes at most {MAX_ENTRIES} entries; open several")]
    TooManyEntries,
}

/// A valid watch request.
#[derive(Debug)]
pub(super) struct Matcher {
    wanted: Vec<Wanted>,
    include_old: bool,
}

/// An entry of a watch request.
#[derive(Debug)]
struct Wanted {
    kind: Kind,
    /// A bit mask of [`WatchActionKind`].
    actions: i32,
    /// The conditions. An object must fulfil all of them.
    conditions: Vec<Condition>,
    /// The kind of resource, if the entry is for resources.
    resource: Option<String>,
}

impl Matcher {
    pub(super) fn new(request: WatchRequest) -> Result<Self, BadRequest> {
        if request.entries.len() > MAX_ENTRIES {
            return Err(BadRequest::TooManyEntries);
        }
        let wanted = request.entries.into_iter().map(Wanted::new);
        Ok(Self {
            wanted: wanted.collect::<Result<_, _>>()?,
            include_old: request.include_old_object,
        })
    }

    /// Returns the store routes for this watch. They include all matching commits and as few others
    /// as possible.
    pub(super) fn routes(&self) -> Vec<Route> {
        let mut routes = Vec::new();
        for route in self.wanted.iter().map(Wanted::route) {
            if !routes.contains(&route) {
                routes.push(route);
            }
        }
        routes
    }

    /// Returns the messages for a log entry that has just been committed.
    pub(super) fn live(&self, index: u64, changes: &[Change]) -> Vec<WatchMessage> {
        let events = changes.iter().filter_map(|change| {
            let (action, old) = match change {
                Change::Create(_) => (WatchActionKind::WatchActionCreate, None),
                Change::Update { old, .. } => (WatchActionKind::WatchActionUpdate, Some(old)),
                Change::Remove(_) => (WatchActionKind::WatchActionRemove, None),
            };
            self.event(action, change.object(), old)
        });
        messages(index, events)
    }

    /// Returns the messages for an older entry of the log. They have no old objects, because the
    /// log does not contain these.
    pub(super) fn replayed(&self, entry: &Entry) -> Result<Vec<WatchMessage>, skep_store::Error> {
        let actions = entry.actions()?;
        let events = actions.iter().filter_map(|action| {
            let (action, object) = match action {
                Action::Create(object) => (WatchActionKind::WatchActionCreate, object),
                Action::Update(object) => (WatchActionKind::WatchActionUpdate, object),
                Action::Remove(object) => (WatchActionKind::WatchActionRemove, object),
            };
            self.event(action, object, None)
        });
        Ok(messages(entry.index, events))
    }

    fn event(
        &self,
        action: WatchActionKind,
        object: &AnyObject,
        old: Option<&AnyObject>,
    ) -> Option<Event> {
        let mut wanted = self.wanted.iter();
        if !wanted.any(|wanted| wanted.matches(action, object)) {
            return None;
        }
        Some(Event {
            action: action.into(),
            object: Some(wire(object)),
            old_object: old.filter(|_| self.include_old).map(wire),
        })
    }
}

impl Wanted {
    fn new(entry: WatchEntry) -> Result<Self, BadRequest> {
        let (kind, resource) = match entry.kind.as_str() {
            "" => return Err(BadRequest::NoKind),
            "node" => (Kind::Node, None),
            "service" => (Kind::Service, None),
            "task" => (Kind::Task, None),
            "network" => (Kind::Network, None),
            "cluster" => (Kind::Cluster, None),
            "secret" => (Kind::Secret, None),
            "config" => (Kind::Config, None),
            "extension" => (Kind::Extension, None),
            "volume" => (Kind::Volume, None),
            _ => (Kind::Resource, Some(entry.kind)),
        };
        let mut conditions = Vec::new();
        let mut taken = Vec::new();
        let selectors = entry.filters.into_iter().filter_map(|filter| filter.by);
        for condition in selectors.filter_map(|by| Condition::new(by, kind)) {
            if condition.fields().iter().any(|f| taken.contains(f)) {
                return Err(BadRequest::ConflictingFilters);
            }
            taken.extend(condition.fields());
            conditions.push(condition);
        }
        if entry.action & ACTIONS == 0 {
            return Err(BadRequest::UnrecognizedAction);
        }
        Ok(Self {
            kind,
            actions: entry.action,
            conditions,
            resource,
        })
    }

    fn route(&self) -> Route {
        let node = self
            .conditions
            .iter()
            .find_map(|condition| match (self.kind, condition) {
                (Kind::Task, Condition::Node(id)) | (Kind::Node, Condition::Id(id)) => Some(id),
                _ => None,
            });
        match node {
            Some(id) => Route::Node(id.clone()),
            None => Route::Kind(self.kind),
        }
    }

    fn matches(&self, action: WatchActionKind, object: &AnyObject) -> bool {
        let is_of_kind = match (&self.resource, object) {
            (Some(kind), AnyObject::Resource(resource)) => resource.kind == *kind,
            _ => object.kind() == self.kind,
        };
        is_of_kind
            && self.actions & action as i32 != 0
            && self.conditions.iter().all(|c| c.holds(object))
    }
}

/// Combines the events of the entry at `index` into messages. This is usually one message, none if
/// there are no events, and several if one would be too large for a client.
///
/// The version of a message is the log index of its entry, which is the same on every manager. A
/// client can resume from this version at any manager, and receives exactly the later changes. The
/// versions in the objects are never larger than the index of their entry. Resuming from one of
/// those may repeat events, but never skips any.
///
/// If there are several messages, only the last one has a version. A client that has not received
/// all of them must not resume after them.
fn messages(index: u64, events: impl Iterator<Item = Event>) -> Vec<WatchMessage> {
    let mut messages = Vec::new();
    let mut message = WatchMessage::default();
    let mut size = 0;
    for event in events {
        let more = event.encoded_len();
        if size > 0 && size + more > MAX_MESSAGE_BYTES {
            messages.push(std::mem::take(&mut message));
            size = 0;
        }
        size += more;
        message.events.push(event);
    }
    if !message.events.is_empty() {
        message.version = Some(Version { index });
        messages.push(message);
    }
    messages
}

/// Converts an object to its wire message.
fn wire(object: &AnyObject) -> Object {
    macro_rules! copy {
        ($($kind:ident),*) => {
            match object { $(AnyObject::$kind(object) => Wire::$kind(object.to_wire()),)* }
        };
    }
    let object = copy!(
        Node, Service, Task, Network, Cluster, Secret, Config, Resource, Extension, Volume
    );
    Object {
        object: Some(object),
    }
}

#[cfg(test)]
mod tests;
