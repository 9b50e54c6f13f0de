//! The allocator. Networks receive subnets, and services receive virtual IP addresses and published ports. A task
//! receives an address in each of its networks, and then goes to the scheduler.
//!
//! # Rules
//! - The addresses and ports in use are derived from the stored objects ([`holdings`]). An address is free as soon as
//!   its task has ended or its object is removed.
//! - An allocation depends only on committed allocations: a network comes before its services, a service before its
//!   tasks. So no object has an address in a subnet whose write has failed.
//! - An address or port that a write releases is free only after the write is committed. Until then, the write can
//!   fail.
//! - An existing allocation is never changed, even if another allocator made it.
//! - No stack can use up a network ([`shares`]), and networks can get more subnets ([`growth`]).
//! - A task that has to wait has the reason in its status. This includes a task that waits for its service or network.
//!
//! A task that needs no allocation is created in the state PENDING, which saves a write.

mod context;
mod growth;
pub(crate) mod holdings;
mod ledger;
mod networks;
mod nodes;
mod obstacle;
pub(crate) mod pool;
mod ports;
mod queue;
mod services;
mod shares;
mod subnets;
mod tasks;

#[cfg(test)]
mod model;

use std::sync::Arc;

use skep_proto::v1::{Network, Node, Service, TaskState};
use skep_store::{AnyObject, Baseline, By, Change, Kind, Snapshot, Task};

pub use self::subnets::Routes;
use self::{
    context::Context, holdings::is_using, ledger::Ledger, obstacle::Wait, queue::Queue,
    shares::Need,
};
use super::facts::{self, state};
use crate::{
    networks::{is_ingress, requested},
    reconciler::{Plan, Reconciler, Trigger, View},
    time::Time,
};

/// Allocates networks, services, nodes and tasks, and moves tasks from NEW to PENDING.
#[derive(Debug, Default)]
pub struct Allocator {
    ledger: Ledger,
    networks: Queue,
    services: Queue,
    nodes: Queue,
    tasks: Queue,
    routes: Routes,
    /// The objects at the last [`Self::follow`], until the first plan.
    followed: Option<Baseline>,
}

impl Reconciler for Allocator {
    fn name(&self) -> &'static str {
        "allocator"
    }

    fn watches(&self) -> &'static [Kind] {
        // The cluster has the address pools, and resources let networks grow.
        &[
            Kind::Task,
            Kind::Service,
            Kind::Network,
            Kind::Node,
            Kind::Cluster,
            Kind::Resource,
        ]
    }

    fn plan(&mut self, view: &View<'_>) -> Plan {
        match view.trigger {
            Trigger::Resync => self.catch_up(view.snapshot),
            Trigger::Changes(changes) => {
                for change in changes {
                    self.record(change, view.snapshot);
                }
            }
            Trigger::Timer => {}
        }
        let context = Context::new(view, self.routes.clone());
        let mut plan = Plan::default();
        self.allocate_networks(&context, &mut plan);
        self.allocate_heirs(&context, &mut plan);
        self.allocate_services(&context, &mut plan);
        // Nodes come before new tasks, because an assigned task cannot start until its node has an address.
        self.allocate_nodes(&context, &mut plan);
        self.allocate_tasks(&context, &mut plan);
        growth::plan(&mut self.ledger, &context, &mut plan);
        plan
    }
}

impl Allocator {
    /// Creates an allocator whose new subnets avoid `routes`.
    pub fn new(routes: Routes) -> Self {
        Self {
            routes,
            ..Self::default()
        }
    }

    /// Records the writes of another leader, and decides nothing. The first plan then reads only what has changed since.
    /// Call this only before that plan.
    pub fn follow(&mut self, snapshot: &Snapshot) {
        self.catch_up(snapshot);
        self.followed = Some(snapshot.baseline(self.watches()));
        self.networks
            .retain(|id| snapshot.get::<Network>(id).is_some());
        self.services
            .retain(|id| snapshot.get::<Service>(id).is_some());
        let ingress = snapshot
            .all::<Network>()
            .find(|network| is_ingress(network));
        self.nodes.retain(|id| {
            let stored = snapshot.get::<Node>(id);
            stored.is_some_and(|node| !nodes::is_allocated(node, snapshot, ingress))
        });
        self.tasks.retain(|id| {
            let stored = snapshot.get::<Task>(id);
            stored.is_some_and(|task| state(task) == TaskState::New)
        });
    }

    fn catch_up(&mut self, snapshot: &Snapshot) {
        let Some(followed) = self.followed.take() else {
            return self.record_all(snapshot);
        };
        for change in snapshot.changes_since(&followed) {
            let old = change.old().and_then(|old| old.get::<Node>());
            // An election changes each node twice, and none of its addresses.
            if old
                .zip(change.current::<Node>())
                .is_some_and(|(old, new)| nodes::are_alike(old, new))
            {
                continue;
            }
            self.record(&change, snapshot);
            if let Some(task) = change.current::<Task>() {
                self.ledger.note(task);
            }
        }
    }

