//! The operator: changes services and nodes at random, in the same way as the control API.

use std::{collections::BTreeMap, sync::Arc};

use rand::{RngExt as _, seq::IteratorRandom as _};
use skep_orchestrator::schedules::store;
use skep_proto::v1::{
    IpamConfig, IpamOptions, JobStatus, Network, Node, NodeDescription, Resources, Service,
    ServiceSpec, TaskState, UpdateStatus, Version, node_spec::Availability, node_status::State,
    update_status::UpdateState,
};
use skep_store::{By, Error, Task, Tx};

use super::{
    Calendar, Members, Transaction,
    facts::{is_down, is_drained, is_job, is_over},
    machine::Machine,
    schedules,
    specs::{self, CPUS, NETWORK},
    term::Term,
    volumes::{self, OF_COMPOSE, make_database},
};
use crate::{
    plan::{MILLISECOND, SECOND},
    scene::Scene,
    trace::Note,
};

/// The largest number of services at the same time.
const SERVICES: usize = 4;

/// A simulated operator. It runs one operation at a time.
#[derive(Default)]
pub(super) struct Operator {
    pending: Option<Pending>,
    /// Whether the nodes and networks exist.
    has_founded: bool,
    operations: u64,
}

struct Pending {
    member: u64,
    term: u64,
    is_founding: bool,
    transaction: Transaction,
}

type Change = Box<dyn FnOnce(&mut Tx) -> Result<(), Error>>;

impl Operator {
    /// Whether an operation is not answered, or the cluster has no nodes yet.
    pub(super) fn is_busy(&self) -> bool {
        self.pending.is_some() || !self.has_founded
    }

    /// Begins the next operation, unless the previous one is still pending.
    pub(super) fn operate(
        &mut self,
        terms: &mut BTreeMap<u64, Term>,
        machines: &mut [Machine],
        members: &Members,
        scene: &mut Scene,
    ) {
        self.take_answer(terms);
        if self.pending.is_some() || (scene.healed && self.has_founded) {
            return;
        }
        let now = scene.now;
        let leaders = terms.iter_mut().filter(|(id, term)| {
            let member = members.get(id);
            member.is_some_and(|it| term.is_of(it) && it.paused_until <= now)
        });
        let Some((member, term)) = leaders.choose(&mut scene.rng) else {
            return;
        };
        let is_founding = !self.has_founded;
        let drawn = match is_founding {
            true => Some(("found", found(machines, scene))),
            false => self.draw(term, machines, scene),
        };
        let Some((what, change)) = drawn else {
            return;
        };
        self.operations += 1;
        scene.counts.changes += 1;
        scene.note(*member, Note::Operated { what });
        self.pending = Some(Pending {
            member: *member,
            term: term.number,
            is_founding,
            transaction: term.update(change),
        });
    }

    /// Ends the pending operation if there is an answer, or if there will be none.
    fn take_answer(&mut self, terms: &BTreeMap<u64, Term>) {
        let Some(pending) = &mut self.pending else {
            return;
        };
        let result = pending.transaction.result();
        let term = terms.get(&pending.member);
        if result.is_none() && term.is_some_and(|term| term.number == pending.term) {
            return;
        }
        // If the answer to the first operation is lost, its retry can fail with `Exists`, which counts as success.
        let is_founded = matches!(result, Some(Ok(()) | Err(Error::Exists)));
        self.has_founded |= pending.is_founding && is_founded;
        self.pending = None;
    }

