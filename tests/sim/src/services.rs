//! Services on simulated nodes. The leaders run the production reconcilers. Each agent reads its assignments from the
//! store of the leader that it can reach.
//!
//! An operator changes services and nodes at random while members fail. Three groups of rules must hold:
//! - `decisions` compares each decision with the snapshot on which it was made.
//! - `judge` checks all committed changes, and the tasks that run on the nodes.
//! - After the last fault, `outcome` compares the cluster with what the operator has requested.
//!
//! In a run with volumes, `volumes` adds the rules about data, and replaces `outcome`. So does `schedules` in a run
//! with scheduled jobs.
//!
//! For each rule, `sabotage` has a wrong decision that breaks it.

mod calendar;
mod decisions;
mod facts;
mod judge;
mod machine;
mod operator;
mod outcome;
mod sabotage;
mod schedules;
mod specs;
mod term;
mod text;
mod volumes;

use std::{
    collections::{BTreeMap, btree_map::Entry},
    future::Future,
    pin::Pin,
    task::{Context, Poll, Waker},
    time::Duration,
};

use skep_orchestrator::{agents::Agents, time::Time};
use skep_store::Error;

pub(super) use self::calendar::Calendar;
use self::{judge::Judge, machine::Machine, operator::Operator, term::Term, volumes::Volumes};
use super::{
    Violation,
    member::Member,
    plan::{MILLISECOND, Micros, SECOND},
    queue::Event,
    scene::Scene,
    trace::Note,
};

/// The time between two heartbeats of a node. The reconcilers do not depend on it.
const HEARTBEAT: Micros = SECOND;

/// The probability that a leader crashes right after it has decided something.
const CRASH: f64 = 0.01;

type Members = BTreeMap<u64, Member>;

/// The additional state of a run with services.
pub(super) struct Services {
    /// The reconcilers and node sessions of each leader, by Raft ID.
    terms: BTreeMap<u64, Term>,
    machines: Vec<Machine>,
    operator: Operator,
    judge: Judge,
    agents: Agents,
    volumes: Volumes,
    runs: schedules::Runs,
    /// The longest time between two runs of the reconcilers.
    pause: Micros,
}

impl Services {
    /// Creates the nodes and schedules their first events.
    pub(super) fn new(scene: &mut Scene) -> Self {
        let count = scene.between(&(3..6)) as usize;
        let pause = [2, 10, 50][scene.between(&(0..3)) as usize] * MILLISECOND;
        for machine in 0..count {
            scene.after(machine as Micros, Event::Machine { machine });
        }
        scene.after(1, Event::Decide);
        scene.after(1, Event::Operate);
        Self {
            terms: BTreeMap::new(),
            machines: (0..count).map(Machine::new).collect(),
            operator: Operator::default(),
            judge: Judge::default(),
            agents: specs::agents(),
            volumes: Volumes::default(),
            runs: schedules::Runs::default(),
            pause,
        }
    }

    /// Runs the reconcilers of all members that lead. There can be several, because a leader without a quorum
    /// does not notice that at once.
    ///
    /// Returns a member that must crash now, before its writes are committed.
    pub(super) fn decide(
        &mut self,
        members: &mut Members,
        scene: &mut Scene,
    ) -> Result<Option<u64>, Violation> {
        let pause = scene.between(&(MILLISECOND..self.pause + 1));
        scene.after(pause, Event::Decide);
        self.terms
            .retain(|id, term| members.get(id).is_some_and(|member| term.is_of(member)));
        let mut victim = None;
        for (id, member) in members {
            let Some(process) = &member.process else {
                continue;
            };
            let Some(number) = process.core.leading() else {
                continue;
            };
            if member.paused_until > scene.now {
                continue;
            }
            let term = match self.terms.entry(*id) {
                Entry::Occupied(entry) => entry.into_mut(),
                Entry::Vacant(entry) => {
                    entry.insert(Term::new(member, number, process.store.clone(), scene))
                }
            };
            let plans = term.run(scene)?;
            scene.counts.plans += plans;
            if term.take_proposals() {
                member.wake(scene);
            }
            if plans > 0 && !scene.healed && scene.chance(CRASH) {
                victim = Some(*id);
            }
        }
        Ok(victim)
    }

