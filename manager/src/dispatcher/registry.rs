//! The sessions of all nodes, and the deadlines of their heartbeats.
//!
//! This is a state machine without I/O, and callers pass the time. It knows three groups of nodes:
//! those that have not registered since the leader started, those with a session, and those that have missed their
//! deadline but are not yet marked as down in the store.

mod duplicates;

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};

/// The time since the beginning of the term.
pub(super) type Moment = Duration;

/// The number of registrations of a node within [`RATE_PERIOD`]. SwarmKit uses the same value.
const RATE_COUNT: u32 = 3;

/// The count of registrations is reset this long after the last counted one. SwarmKit uses the same
/// value.
const RATE_PERIOD: Duration = Duration::from_secs(8);

/// This many nodes can delay each other when they all connect to a new leader.
const CROWD: usize = 100;

/// A crowd has arrived when no further node of an earlier term has registered for this long.
const ARRIVAL_GAP: Duration = Duration::from_secs(15);

/// The reason for refusing a node. The texts are those of SwarmKit.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Refusal {
    /// It registers too often.
    #[error("node {0} exceeded rate limit count of registrations")]
    TooOften(String),
    /// It has no session.
    #[error("node not registered")]
    NotRegistered,
    /// It has a session, but not this one.
    #[error("session invalid")]
    InvalidSession,
    /// Another machine with the node's identity has a session and may be gone.
    #[error("another machine has the session of node {0}, and was active a moment ago")]
    Held(String),
    /// Another machine with the node's identity has a session and is alive.
    #[error("another machine uses the identity of node {0}")]
    Duplicate(String),
}

/// The session that a machine asks for.
#[derive(Clone, Copy, Debug)]
pub(super) struct Wanted<'a> {
    /// The last session that the machine had, empty if it had none.
    pub session_id: &'a str,
    /// Distinguishes this machine from others with the same identity.
    pub instance: &'a str,
}

/// A node whose deadline has passed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Lapse {
    pub node_id: Arc<str>,
    /// Whether the node has never registered in this term.
    pub unknown: bool,
}

/// All nodes with a deadline. `S` is the data of a session. It is dropped when the session ends.
#[derive(Debug)]
pub(super) struct Registry<S> {
    nodes: HashMap<Arc<str>, Entry<S>>,
    /// The deadlines of all nodes that have not lapsed.
    deadlines: BTreeSet<(Moment, Arc<str>)>,
    /// No node lapses before this time, because a [`CROWD`] still arrives.
    arrivals_end: Moment,
}

#[derive(Debug)]
struct Entry<S> {
    state: State<S>,
    /// The number of registrations that count for the rate limit, and the time of the last one.
    registrations: u32,
    counted_at: Moment,
    /// A second machine with the identity of the node.
    rival: Option<Rival>,
}

/// Attempts of a machine to open a session while another machine has one.
#[derive(Clone, Copy, Debug)]
struct Rival {
    first: Moment,
    last: Moment,
}

#[derive(Debug)]
enum State<S> {
    Unknown {
        deadline: Moment,
    },
    Alive {
        deadline: Moment,
        /// The time of the last heartbeat.
        heard: Moment,
        id: String,
        /// The machine that has the session.
        instance: String,
        session: S,
    },
    Lapsed,
}

impl<S> State<S> {
    fn deadline(&self) -> Option<Moment> {
        match self {
            Self::Unknown { deadline } | Self::Alive { deadline, .. } => Some(*deadline),
            Self::Lapsed => None,
        }
    }
}

impl<S> Default for Registry<S> {
    fn default() -> Self {
        Self {
            nodes: HashMap::new(),
            deadlines: BTreeSet::new(),
            arrivals_end: Moment::ZERO,
        }
    }
}

impl<S> Registry<S> {
    /// Expects a node of an earlier term to register before `deadline`.
    pub fn expect(&mut self, node_id: &str, deadline: Moment) {
        if !self.nodes.contains_key(node_id) {
            let entry = Entry {
                state: State::Unknown { deadline },
                registrations: 0,
                counted_at: Moment::ZERO,
                rival: None,
            };
            self.nodes.insert(node_id.into(), entry);
            self.deadlines.insert((deadline, node_id.into()));
        }
    }