    /// Draws an operation. `None` if it needs no manager.
    fn draw(
        &self,
        term: &Term,
        machines: &mut [Machine],
        scene: &mut Scene,
    ) -> Option<(&'static str, Change)> {
        let snapshot = term.store.snapshot();
        let rng = &mut scene.rng;
        let mut ids: Vec<_> = snapshot.all::<Service>().map(|it| it.id.clone()).collect();
        ids.sort();
        let id = ids.iter().choose(rng).cloned().unwrap_or_default();
        let machine = rng.random_range(0..machines.len());
        let names = SERVICES + usize::from(scene.has_volumes) * OF_COMPOSE.len();
        let name = format!("web{}", rng.random_range(0..names));
        let (number, has_volumes) = (self.operations, scene.has_volumes);
        let mutation = scene.mutation;
        let adapt = move |spec: &mut ServiceSpec| {
            if has_volumes {
                make_database(spec, mutation);
            }
        };
        let calendar = scene.calendar;
        let schedule = calendar.map(|calendar| schedules::draw(calendar, mutation, rng));
        let create = |mut spec| {
            adapt(&mut spec);
            if let Some(schedule) = schedule {
                schedule(&mut spec);
            }
            create(spec, number, calendar)
        };
        let update = |id, change: Box<dyn FnOnce(&mut ServiceSpec)>| {
            update(id, calendar, move |spec| {
                change(spec);
                adapt(spec);
            })
        };
        Some(match rng.random_range(0..100) {
            _ if ids.is_empty() => ("create", create(specs::draw(name, rng))),
            42..48 if calendar.is_some() => ("run", Box::new(move |tx| run(tx, &id, calendar))),
            // Jobs must live long enough to see the change of the clocks.
            63..68 if calendar.is_some() => ("create", create(specs::draw(name, rng))),
            0..14 => ("create", create(specs::draw(name, rng))),
            14..42 => ("update", update(id, Box::new(specs::change(rng)))),
            42..54 => ("scale", update(id, Box::new(specs::scale(rng)))),
            54..62 => (
                "roll back",
                Box::new(move |tx| roll_back(tx, &id, calendar)),
            ),
            62..68 => (
                "remove",
                Box::new(move |tx| tx.remove::<Service>(&id).map(drop)),
            ),
            68..71 => {
                let down = snapshot.all::<Node>().filter(|node| is_down(node));
                let node = down.map(|node| node.id.clone()).min()?;
                ("remove node", Box::new(move |tx| remove_node(tx, &node)))
            }
            71..86 => {
                let availability = match rng.random_range(0..5) {
                    0..2 => Availability::Drain,
                    2 => Availability::Pause,
                    _ => Availability::Active,
                };
                let node = machines[machine].id.clone();
                let change = move |tx: &mut Tx| set_availability(tx, &node, availability);
                ("availability", Box::new(change))
            }
            kind => {
                let longest = [500 * MILLISECOND, 3 * SECOND, 12 * SECOND];
                let longest = longest[rng.random_range(0..3)];
                let until = scene.now + rng.random_range(MILLISECOND..longest);
                match kind {
                    86..93 => machines[machine].lose(until),
                    _ => machines[machine].cut(until),
                }
                let (node, is_cut) = (machine, kind >= 93);
                scene.note(0, Note::NodeFails { node, is_cut });
                return None;
            }
        })
    }
}

/// Creates the nodes, the ingress network, and the network of some services.
fn found(machines: &[Machine], scene: &Scene) -> Change {
    let has_volumes = scene.has_volumes;
    let ids: Vec<_> = machines.iter().map(|machine| machine.id.clone()).collect();
    Box::new(move |tx| {
        for id in ids {
            let mut node = Node {
                description: Some(NodeDescription {
                    hostname: id.clone(),
                    resources: Some(Resources {
                        nano_cpus: CPUS,
                        ..Resources::default()
                    }),
                    ..NodeDescription::default()
                }),
                id,
                ..Node::default()
            };
            if has_volumes {
                volumes::enable(node.description.get_or_insert_default());
            }
            node.status_mut().set_state(State::Unknown);
            tx.create(node)?;
        }
        for (id, subnet) in [("ingress", ""), (NETWORK, "10.9.0.0/26")] {
            let mut network = Network {
                id: id.to_owned(),
                ..Network::default()
            };
            let spec = network.spec_mut();
            id.clone_into(&mut spec.annotations_mut().name);
            spec.ingress = subnet.is_empty();
            if !subnet.is_empty() {
                spec.ipam = Some(IpamOptions {
                    configs: vec![IpamConfig {
                        subnet: subnet.to_owned(),
                        ..IpamConfig::default()
                    }],
                    ..IpamOptions::default()
                });
            }
            tx.create(network)?;
        }
        Ok(())
    })
}

/// Stores a service, and the record of its schedule if it has one.
fn write(
    tx: &mut Tx,
    service: Service,
    calendar: Option<Calendar>,
    write: fn(&mut Tx, Service) -> Result<Arc<Service>, Error>,
) -> Result<(), Error> {
    match calendar.map(|it| it.time(tx.now().into())) {
        Some(now) => store(tx, service, false, now, write).map(drop),
        None => write(tx, service).map(drop),
    }
}

