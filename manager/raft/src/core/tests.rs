//! Decisions that depend on the time and on the peers. The simulator tests everything else.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message as _;
use skep_proto::{Timestamp, v1};
use skep_store::{Proposal, Propose, Store};
use tokio::{sync::oneshot, time::Instant};

use super::{
    Core, QueuedProposal,
    proposals::{BURST, MORE_PAUSES},
};
use crate::{
    LocalMember, LogStore as _, MemoryLog,
    codec::Incoming,
    member::MembershipChange,
    replica::{Outgoing, ReplicaConfig},
};

/// The store of these tests proposes nothing.
struct NoProposals;

impl Propose for NoProposals {
    fn propose(&self, _: Proposal) -> Result<(), skep_store::Error> {
        Err(skep_store::Error::Busy)
    }
}

/// A member whose appends are durable at once.
struct Member {
    core: Core,
    log: MemoryLog,
    now: Instant,
    queue: Arc<Mutex<VecDeque<QueuedProposal>>>,
}

fn local(raft_id: u64) -> LocalMember {
    LocalMember {
        raft_id,
        node_id: format!("node{raft_id}"),
        ..LocalMember::default()
    }
}

impl Member {
    fn new(raft_id: u64, is_first: bool) -> Self {
        let mut log = MemoryLog::default();
        if is_first {
            log.append(&local(raft_id).bootstrap()).unwrap();
        }
        let core = Core::new(
            &ReplicaConfig::new(raft_id),
            log.load().unwrap(),
            None,
            Store::new(Timestamp::default),
            Box::new(|_| Arc::new(NoProposals)),
            raft_id,
        );
        let mut member = Self {
            core: core.unwrap(),
            log,
            now: Instant::now(),
            queue: Arc::default(),
        };
        member.core.tick();
        member.iterate();
        member
    }

    /// Runs one iteration of the core. Returns the messages.
    fn iterate(&mut self) -> Vec<Outgoing> {
        let mut messages = Vec::new();
        let queue = self.queue.clone();
        self.core
            .start_requests(self.now, || queue.lock().pop_front(), || None);
        while let Some(mut output) = self.core.take_output().unwrap() {
            messages.append(&mut output.messages);
            if let Some(append) = output.append.take() {
                self.log.append(&append.batch).unwrap();
                self.core.persisted(append.number);
            }
            self.core.apply(output).unwrap();
        }
        self.core.answer_requests();
        messages
    }

    fn propose(&mut self, count: usize) {
        let term = self.core.leading().unwrap();
        let data = Bytes::new();
        let proposals = (0..count).map(|_| QueuedProposal {
            term,
            data: data.clone(),
        });
        self.queue.lock().extend(proposals);
    }
}

#[test]
fn proposals_accumulate_after_a_burst() {
    let mut member = Member::new(1, true);
    let first = member.core.replica().last_index();
    let proposed = |member: &Member| (member.core.replica().last_index() - first) as usize;
    member.propose(BURST - 1);
    member.iterate();
    member.propose(BURST);
    member.iterate();
    assert_eq!(
        proposed(&member),
        2 * BURST - 1,
        "a small number of proposals is not delayed"
    );
    member.propose(2);
    member.iterate();
    assert_eq!(proposed(&member), 2 * BURST - 1);
    assert!(!member.core.accepts_proposal());
    member.now = member.core.wake_at().unwrap();
    member.iterate();
    assert_eq!(proposed(&member), 2 * BURST + 1);
    assert_eq!(member.core.wake_at(), None);
}

#[test]
fn only_a_reachable_learner_becomes_a_voter() {
    let (mut leader, mut learner) = (Member::new(1, true), Member::new(2, false));
    let add = MembershipChange::AddLearner(local(2).to_wire());
    leader.core.change_members(add, oneshot::channel().0);
    let mut run = |leader: &mut Member| {
        for _ in 0..30 {
            leader.now += Duration::from_millis(100);
            leader.core.tick();
            let mut messages = leader.iterate();
            while !messages.is_empty() {
                for message in std::mem::take(&mut messages) {
                    let to = match message.to() {
                        1 => &mut *leader,
                        _ => &mut learner,
                    };
                    let message = Incoming::new(message.into_message().unwrap()).unwrap();
                    to.core.step(message).unwrap();
                    messages.append(&mut to.iterate());
                }
            }
        }
    };
    run(&mut leader);
    assert_eq!(leader.core.replica().learners(), [2]);
    let now = leader.now;
    leader.core.peer_reachable(2, now);
    run(&mut leader);
    assert!(leader.core.replica().learners().is_empty());
    assert_eq!(leader.core.replica().members().len(), 2);
}

/// Members that exchange messages without delay.
struct Group(BTreeMap<u64, Member>);

impl Group {
    /// A group of three voters, led by member 1.
    fn new() -> Self {
        let mut group = Self((1..=3).map(|id| (id, Member::new(id, id == 1))).collect());
        for id in [2, 3] {
            let now = Instant::now();
            let leader = group.0.get_mut(&1).unwrap();
            leader.core.peer_reachable(id, now);
            let add = MembershipChange::AddLearner(local(id).to_wire());
            leader.core.change_members(add, oneshot::channel().0);
            for _ in 0..30 {
                group.0.get_mut(&1).unwrap().core.tick();
                group.run();
            }
        }
        assert_eq!(group.0[&3].core.replica().voters(), [1, 2, 3]);
        group
    }

