//! The managers that a worker knows, and the choice of the next one.
//!
//! Each manager has a weight. It rises when the manager appears in a session message, and falls after a failed session.
//! The choice is random in proportion to the weights. So workers spread evenly over the managers, and rarely try one
//! that fails.
//!
//! `state.json` contains the managers across restarts, in the same format as on stock Docker workers.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};
use skep_proto::v1;

use crate::disk;

/// The observation for a manager that is in the configuration or in a manager's list.
pub(crate) const LISTED: i64 = 10;
/// The observation for a manager whose session has failed.
pub(crate) const FAILED: i64 = -10;
/// Weights are between `-MAX_WEIGHT` and `MAX_WEIGHT`.
const MAX_WEIGHT: f64 = 256.0;
/// Added to every weight, so that each manager can be chosen.
const BIAS: f64 = 0.001;
/// The largest number of managers. Further ones in a list are ignored.
const MAX_PEERS: usize = 1000;
/// The largest size of `state.json` in bytes. `MAX_PEERS` entries need less.
const MAX_FILE: u64 = 1 << 20;

/// The file with the address that a user wants the node to try.
const REQUEST: &str = "reconnect";

/// The node ID of a manager and its address.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Remote {
    #[serde(default)]
    pub(crate) node_id: String,
    pub(crate) addr: String,
}

impl From<v1::Peer> for Remote {
    fn from(peer: v1::Peer) -> Self {
        Self {
            node_id: peer.node_id,
            addr: peer.addr,
        }
    }
}

/// Returns the path of the file with the managers.
pub(crate) fn file(state_dir: &Path) -> PathBuf {
    state_dir.join("state.json")
}

/// Returns the managers in the last list that the agent with this state directory has received. The list is empty if
/// there is no file or it is invalid.
pub fn known_managers(state_dir: &Path) -> Vec<v1::Peer> {
    let stored = disk::read(&file(state_dir), MAX_FILE).ok().flatten();
    let stored: Vec<Remote> = stored
        .and_then(|bytes| serde_json::from_slice(&bytes).ok())
        .unwrap_or_default();
    let peers = stored.into_iter().map(|remote| v1::Peer {
        node_id: remote.node_id,
        addr: remote.addr,
    });
    peers.collect()
}

/// Tells the agent of a state directory to open its next session at this address. Returns the file that exists until then.
///
/// # Errors
/// Fails if the file cannot be written.
pub fn request_manager(state_dir: &Path, addr: &str) -> io::Result<PathBuf> {
    let path = state_dir.join(REQUEST);
    disk::write(&path, addr.as_bytes()).map(|()| path)
}

/// The managers and their weights.
#[derive(Debug)]
pub(crate) struct Remotes {
    path: PathBuf,
    weights: BTreeMap<Remote, i64>,
    /// Whether the last attempt went to the requested manager.
    has_tried: bool,
}

impl Remotes {
    /// Reads the managers from a file and adds the configured ones. An invalid file is logged and ignored, because the
    /// configured managers may be enough.
    pub(crate) fn open(
        path: PathBuf,
        configured: impl IntoIterator<Item = Remote>,
    ) -> io::Result<Self> {
        let stored: Vec<Remote> = match disk::read(&path, MAX_FILE)? {
            Some(bytes) => serde_json::from_slice(&bytes).unwrap_or_else(|error| {
                tracing::error!(path = %path.display(), %error, "invalid list of managers ignored");
                Vec::new()
            }),
            None => Vec::new(),
        };
        let mut remotes = Self {
            path,
            weights: BTreeMap::new(),
            has_tried: false,
        };
        for remote in stored.into_iter().chain(configured) {
            remotes.observe(&remote, LISTED);
        }
        Ok(remotes)
    }

    /// Chooses a manager. `random` must be uniformly distributed in `[0, 1)`.
    pub(crate) fn choose(&self, random: f64) -> Option<&Remote> {
        choose(&self.weights, random)
    }

    /// Returns all managers.
    pub(crate) fn all(&self) -> Vec<Remote> {
        self.weights.keys().cloned().collect()
    }

    /// Returns the manager that a user has asked for, at every other call. So a wrong address does not cut the node off.
    pub(crate) fn requested(&mut self) -> Option<Remote> {
        let remote = self.read_request();
        self.has_tried = remote.is_some() && !self.has_tried;
        remote.filter(|_| self.has_tried)
    }

    fn read_request(&self) -> Option<Remote> {
        let addr = disk::read(&self.path.with_file_name(REQUEST), MAX_FILE).ok()??;
        Some(Remote {
            node_id: String::new(),
            addr: String::from_utf8(addr).ok()?,
        })
    }

    /// Records that a manager has opened a session.
    pub(crate) fn reached(&self, remote: &Remote) {
        if self.read_request().is_some_and(|it| it.addr == remote.addr) {
            // If the file stays, the same address is tried again.
            let _ = std::fs::remove_file(self.path.with_file_name(REQUEST));
        }
    }

    /// Updates the weight of a manager after an observation.
    pub(crate) fn observe(&mut self, remote: &Remote, observation: i64) {
        if remote.addr.is_empty()
            || (self.weights.len() >= MAX_PEERS && !self.weights.contains_key(remote))
        {
            return;
        }
        let weight = self.weights.entry(remote.clone()).or_default();
        *weight = observed(*weight, observation);
    }