/// Runs a scheduled job now.
fn run(tx: &mut Tx, id: &str, calendar: Option<Calendar>) -> Result<(), Error> {
    let service = Service::clone(tx.get::<Service>(id).ok_or(Error::NotFound)?);
    let now = calendar.map(|it| it.time(tx.now().into()));
    store(tx, service, true, now.unwrap_or_default(), Tx::update).map(drop)
}

fn create(spec: ServiceSpec, number: u64, calendar: Option<Calendar>) -> Change {
    Box::new(move |tx| {
        let mut service = Service {
            id: format!("service{number}"),
            spec: Some(spec),
            spec_version: Some(Version::default()),
            ..Service::default()
        };
        service.job_status = is_job(&service).then(|| JobStatus {
            job_iteration: Some(Version::default()),
            last_execution: Some(tx.now()),
        });
        write(tx, service, calendar, Tx::create)
    })
}

fn update(
    id: String,
    calendar: Option<Calendar>,
    change: impl FnOnce(&mut ServiceSpec) + 'static,
) -> Change {
    Box::new(move |tx| {
        let mut service = Service::clone(tx.get::<Service>(&id).ok_or(Error::NotFound)?);
        service.previous_spec.clone_from(&service.spec);
        change(service.spec_mut());
        service.previous_spec_version = service.spec_version;
        service.spec_version = service.meta().version;
        service.update_status = None;
        repeat_job(tx, &mut service);
        write(tx, service, calendar, Tx::update)
    })
}

fn roll_back(tx: &mut Tx, id: &str, calendar: Option<Calendar>) -> Result<(), Error> {
    let mut service = Service::clone(tx.get::<Service>(id).ok_or(Error::NotFound)?);
    let previous = service.previous_spec.take().ok_or(Error::NotFound)?;
    service.previous_spec = service.spec.replace(previous);
    std::mem::swap(
        &mut service.spec_version,
        &mut service.previous_spec_version,
    );
    service.update_status = Some(UpdateStatus {
        state: UpdateState::RollbackStarted.into(),
        message: "manually requested rollback".to_owned(),
        started_at: Some(tx.now()),
        completed_at: None,
    });
    repeat_job(tx, &mut service);
    write(tx, service, calendar, Tx::update)
}

/// A job runs again after each change of its spec, unless it has a schedule.
fn repeat_job(tx: &Tx, service: &mut Service) {
    if is_job(service) && !skep_model::schedule::is_scheduled(service.spec()) {
        let job = service.job_status.get_or_insert_default();
        job.job_iteration_mut().index += 1;
        job.last_execution = Some(tx.now());
    }
}

/// Whether the cluster has another node that is not drained.
fn has_other_node(tx: &Tx, id: &str) -> bool {
    (0..8).any(|n| {
        let other = tx.get::<Node>(&format!("n{n}"));
        other.is_some_and(|it| it.id != id && !is_drained(it))
    })
}

/// Sets the availability of a node, unless it is the last one that is not drained.
fn set_availability(tx: &mut Tx, id: &str, availability: Availability) -> Result<(), Error> {
    let mut node = Node::clone(tx.get::<Node>(id).ok_or(Error::NotFound)?);
    node.spec_mut().set_availability(availability);
    match has_other_node(tx, id) {
        true => tx.update(node).map(drop),
        false => Ok(()),
    }
}

/// Removes a node that is down, unless it is the last one. The control API also ends its tasks, because no agent
/// will report their states any more.
fn remove_node(tx: &mut Tx, id: &str) -> Result<(), Error> {
    let is_removable = tx.get::<Node>(id).is_some_and(|node| is_down(node));
    if !is_removable || !has_other_node(tx, id) {
        return Ok(());
    }
    let tasks: Vec<_> = tx.find::<Task>(By::node(id)).cloned().collect();
    for task in tasks.iter().filter(|task| !is_over(task)) {
        let mut task = Task::clone(task);
        task.status_mut().set_state(TaskState::Orphaned);
        tx.update(task)?;
    }
    tx.remove::<Node>(id).map(drop)
}
