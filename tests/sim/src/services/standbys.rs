//! Databases with a standby and an automatic failover. The decisions are those of the product, and a renewal is a real read.
//!
//! A run is shorter than a lease, so the clocks of leases and points run faster.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use rand::{Rng as _, seq::IteratorRandom as _};
use skep_model::{
    features::{FEATURES, STANDBYS, VOLUMES},
    labels::{FAILOVER, STANDBY},
    reason::Hold,
    resource,
    volume::{
        generation,
        standby::{LEASE, age},
    },
};
use skep_orchestrator::{
    reconciler::{Plan, Write},
    standbys::{self, Duty, Leases, Protected, check_loss},
    time::Time,
    volumes::{self, Cause, Switch},
};
use skep_proto::{
    skep::{RenewLeasesResponse, StandbyPoint, StandbyRecord},
    v1::{Node, NodeRole, ServiceSpec, TaskState},
};
use skep_store::{AnyObject, Snapshot, Task};
use tokio::sync::oneshot;

use super::{
    Members, Transaction,
    facts::state,
    machine::Machine,
    term::{Term, rename},
    text::line,
    volumes::volume_of,
};
use crate::{
    Mutation, Violation, broken,
    plan::{Micros, SECOND},
    scene::Scene,
    trace::Note,
};

/// The factor by which these clocks are faster. A lease then lasts longer than a leader waits for a heartbeat.
const SPEED: u64 = 6;
const MAX_LOSS: Duration = Duration::from_secs(45);
/// The time between two steps of a leader, and the time for the answer to a renewal.
const STEP: Duration = Duration::from_millis(300);
const PATIENCE: Duration = Duration::from_secs(4);

fn clock(now: Micros) -> Duration {
    Duration::from_micros(now * SPEED)
}

/// Asks for a standby and its failover.
pub(super) fn protect(spec: &mut ServiceSpec) {
    let labels = [
        (STANDBY.name, "2s".to_owned()),
        (FAILOVER.name, format!("{}s", MAX_LOSS.as_secs())),
    ];
    spec.annotations_mut()
        .labels
        .extend(labels.map(|(name, value)| (name.to_owned(), value)));
}

/// Makes a node a manager that knows standbys.
pub(super) fn enable(node: &mut Node) {
    node.set_role(NodeRole::Manager);
    let engine = node
        .description
        .get_or_insert_default()
        .engine
        .get_or_insert_default();
    engine
        .labels
        .insert(FEATURES.to_owned(), [VOLUMES.0, STANDBYS.0].join(","));
}

#[derive(Default)]
pub(super) struct Standbys {
    /// The end of each lease on its node, by the ID of the task.
    wardens: BTreeMap<String, Duration>,
    /// The open renewal of each node, by its ID.
    renewals: BTreeMap<String, Renewal>,
    /// By the ID of the standby.
    points: BTreeMap<String, StandbyPoint>,
    /// The time and the generation of the last write to each volume.
    written: BTreeMap<String, (Duration, u64)>,
    /// By member and term.
    leaders: BTreeMap<(u64, u64), Leader>,
}

struct Renewal {
    member: u64,
    sent: Duration,
    task_ids: Vec<String>,
    confirmed: oneshot::Receiver<Result<u64, skep_raft::Error>>,
    answer: Option<RenewLeasesResponse>,
}

#[derive(Default)]
struct Leader {
    began: Duration,
    last_step: Duration,
    leases: Leases,
    commit: Option<Transaction>,
    offered: Vec<String>,
    revoked: Vec<String>,
    /// The volumes that are held for a failover.
    failing: Option<Vec<String>>,
}