    /// Replaces the known managers with a received list. An empty list is ignored, because a worker without managers
    /// could never connect again.
    ///
    /// Returns whether the set of managers has changed.
    pub(crate) fn listed(&mut self, managers: &[v1::WeightedPeer]) -> bool {
        let listed: BTreeMap<Remote, i64> = managers
            .iter()
            .filter_map(|manager| Some((Remote::from(manager.peer.clone()?), manager.weight)))
            .filter(|(remote, _)| !remote.addr.is_empty())
            .take(MAX_PEERS)
            .collect();
        if listed.is_empty() {
            return false;
        }
        let before = self.weights.len();
        self.weights.retain(|remote, _| listed.contains_key(remote));
        let mut changed = self.weights.len() != before;
        for (remote, weight) in listed {
            changed |= !self.weights.contains_key(&remote);
            self.observe(&remote, weight);
        }
        changed
    }

    /// Writes the managers to the file.
    pub(crate) fn save(&self) -> io::Result<()> {
        let remotes: Vec<_> = self.weights.keys().collect();
        disk::write(&self.path, &serde_json::to_vec(&remotes)?)
    }
}

/// Returns the new weight: the mean of the old weight and the observation, rounded up, between -256 and 256.
fn observed(old: i64, observation: i64) -> i64 {
    let mean = 0.5 * observation as f64 + 0.5 * old as f64;
    mean.clamp(-MAX_WEIGHT, MAX_WEIGHT).ceil() as i64
}

/// Chooses a key with a probability in proportion to `max(weight, 0) + 0.001`. `random` is in `[0, 1)`.
fn choose<K>(weights: &BTreeMap<K, i64>, random: f64) -> Option<&K> {
    let chance = |weight: i64| weight.max(0) as f64 + BIAS;
    let total: f64 = weights.values().map(|&weight| chance(weight)).sum();
    let mut left = random * total;
    for (key, &weight) in weights {
        left -= chance(weight);
        if left < 0.0 {
            return Some(key);
        }
    }
    // Because of rounding, `left` can be slightly above zero after the last one.
    weights.keys().next_back()
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::PermissionsExt as _};

    use proptest::prelude::*;

    use super::*;

    fn remote(name: &str) -> Remote {
        Remote {
            node_id: name.to_owned(),
            addr: format!("{name}:2377"),
        }
    }

    fn listed(names: &[&str]) -> Vec<v1::WeightedPeer> {
        names
            .iter()
            .map(|name| v1::WeightedPeer {
                peer: Some(v1::Peer {
                    node_id: (*name).to_owned(),
                    addr: format!("{name}:2377"),
                }),
                weight: LISTED,
            })
            .collect()
    }

    #[test]
    fn weights_follow_the_formula() {
        assert_eq!(observed(0, 10), 5);
        assert_eq!(observed(5, 10), 8, "7.5 is rounded up");
        assert_eq!(observed(10, -10), 0);
        assert_eq!(observed(0, -10), -5);
        assert_eq!(observed(-5, -10), -7, "-7.5 is rounded up");
        assert_eq!(observed(1000, i64::MAX), 256);
        assert_eq!(observed(0, i64::MIN), -256);
    }

    #[test]
    fn a_failing_manager_is_rarely_chosen() {
        let weights = BTreeMap::from([("bad", -10), ("good", 10)]);
        assert_eq!(
            choose(&weights, 0.00001),
            Some(&"bad"),
            "it can still be chosen"
        );
        assert_eq!(choose(&weights, 0.01), Some(&"good"));
        assert_eq!(choose(&weights, 0.999), Some(&"good"));
        assert_eq!(choose(&BTreeMap::<&str, i64>::new(), 0.5), None);
    }

    #[test]
    fn a_list_replaces_the_set_and_an_empty_one_does_not() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state.json");
        let mut remotes = Remotes::open(path.clone(), [remote("a")]).unwrap();
        assert!(remotes.listed(&listed(&["b", "c"])));
        assert!(!remotes.listed(&listed(&["c", "b"])), "the same set");
        assert!(!remotes.listed(&[]));
        assert!(
            !remotes.listed(&[v1::WeightedPeer::default()]),
            "an empty list is ignored"
        );
        assert_eq!(
            remotes.weights.keys().collect::<Vec<_>>(),
            [&remote("b"), &remote("c")]
        );

        remotes.save().unwrap();
        assert_eq!(
            fs::read_to_string(&path).unwrap(),
            r#"[{"node_id":"b","addr":"b:2377"},{"node_id":"c","addr":"c:2377"}]"#
        );
        assert_eq!(
            fs::metadata(&path).unwrap().permissions().mode() & 0o777,
            0o600
        );
        let again = Remotes::open(path.clone(), []).unwrap();
        assert_eq!(again.weights.len(), 2);
        let addrs: Vec<_> = known_managers(dir.path())
            .into_iter()
            .map(|peer| peer.addr)
            .collect();
        assert_eq!(addrs, ["b:2377", "c:2377"]);
        fs::write(&path, "[{").unwrap();
        let again = Remotes::open(path, [remote("a")]).unwrap();
        assert_eq!(again.weights.keys().collect::<Vec<_>>(), [&remote("a")]);
    }

    proptest! {
        #[test]
        fn somebody_is_always_chosen(
            weights in prop::collection::btree_map(any::<u8>(), -300_i64..300, 1..9),
            random in 0.0..1.0_f64,
        ) {
            prop_assert!(choose(&weights, random).is_some());
        }

        #[test]
        fn weights_stay_in_range(observations in prop::collection::vec(any::<i64>(), 0..50)) {
            let weight = observations.into_iter().fold(0, observed);
            prop_assert!((-256..=256).contains(&weight));
        }
    }
}
