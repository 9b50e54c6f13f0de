//! The entries that this member announces, with their Lamport times. Nothing here does I/O.
//!
//! The ledger is not stored. Engines return their tables, and the member corrects each entry of Skep that is wrong
//! there. That also repairs what an earlier member or a partition has left.

use std::collections::BTreeMap;

use super::wire::{CREATE, DELETE, Event, UPDATE};

/// The beginning of the name of each member that is a manager of Skep.
pub(super) const PREFIX: &str = "skep-";

/// The seconds for which engines remember a deletion. They use the same value.
const REMEMBERED: i32 = 1800;

/// The name of a table, and a key in it.
pub(super) type Key = (String, String);

/// The wanted content of an entry.
#[derive(Clone, Debug)]
pub(super) struct Record {
    pub value: Vec<u8>,
    /// Whether it belongs to a task that gets no new connections. A deletion would also break its open ones.
    pub is_disabled: bool,
}

#[derive(Debug)]
pub(super) struct Ledger {
    pub name: String,
    /// The latest Lamport time that this member has used or seen.
    clock: u64,
    networks: BTreeMap<String, BTreeMap<Key, Event>>,
}

impl Ledger {
    /// `clock` should be later than all times of earlier members. That spares a round of corrections.
    pub fn new(node_id: &str, clock: u64) -> Self {
        Self {
            name: format!("{PREFIX}{node_id}"),
            clock,
            networks: BTreeMap::new(),
        }
    }

    /// Returns a time that is later than `seen` and than all earlier results.
    pub fn tick(&mut self, seen: u64) -> u64 {
        self.clock = self.clock.max(seen).saturating_add(1);
        self.clock
    }

    pub fn networks(&self) -> Vec<String> {
        self.networks.keys().cloned().collect()
    }

    /// Returns the entries of these networks that have changed after `time`, the oldest change first.
    pub fn since(&self, time: u64, networks: &[String]) -> Vec<Event> {
        let entries = networks
            .iter()
            .filter_map(|id| self.networks.get(id))
            .flat_map(BTreeMap::values);
        let mut events = Vec::from_iter(entries.filter(|it| it.time > time).cloned());
        events.sort_by_key(|it| it.time);
        events
    }

    fn get(&self, network_id: &str, key: &Key) -> Option<&Event> {
        self.networks.get(network_id)?.get(key)
    }

    fn put(&mut self, network_id: &str, key: Key, kind: i32, value: Vec<u8>) {
        let event = Event {
            kind,
            time: self.tick(0),
            owner: self.name.clone(),
            network_id: network_id.to_owned(),
            table: key.0.clone(),
            key: key.1.clone(),
            value,
            remembered: if kind == DELETE { REMEMBERED } else { 0 },
        };
        self.networks
            .entry(network_id.to_owned())
            .or_default()
            .insert(key, event);
    }

    /// Replaces the records of a network. Returns whether any has changed.
    pub fn set(&mut self, network_id: &str, wanted: BTreeMap<Key, Record>) -> bool {
        let before = self.clock;
        let present = self.networks.get(network_id).into_iter().flatten();
        let gone = present.filter(|(key, it)| it.kind != DELETE && !wanted.contains_key(key));
        // Deletions come first, because a new entry can have the same address.
        for (key, value) in Vec::from_iter(gone.map(|(key, it)| (key.clone(), it.value.clone()))) {
            self.put(network_id, key, DELETE, value);
        }
        for (key, Record { value, is_disabled }) in wanted {
            match self.get(network_id, &key).filter(|it| it.kind != DELETE) {
                Some(old) if old.value == value => {}
                Some(_) if is_disabled => self.put(network_id, key, UPDATE, value),
                // Older engines would send traffic to a task that is created as disabled.
                None if is_disabled => {}
                _ => self.put(network_id, key, CREATE, value),
            }
        }
        self.clock != before
    }