    /// Opens a session, and returns its ID. If the machine asks for the current session of the
    /// node, that one continues with the new data `session`. Otherwise a new session with the ID
    /// `fresh` replaces it.
    pub fn open(
        &mut self,
        node_id: &str,
        wanted: Wanted<'_>,
        fresh: String,
        session: S,
        now: Moment,
        ttl: Duration,
    ) -> Result<String, Refusal> {
        let deadline = now.saturating_add(ttl);
        if self.nodes.len() >= CROWD && self.is_unknown(node_id) {
            self.arrivals_end = now.saturating_add(ARRIVAL_GAP);
        }
        let (key, mut entry) = self.nodes.remove_entry(node_id).unwrap_or_else(|| {
            let entry = Entry {
                state: State::Lapsed,
                registrations: 0,
                counted_at: now,
                rival: None,
            };
            (node_id.into(), entry)
        });
        let resumed = matches!(&entry.state, State::Alive { id, .. } if id == wanted.session_id);
        if !resumed {
            if now.saturating_sub(entry.counted_at) > RATE_PERIOD {
                entry.registrations = 0;
            }
            if entry.registrations == RATE_COUNT {
                self.nodes.insert(key, entry);
                return Err(Refusal::TooOften(node_id.to_owned()));
            }
            entry.registrations += 1;
            entry.counted_at = now;
        }
        if let Some(old) = entry.state.deadline() {
            self.deadlines.remove(&(old, key.clone()));
        }
        let id = if resumed {
            wanted.session_id.to_owned()
        } else {
            fresh
        };
        if !matches!(&entry.state, State::Alive { instance: old, .. } if old == wanted.instance) {
            entry.rival = None;
        }
        entry.state = State::Alive {
            deadline,
            heard: now,
            id: id.clone(),
            instance: wanted.instance.to_owned(),
            session,
        };
        self.deadlines.insert((deadline, key.clone()));
        self.nodes.insert(key, entry);
        Ok(id)
    }

    /// Records a heartbeat.
    pub fn heartbeat(
        &mut self,
        node_id: &str,
        session_id: &str,
        now: Moment,
        ttl: Duration,
    ) -> Result<(), Refusal> {
        self.session(node_id, session_id)?;
        let (key, _) = self
            .nodes
            .get_key_value(node_id)
            .ok_or(Refusal::NotRegistered)?;
        let key = key.clone();
        if let Some(State::Alive {
            deadline, heard, ..
        }) = self.nodes.get_mut(node_id).map(|entry| &mut entry.state)
        {
            *heard = now;
            self.deadlines.remove(&(*deadline, key.clone()));
            *deadline = now.saturating_add(ttl);
            self.deadlines.insert((*deadline, key));
        }
        Ok(())
    }

    /// Returns the data of a session, if it is the current one of the node.
    pub fn session(&mut self, node_id: &str, session_id: &str) -> Result<&mut S, Refusal> {
        match self.nodes.get_mut(node_id).map(|entry| &mut entry.state) {
            Some(State::Alive { id, session, .. }) if id == session_id => Ok(session),
            Some(State::Alive { .. }) => Err(Refusal::InvalidSession),
            _ => Err(Refusal::NotRegistered),
        }
    }

    /// Returns the number of nodes with a session.
    pub fn sessions(&self) -> usize {
        let alive = |entry: &&Entry<S>| matches!(entry.state, State::Alive { .. });
        self.nodes.values().filter(alive).count()
    }

    /// Ends the sessions of all nodes whose deadline has passed. These nodes stay here as lapsed
    /// until they are [forgotten](Self::forget_lapsed) or register again.
    pub fn expire(&mut self, now: Moment) -> Vec<Lapse> {
        let mut lapses = Vec::new();
        while self.next_deadline().is_some_and(|deadline| deadline <= now)
            && let Some((_, node_id)) = self.deadlines.pop_first()
        {
            if let Some(entry) = self.nodes.get_mut(&node_id) {
                let unknown = matches!(entry.state, State::Unknown { .. });
                entry.state = State::Lapsed;
                lapses.push(Lapse { node_id, unknown });
            }
        }
        lapses
    }

    /// Moves the deadline of each node to the time that `earliest` returns for its ID, unless it is later already.
    pub fn postpone(&mut self, earliest: impl Fn(&str) -> Moment) {
        self.deadlines.clear();
        for (node_id, entry) in &mut self.nodes {
            if let State::Unknown { deadline } | State::Alive { deadline, .. } = &mut entry.state {
                *deadline = earliest(node_id).max(*deadline);
                self.deadlines.insert((*deadline, Arc::clone(node_id)));
            }
        }
    }

    /// Returns the time at which [`Self::expire`] must be called next.
    pub fn next_deadline(&self) -> Option<Moment> {
        let (deadline, _) = self.deadlines.first()?;
        Some(self.arrivals_end.max(*deadline))
    }

    /// Whether the node has not registered in this term yet, and its deadline has not passed.
    pub fn is_unknown(&self, node_id: &str) -> bool {
        self.nodes
            .get(node_id)
            .is_some_and(|entry| matches!(entry.state, State::Unknown { .. }))
    }