    fn record_all(&mut self, snapshot: &Snapshot) {
        *self = Self::new(self.routes.clone());
        for network in snapshot.all::<Network>() {
            self.ledger.set_network(&network.id, Some(network));
            self.networks.add(&network.id);
        }
        for service in snapshot.all::<Service>() {
            let id = &service.id;
            self.ledger.set_service(id, Some(service), snapshot);
            self.services.add(id);
        }
        for node in snapshot.all::<Node>() {
            self.ledger.set_node(&node.id, Some(node));
            self.nodes.add(&node.id);
        }
        for task in snapshot.all::<Task>() {
            self.ledger.set_task(&task.id, Some(task));
            self.ledger.note(task);
            if state(task) == TaskState::New {
                self.tasks.add(&task.id);
            }
        }
    }

    /// Records a changed object in its newest state.
    fn record(&mut self, change: &Change, snapshot: &Snapshot) {
        match change.object() {
            AnyObject::Network(network) => {
                let id = &network.id;
                self.ledger.set_network(id, snapshot.get::<Network>(id));
                self.networks.add(id);
                if is_ingress(network) {
                    let nodes = snapshot.all::<Node>();
                    nodes.for_each(|node| self.nodes.add(&node.id));
                }
            }
            AnyObject::Service(service) => {
                let (id, stored) = (&service.id, snapshot.get::<Service>(&service.id));
                self.ledger
                    .set_service(id, stored.map(|it| &**it), snapshot);
                self.services.add(id);
                // The service decides what its tasks need, so they may no longer have the obstacle of their group.
                if self.tasks.is_any_blocked() {
                    for task in snapshot.find::<Task>(By::service(id)) {
                        if self.tasks.has(&task.id) {
                            self.tasks.add(&task.id);
                        }
                    }
                }
            }
            AnyObject::Node(node) if !facts::is_reconnection(change) => {
                let stored = snapshot.get::<Node>(&node.id);
                self.ledger.set_node(&node.id, stored.map(|it| &**it));
                self.nodes.add(&node.id);
            }
            AnyObject::Task(task) => {
                let stored = snapshot.get::<Task>(&task.id);
                self.ledger.set_task(&task.id, stored.map(|it| &**it));
                let is_new = stored.is_some_and(|task| state(task) == TaskState::New);
                if is_new || self.tasks.has(&task.id) {
                    self.tasks.add(&task.id);
                }
                let has_ended = !stored.is_some_and(|task| is_using(task));
                if has_ended && !task.networks.is_empty() && self.tasks.is_any_blocked() {
                    // Its successor may be waiting for its addresses.
                    for other in shares::in_slot(snapshot, task) {
                        if self.tasks.has(&other.id) {
                            self.tasks.add(&other.id);
                        }
                    }
                }
                let before = change.old().and_then(|old| old.get::<Task>());
                let after = change.current::<Task>();
                let (before, after) = (balancing_node(before), balancing_node(after));
                if before != after {
                    // Most tasks come to a node that has their networks already.
                    let after = after.filter(|id| !nodes::has_networks(snapshot, id, task));
                    let nodes = [before, after].into_iter().flatten();
                    nodes.for_each(|node| self.nodes.add(node));
                }
            }
            _ => {}
        }
    }

    fn allocate_networks(&mut self, context: &Context<'_>, plan: &mut Plan) {
        let stored = |id: &str| context.snapshot.get::<Network>(id);
        let rank = |id: &str| networks::rank(stored(id).map(|network| &**network));
        self.networks.run(rank, |id| {
            let network = stored(id).filter(|network| !holdings::is_allocated(network));
            if let Some(network) = network {
                let network = networks::allocate(network, &mut self.ledger, context)?;
                let network = Arc::new(network);
                self.ledger.set_network(id, Some(&network));
                plan.update(AnyObject::Network(network));
            }
            Ok(())
        });
    }

    fn allocate_services(&mut self, context: &Context<'_>, plan: &mut Plan) {
        let (ledger, networks) = (&mut self.ledger, &self.networks);
        self.services.run(
            |_| (),
            |id| {
                let service = context.snapshot.get::<Service>(id);
                let Some(service) =
                    service.filter(|service| !services::is_allocated(service, context))
                else {
                    return Ok(());
                };
                let allocated = services::allocate(service, ledger, context, networks);
                if allocated.is_err() {
                    // Release the addresses and ports of the partial allocation.
                    ledger.set_service(id, Some(service), context.snapshot);
                }
                plan.update(allocated?);
                Ok(())
            },
        );
    }