    /// Overrules the wrong entries of Skep in the tables of an engine. Returns whether there were any.
    ///
    /// Without `is_current`, the entries of other members stay, because this one may have been replaced.
    pub fn correct(&mut self, events: Vec<Event>, is_current: bool) -> bool {
        let mut has_changed = false;
        for seen in events {
            let is_own = seen.owner == self.name;
            if !(is_own || is_current && seen.owner.starts_with(PREFIX)) {
                continue;
            }
            let (key, is_deleted) = ((seen.table, seen.key), seen.kind == DELETE);
            let (kind, value) = match self.get(&seen.network_id, &key) {
                Some(own) if own.time > seen.time => continue,
                Some(own)
                    if own.kind != DELETE && (is_deleted || !is_own || own.value != seen.value) =>
                {
                    (own.kind, own.value.clone())
                }
                Some(own) if own.kind != DELETE => continue,
                _ if is_deleted => continue,
                _ => (DELETE, seen.value),
            };
            self.tick(seen.time);
            self.put(&seen.network_id, key, kind, value);
            has_changed = true;
        }
        has_changed
    }

    /// Forgets the deletions up to `time`. If an engine has missed one, [`Self::correct`] repeats it.
    pub fn forget(&mut self, time: u64) {
        self.networks.retain(|_, entries| {
            entries.retain(|_, it| it.kind != DELETE || it.time > time);
            !entries.is_empty()
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sets records by their keys, and returns the changes. A key in upper case is disabled.
    fn set(ledger: &mut Ledger, keys: &str) -> Vec<Event> {
        let records = keys.chars().map(|key| {
            let record = Record {
                value: vec![key as u8],
                is_disabled: key.is_uppercase(),
            };
            (("t".to_owned(), key.to_lowercase().to_string()), record)
        });
        let before = ledger.tick(0);
        ledger.set("n", records.collect());
        ledger.since(before, &ledger.networks())
    }

    fn corrections(ledger: &mut Ledger, seen: Vec<Event>, is_current: bool) -> Vec<Event> {
        let before = ledger.tick(0);
        ledger.correct(seen, is_current);
        ledger.since(before, &ledger.networks())
    }

    fn kinds(events: &[Event]) -> Vec<(&str, i32)> {
        events.iter().map(|it| (&*it.key, it.kind)).collect()
    }

    #[test]
    fn a_task_appears_when_it_serves_and_is_disabled_before_it_goes() {
        let ledger = &mut Ledger::new("m", 0);
        assert_eq!(set(ledger, "B"), []);
        assert_eq!(kinds(&set(ledger, "b")), [("b", CREATE)]);
        assert_eq!(set(ledger, "b"), []);
        assert_eq!(kinds(&set(ledger, "B")), [("b", UPDATE)]);
        assert_eq!(kinds(&set(ledger, "a")), [("b", DELETE), ("a", CREATE)]);
        set(ledger, "");
        ledger.forget(u64::MAX);
        assert!(ledger.networks().is_empty());
    }

    #[test]
    fn entries_return_after_engines_have_declared_the_member_dead() {
        let ledger = &mut Ledger::new("m", 0);
        let mut seen = set(ledger, "a");
        assert_eq!(corrections(ledger, seen.clone(), true), []);
        seen[0].kind = DELETE;
        assert_eq!(kinds(&corrections(ledger, seen, false)), [("a", CREATE)]);
    }

    #[test]
    fn a_new_member_with_a_slow_clock_takes_over_and_the_old_one_gives_way() {
        let (old, new) = (&mut Ledger::new("old", 1000), &mut Ledger::new("new", 0));
        let mut seen = set(old, "ab");
        seen.push(Event {
            owner: "engine".to_owned(),
            key: "e".to_owned(),
            ..seen[0].clone()
        });
        set(new, "a");
        let corrected = corrections(new, seen, true);
        assert_eq!(kinds(&corrected), [("a", CREATE), ("b", DELETE)]);
        assert!(corrected.iter().all(|it| it.time > 1003));
        assert_eq!(corrections(old, corrected, false), []);
    }
}
