//! Databases with volumes. The data of a volume is the number of its writes, and each running task adds to it.
//!
//! The leader moves volumes with the plans of the product. Its client can leave at every step.

use std::collections::BTreeMap;

use rand::seq::IteratorRandom as _;
use skep_model::{
    ability::{self, Ability},
    labels::{COMPOSE, STACK},
    reason::Hold,
    volume::writers,
};
use skep_orchestrator::{
    agents::image,
    reconciler::Plan,
    volumes::{self, Cause, Switch},
};
use skep_proto::v1::{
    Mount, Node, NodeDescription, PluginDescription, ReplicatedService, ServiceSpec, TaskState,
    mount, service_spec::Mode, task_spec::Runtime, update_config::UpdateOrder,
};
use skep_store::{Snapshot, Task};

use super::{
    Transaction,
    facts::{Room, is_allowed, is_available, is_wanted, state},
    machine::Machine,
    outcome::is_delayed,
    specs::is_good,
    term::{Term, rename},
    text::line,
};
use crate::{Mutation, Violation, broken, scene::Scene, trace::Note};

/// The probabilities in each step of a leader that a move begins, and that its client leaves.
const BEGIN: f64 = 0.02;
const LEAVE: f64 = 0.004;

/// The services with the rules of Compose, and their data. The last two are one database under two names.
pub(super) const OF_COMPOSE: [(&str, &str); 3] =
    [("web4", "/srv/db"), ("web5", "fixed"), ("web6", "fixed")];

/// Gives a service one replica at most, its data, and the order stop-first.
pub(super) fn make_database(spec: &mut ServiceSpec, mutation: Option<Mutation>) {
    let replicas = u64::from(!matches!(
        spec.mode,
        Some(Mode::Replicated(ReplicatedService { replicas: 0 }))
    ));
    spec.mode = Some(Mode::Replicated(ReplicatedService { replicas }));
    for config in spec.update.iter_mut().chain(&mut spec.rollback) {
        config.set_order(match mutation {
            Some(Mutation::OverlapWriters) => UpdateOrder::StartFirst,
            _ => UpdateOrder::StopFirst,
        });
    }
    let name = spec.annotations().name.clone();
    let source = data_of(&name).to_owned();
    let is_directory = source.starts_with('/');
    let follows_compose =
        source != name && !(is_directory && mutation == Some(Mutation::ForgetDirectory));
    let labels = &mut spec.annotations_mut().labels;
    labels.extend(follows_compose.then(|| (STACK.to_owned(), "shop".to_owned())));
    if let Some(Runtime::Container(container)) = &mut spec.task_mut().runtime {
        let label = follows_compose.then(|| (COMPOSE.name.to_owned(), "true".to_owned()));
        container.labels.extend(label);
        let kind = if is_directory {
            mount::Type::Bind
        } else {
            mount::Type::Volume
        };
        container.mounts = vec![Mount {
            r#type: kind.into(),
            source,
            ..Mount::default()
        }];
    }
}

/// Lets a node follow the rules of Compose.
pub(super) fn enable(description: &mut NodeDescription) {
    let overlay = PluginDescription {
        r#type: "Network".to_owned(),
        name: "overlay".to_owned(),
    };
    description
        .engine
        .get_or_insert_default()
        .plugins
        .push(overlay);
    ability::report(description, [Ability::Compose]);
}

fn data_of(service: &str) -> &str {
    let found = OF_COMPOSE.iter().find(|(name, _)| *name == service);
    found.map_or(service, |(_, data)| data)
}

pub(super) fn volume_of(task: &Task) -> &str {
    data_of(&task.service_annotations().name)
}

/// Whether a node keeps a task from starting, because one of its `others` writes to the same data.
pub(super) fn is_refused<'a>(task: &Task, mut others: impl Iterator<Item = &'a Task>) -> bool {
    others.any(|other| {
        let is_stopping = other.desired_state() > TaskState::Complete;
        (TaskState::Starting..=TaskState::Running).contains(&state(other))
            && writers::conflict(&task.to_wire(), &other.to_wire(), is_stopping).is_some()
    })
}

#[derive(Default)]
pub(super) struct Volumes {
    /// The writes that each copy has, by volume and node.
    disks: BTreeMap<(String, String), u64>,
    /// The writes that were acknowledged, by volume.
    acknowledged: BTreeMap<String, u64>,
    /// The operation of each leader, by member and term.
    operations: BTreeMap<(u64, u64), Operation>,
}

#[derive(Default)]
struct Operation {
    /// The move between its hold and its switch, and the data that the target has staged.
    moving: Option<(Switch, Option<u64>)>,
    commit: Option<Transaction>,
}

impl Volumes {
    /// Lets the running tasks of a machine write.
    pub(super) fn write(&mut self, machines: &[Machine], number: usize) -> Result<(), Violation> {
        let runs = |task: &&Task| state(task) == TaskState::Running;
        for task in machines[number].tasks.values().filter(runs) {
            let mut all = machines
                .iter()
                .flat_map(|it| it.tasks.values())
                .filter(runs);
            if let Some(other) = all.find(|it| it.id != task.id && volume_of(it) == volume_of(task))
            {
                return broken(
                    "a volume has one writer",
                    format!("{} and {}", line(task), line(other)),
                );
            }
            let disk = self
                .disks
                .entry((volume_of(task).to_owned(), task.node_id.clone()))
                .or_default();
            let acknowledged = self
                .acknowledged
                .entry(volume_of(task).to_owned())
                .or_default();
            if disk != acknowledged {
                return broken(
                    "a task has all acknowledged data",
                    format!("{} has {disk} of {acknowledged} writes", line(task)),
                );
            }
            *disk += 1;
            *acknowledged += 1;
        }
        Ok(())
    }

