//! Records the results of a client's writes, and derives the expected state of its objects.
//!
//! Every object has only one writer, which makes one call at a time. At the end, an acknowledged write must exist,
//! and a refused one must not. If the answer to a write was lost, both are correct. Then the client no longer changes
//! this object, so that there are never more than two correct states.

use std::collections::BTreeMap;

use bytes::Bytes;
use skep_proto::v1::Config;

/// The label that stores how often a config was updated.
pub(super) const REVISION: &str = "revision";

/// A violation of a guarantee.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// An acknowledged write is missing.
    Lost,
    /// A refused write was executed, or a removed object exists again.
    Resurrected,
    /// A write was executed twice, or an invalid write was accepted.
    Doubled,
    /// A read did not return an earlier acknowledged write.
    Stale,
    /// The version of an object did not increase.
    Version,
}

/// A possible state of an object: the number of its updates, or `None` if it does not exist.
type State = Option<u64>;

/// The expected state of an object.
#[derive(Clone, Debug)]
pub struct Known {
    /// The ID of the object. Empty if the answer with it was lost.
    pub id: String,
    /// The version after the last acknowledged write, or 0 if there was none.
    pub version: u64,
    /// The possible states. There is only one unless an answer was lost.
    pub states: Vec<State>,
    /// Whether a write without an answer may still arrive. Then the client no longer changes this object.
    pub frozen: bool,
}

impl Known {
    /// Returns the number of updates, if there is only one possible state.
    pub fn revision(&self) -> Option<u64> {
        match self.states[..] {
            [state] => state,
            _ => None,
        }
    }
}

/// The result of a write.
#[derive(Clone, Debug)]
pub enum Outcome {
    /// The write was acknowledged. Contains the object in the answer, or `None` for a removal.
    Done(Option<Box<Config>>),
    /// The write was not executed, and never will be.
    Refused,
    /// The write may have been executed, or may be executed later.
    Unknown,
}

/// A kind of write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Write {
    Create,
    Update,
    Remove,
}

/// The expected objects of one client, by name. Objects that cannot exist are not in it.
#[derive(Debug, Default)]
pub struct Ledger {
    objects: BTreeMap<String, Known>,
    /// The violations so far, each with a description.
    pub wrong: Vec<(Fault, String)>,
}

impl Ledger {
    /// Returns the expected state of an object.
    pub fn get(&self, name: &str) -> Option<&Known> {
        self.objects.get(name)
    }

    /// Records that an object exists, although the answer to its creation was lost.
    pub fn exists(&mut self, name: &str) {
        if let Some(known) = self.objects.get_mut(name) {
            known.states = vec![Some(0)];
        }
    }

    /// Records that an object must not be changed any more.
    pub fn freeze(&mut self, name: &str) {
        if let Some(known) = self.objects.get_mut(name) {
            known.frozen = true;
        }
    }

    /// Records the result of a write. The state of the object must have been known before.
    pub fn record(&mut self, name: &str, write: Write, outcome: Outcome) {
        let before = self.objects.get(name).and_then(Known::revision);
        let after = match write {
            Write::Create => Some(0),
            Write::Update => before.map(|revision| revision + 1),
            Write::Remove => None,
        };
        match outcome {
            Outcome::Done(Some(config)) => {
                let version = config.meta().version().index;
                let last = self.objects.get(name).map_or(0, |known| known.version);
                if version <= last {
                    let text = format!("{name}: version {version} after {last}");
                    self.wrong.push((Fault::Version, text));
                }
                self.check(name, &config, after);
                let known = Known {
                    id: config.id.clone(),
                    version,
                    states: vec![after],
                    // If this is a repeated creation, the first request may still arrive.
                    frozen: self.objects.get(name).is_some_and(|known| known.frozen),
                };
                self.objects.insert(name.to_owned(), known);
            }
            Outcome::Done(None) => {
                self.objects.remove(name);
            }
            Outcome::Refused => {}
            Outcome::Unknown => {
                let known = self.objects.entry(name.to_owned()).or_insert(Known {
                    id: String::new(),
                    version: 0,
                    states: Vec::new(),
                    frozen: true,
                });
                known.frozen = true;
                known.states = vec![before, after];
            }
        }
    }

