//! Tracks the state of objects before each event.
//!
//! A replayed change lacks the previous version of its object, and a removal has no timestamp. This module derives both
//! from earlier changes.

use std::{collections::HashMap, mem};

use jiff::Timestamp;

/// The visible state of an object: names and values, always in the same order.
pub(super) type State = Vec<(&'static str, String)>;

/// The state collected from earlier events.
#[derive(Debug)]
pub(super) struct Past {
    latest: Timestamp,
    /// The last state of each object, by its ID. `None` after the replay has ended.
    replayed: Option<HashMap<String, State>>,
    /// The names of nodes by their ID.
    pub nodes: HashMap<String, String>,
}

impl Past {
    /// Creates an empty state. `is_replay` is true if the stream starts with past events.
    pub(super) fn new(is_replay: bool) -> Self {
        Self {
            latest: Timestamp::UNIX_EPOCH,
            replayed: is_replay.then(HashMap::new),
            nodes: HashMap::new(),
        }
    }

    /// Ends the replay. All later changes are live.
    pub(super) fn end_replay(&mut self) {
        self.replayed = None;
    }

    /// Returns the time of a change. `known` is the time in the object, which is absent for removals.
    pub(super) fn time(&mut self, known: Option<&skep_proto::Timestamp>) -> Timestamp {
        let known = known.and_then(|time| Timestamp::new(time.seconds, time.nanos).ok());
        let time = known.unwrap_or_else(|| match self.replayed {
            Some(_) => self.latest,
            None => Timestamp::now(),
        });
        // Event times must not go backwards, even if the clocks of two leaders differ.
        self.latest = self.latest.max(time);
        self.latest
    }

    /// Records the state of an object and returns the one before, if it is known.
    pub(super) fn replace(&mut self, id: &str, state: &State, is_removed: bool) -> Option<State> {
        let known = self.replayed.as_mut()?;
        if is_removed {
            return known.remove(id);
        }
        match known.get_mut(id) {
            Some(known) => Some(mem::replace(known, state.clone())),
            None => {
                known.insert(id.to_owned(), state.clone());
                None
            }
        }
    }
}
