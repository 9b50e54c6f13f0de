//! A node with its agent. It can lose its power or its connection to all managers.

use std::collections::BTreeMap;

use rand::seq::IteratorRandom as _;
use skep_orchestrator::agents::Agents;
use skep_proto::v1::TaskState;
use skep_store::{By, Snapshot, Task};

use super::{Members, Transaction, facts::is_over, term::Term, time, volumes};
use crate::{Mutation, plan::Micros, scene::Scene};

/// A simulated node.
pub(super) struct Machine {
    pub(super) id: String,
    /// The tasks that the agent knows, by ID. Their status is the true one, which managers may not know yet.
    pub(super) tasks: BTreeMap<String, Task>,
    /// The time at which the power returns.
    off_until: Micros,
    /// The time at which the connection returns.
    cut_until: Micros,
    session: Option<Session>,
    report: Option<Transaction>,
}

/// A session with the leader of a term.
struct Session {
    member: u64,
    term: u64,
    /// The registration, until it is committed.
    opening: Option<Transaction>,
}

impl Machine {
    pub(super) fn new(number: usize) -> Self {
        Self {
            id: format!("n{number}"),
            tasks: BTreeMap::new(),
            off_until: 0,
            cut_until: 0,
            session: None,
            report: None,
        }
    }

    /// Whether the node has power.
    pub(super) fn is_on(&self, now: Micros) -> bool {
        self.off_until <= now
    }

    /// Whether the node can reach the managers.
    pub(super) fn is_connected(&self, now: Micros) -> bool {
        self.is_on(now) && self.cut_until <= now
    }

    /// Ends all faults.
    pub(super) fn mend(&mut self) {
        (self.off_until, self.cut_until) = (0, 0);
    }

    /// Cuts the connection to all managers. The tasks continue to run.
    pub(super) fn cut(&mut self, until: Micros) {
        self.cut_until = until;
    }

    /// Cuts the power. When it returns, the agent finds in its database which tasks have run, and reports them
    /// as failed.
    pub(super) fn lose(&mut self, until: Micros) {
        self.off_until = until;
        self.session = None;
        self.report = None;
        for task in self.tasks.values_mut().filter(|task| !is_over(task)) {
            task.status_mut().set_state(TaskState::Failed);
        }
    }

    /// Moves the tasks to their next states. Returns the IDs of those that have started to run.
    pub(super) fn work(&mut self, agents: &Agents, scene: &mut Scene) -> Vec<String> {
        let mut started = Vec::new();
        if !self.is_on(scene.now) {
            return started;
        }
        let now = time(scene.now);
        let open = self.tasks.values().filter(|task| !is_over(task));
        for id in Vec::from_iter(open.map(|task| task.id.clone())) {
            let task = &self.tasks[&id];
            // Stopping a task takes longer than each step of starting it.
            let chance = match task.desired_state() > TaskState::Complete {
                true => 0.2,
                false => 0.7,
            };
            let next = agents.next(task, now).filter(|_| scene.chance(chance));
            let is_refused = next == Some(TaskState::Starting)
                && scene.mutation != Some(Mutation::AdmitWriter)
                && volumes::is_refused(task, self.tasks.values());
            if let (Some(next), Some(task)) =
                (next.filter(|_| !is_refused), self.tasks.get_mut(&id))
            {
                let status = task.status_mut();
                status.set_state(next);
                status.applied_at = Some(now.into());
                if next == TaskState::Running {
                    started.push(task.id.clone());
                }
            }
        }
        started
    }

    /// Sends a heartbeat to the leader, reads the assignments from its store, and reports the states of the tasks.
    pub(super) fn contact(
        &mut self,
        terms: &mut BTreeMap<u64, Term>,
        members: &Members,
        scene: &mut Scene,
    ) {
        let now = scene.now;
        if !self.is_connected(now) {
            return;
        }
        let answers = |id: &u64, term: &Term| {
            let member = members.get(id);
            member.is_some_and(|it| term.is_of(it) && it.paused_until <= now)
        };
        let session = self.session.take_if(|session| {
            let term = terms.get(&session.member);
            term.is_none_or(|term| term.number != session.term || !answers(&session.member, term))
        });
        if session.is_some() {
            self.report = None;
        }
        let Some(session) = &mut self.session else {
            let leaders = terms.iter_mut().filter(|(id, term)| answers(id, term));
            if let Some((id, term)) = leaders.choose(&mut scene.rng) {
                self.session = Some(Session {
                    member: *id,
                    term: term.number,
                    opening: Some(term.register(&self.id, now)),
                });
            }
            return;
        };
        let Some(term) = terms.get_mut(&session.member) else {
            return;
        };
        let is_open = match session.opening.as_mut().map(Transaction::result) {
            None => term.heartbeat(&self.id, now),
            Some(None) => return,
            Some(Some(opened)) => opened.is_ok(),
        };
        if !is_open {
            self.session = None;
            return;
        }
        session.opening = None;
        let snapshot = term.store.snapshot();
        self.obey(&snapshot);
        self.report(&snapshot, term, scene);
    }

    /// Takes over the assignments in a manager's store.
    fn obey(&mut self, snapshot: &Snapshot) {
        let assigned = snapshot.find::<Task>(By::node(&self.id));
        let assigned = assigned.filter(|task| task.status().state() >= TaskState::Assigned);
        for stored in assigned {
            let Some(task) = self.tasks.get_mut(&stored.id) else {
                let mut task = Task::clone(stored);
                // The agent has lost this task, for example because an old leader did not know it.
                if (TaskState::Starting..=TaskState::Running).contains(&task.status().state()) {
                    task.status_mut().set_state(TaskState::Failed);
                }
                self.tasks.insert(task.id.clone(), task);
                continue;
            };
            let desired = task.desired_state().max(stored.desired_state());
            task.set_desired_state(desired);
        }
        // The agent forgets the other tasks when they have stopped.
        self.tasks.retain(|id, task| {
            if snapshot.get::<Task>(id).is_some() {
                return true;
            }
            task.set_desired_state(TaskState::Remove);
            !is_over(task)
        });
    }

    /// Reports the states that the leader does not know, in the same way as the dispatcher stores reports.
    fn report(&mut self, snapshot: &Snapshot, term: &mut Term, scene: &Scene) {
        if self.report.as_mut().is_some_and(|it| it.result().is_none()) {
            return;
        }
        let is_new = |task: &&Task| {
            let stored = snapshot.get::<Task>(&task.id);
            stored.is_some_and(|stored| stored.status().state() < task.status().state())
        };
        let new = self.tasks.values().filter(is_new);
        let states: Vec<_> = new
            .map(|task| (task.id.clone(), task.status().state()))
            .collect();
        let now = term.now(scene);
        self.report = (!states.is_empty()).then(|| {
            term.update(move |tx| {
                states.iter().try_for_each(|(id, state)| {
                    let stored = tx.get::<Task>(id);
                    let Some(stored) = stored.filter(|task| task.status().state() < *state) else {
                        return Ok(());
                    };
                    let mut task = Task::clone(stored);
                    let status = task.status_mut();
                    status.set_state(*state);
                    status.timestamp = Some(now.into());
                    status.applied_at = Some(now.into());
                    tx.update(task).map(drop)
                })
            })
        });
    }
}