    /// Checks the result of a read. The state of the object must be known.
    pub fn read(&mut self, name: &str, found: Option<&Config>) {
        let Some(known) = self.objects.get(name) else {
            if found.is_some() {
                let text = format!("{name}: read after its removal");
                self.wrong.push((Fault::Stale, text));
            }
            return;
        };
        let expected = known.revision().map(|revision| (revision, known.version));
        let seen = found.map(|config| (revision(config), config.meta().version().index));
        if expected != seen {
            let text = format!("{name}: (revision, version) {seen:?} read for {expected:?}");
            self.wrong.push((Fault::Stale, text));
        }
    }

    /// Records that a manager has accepted an invalid write.
    pub fn accepted(&mut self, what: String) {
        self.wrong.push((Fault::Doubled, what));
    }

    fn check(&mut self, name: &str, config: &Config, state: State) {
        if config.spec().data != data(name) || Some(revision(config)) != state {
            let text = format!("{name}: the returned config differs from the written one");
            self.wrong.push((Fault::Doubled, text));
        }
    }

    /// Compares the expectations with all stored objects of this client. Returns all violations of the run.
    pub fn settle(mut self, stored: &[Config]) -> Vec<(Fault, String)> {
        let mut found: BTreeMap<&str, &Config> = BTreeMap::new();
        for config in stored {
            let name = config.spec().annotations().name.as_str();
            if found.insert(name, config).is_some() {
                self.wrong
                    .push((Fault::Doubled, format!("{name}: exists twice")));
            }
        }
        for (name, config) in &found {
            match self.objects.get(*name) {
                None => self.wrong.push((
                    Fault::Resurrected,
                    format!("{name}: exists although it was removed or refused"),
                )),
                Some(known) => self.wrong.extend(judge(name, known, config)),
            }
        }
        for (name, known) in &self.objects {
            if !found.contains_key(name.as_str()) && !known.states.contains(&None) {
                self.wrong.push((
                    Fault::Lost,
                    format!("{name}: not there, should be {known:?}"),
                ));
            }
        }
        self.wrong
    }
}

/// Compares a stored object with the expectation.
fn judge(name: &str, known: &Known, config: &Config) -> Option<(Fault, String)> {
    let (revision, version) = (revision(config), config.meta().version().index);
    let text = format!("{name}: revision {revision} version {version}, should be {known:?}");
    if !known.states.contains(&Some(revision)) {
        let highest = known.states.iter().flatten().max();
        let fault = match highest {
            Some(&highest) if revision < highest => Fault::Lost,
            _ => Fault::Resurrected,
        };
        return Some((fault, text));
    }
    let same_id = known.id.is_empty() || known.id == config.id;
    if !same_id || config.spec().data != data(name) {
        return Some((Fault::Lost, text));
    }
    // If the answer to a write was lost, the version can be the last known one or a later one.
    let clear = known.revision().is_some() && known.version != 0;
    let version_fits = version == known.version || !clear && version > known.version;
    (!version_fits).then_some((Fault::Version, text))
}

fn revision(config: &Config) -> u64 {
    let label = config.spec().annotations().labels.get(REVISION);
    // No client writes this number, so a missing or invalid label is a violation.
    label
        .and_then(|label| label.parse().ok())
        .unwrap_or(u64::MAX)
}

/// Returns the data of the config with this name. Each config has different data of a different size.
pub fn data(name: &str) -> Bytes {
    let mark = name.bytes().fold(17_usize, |mark, byte| {
        mark.wrapping_mul(31).wrapping_add(usize::from(byte))
    });
    // A few configs are large, so that messages of all sizes occur.
    let length = match mark % 200 {
        0 => 100_000,
        rest => 50 + rest * 4,
    };
    let words = format!("{name} {mark:x} ");
    words.bytes().cycle().take(length).collect()
}

#[cfg(test)]
mod tests;