    fn allocate_nodes(&mut self, context: &Context<'_>, plan: &mut Plan) {
        let ledger = &mut self.ledger;
        self.nodes.run(
            |_| (),
            |id| {
                let Some(stored) = context.snapshot.get::<Node>(id) else {
                    return Ok(());
                };
                let (attachments, obstacle) = nodes::allocate(stored, ledger, context);
                if attachments != stored.attachments {
                    let mut node = Node::clone(stored);
                    node.attachments = attachments;
                    plan.update(node);
                }
                obstacle.map_or(Ok(()), |obstacle| Err(obstacle.into()))
            },
        );
    }

    /// Gives the addresses of ended tasks to their waiting successors, before anything else can take them. Without this, a
    /// stop-first update in a full network could stop a task and never start the next one.
    fn allocate_heirs(&mut self, context: &Context<'_>, plan: &mut Plan) {
        let (ledger, snapshot) = (&mut self.ledger, context.snapshot);
        let (networks, services) = (&self.networks, &self.services);
        let is_contested = services.is_any_blocked() || self.tasks.is_any_blocked();
        let is_heir = |id: &str| {
            let task = snapshot.get::<Task>(id).filter(|task| {
                // A new leader has no blocked objects yet, but the tasks have their reasons.
                let has_waited = !task.status().err.is_empty();
                (is_contested || has_waited) && state(task) == TaskState::New && is_using(task)
            });
            task.is_some_and(|task| {
                let mut inherited = shares::in_slot(snapshot, task).flat_map(|old| &old.networks);
                inherited.any(|old| Need::of(snapshot, task, old.network_id()) == Need::Guaranteed)
            })
        };
        self.tasks.run_urgent(is_heir, |id| {
            let task = snapshot.get::<Task>(id).ok_or(Wait::Soon)?;
            let allocated = tasks::allocate(task, ledger, context, networks, services);
            settle(task, allocated, ledger, context.now, plan)
        });
    }

    fn allocate_tasks(&mut self, context: &Context<'_>, plan: &mut Plan) {
        let (ledger, now) = (&mut self.ledger, context.now);
        let (networks, services) = (&self.networks, &self.services);
        let stored = |id: &str| context.snapshot.get::<Task>(id);
        let slot = |id: &str| stored(id).map(|task| task.slot);
        self.tasks.run(slot, |id| {
            let Some(task) = stored(id).filter(|task| state(task) == TaskState::New) else {
                return Ok(());
            };
            if task.desired_state() >= TaskState::Shutdown {
                // The reaper deletes a task with the desired state REMOVE.
                if task.desired_state() < TaskState::Remove {
                    facts::end_unassigned(plan, task, now);
                }
                return Ok(());
            }
            let allocated = tasks::allocate(task, ledger, context, networks, services);
            settle(task, allocated, ledger, now, plan).inspect_err(|wait| explain(task, wait, plan))
        });
    }
}

/// Passes an allocated task on to the scheduler, or releases the addresses of a partial allocation.
fn settle(
    stored: &Task,
    allocated: Result<Task, Wait>,
    ledger: &mut Ledger,
    now: Time,
    plan: &mut Plan,
) -> Result<(), Wait> {
    let mut task = allocated.inspect_err(|_| ledger.set_task(&stored.id, Some(stored)))?;
    pass(&mut task, now);
    ledger.set_task(&stored.id, Some(&task));
    plan.update(task);
    Ok(())
}

/// Returns the node on which the task needs load balancers.
fn balancing_node(task: Option<&Arc<Task>>) -> Option<&str> {
    let task = task.filter(|task| !task.networks.is_empty() && is_using(task))?;
    Some(&*task.node_id).filter(|node| !node.is_empty())
}

/// Stores the reason why a task has to wait, if it has changed.
fn explain(task: &Arc<Task>, wait: &Wait, plan: &mut Plan) {
    let Wait::Blocked(obstacle) = wait else {
        return;
    };
    let reason = obstacle.to_string();
    if reason != task.status().err {
        let mut task = Task::clone(task);
        task.status_mut().err = reason;
        plan.update(task);
    }
}

/// Moves a new task of `service` to PENDING if it needs no allocation.
pub(super) fn pass_if_free(task: &mut Task, service: &Service, now: Time) {
    let has_networks = !requested(task.spec(), Some(service)).is_empty();
    let endpoint = task.endpoint.as_mut();
    let spec = endpoint.as_ref().and_then(|it| it.spec.as_ref());
    let published = spec.map_or_else(Vec::new, |spec| spec.ports.clone());
    if has_networks || published.iter().any(ports::is_ingress) {
        return;
    }
    if let Some(endpoint) = endpoint.filter(|it| it.ports != published) {
        endpoint.make_mut().ports = published;
    }
    pass(task, now);
}

/// Moves a task to PENDING, so that the scheduler can assign a node.
fn pass(task: &mut Task, now: Time) {
    let message = "pending task scheduling";
    task.status = Some(facts::status(TaskState::Pending, message, now));
}