impl Standbys {
    /// Sometimes cuts off a node whose task has a lease, or its power, for about the time of a failover. Returns whether it has.
    pub(super) fn strike(&self, machines: &mut [Machine], scene: &mut Scene) -> bool {
        let runs = |machine: &Machine| {
            machine.is_connected(scene.now)
                && machine.tasks.values().any(|task| {
                    state(task) == TaskState::Running && self.wardens.contains_key(&task.id)
                })
        };
        let busy = Vec::from_iter((0..machines.len()).filter(|node| runs(&machines[*node])));
        let Some(node) = busy
            .into_iter()
            .choose(&mut scene.rng)
            .filter(|_| scene.chance(0.5))
        else {
            return false;
        };
        let (until, is_cut) = (
            scene.now + scene.between(&(3 * SECOND..12 * SECOND)),
            scene.chance(0.8),
        );
        match is_cut {
            true => machines[node].cut(until),
            false => machines[node].lose(until),
        }
        scene.note(0, Note::NodeFails { node, is_cut });
        true
    }

    /// Lets the tasks of a machine write, unless they are frozen.
    pub(super) fn write(
        &mut self,
        machines: &[Machine],
        number: usize,
        scene: &Scene,
    ) -> Result<(), Violation> {
        let now = clock(scene.now);
        let writes = |task: &&Task| {
            state(task) == TaskState::Running
                && self.wardens.get(&task.id).is_none_or(|end| now < *end)
        };
        for task in machines[number].tasks.values().filter(writes) {
            let (volume, mut all) = (
                volume_of(task),
                machines
                    .iter()
                    .flat_map(|machine| machine.tasks.values())
                    .filter(writes),
            );
            if let Some(other) = all.find(|other| other.id != task.id && volume_of(other) == volume)
            {
                return broken(
                    "a volume has one writer",
                    format!("{} and {}", line(task), line(other)),
                );
            }
            let own = generation(&task.to_wire(), volume);
            if self
                .written
                .insert(volume.to_owned(), (now, own))
                .is_some_and(|(_, last)| last > own)
            {
                return broken("no task writes after its successor", line(task));
            }
        }
        Ok(())
    }

    /// Runs one step of a node's renewals, as in `agent/src/leases.rs`.
    pub(super) fn renew(
        &mut self,
        machine: &Machine,
        terms: &BTreeMap<u64, Term>,
        members: &mut Members,
        scene: &mut Scene,
    ) {
        let (now, is_connected) = (clock(scene.now), machine.is_connected(scene.now));
        let Some(mut renewal) = self
            .renewals
            .remove(&machine.id)
            .filter(|renewal| now < renewal.sent + PATIENCE)
        else {
            let leased = machine.tasks.values().filter(|task| {
                state(task) <= TaskState::Running && self.wardens.contains_key(&task.id)
            });
            let task_ids = Vec::from_iter(leased.map(|task| task.id.clone()));
            let asked = terms
                .keys()
                .choose(&mut scene.rng)
                .filter(|_| is_connected && !task_ids.is_empty());
            if let Some(member) = asked.and_then(|id| members.get_mut(id))
                && let Some(process) = &mut member.process
            {
                let (confirm, confirmed) = oneshot::channel();
                process.read(confirm);
                member.wake(scene);
                let renewal = Renewal {
                    member: member.id,
                    sent: now,
                    task_ids,
                    confirmed,
                    answer: None,
                };
                self.renewals.insert(machine.id.clone(), renewal);
            }
            return;
        };
        if let Some(answer) = renewal.answer.take_if(|_| is_connected) {
            self.wardens.extend(
                answer
                    .granted
                    .into_iter()
                    .map(|id| (id, renewal.sent + LEASE)),
            );
            self.wardens.retain(|id, _| !answer.released.contains(id));
            return;
        }
        if let (Ok(Ok(_)), Some(term)) = (renewal.confirmed.try_recv(), terms.get(&renewal.member))
            && let Some(leader) = self.leaders.get_mut(&(renewal.member, term.number))
        {
            let (snapshot, task_ids) = (term.store.snapshot(), renewal.task_ids.clone());
            renewal.answer = Some(leader.leases.renew(
                &snapshot,
                &machine.id,
                task_ids,
                now - leader.began,
            ));
        }
        self.renewals.insert(machine.id.clone(), renewal);
    }

