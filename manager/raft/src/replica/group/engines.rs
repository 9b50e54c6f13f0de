//! Groups in which some members are Docker engines.

use super::{Group, STEPS_PER_TICK};
use crate::codec::{Message, MessageType};

/// The number of ticks after which an engine that has lost its leader votes for others.
const LEASE: u64 = 90;

/// The number of ticks in which a new leader is elected if no member waits for the lease of an engine.
const SOON: u64 = 60;

impl Group {
    /// Creates a group in which the members `1..=ours` are Skep managers and the others are engines.
    fn mixed(seed: u64, ours: u64, engines: u64) -> Self {
        let mut group = Self::of(seed, ours);
        for id in ours + 1..=ours + engines {
            group.engines.insert(id);
            group.join(id);
            for ours in 1..=ours {
                group.replica(ours).add_engine(id);
            }
        }
        group.write();
        group
    }

    /// Transfers leadership to a member.
    fn lead_by(&mut self, id: u64) {
        for _ in 0..20 {
            let old = self.elect();
            if old == id {
                return;
            }
            self.replica(old).transfer_leader(id);
            self.drain(old);
            self.pass(10);
        }
        panic!("seed {}: {id} never leads", self.seed);
    }

    fn pass(&mut self, ticks: u64) {
        for _ in 0..ticks * STEPS_PER_TICK {
            self.step();
        }
    }

    /// Returns the number of ticks until a member other than `old` leads.
    fn ticks_without(&mut self, old: u64) -> u64 {
        let start = self.now;
        self.run_until("another member leads", |group| {
            group.leader().is_some_and(|id| id != old)
        });
        (self.now - start) / STEPS_PER_TICK
    }

    /// Returns the highest term of a leader.
    fn newest_term(&self) -> u64 {
        let replicas = self.members.values().filter_map(|it| it.replica.as_ref());
        let terms = replicas.map(|replica| replica.role().term);
        terms.max().unwrap_or(0)
    }
}

#[test]
fn a_dead_leader_is_replaced_without_waiting_for_engines() {
    for (ours, engines, leader) in [
        // Our managers are a quorum.
        (3, 1, 4),
        (3, 2, 5),
        // The vote of an engine is needed.
        (3, 1, 1),
        (3, 2, 1),
        (3, 3, 1),
        (3, 3, 6),
    ] {
        for seed in 0..10 {
            let mut group = Group::mixed(seed, ours, engines);
            group.lead_by(leader);
            group.pass(50);
            group.crash(leader);
            let ticks = group.ticks_without(leader);
            assert!(
                ticks < SOON,
                "{ours} and {engines} engines, led by {leader}: {ticks} ticks"
            );
            group.write();
            group.start(leader);
            group.write();
            group.settle();
        }
    }
}

#[test]
fn a_leader_that_is_deposed_within_one_tick_is_replaced_without_waiting_for_engines() {
    for seed in 0..10 {
        let mut group = Group::mixed(seed, 3, 2);
        group.lead_by(1);
        group.pass(50);
        group.crash(1);
        group.ticks_without(1);
        // The rival has begun the next term too late for the engines, which now follow the winner.
        let term = group.newest_term() + 1;
        for (from, to) in [(2, 3), (3, 2)] {
            let mut message = Message::default();
            message.set_msg_type(MessageType::MsgAppendResponse);
            (message.from, message.to, message.term) = (from, to, term);
            group.network.push((group.now, message));
        }
        group.run_until("the winner is deposed", |group| group.leader().is_none());
        let ticks = group.ticks_without(1);
        assert!(ticks < SOON, "seed {seed}: {ticks} ticks");
    }
}

#[test]
fn an_engine_that_works_is_not_replaced() {
    for seed in 0..10 {
        for engines in [1, 3] {
            let mut group = Group::mixed(seed, 3, engines);
            group.lead_by(4);
            let term = group.newest_term();
            group.pass(600);
            assert_eq!((group.leader(), group.newest_term()), (Some(4), term));
        }
    }
}

#[test]
fn one_member_that_has_lost_the_leader_does_not_replace_it() {
    for seed in 0..10 {
        let mut group = Group::mixed(seed, 3, 2);
        group.lead_by(1);
        let term = group.newest_term();
        group.isolated = Some(2);
        group.pass(100);
        group.isolated = None;
        group.pass(100);
        assert_eq!((group.leader(), group.newest_term()), (Some(1), term));
    }
}

#[test]
fn an_engine_with_a_longer_log_wins_in_the_end() {
    for seed in 0..10 {
        let mut group = Group::mixed(seed, 3, 3);
        group.lead_by(1);
        // Only the engines receive the last entries.
        for id in [2, 3] {
            group.crash(id);
        }
        group.write();
        group.crash(1);
        for id in [2, 3] {
            group.start(id);
        }
        let ticks = group.ticks_without(1);
        assert!(ticks > LEASE && ticks < 6 * LEASE, "{ticks} ticks");
        assert!(group.leader() > Some(3));
        group.write();
        group.start(1);
        group.settle();
    }
}