    /// Runs iterations until there are no more messages.
    fn run(&mut self) {
        let ids: Vec<u64> = self.0.keys().copied().collect();
        let mut messages = Vec::new();
        for id in ids {
            messages.append(&mut self.0.get_mut(&id).unwrap().iterate());
        }
        while !messages.is_empty() {
            for message in std::mem::take(&mut messages) {
                if let Some(member) = self.0.get_mut(&message.to()) {
                    let message = Incoming::new(message.into_message().unwrap()).unwrap();
                    member.core.step(message).unwrap();
                    messages.append(&mut member.iterate());
                }
            }
        }
    }

    /// Tells members that the process of member 1 has ended, and advances their time to the first election.
    fn report_end_of_leader(&mut self, members: &[u64]) {
        for id in members {
            let member = self.0.get_mut(id).unwrap();
            member.core.peer_ended(1, member.now);
            member.iterate();
        }
        for id in members {
            let member = self.0.get_mut(id).unwrap();
            member.now = member.core.wake_at().unwrap();
            self.run();
        }
    }
}

#[test]
fn a_dead_leader_is_replaced_without_a_tick() {
    let mut group = Group::new();
    group.0.remove(&1);
    group.report_end_of_leader(&[2, 3]);
    let leading = |id: &u64| group.0[id].core.leading().is_some();
    assert_eq!([2, 3].iter().filter(|id| leading(id)).count(), 1);
}

#[test]
fn members_that_split_the_votes_take_turns_again() {
    let mut group = Group::new();
    group.0.remove(&1);
    // Both members start an election before they have received a message from the other one.
    for member in group.0.values_mut() {
        member.core.peer_ended(1, member.now);
        member.iterate();
        member.now = member.core.wake_at().unwrap();
    }
    group.run();
    let leaders = |group: &Group| {
        let leading = |member: &&Member| member.core.leading().is_some();
        group.0.values().filter(leading).count()
    };
    assert_eq!(leaders(&group), 0, "the votes are split");

    let now = group.0[&2].core.wake_at().unwrap();
    assert!(now < group.0[&3].core.wake_at().unwrap());
    for member in group.0.values_mut() {
        member.now = now;
    }
    group.run();
    assert_eq!(leaders(&group), 1);
}

#[test]
fn a_wrong_report_of_a_dead_leader_changes_nothing() {
    let mut group = Group::new();
    let term = group.0[&1].core.leading();
    group.report_end_of_leader(&[2]);
    assert_eq!(group.0[&2].core.replica().role().leader, 0);
    group.0.get_mut(&1).unwrap().core.tick();
    group.run();
    assert_eq!(group.0[&2].core.replica().role().leader, 1);
    assert_eq!(group.0[&1].core.leading(), term);

    let member = group.0.get_mut(&2).unwrap();
    member.core.peer_ended(1, member.now);
    let leader = member.core.replica().role().leader;
    assert_eq!(leader, 1, "a second report in the same term is ignored");
}

#[test]
fn proposals_wait_for_the_commit_of_a_burst_but_not_for_long() {
    let mut group = Group::new();
    let leader = group.0.get_mut(&1).unwrap();
    // The followers receive nothing.
    leader.propose(BURST);
    leader.iterate();
    let last = leader.core.replica().last_index();
    leader.propose(1);
    for _ in 0..=MORE_PAUSES {
        assert_eq!(leader.core.replica().last_index(), last);
        leader.now = leader.core.wake_at().unwrap();
        leader.iterate();
    }
    assert_eq!(leader.core.replica().last_index(), last + 1);
}

impl Group {
    /// Commits this number of entries with one MiB each, and lets all members tick.
    fn write_mebibytes(&mut self, count: usize) {
        let mut config = v1::Config::default();
        config.spec_mut().data = vec![7; 1 << 20].into();
        let request = v1::InternalRaftRequest {
            id: 1,
            action: vec![v1::StoreAction {
                action: v1::StoreActionKind::StoreActionRemove.into(),
                target: Some(v1::store_action::Target::Config(config)),
            }],
        };
        let data = Bytes::from(request.encode_to_vec());
        for _ in 0..count {
            let leader = self.0.get_mut(&1).unwrap();
            let (term, data) = (leader.core.replica().role().term, data.clone());
            leader.queue.lock().push_back(QueuedProposal { term, data });
            self.tick();
        }
    }

    fn tick(&mut self) {
        self.run();
        self.0.values_mut().for_each(|member| member.core.tick());
        self.run();
    }

    fn mebibytes_in_memory(&self, id: u64) -> usize {
        let replica = self.0[&id].core.replica();
        (replica.log_position(replica.last_index()) - replica.log_position(0)) >> 20
    }
}

#[test]
fn entries_that_all_members_have_leave_the_memory_but_count_for_the_next_snapshot() {
    let mut group = Group::new();
    group.write_mebibytes(20);
    assert_eq!([1, 2, 3].map(|id| group.mebibytes_in_memory(id)), [15; 3]);

    let absent = group.0.remove(&3).unwrap();
    group.write_mebibytes(30);
    assert_eq!([1, 2].map(|id| group.mebibytes_in_memory(id)), [30, 15]);
    group.0.insert(3, absent);
    for _ in 0..3 {
        group.tick();
    }
    assert_eq!([1, 3].map(|id| group.mebibytes_in_memory(id)), [15; 2]);

    let takes_snapshot = |group: &mut Group| {
        let leader = group.0.get_mut(&1).unwrap();
        leader.core.start_snapshot().is_some()
    };
    assert!(!takes_snapshot(&mut group), "the absent one got entries");
    group.write_mebibytes(14);
    assert!(takes_snapshot(&mut group));
}