    /// Runs one step of a leader, as in `manager/src/volumes/standbys`.
    pub(super) fn lead(
        &mut self,
        member: u64,
        term: &mut Term,
        machines: &[Machine],
        scene: &mut Scene,
    ) -> Result<(), Violation> {
        let (key, now) = ((member, term.number), clock(scene.now));
        let mut leader = self.leaders.remove(&key).unwrap_or(Leader {
            began: now,
            ..Leader::default()
        });
        let result = leader
            .commit
            .as_mut()
            .map_or(Some(Ok(())), Transaction::result);
        if let Some(result) = result.filter(|_| now >= leader.last_step + STEP) {
            (leader.commit, leader.last_step) = (None, now);
            leader
                .leases
                .end_offer(&std::mem::take(&mut leader.offered), now - leader.began);
            leader.failing.take_if(|_| result.is_err());
            if leader.failing.is_none() {
                leader.leases.restore(&std::mem::take(&mut leader.revoked));
            }
            let (what, mut plan) = self.decide(&mut leader, term, machines, scene)?;
            if !plan.writes.is_empty() {
                plan.writes
                    .iter_mut()
                    .for_each(|write| rename_standby(write, scene));
                scene.note(member, Note::Operated { what });
                leader.commit = Some(term.update(move |tx| {
                    plan.writes
                        .into_iter()
                        .try_for_each(|write| write.apply(tx))
                }));
            }
        }
        self.leaders.insert(key, leader);
        Ok(())
    }

    fn decide(
        &mut self,
        leader: &mut Leader,
        term: &Term,
        machines: &[Machine],
        scene: &mut Scene,
    ) -> Result<(&'static str, Plan), Violation> {
        let (snapshot, now, time) = (term.store.snapshot(), clock(scene.now), term.now(scene));
        let all = standbys::protected(&snapshot);
        if let Some(names) = leader.failing.take() {
            let found = all.iter().find(|protected| protected.group.names == names);
            let is_due = |protected: &&Protected| matches!(protected.duty(&snapshot, time), Duty::FailOver(ids) if ids.iter().all(|id| leader.revoked.contains(id)));
            let plan = found
                .filter(is_due)
                .map(|protected| self.switch(&snapshot, protected, term.number, scene))
                .transpose()?;
            return Ok(("fail over", plan.flatten().unwrap_or_default()));
        }
        let mut upkeep = [
            volumes::release(&snapshot, ""),
            standbys::tidy(&snapshot, &all, &leader.leases.granted()),
        ]
        .into_iter();
        if let Some(plan) = upkeep.find(|plan| !plan.writes.is_empty()) {
            return Ok(("tidy volumes", plan));
        }
        let reached = Vec::from_iter(
            machines
                .iter()
                .filter(|machine| machine.is_connected(scene.now)),
        );
        let reach = |id: &str| reached.iter().find(|machine| machine.id == id);
        let Some(protected) = all.iter().choose(&mut scene.rng) else {
            return Ok(("", Plan::default()));
        };
        let (source, sources) = (&protected.group.node_id, protected.sources(&snapshot));
        let standby = protected
            .standby(&snapshot)
            .filter(|standby| reach(&standby.node_id).is_some());
        match (protected.duty(&snapshot, time), reach(source), standby) {
            (Duty::Fence(mut ids), Some(machine), _) if !self.renewals.contains_key(source) => {
                leader.leases.offer(&ids);
                leader.offered.clone_from(&ids);
                ids.retain(|id| {
                    machine.tasks.get(id).is_some_and(|task| {
                        (TaskState::Starting..=TaskState::Running).contains(&state(task))
                    })
                });
                ids.iter()
                    .for_each(|id| _ = self.wardens.entry(id.clone()).or_insert(now + LEASE));
                Ok((
                    "record leases",
                    protected.record_leases(&snapshot, &ids).unwrap_or_default(),
                ))
            }
            (Duty::FailOver(ids), _, Some(standby)) => {
                let end = leader.began + leader.leases.end(&ids);
                let is_new = check_loss(
                    self.points.get(&standby.id),
                    &sources,
                    Time::default() + end,
                    MAX_LOSS,
                )
                .is_ok();
                let is_new = is_new
                    || scene.is(Mutation::PromoteOldPoint) && self.points.contains_key(&standby.id);
                if !is_new || now < end && !scene.is(Mutation::IgnoreLease) {
                    return Ok(("", Plan::default()));
                }
                leader.leases.revoke(&ids);
                (leader.revoked, leader.failing) = (ids, Some(protected.group.names.clone()));
                let copies = protected
                    .group
                    .names
                    .iter()
                    .flat_map(|name| [source, &standby.node_id].map(|id| (&**name, &**id)));
                Ok((
                    "hold a volume",
                    volumes::hold(&snapshot, copies, &Hold::Replacement).unwrap_or_default(),
                ))
            }
            (_, Some(_), Some(standby)) if standby.node_id != *source && scene.chance(0.5) => {
                // The rounds of a quarter of the standbys are slow.
                let lag = MAX_LOSS * u32::from(standby.id.ends_with(['0', '1', '2', '3']));
                let point = StandbyPoint {
                    time: Some((Time::default() + now.saturating_sub(lag)).into()),
                    sources,
                    ..Default::default()
                };
                self.points.insert(standby.id.clone(), point);
                Ok(("", Plan::default()))
            }
            (.., standby) => {
                let is_lost = standby.is_none() && scene.chance(0.1);
                let plan =
                    protected.arrange(&snapshot, is_lost, time, |node| reach(&node.id).is_some());
                Ok(("choose a standby", plan.unwrap_or_default()))
            }
        }
    }