    /// Runs one step of a node's agent.
    pub(super) fn work(
        &mut self,
        number: usize,
        members: &mut Members,
        scene: &mut Scene,
    ) -> Result<(), Violation> {
        let pause = scene.between(&(5 * MILLISECOND..200 * MILLISECOND));
        scene.after(pause, Event::Machine { machine: number });
        let machine = &mut self.machines[number];
        let started = machine.work(&self.agents, scene);
        machine.contact(&mut self.terms, members, scene);
        if scene.has_volumes {
            self.volumes.write(&self.machines, number)?;
        }
        for id in started {
            self.judge.check_start(&self.machines, number, &id)?;
        }
        Ok(())
    }

    /// Lets the operator begin its next operation.
    pub(super) fn operate(&mut self, members: &mut Members, scene: &mut Scene) {
        let pause = scene.between(&(10 * MILLISECOND..1500 * MILLISECOND));
        scene.after(pause, Event::Operate);
        self.operator
            .operate(&mut self.terms, &mut self.machines, members, scene);
    }

    /// Checks the changes that were committed since the last call.
    pub(super) fn observe(&mut self, scene: &mut Scene) -> Result<(), Violation> {
        let changes = scene.oracle.take_changes();
        for text in changes.iter().filter_map(text::describe) {
            scene.note(0, Note::Stored(text));
        }
        if let Some(calendar) = scene.calendar {
            self.runs.observe(&changes, calendar, &mut scene.counts)?;
        }
        match changes.is_empty() {
            true => Ok(()),
            false => self
                .judge
                .observe(&changes, scene.oracle.objects(), scene.now),
        }
    }

    /// Ends all faults of nodes. Some nodes never return.
    pub(super) fn heal(&mut self, scene: &mut Scene) {
        let lost = scene.chance(0.2).then(|| self.machines.len() - 1);
        for (number, machine) in self.machines.iter_mut().enumerate() {
            match lost {
                Some(lost) if lost == number => machine.lose(Micros::MAX),
                _ => machine.mend(),
            }
        }
    }

    /// Checks whether the leader's store has reached the expected final state, and describes the first difference.
    pub(super) fn lacks(&self, members: &Members, scene: &Scene) -> Result<(), String> {
        let Some((_, term)) = self.terms.iter().max_by_key(|(_, term)| term.number) else {
            return Err("there is no leader".to_owned());
        };
        let is_leading = members.values().any(|member| term.is_of(member));
        if !is_leading || self.operator.is_busy() {
            return Err("an operation is not answered".to_owned());
        }
        if scene.has_volumes {
            return volumes::check_end(&term.store.snapshot());
        }
        if let Some(calendar) = scene.calendar {
            return schedules::check_end(&term.store.snapshot(), calendar, term.now(scene));
        }
        outcome::check(&term.store.snapshot(), &self.machines, term.now(scene))
    }

    /// Adds the results of all updates to the statistics.
    pub(super) fn count(&self, scene: &mut Scene) {
        if let Some(term) = self.terms.values().max_by_key(|term| term.number) {
            outcome::count(&term.store.snapshot(), &mut scene.counts);
        }
    }
}

/// Converts virtual time for reconcilers and agents.
fn time(micros: Micros) -> Time {
    Time::default() + Duration::from_micros(micros)
}

/// A transaction that has begun.
struct Transaction {
    future: Pin<Box<dyn Future<Output = Result<(), Error>>>>,
    result: Option<Result<(), Error>>,
}

impl Transaction {
    /// Begins the transaction at once, so that it is proposed in the order of these calls.
    fn begin(future: impl Future<Output = Result<(), Error>> + 'static) -> Self {
        let mut transaction = Self {
            future: Box::pin(future),
            result: None,
        };
        transaction.result();
        transaction
    }

    /// Returns the result. `None` if it is not known yet.
    fn result(&mut self) -> Option<Result<(), Error>> {
        if self.result.is_none()
            && let Poll::Ready(result) = self
                .future
                .as_mut()
                .poll(&mut Context::from_waker(Waker::noop()))
        {
            self.result = Some(result);
        }
        self.result.clone()
    }
}
