//! Groups of replicas on a simulated network and simulated disks. A run depends only on its seed, which a
//! failing test prints.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use skep_proto::{Timestamp, v1};
use skep_store::{Image, Store};

use super::{Append, ReadIndex, Replica, ReplicaConfig};
use crate::{
    Ticks,
    codec::{Incoming, Message, MessageType},
    log::{LogStore, MemoryLog},
    member::{LocalMember, MembershipChange},
};

mod chaos;
mod disk;
mod engines;
mod hostile;
mod membership;
mod reads;
mod recovery;
mod scenarios;

/// The number of simulation steps in a tick of a replica.
const STEPS_PER_TICK: u64 = 10;
/// The number of simulation steps in a tick of a Docker engine, which takes one second.
const STEPS_PER_ENGINE_TICK: u64 = 10 * STEPS_PER_TICK;

#[derive(Default)]
struct Member {
    log: MemoryLog,
    /// `None` while the member is down.
    replica: Option<Replica>,
    unwritten: VecDeque<Append>,
    /// The data of all applied entries, in order. This replaces the store.
    applied: Vec<String>,
}

struct Group {
    seed: u64,
    rng: StdRng,
    now: u64,
    /// The probability that a message is lost.
    loss: f64,
    /// The longest delay of a message in steps.
    delay: u64,
    members: BTreeMap<u64, Member>,
    network: Vec<(u64, Message)>,
    acknowledged: Vec<String>,
    /// Proposals that no member has applied yet.
    proposed: BTreeSet<String>,
    counter: u64,
    trace: u64,
    /// A member whose disk writes nothing.
    stalled: Option<u64>,
    /// A member for which all messages are lost, in both directions.
    isolated: Option<u64>,
    /// Confirmed reads, with the member that has confirmed them.
    reads: Vec<(u64, ReadIndex)>,
    /// The timing of members that start later.
    ticks: Ticks,
    /// Members that behave like Docker engines: their ticks are ten times as long, and they send no pre-votes.
    engines: BTreeSet<u64>,
}

fn local(raft_id: u64) -> LocalMember {
    LocalMember {
        raft_id,
        node_id: format!("node{raft_id}"),
        addr: format!("host{raft_id}:4242"),
        ..LocalMember::default()
    }
}

impl Group {
    /// Creates a group with one member.
    fn new(seed: u64) -> Self {
        println!("seed {seed}");
        let mut group = Self {
            seed,
            rng: StdRng::seed_from_u64(seed),
            now: 0,
            loss: 0.0,
            delay: 5,
            members: BTreeMap::new(),
            network: Vec::new(),
            acknowledged: Vec::new(),
            proposed: BTreeSet::new(),
            counter: 0,
            trace: 0,
            stalled: None,
            isolated: None,
            reads: Vec::new(),
            ticks: Ticks::default(),
            engines: BTreeSet::new(),
        };
        let mut first = Member::default();
        first.log.append(&local(1).bootstrap()).unwrap();
        group.members.insert(1, first);
        group.start(1);
        group
    }

    /// Creates a group with the members `1..=count`. They join one after the other.
    fn of(seed: u64, count: u64) -> Self {
        let mut group = Self::new(seed);
        for id in 2..=count {
            group.join(id);
        }
        group
    }

    fn join(&mut self, id: u64) {
        self.change(&MembershipChange::AddLearner(local(id).to_wire()));
        self.members.insert(id, Member::default());
        self.start(id);
        self.run_until("the new member votes, and knows all members", |group| {
            let known = |id: &u64| group.members[id].members();
            known(&id) == known(&group.leader().unwrap_or(id))
                && known(&id).contains(&id)
                && group.learners(id).is_empty()
        });
    }

    /// Returns the learners that a member knows.
    fn learners(&self, id: u64) -> &[u64] {
        let replica = self.members[&id].replica.as_ref();
        replica.map_or(&[], Replica::learners)
    }

    /// Makes a learner a voter if member `id` leads and the learner has caught up.
    fn promote(&mut self, id: u64) {
        let replica = self.replica(id);
        let learner = replica.caught_up_learners().next();
        if let Some(learner) = learner
            && replica.can_change()
        {
            let member = replica.members()[&learner].clone();
            replica
                .propose_change(1, &MembershipChange::Add(member))
                .unwrap();
            self.drain(id);
        }
    }