    /// Whether the deadline of the node has passed, and it has not registered again.
    pub fn is_lapsed(&self, node_id: &str) -> bool {
        self.nodes
            .get(node_id)
            .is_some_and(|entry| matches!(entry.state, State::Lapsed))
    }

    /// Forgets a node that has lapsed. Has no effect on other nodes.
    pub fn forget_lapsed(&mut self, node_id: &str) {
        if self.is_lapsed(node_id) {
            self.nodes.remove(node_id);
        }
    }

    /// Forgets a node in any state, because it was removed from the cluster.
    pub fn remove(&mut self, node_id: &str) {
        if let Some((key, entry)) = self.nodes.remove_entry(node_id)
            && let Some(deadline) = entry.state.deadline()
        {
            self.deadlines.remove(&(deadline, key));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    const TTL: Duration = Duration::from_secs(15);

    fn at(seconds: u64) -> Moment {
        Duration::from_secs(seconds)
    }

    fn machine(session_id: &str) -> Wanted<'_> {
        Wanted {
            session_id,
            instance: "a",
        }
    }

    fn open(
        registry: &mut Registry<()>,
        wanted: &str,
        fresh: &str,
        now: u64,
    ) -> Result<String, Refusal> {
        registry.open("n1", machine(wanted), fresh.to_owned(), (), at(now), TTL)
    }

    #[test]
    fn a_session_is_registered_resumed_and_replaced() {
        let mut registry = Registry::default();
        assert_eq!(registry.session("n1", "a"), Err(Refusal::NotRegistered));
        assert_eq!(open(&mut registry, "", "a", 0).as_deref(), Ok("a"));
        assert_eq!(registry.session("n1", "a"), Ok(&mut ()));
        assert_eq!(registry.session("n1", ""), Err(Refusal::InvalidSession));
        assert_eq!(open(&mut registry, "a", "b", 1).as_deref(), Ok("a"));
        assert_eq!(open(&mut registry, "stale", "c", 2).as_deref(), Ok("c"));
        assert_eq!(registry.session("n1", "a"), Err(Refusal::InvalidSession));
        assert_eq!(registry.session("n1", "c"), Ok(&mut ()));
    }

    #[test]
    fn the_fourth_registration_in_a_row_is_refused() {
        let mut registry = Registry::default();
        for now in [0, 1, 2] {
            open(&mut registry, "", &format!("s{now}"), now).unwrap();
        }
        assert_eq!(
            open(&mut registry, "", "x", 10),
            Err(Refusal::TooOften("n1".to_owned()))
        );
        assert_eq!(
            registry.session("n1", "s2"),
            Ok(&mut ()),
            "a refusal changes nothing"
        );
        assert!(
            open(&mut registry, "s2", "x", 10).is_ok(),
            "resuming a session does not count towards the rate limit"
        );
        assert!(
            open(&mut registry, "", "y", 11).is_ok(),
            "the rate limit is reset 8 s after the third registration"
        );
    }

    #[test]
    fn a_node_without_heartbeats_lapses_once() {
        let mut registry = Registry::default();
        registry.expect("n0", at(30));
        open(&mut registry, "", "a", 0).unwrap();
        registry.heartbeat("n1", "a", at(5), TTL).unwrap();
        assert_eq!(registry.next_deadline(), Some(at(20)));
        assert_eq!(registry.expire(at(19)), vec![]);
        let lapse = |node_id: &str, unknown| Lapse {
            node_id: node_id.into(),
            unknown,
        };
        assert_eq!(registry.expire(at(20)), vec![lapse("n1", false)]);
        assert_eq!(registry.expire(at(29)), vec![]);
        assert_eq!(
            registry.heartbeat("n1", "a", at(29), TTL),
            Err(Refusal::NotRegistered)
        );
        assert!(registry.is_unknown("n0") && registry.is_lapsed("n1"));
        assert_eq!(registry.expire(at(30)), vec![lapse("n0", true)]);
        assert_eq!(open(&mut registry, "a", "b", 31).as_deref(), Ok("b"));
        registry.forget_lapsed("n1");
        assert!(
            registry.session("n1", "b").is_ok(),
            "the node registered again in time"
        );
    }

    #[test]
    fn no_node_lapses_while_a_crowd_still_arrives_at_a_new_leader() {
        let mut registry = Registry::default();
        for number in 0..CROWD {
            registry.expect(&format!("n{number}"), at(30));
        }
        for (node_id, now) in [("n1", 0), ("n2", 14), ("n3", 28), ("n4", 42)] {
            assert_eq!(registry.expire(at(now)), vec![], "{node_id}");
            let opened = registry.open(node_id, machine(""), "a".into(), (), at(now), TTL);
            opened.unwrap();
        }
        // Only the first registration of a node counts.
        open(&mut registry, "", "b", 50).unwrap();
        assert_eq!(registry.next_deadline(), Some(at(57)));
        assert_eq!(registry.expire(at(57)).len(), CROWD - 1);
    }

    #[test]
    fn what_belongs_to_a_session_is_dropped_with_it() {
        let mut registry = Registry::default();
        let session = Arc::new(());
        let mut open = |now| {
            registry
                .open(
                    "n1",
                    machine(""),
                    format!("s{now}"),
                    session.clone(),
                    at(now),
                    TTL,
                )
                .unwrap();
            Arc::strong_count(&session)
        };
        assert_eq!(open(0), 2);
        assert_eq!(open(1), 2);
        registry.expire(at(100));
        assert_eq!(Arc::strong_count(&session), 1);
    }

    #[derive(Clone, Debug)]
    enum Op {
        Wait(u64),
        Expect(u8),
        Register(u8),
        Resume(u8),
        Heartbeat(u8),
        Forget(u8),
        Remove(u8),
    }

    fn op() -> impl Strategy<Value = Op> {
        let node = 0..4_u8;
        prop_oneof![
            (0..10_u64).prop_map(Op::Wait),
            node.clone().prop_map(Op::Expect),
            node.clone().prop_map(Op::Register),
            node.clone().prop_map(Op::Resume),
            node.clone().prop_map(Op::Heartbeat),
            node.clone().prop_map(Op::Forget),
            node.prop_map(Op::Remove),
        ]
    }

    proptest! {
        /// Compares the registry with a model that contains only the session and the deadline of
        /// each node.
        #[test]
        fn only_the_latest_session_lives_until_its_deadline(
            ops in proptest::collection::vec(op(), 0..120)
        ) {
            let mut registry = Registry::<()>::default();
            // `None` stands for a node that is expected and has not registered.
            let mut model = BTreeMap::<String, (Option<String>, Moment)>::new();
            let mut now = at(0);
            for (step, op) in ops.into_iter().enumerate() {
                let name = |node: u8| format!("n{node}");
                match op {
                    Op::Wait(seconds) => now += at(seconds),
                    Op::Expect(node) => {
                        if !registry.nodes.contains_key(&*name(node)) {
                            model.insert(name(node), (None, now + TTL * 2));
                        }
                        registry.expect(&name(node), now + TTL * 2);
                    }
                    Op::Register(node) => {
                        let fresh = format!("s{step}");
                        if registry.open(&name(node), machine(""), fresh.clone(), (), now, TTL).is_ok() {
                            model.insert(name(node), (Some(fresh), now + TTL));
                        }
                    }
                    Op::Resume(node) => {
                        if let Some((Some(id), deadline)) = model.get_mut(&name(node)) {
                            let opened = registry.open(&name(node), machine(id), "x".into(), (), now, TTL);
                            prop_assert_eq!(opened.as_ref(), Ok(&*id));
                            *deadline = now + TTL;
                        }
                    }
                    Op::Heartbeat(node) => {
                        let beat = |registry: &mut Registry<()>, id: &str| {
                            registry.heartbeat(&name(node), id, now, TTL)
                        };
                        match model.get_mut(&name(node)) {
                            Some((Some(id), deadline)) => {
                                prop_assert_eq!(beat(&mut registry, id), Ok(()));
                                *deadline = now + TTL;
                                let other = beat(&mut registry, "other");
                                prop_assert_eq!(other, Err(Refusal::InvalidSession));
                            }
                            _ => prop_assert_eq!(
                                beat(&mut registry, "any"), Err(Refusal::NotRegistered)
                            ),
                        }
                    }
                    Op::Forget(node) => registry.forget_lapsed(&name(node)),
                    Op::Remove(node) => {
                        registry.remove(&name(node));
                        model.remove(&name(node));
                    }
                }
                let lapsed: BTreeSet<_> = registry
                    .expire(now)
                    .into_iter()
                    .map(|lapse| (lapse.node_id.to_string(), lapse.unknown))
                    .collect();
                let due: BTreeSet<_> = model
                    .extract_if(.., |_, (_, deadline)| *deadline <= now)
                    .map(|(node_id, (id, _))| (node_id, id.is_none()))
                    .collect();
                prop_assert_eq!(lapsed, due);
                let next = model.values().map(|(_, deadline)| *deadline).min();
                prop_assert_eq!(registry.next_deadline(), next);
                prop_assert_eq!(registry.deadlines.len(), model.len());
            }
        }
    }
}
