//! The history that an event stream keeps.
//!
//! A change that the manager replays from its log lacks the previous state of the object. A removal has no timestamp.
//! This module derives both from earlier changes.

use std::{collections::HashMap, mem};

use jiff::Timestamp;
use skep_proto::v1::object::Object as Kind;

use super::properties::{Properties, properties};

/// The history of one event stream.
#[derive(Debug)]
pub struct Past {
    /// The time of the latest change.
    latest: Timestamp,
    /// The last known properties of objects, by ID. `None` once the changes are live.
    replayed: Option<HashMap<String, Properties>>,
}

impl Past {
    /// Creates an empty history for a stream that begins with either replayed or live changes.
    pub fn new(is_replay: bool) -> Self {
        Self {
            latest: Timestamp::UNIX_EPOCH,
            replayed: is_replay.then(HashMap::new),
        }
    }

    /// Whether the stream is still replaying past changes.
    pub fn is_replay(&self) -> bool {
        self.replayed.is_some()
    }

    /// Ends the replay. All later changes are live.
    pub fn end_replay(&mut self) {
        self.replayed = None;
    }

    /// Returns the timestamp for an event. `time` is the timestamp in the object, if it has one.
    pub fn time(&mut self, time: Option<&skep_proto::Timestamp>) -> Timestamp {
        let time = time.and_then(|time| Timestamp::new(time.seconds, time.nanos).ok());
        let time = match (time, &self.replayed) {
            (Some(time), _) => time,
            (None, None) => Timestamp::now(),
            (None, Some(_)) => self.latest,
        };
        // The clocks of managers differ, but the timestamps of events must not go backwards.
        self.latest = self.latest.max(time);
        self.latest
    }

    /// Records the new properties of an object. Returns the previous properties, if they are known.
    pub fn replace(
        &mut self,
        id: &str,
        old: Option<&Kind>,
        new: &Kind,
        is_removed: bool,
    ) -> Option<Properties> {
        if let Some(old) = old {
            // Only live changes include the old object.
            self.end_replay();
            return Some(properties(old));
        }
        let known = self.replayed.as_mut()?;
        if is_removed {
            return known.remove(id);
        }
        match known.get_mut(id) {
            Some(known) => Some(mem::replace(known, properties(new))),
            None => {
                known.insert(id.to_owned(), properties(new));
                None
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::v1::{Task, TaskState, TaskStatus};

    use super::*;

    #[test]
    fn replayed_changes_are_compared_with_those_before() {
        let task = |state: TaskState| {
            let status = Some(TaskStatus {
                state: state.into(),
                ..Default::default()
            });
            Kind::Task(Task {
                status,
                ..Default::default()
            })
        };
        let (pending, running) = (task(TaskState::Pending), task(TaskState::Running));
        let mut past = Past::new(true);
        assert_eq!(past.replace("a", None, &pending, false), None);
        let before = past.replace("a", None, &running, false);
        assert_eq!(before, Some(properties(&pending)));
        let before = past.replace("a", Some(&pending), &running, false);
        assert_eq!(before, Some(properties(&pending)));
        // The properties of live changes are not stored.
        assert_eq!(past.replace("b", None, &running, false), None);
        assert_eq!(past.replace("b", None, &running, false), None);
    }

    #[test]
    fn a_replayed_removal_happens_after_the_change_before_it() {
        let at = |seconds| skep_proto::Timestamp { seconds, nanos: 0 };
        let mut past = Past::new(true);
        assert_eq!(past.time(Some(&at(7))).as_second(), 7);
        assert_eq!(past.time(None).as_second(), 7);
        assert_eq!(past.time(Some(&at(6))).as_second(), 7);
        past.end_replay();
        assert!(past.time(None).as_second() > 1_700_000_000);
    }
}