    /// Starts a member from its log.
    fn start(&mut self, id: u64) {
        let member = self.members.get_mut(&id).unwrap();
        let mut config = ReplicaConfig::with_ticks(id, self.ticks);
        // The library draws the timeout from this range with its own random numbers. With one value in it,
        // the run is deterministic. Members have different timeouts, so that they do not split the votes.
        let timeout = self.ticks.election as usize + id as usize * 2;
        config.election_ticks = timeout..timeout + 1;
        let (mut replica, store) = Replica::new(&config, member.log.load().unwrap()).unwrap();
        let is_engine = self.engines.contains(&id);
        replica.node.raft.pre_vote = !is_engine;
        if !is_engine {
            self.engines.iter().for_each(|id| replica.add_engine(*id));
        }
        member.applied = store.map(|store| names(store.tables)).unwrap_or_default();
        member.replica = Some(replica);
        member.unwritten.clear();
        self.drain(id);
    }

    fn crash(&mut self, id: u64) {
        let member = self.members.get_mut(&id).unwrap();
        member.replica = None;
        // Some of the writes in progress survive.
        let survives = self.rng.random_range(0..=member.unwritten.len());
        for append in member.unwritten.drain(..).take(survives) {
            member.log.append(&append.batch).unwrap();
        }
    }

    fn replica(&mut self, id: u64) -> &mut Replica {
        self.members.get_mut(&id).unwrap().replica.as_mut().unwrap()
    }

    fn is_removed(&self, id: u64) -> bool {
        let replica = self.members[&id].replica.as_ref();
        replica.is_some_and(Replica::is_removed)
    }

    /// Returns the leader with the highest term.
    fn leader(&self) -> Option<u64> {
        self.members
            .iter()
            .filter_map(|(id, member)| Some((member.replica.as_ref()?.role(), *id)))
            .filter(|(role, _)| role.leads)
            .max_by_key(|(role, _)| role.term)
            .map(|(_, id)| id)
    }

    fn step(&mut self) {
        self.now += 1;
        let ids: Vec<u64> = self.members.keys().copied().collect();
        let (due, later) = std::mem::take(&mut self.network)
            .into_iter()
            .partition::<Vec<_>, _>(|(at, _)| *at <= self.now);
        self.network = later;
        for (_, message) in due {
            let id = message.to;
            let running = self.members.get(&id).is_some_and(|m| m.replica.is_some());
            self.report(&message, running);
            if let Some(replica) = self.members.get_mut(&id).and_then(|m| m.replica.as_mut()) {
                self.trace = self.trace.rotate_left(5) ^ message.index ^ (message.term << 20);
                self.trace ^= id << 40;
                replica.step(Incoming::new(message).unwrap()).unwrap();
                self.drain(id);
            }
        }
        for id in ids {
            let member = self.members.get_mut(&id).unwrap();
            if member.replica.is_none() {
                continue;
            }
            // A write takes a few steps.
            let stalled = self.stalled == Some(id);
            if !stalled && !member.unwritten.is_empty() && self.rng.random_bool(0.3) {
                let append = member.unwritten.pop_front().unwrap();
                member.log.append(&append.batch).unwrap();
                self.replica(id).persisted(append.number);
                self.drain(id);
            }
            let steps = match self.engines.contains(&id) {
                true => STEPS_PER_ENGINE_TICK,
                false => STEPS_PER_TICK,
            };
            if self.now.is_multiple_of(steps) {
                self.replica(id).tick();
                self.drain(id);
                self.promote(id);
            }
        }
        self.check();
    }

    /// Executes all outputs of a member.
    fn drain(&mut self, id: u64) {
        loop {
            let member = self.members.get_mut(&id).unwrap();
            let replica = member.replica.as_mut().unwrap();
            if !replica.has_output() {
                return;
            }
            let output = replica.take_output().unwrap();
            let leads = replica.role().leads;
            let confirmed = output.reads.into_iter();
            self.reads.extend(confirmed.map(|read| (id, read)));
            if let Some(restored) = output.restored {
                member.applied = names(restored.tables);
            }
            for committed in output.committed {
                if committed.data.is_empty() {
                    continue;
                }
                let data = String::from_utf8(committed.data.to_vec()).unwrap();
                if self.proposed.remove(&data) && leads {
                    self.acknowledged.push(data.clone());
                }
                member.applied.push(data);
            }
            member.unwritten.extend(output.append);
            for outgoing in output.messages {
                let message = outgoing.into_message().unwrap();
                let cut = [message.from, message.to]
                    .map(Some)
                    .contains(&self.isolated);
                if cut || self.rng.random_bool(self.loss) {
                    self.report(&message, false);
                } else {
                    let delay = self.rng.random_range(1..=self.delay);
                    self.network.push((self.now + delay, message));
                }
            }
            let member = self.members.get_mut(&id).unwrap();
            if member.replica.as_ref().unwrap().wants_snapshot() {
                let snapshot = own_snapshot(member);
                member.replica.as_mut().unwrap().offer(snapshot);
            }
        }
    }