    /// Runs one step of a leader, as in `manager/src/volumes`.
    pub(super) fn lead(
        &mut self,
        member: u64,
        term: &mut Term,
        machines: &[Machine],
        scene: &mut Scene,
    ) {
        let operation = self.operations.entry((member, term.number)).or_default();
        match operation.commit.as_mut().map(Transaction::result) {
            Some(None) => return,
            Some(Some(Err(_))) => operation.moving = None,
            _ => {}
        }
        operation.commit = None;
        operation.moving.take_if(|_| scene.chance(LEAVE));
        let snapshot = term.store.snapshot();
        let is_on = |id: &str| machines.iter().any(|it| it.id == id && it.is_on(scene.now));
        let (what, mut plan) = match &mut operation.moving {
            None => {
                let released = volumes::release(&snapshot, "");
                let begun = released
                    .writes
                    .is_empty()
                    .then(|| begin(&snapshot, term, scene))
                    .flatten();
                let held = begun.as_ref().map(|it| {
                    volumes::hold(
                        &snapshot,
                        it.nodes().map(|id| (&*it.name, id)),
                        &Hold::Move("n1".to_owned()),
                    )
                    .expect("all records are of this version")
                });
                operation.moving = begun.map(|it| (it, None));
                held.map_or(("release volumes", released), |plan| {
                    ("hold a volume", plan)
                })
            }
            Some((switch, staged)) => {
                let from = switch.from.clone().unwrap_or_default();
                let has_stopped = volumes::tasks_on(&snapshot, &switch.name, &from)
                    .next()
                    .is_none();
                // The source sends its last changes only if its own tasks have ended. The store knows less of a lost node.
                let mut own = machines
                    .iter()
                    .filter(|it| it.id == from)
                    .flat_map(|it| it.tasks.values());
                let is_unused =
                    !own.any(|it| volume_of(it) == switch.name && state(it) <= TaskState::Running);
                match *staged {
                    None if (has_stopped && is_unused
                        || scene.mutation == Some(Mutation::CopyEarly))
                        && switch.nodes().all(is_on) =>
                    {
                        *staged = Some(
                            self.disks
                                .get(&(switch.name.clone(), from))
                                .copied()
                                .unwrap_or(0),
                        );
                        return;
                    }
                    Some(data) if has_stopped => {
                        let plan =
                            volumes::switch(&snapshot, std::slice::from_ref(switch), "staged")
                                .unwrap_or_default();
                        // A leader that was replaced cannot commit, so its target never installs anything.
                        let target = (switch.name.clone(), switch.to.clone());
                        if self
                            .acknowledged
                            .get(&switch.name)
                            .is_none_or(|all| self.disks.get(&target) != Some(all))
                        {
                            self.disks.insert(target, data);
                        }
                        scene.counts.moves += 1;
                        operation.moving = None;
                        ("switch a volume", plan)
                    }
                    _ => ("", Plan::default()),
                }
            }
        };
        if !plan.writes.is_empty() {
            plan.writes.iter_mut().for_each(|it| rename(it, scene));
            scene.note(member, Note::Operated { what });
            operation.commit = Some(
                term.update(move |tx| plan.writes.into_iter().try_for_each(|it| it.apply(tx))),
            );
        }
    }
}

fn begin(snapshot: &Snapshot, term: &Term, scene: &mut Scene) -> Option<Switch> {
    if scene.healed || !scene.chance(BEGIN) {
        return None;
    }
    let name = volumes::copies(snapshot, "")
        .iter()
        .choose(&mut scene.rng)?
        .name
        .clone();
    let planned = volumes::plan_move(snapshot, &name, ("", ""), term.now(scene), |_| None).ok()?;
    Some(Switch {
        name,
        from: Some(planned.from),
        to: planned.to.id.clone(),
        stored: 0,
        cause: Cause::Move,
    })
}

/// Checks that each task runs at the end, unless the node with its data cannot take it.
pub(super) fn check_end(snapshot: &Snapshot) -> Result<(), String> {
    let tasks = || snapshot.all::<Task>().map(|it| &**it);
    for task in tasks().filter(|it| {
        is_wanted(it) && is_good(image(it)) && !is_delayed(it) && state(it) != TaskState::Running
    }) {
        if is_refused(task, tasks().filter(|other| other.node_id == task.node_id)) {
            continue;
        }
        let copies = volumes::copies(snapshot, volume_of(task));
        let mut nodes = snapshot.all::<Node>().filter(|node| {
            copies.is_empty()
                || copies
                    .iter()
                    .any(|it| !it.outdated && it.node_id == node.id)
        });
        let has_place = nodes.any(|it| {
            is_available(it)
                && is_allowed(task.spec(), it)
                && Room::of(it, task, tasks()).is_enough()
        });
        let is_explained = task.status().err.contains(if copies.is_empty() {
            "no suitable node"
        } else if volume_of(task).starts_with('/') {
            "swarmctl volume use"
        } else {
            "swarmctl volume import"
        });
        let is_explained = is_explained || task.status().err.contains("swarmctl volume failover");
        if state(task) != TaskState::Pending || has_place || !is_explained {
            return Err(format!(
                "{} does not run: {}",
                line(task),
                task.status().err
            ));
        }
    }
    Ok(())
}
