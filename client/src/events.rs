//! The changes of a cluster as events, with times and with the state before each of them.
//!
//! A change that the manager replays from its log lacks the previous state of the object. A removal has no time. This
//! module derives both from earlier changes.

use std::{collections::HashMap, time::Duration};

/// A point in time. This is the type of jiff 0.2.
pub use jiff02::Timestamp;
use skep_proto::v1::{Annotations, Meta, WatchActionKind, object::Object, watch_message};
use tokio::time::timeout;

use crate::{Changes, Client, Error, History};

/// How long a period that is over waits for late events. A follower applies changes slightly later than the leader.
const MAX_DELAY: Duration = Duration::from_millis(250);

/// The names and values that events show of an object. All objects of one kind have the same names in the same order.
pub type Properties = Vec<(&'static str, String)>;

/// A change of an object.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Event {
    /// The version of the cluster after the change.
    pub version: u64,
    /// The time of the change. It never goes backwards, although the clocks of leaders differ.
    pub time: Timestamp,
    /// `service`, `task`, `node` and so on.
    pub kind: &'static str,
    /// `create`, `update` or `remove`.
    pub action: &'static str,
    /// The ID of the object.
    pub id: String,
    /// The name and the labels of the object. A task has those of its service.
    pub annotations: Annotations,
    /// The object.
    pub object: Object,
    /// The object before an update. Replayed changes lack it.
    pub old: Option<Object>,
    /// The properties of the object.
    pub properties: Properties,
    /// The name, the old value and the new value of each property that an update has changed. `None` for other actions,
    /// and if the old values are unknown.
    pub changed: Option<Vec<(&'static str, String, String)>>,
}

/// The earlier changes of one stream of events.
#[derive(Debug)]
pub struct Past {
    latest: Timestamp,
    /// The last known properties of objects, by ID. `None` once the changes are live.
    replayed: Option<HashMap<String, Properties>>,
}

impl Past {
    /// Creates the past of a stream that begins with either replayed or live changes.
    pub fn new(is_replay: bool) -> Self {
        Self {
            latest: Timestamp::UNIX_EPOCH,
            replayed: is_replay.then(HashMap::new),
        }
    }

    /// Returns the event for the next change. `None` for an update of a task that changes none of its properties.
    pub fn event(
        &mut self,
        change: watch_message::Event,
        version: u64,
        mut describe: impl FnMut(&Object) -> Properties,
    ) -> Option<Event> {
        let action = change.action();
        let (object, old) = (
            change.object?.object?,
            change.old_object.and_then(|it| it.object),
        );
        let (kind, id, meta, annotations) = subject(&object)?;
        let (action, time) = match action {
            WatchActionKind::WatchActionCreate => ("create", meta.created_at),
            WatchActionKind::WatchActionUpdate => ("update", meta.updated_at),
            WatchActionKind::WatchActionRemove => ("remove", None),
            WatchActionKind::WatchActionUnknown => return None,
        };
        let time = time.and_then(|time| Timestamp::new(time.seconds, time.nanos).ok());
        let time = time.or(self.replayed.is_none().then(Timestamp::now));
        self.latest = self.latest.max(time.unwrap_or(self.latest));
        let (before, properties) = (old.as_ref().map(&mut describe), describe(&object));
        let known = self.replayed.as_mut().and_then(|known| match action {
            "remove" => known.remove(id),
            _ => known.insert(id.to_owned(), properties.clone()),
        });
        let changed = before
            .or(known)
            .filter(|_| action == "update")
            .map(|before| {
                let both = before
                    .into_iter()
                    .zip(&properties)
                    .filter(|(old, new)| old != *new);
                Vec::from_iter(both.map(|((name, old), (_, new))| (name, old, new.clone())))
            });
        if kind == "task" && changed.as_ref().is_some_and(Vec::is_empty) {
            return None;
        }
        Some(Event {
            version,
            time: self.latest,
            kind,
            action,
            id: id.to_owned(),
            annotations: annotations.clone(),
            object,
            old,
            properties,
            changed,
        })
    }
}

fn subject(object: &Object) -> Option<(&'static str, &str, &Meta, &Annotations)> {
    macro_rules! subject {
        ($($kind:ident $name:literal)*) => {
            match object {
                $(Object::$kind(it) => Some(($name, &*it.id, it.meta(), it.spec().annotations())),)*
                Object::Task(it) => Some(("task", &*it.id, it.meta(), it.service_annotations())),
                _ => None,
            }
        };
    }
    subject! {
        Service "service" Node "node" Network "network" Secret "secret" Config "config"
        Volume "volume" Cluster "cluster"
    }
}

/// The events that a client asks for. The default is all from now on.
#[derive(Clone, Copy, Debug, Default)]
pub struct Period {
    /// Begins after this version of the cluster.
    pub after: Option<u64>,
    /// Begins at this time, as far as the log of the manager reaches back.
    pub since: Option<Timestamp>,
    /// Ends after this time.
    pub until: Option<Timestamp>,
}

/// The events of a period.
#[derive(Debug)]
pub struct Events {
    changes: Changes,
    period: Period,
    past: Past,
    /// The newest version at the start.
    end_of_replay: u64,
    first: Option<(Timestamp, u64)>,
    is_over: bool,
}

impl Events {
    /// Starts to follow the objects of these kinds.
    ///
    /// # Errors
    /// Fails if no manager answers, or if it does not have the changes after [`Period::after`].
    pub async fn start(client: &Client, kinds: &[&str], period: Period) -> Result<Self, Error> {
        let history = History::read(client).await?;
        let start = period
            .after
            .or(period.since.and(history).map(|it| it.start));
        let mut changes = Changes::new(client, kinds, start);
        changes.start().await?;
        Ok(Self {
            changes,
            period,
            past: Past::new(start.is_some() && history.is_some()),
            end_of_replay: history.map_or(0, |it| it.end),
            first: None,
            is_over: false,
        })
    }

    /// Returns the version of the last change, after which a later stream can continue.
    pub fn version(&self) -> Option<u64> {
        self.changes.version()
    }

    /// Returns the time and the version of the first event that has arrived, even if it is outside of the period.
    pub fn first(&self) -> Option<(Timestamp, u64)> {
        self.first
    }

    /// Returns the events of the next transaction, which may have none. `None` after the end of the period. `describe`
    /// is called for the old state of an object, and then for the new one.
    ///
    /// # Errors
    /// Those of [`Changes::next`].
    pub async fn next(
        &mut self,
        mut describe: impl FnMut(&Object) -> Properties,
    ) -> Result<Option<Vec<Event>>, Error> {
        // The replay has no deadline, so that all past events arrive.
        let left = match self.period.until.filter(|_| self.past.replayed.is_none()) {
            _ if self.is_over => return Ok(None),
            Some(until) => until
                .duration_since(Timestamp::now())
                .try_into()
                .unwrap_or_default(),
            None => Duration::MAX,
        };
        let Ok(message) = timeout(left.max(MAX_DELAY), self.changes.next()).await else {
            return Ok(None);
        };
        let message = message?;
        let version = message.version.map(|version| version.index);
        let mut events = Vec::new();
        for change in message.events {
            events.extend(self.past.event(change, version.unwrap_or(0), &mut describe));
        }
        if version >= Some(self.end_of_replay) {
            self.past.replayed = None;
        }
        self.first = self
            .first
            .or(events.first().map(|it| (it.time, it.version)));
        let Period { since, until, .. } = self.period;
        let is_late = |event: &Event| until.is_some_and(|until| event.time > until);
        self.is_over = events.iter().any(is_late);
        events.retain(|event| !is_late(event) && since.is_none_or(|since| event.time >= since));
        Ok(Some(events))
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::v1::{self, Task};

    use super::*;

    #[test]
    fn a_replayed_change_follows_from_those_before_it() {
        let mut past = Past::new(true);
        let mut event = |action: WatchActionKind, seconds, node: &str| {
            let mut task = Task::default();
            task.meta_mut().updated_at = Some(skep_proto::Timestamp { seconds, nanos: 0 });
            let change = watch_message::Event {
                action: action.into(),
                object: Some(v1::Object {
                    object: Some(Object::Task(task)),
                }),
                old_object: None,
            };
            let event = past.event(change, 1, |_| vec![("node", node.to_owned())])?;
            Some((event.time.as_second(), event.changed))
        };
        let update = WatchActionKind::WatchActionUpdate;
        assert_eq!(event(update, 7, "a"), Some((7, None)));
        assert_eq!(event(update, 7, "a"), None);
        let changed = vec![("node", "a".to_owned(), "b".to_owned())];
        assert_eq!(event(update, 6, "b"), Some((7, Some(changed))));
        assert_eq!(
            event(WatchActionKind::WatchActionRemove, 9, "b"),
            Some((7, None))
        );
    }
}