    /// Reports to the sender of a snapshot whether it was delivered.
    fn report(&mut self, message: &Message, delivered: bool) {
        if message.msg_type == MessageType::MsgSnapshot
            && let Some(sender) = self.members.get_mut(&message.from)
            && let Some(sender) = sender.replica.as_mut()
        {
            sender.report_snapshot(message.to, delivered);
        }
    }

    /// Checks that all members have applied the same entries in the same order. Some may be behind.
    fn check(&self) {
        let mut longest: &[String] = &[];
        for member in self.members.values() {
            let common = longest.len().min(member.applied.len());
            assert_eq!(
                longest[..common],
                member.applied[..common],
                "seed {}",
                self.seed
            );
            if member.applied.len() > longest.len() {
                longest = &member.applied;
            }
        }
    }

    fn run_until(&mut self, what: &str, done: impl Fn(&Self) -> bool) {
        for _ in 0..100_000 {
            if done(self) {
                return;
            }
            self.step();
        }
        panic!("seed {}: timed out waiting until {what}", self.seed);
    }

    fn elect(&mut self) -> u64 {
        self.run_until("a leader has applied an entry of its own", |group| {
            group.leader().is_some_and(|id| {
                let replica = group.members[&id].replica.as_ref().unwrap();
                replica.applied_in_term()
            })
        });
        self.leader().unwrap()
    }

    /// Proposes an entry without waiting for the result. Does nothing if there is no leader.
    fn propose(&mut self) -> Option<String> {
        let leader = self.leader()?;
        self.counter += 1;
        let data = format!("write {}", self.counter);
        self.replica(leader)
            .propose(vec![Bytes::from(data.clone())])
            .ok()?;
        self.proposed.insert(data.clone());
        self.drain(leader);
        Some(data)
    }

    /// Proposes entries until one is acknowledged.
    fn write(&mut self) {
        let before = self.acknowledged.len();
        for _ in 0..1000 {
            self.propose();
            for _ in 0..1000 {
                if self.acknowledged.len() > before {
                    return;
                }
                self.step();
            }
        }
        panic!("seed {}: no write is acknowledged", self.seed);
    }

    fn change(&mut self, change: &MembershipChange) {
        let leader = self.elect();
        let id = self.rng.random();
        self.run_until("a change can be proposed", |group| {
            let replica = group.members[&leader].replica.as_ref().unwrap();
            replica.can_change() || !replica.role().leads
        });
        self.replica(leader).propose_change(id, change).unwrap();
        self.drain(leader);
        let target = self.replica(leader).last_index();
        self.run_until("the change is applied", |group| {
            let replica = group.members[&leader].replica.as_ref().unwrap();
            replica.applied() >= target
        });
    }

    /// Waits until all running members have applied all acknowledged writes.
    fn settle(&mut self) {
        self.run_until(
            "all members have applied all acknowledged writes",
            |group| {
                group.members.values().all(|member| {
                    member.replica.is_none()
                        || group
                            .acknowledged
                            .iter()
                            .all(|data| member.applied.contains(data))
                })
            },
        );
    }
}

impl Member {
    fn members(&self) -> BTreeSet<u64> {
        let replica = self.replica.as_ref();
        replica.map_or_else(BTreeSet::new, |r| r.members().keys().copied().collect())
    }
}

fn names(image: Image) -> Vec<String> {
    let store = Store::new(Timestamp::default);
    store.restore(1, image);
    let nodes = store.snapshot();
    nodes
        .all::<v1::Node>()
        .map(|node| node.id[NUMBER..].to_owned())
        .collect()
}

/// The number of digits at the beginning of an ID. An image orders its objects by their IDs.
const NUMBER: usize = 8;

fn own_snapshot(member: &Member) -> crate::OwnSnapshot {
    let nodes = member
        .applied
        .iter()
        .enumerate()
        .map(|(at, data)| v1::Node {
            id: format!("{at:0NUMBER$}{data}"),
            ..v1::Node::default()
        });
    let store = v1::StoreSnapshot {
        nodes: nodes.collect(),
        ..v1::StoreSnapshot::default()
    };
    let header = member.replica.as_ref().unwrap().snapshot_header().unwrap();
    let tables = Store::new(Timestamp::default);
    tables.restore(1, store);
    header.with_store(tables.snapshot())
}

fn save_own_snapshot(member: &mut Member) {
    let snapshot = own_snapshot(member);
    let written = member.log.snapshot_writer().write(&snapshot).unwrap();
    member.log.save_snapshot(&written).unwrap();
}