    fn switch(
        &self,
        snapshot: &Snapshot,
        protected: &Protected,
        term: u64,
        scene: &mut Scene,
    ) -> Result<Option<Plan>, Violation> {
        let Some((standby, point)) = protected
            .standby(snapshot)
            .and_then(|standby| Some((standby.clone(), self.points.get(&standby.id)?)))
        else {
            return Ok(None);
        };
        let switches = Vec::from_iter(protected.group.names.iter().map(|name| Switch {
            name: name.clone(),
            from: Some(protected.group.node_id.clone()),
            to: standby.node_id.clone(),
            stored: 0,
            cause: Cause::Replacement,
        }));
        for source in &point.sources {
            // A leader that was replaced cannot commit, and does not know of later leases.
            let is_newest = self.leaders.keys().all(|(_, other)| *other < term);
            let last = self
                .written
                .get(&source.name)
                .filter(|(_, generation)| *generation == source.generation);
            let loss = last.map(|(last, _)| age(point, (Time::default() + *last).into()));
            if let Some(loss) = loss.filter(|loss| *loss > MAX_LOSS && is_newest) {
                return broken(
                    "a failover loses no more than the user accepts",
                    format!("{} loses {loss:?}", source.name),
                );
            }
        }
        scene.counts.moves += 1;
        let plan = volumes::switch(snapshot, &switches, "staged");
        Ok(plan
            .and_then(|mut plan| standbys::promote(snapshot, &standby.id, &mut plan).map(|()| plan))
            .ok())
    }
}

/// Like [`rename`]. A standby also has an ID in its record.
fn rename_standby(write: &mut Write, scene: &mut Scene) {
    if let Write::Create(AnyObject::Resource(stored)) = write
        && let Ok(mut record) = resource::read::<StandbyRecord>(stored)
    {
        record.id = format!("s{:016x}", scene.rng.random::<u64>());
        *stored = Arc::new(resource::new(
            resource::name::<StandbyRecord>(&record.id),
            &record,
            None,
        ));
    }
    rename(write, scene);
}
