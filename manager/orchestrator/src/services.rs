//! The orchestrator of services. It ensures that each service has the tasks it needs, with the current spec and on
//! available nodes.
//!
//! The mode of a service only determines which slots it needs: see [`replicated`], [`global`] and
//! [`jobs`]. Restarts and updates are the same for all modes.

mod backlog;
pub mod canary;
mod context;
mod demand;
mod evacuation;
mod exchange;
pub mod explain;
mod global;
mod jobs;
mod joining;
mod modes;
mod moves;
mod new_task;
mod progress;
pub mod quorum;
mod replicated;
mod restart;
pub(crate) mod runs;
mod slots;
mod stranded;
mod update;
mod volumes;
mod wait;
mod warnings;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use skep_model::{ability::Ability, schedule::is_scheduled};
use skep_proto::v1::{Node, Resource, Service, TaskState};
use skep_store::{By, Kind, Object as _, Task};

pub use warnings::warnings;

use self::{
    backlog::Backlog,
    context::Context,
    demand::{is_starting, most_starting},
    exchange::Allowance,
    new_task::new_task,
    progress::Progress,
    quorum::{Cause, Gate, Turns},
    slots::Slot,
    update::Update,
};
use crate::{
    facts::{self, changed, desire, is_live, state},
    ids::{NodeId, ServiceId},
    networks::{policy::Policy, sides::Sides},
    reconciler::{Plan, Reconciler, Trigger, View},
    schedules,
    slot_id::{SlotId, has_slot_per_node},
    time::Time,
    volumes::{Recorded, tasks_on},
};

/// The subject of a plan: a whole service (by ID), or one slot of it.
type Scope = (ServiceId, Option<SlotId>);

/// The orchestrator of services.
#[derive(Debug, Default)]
pub(super) struct Services {
    /// The times at which services and slots must be planned again. A partial plan does not change the other entries.
    wakes: BTreeMap<Scope, Time>,
    /// The services that are at rest. In such a service a change in one
    /// slot does not affect the others. Only this reconciler creates tasks of services, so no slots can have been added
    /// since.
    at_rest: BTreeMap<ServiceId, Rest>,
    /// The global services and jobs. A change of a node can add or remove a slot of theirs.
    per_node: BTreeSet<ServiceId>,
    /// The services whose tasks move to nodes that have joined or returned.
    rebalancing: BTreeSet<ServiceId>,
    /// The services with a task that waits for another member of its quorum.
    held: BTreeSet<ServiceId>,
    /// `None` before the first plan.
    backlog: Option<Backlog>,
    /// See [`Context::disks_changed_at`]. `None` before the first plan.
    disks_changed_at: Option<Time>,
}

/// How long a service stays at rest.
#[derive(Debug)]
struct Rest {
    /// The version of the service.
    version: u64,
    /// The number of its tasks that must start before it gets more slots.
    deferred: Option<usize>,
}

impl Reconciler for Services {
    fn name(&self) -> &'static str {
        "services"
    }

    fn watches(&self) -> &'static [Kind] {
        &[
            Kind::Service,
            Kind::Task,
            Kind::Node,
            Kind::Cluster,
            Kind::Resource,
        ]
    }

    fn plan(&mut self, view: &View<'_>) -> Plan {
        self.count_starts(view);
        let earlier = self
            .disks_changed_at
            .filter(|_| !evacuation::has_disk_change(view));
        let disks_changed_at = earlier.unwrap_or(view.now);
        // Only the first backlog of a leader is planned in parts. A write that always fails causes a new backlog after each
        // plan, so the later parts would never get their turn.
        let mut is_spread = true;
        let mut scopes = self.concerned(view).unwrap_or_else(|| {
            is_spread = self.backlog.is_none();
            *self = Self::default();
            self.backlog = Some(Backlog::of(view.snapshot));
            BTreeSet::new()
        });
        self.disks_changed_at = Some(disks_changed_at);
        let backlog = self.backlog.get_or_insert_default();
        let limit = if is_spread { backlog::PART } else { usize::MAX };
        scopes.extend(backlog.take(limit).map(|service| (service, None)));
        let next_part = (!backlog.is_empty()).then(|| view.now + backlog::PAUSE);
        let due = self.wakes.iter().filter(|(_, at)| **at <= view.now);
        scopes.extend(due.map(|(scope, _)| scope.clone()));

        let cluster = facts::cluster(view.snapshot);
        let (sides, turns) = (Sides::default(), Turns::default());
        let scopes: Vec<_> = scopes.into_iter().collect();
        let mut whole = Plan::default();
        // The entry for a whole service sorts before the entries for its slots.
        for scopes in scopes.chunk_by(|a, b| a.0 == b.0) {
            let Some((id, first)) = scopes.first() else {
                continue;
            };
            let service = id.find(view.snapshot);
            let context = service.map(|service| Context {
                snapshot: view.snapshot,
                cluster,
                service,
                settings: context::settings(service, cluster),
                sides: &sides,
                now: view.now,
                disks_changed_at,
            });
            let plans = first
                .as_ref()
                .and(context.as_ref())
                .and_then(|context| self.plan_slots(context, scopes));
            if let Some(context) = context.as_ref().filter(|_| plans.is_some()) {
                self.grow(context, &mut whole);
            }
            let plans = plans.unwrap_or_else(|| vec![self.plan_whole(view, context, id, &turns)]);
            for (scope, mut plan) in plans {
                match plan.wake_at {
                    Some(at) => self.wakes.insert(scope, at),
                    None => self.wakes.remove(&scope),
                };
                whole.writes.append(&mut plan.writes);
            }
        }
        whole.wake_at = self.wakes.values().copied().chain(next_part).min();
        whole
    }
}

impl Services {
    /// Counts the tasks that are not starting any more.
    fn count_starts(&mut self, view: &View<'_>) {
        let Trigger::Changes(changes) = view.trigger else {
            return;
        };
        for change in changes {
            if let Some(old) = change.old().and_then(|it| it.get::<Task>())
                && is_starting(old)
                && !change.current::<Task>().is_some_and(|it| is_starting(it))
                && let Some(Rest {
                    deferred: Some(left),
                    ..
                }) = self.at_rest.get_mut(ServiceId::of_task(old))
            {
                *left = left.saturating_sub(1);
            }
        }
    }

    /// Returns the services and slots that the trigger concerns. `None` for all.
    fn concerned(&self, view: &View<'_>) -> Option<BTreeSet<Scope>> {
        let mut scopes = BTreeSet::new();
        if matches!(view.trigger, Trigger::Timer) {
            return Some(scopes);
        }
        let policies = changed::<skep_proto::v1::Cluster>(view)?
            .map(|it| (Policy::of_spec(it.spec()), context::is_rebalancing(it)));
        if Vec::from_iter(policies).windows(2).any(|it| it[0] != it[1]) {
            return None;
        }
        let mut add = |task: &Task| {
            let service = ServiceId::of_task(task);
            if service.is_empty() {
                return;
            }
            let per_node = self.per_node.contains(service);
            let slot = SlotId::in_service(task, per_node);
            // A task with the desired state REMOVE has left its slot. But a new task in that slot may be waiting for it
            // to stop.
            let is_awaited = || {
                let tasks = slots::tasks_in(view.snapshot, service, &slot);
                let mut tasks = tasks.into_iter();
                tasks.any(|task| task.desired_state() == TaskState::Ready)
            };
            if task.desired_state() < TaskState::Remove || is_awaited() {
                scopes.insert((service.clone(), Some(slot)));
            }
        };
        changed::<Task>(view)?.for_each(|task| add(task));
        for copy in changed::<Resource>(view)?.filter_map(Recorded::of) {
            tasks_on(view.snapshot, &copy.name, &copy.node_id).for_each(|task| add(task));
        }
        for node in facts::altered_nodes(view)? {
            let tasks = view.snapshot.find::<Task>(By::node(&node.id));
            tasks.for_each(|task| add(task));
        }
        for node in changed::<Node>(view)? {
            // A change of an engine also concerns the slot of the `swarmd` beside it.
            let is_alone = skep_model::machine::swarmd_id(node).is_none();
            let slot = is_alone.then(|| SlotId::Node(NodeId::of(node).clone()));
            // If a service needs abilities, the first node that has them changes the slots of all others.
            let is_picky = |id: &ServiceId| {
                let service = id.find(view.snapshot);
                service.is_some_and(|it| !Ability::needed(it.spec().task()).is_empty())
            };
            let scope = |id: &ServiceId| (id.clone(), slot.clone().filter(|_| !is_picky(id)));
            scopes.extend(self.per_node.iter().map(scope));
            scopes.extend(self.rebalancing.iter().map(|id| (id.clone(), None)));
        }
        scopes.extend(
            changed::<Service>(view)?.map(|service| (ServiceId::of(service).clone(), None)),
        );
        if !self.held.is_empty() && quorum::is_concerned(view) {
            scopes.extend(self.held.iter().map(|id| (id.clone(), None)));
        }
        let jobs = changed::<Resource>(view)?.filter_map(schedules::service_of);
        let jobs = jobs.filter_map(|id| view.snapshot.get::<Service>(id));
        scopes.extend(jobs.map(|service| (ServiceId::of(service).clone(), None)));
        Some(scopes)
    }

    /// Plans a whole service, or removes the tasks of a deleted one.
    fn plan_whole(
        &mut self,
        view: &View<'_>,
        context: Option<Context<'_>>,
        id: &ServiceId,
        turns: &Turns,
    ) -> (Scope, Plan) {
        self.forget(id);
        let mut plan = Plan::default();
        match context {
            None => {
                // The reaper deletes them when they have stopped.
                for task in view.snapshot.find::<Task>(By::service(id.as_str())) {
                    remove(task, &mut plan);
                }
            }
            Some(context) => {
                if has_slot_per_node(context.service) {
                    self.per_node.insert(id.clone());
                }
                if context.settings.rebalance {
                    self.rebalancing.insert(id.clone());
                }
                let gate = Gate::of(&context, turns);
                let rest = plan_service(&context, gate.as_ref(), &mut plan);
                if gate.is_some_and(|gate| gate.close(&mut plan)) {
                    self.held.insert(id.clone());
                } else if let Some(rest) = rest {
                    self.at_rest.insert(id.clone(), rest);
                }
            }
        }
        ((id.clone(), None), plan)
    }

    /// Plans only these slots of a service. `None` if the whole service must be planned.
    fn plan_slots(&self, context: &Context<'_>, scopes: &[Scope]) -> Option<Vec<(Scope, Plan)>> {
        let rest = self.at_rest.get(ServiceId::of(context.service))?;
        if rest.version != context.service.version() {
            return None;
        }
        let plans = scopes.iter().map(|scope| {
            let id = scope.1.as_ref()?;
            let mut plan = Plan::default();
            let slots = tasks_in(context, id);
            let held = slots.first().filter(|slot| !slot.holders().is_empty());
            let is_needed = match id {
                SlotId::Number(_) => true,
                SlotId::Node(_) => global::needs(context, id),
            };
            match held {
                // Whether one of two tasks may stop depends on the other slots.
                Some(slot) if is_needed && slot.live().count() < 2 => {
                    let mut allowance = Allowance {
                        is_on_trial: false,
                        phase: canary::Phase::Open,
                        stops: 0,
                        gate: None,
                    };
                    plan_slot(context, slot, &mut allowance, &mut plan);
                    let is_outdated = matches!(Progress::of(context, slot), Progress::Outdated);
                    let is_leaving = slot.live().any(|task| {
                        restart::is_leaving(context, task) || stranded::is_stranded(context, task)
                    });
                    (!is_outdated && !is_leaving).then(|| (scope.clone(), plan))
                }
                None if slots.is_empty() && !is_needed => Some((scope.clone(), plan)),
                _ => None,
            }
        });
        plans.collect()
    }

    /// Gives a service that is at rest more slots, if enough of its tasks have started.
    fn grow(&mut self, context: &Context<'_>, plan: &mut Plan) {
        let id = ServiceId::of(context.service);
        let Some(rest) = self.at_rest.get_mut(id).filter(|it| it.deferred == Some(0)) else {
            return;
        };
        let tasks = context.snapshot.find::<Task>(By::service(id.as_str()));
        let tasks = tasks.filter(|task| task.job_iteration.is_none());
        let slots = slots::group(tasks, has_slot_per_node(context.service));
        let held = slots.iter().filter(|slot| !slot.holders().is_empty());
        let demand = modes::demand(context, held.collect());
        add_slots(context, &demand.new, plan);
        rest.deferred = demand.deferred;
    }

    fn forget(&mut self, id: &ServiceId) {
        self.at_rest.remove(id);
        self.per_node.remove(id);
        self.rebalancing.remove(id);
        self.held.remove(id);
        let scopes = self.wakes.range((id.clone(), None)..);
        let scopes: Vec<_> = scopes
            .map(|(scope, _)| scope)
            .take_while(|scope| scope.0 == *id)
            .cloned()
            .collect();
        for scope in scopes {
            self.wakes.remove(&scope);
        }
    }
}

/// Returns the tasks of the service in one slot. The result has one element at most.
fn tasks_in<'a>(context: &Context<'a>, id: &'a SlotId) -> Vec<Slot<'a>> {
    let tasks = slots::tasks_in(context.snapshot, ServiceId::of(context.service), id);
    slots::group(tasks.into_iter(), matches!(id, SlotId::Node(_)))
}

fn remove(task: &Arc<Task>, plan: &mut Plan) {
    if task.desired_state() < TaskState::Remove {
        desire(plan, task, TaskState::Remove);
    }
}

/// Plans a whole service. The first decision that changes a slot claims it. The other decisions see
/// the slot again after that change is committed.
///
/// Returns `Some` if the service is at rest: it has exactly the slots that it can have now, and no update is
/// due. Later changes in a slot can then be planned by looking only at that slot.
fn plan_service(context: &Context<'_>, gate: Option<&Gate<'_>>, plan: &mut Plan) -> Option<Rest> {
    let tasks = context
        .snapshot
        .find::<Task>(By::service(&context.service.id));
    let iteration = context.job_iteration();
    let (tasks, earlier): (Vec<_>, Vec<_>) =
        tasks.partition(|task| task.job_iteration == iteration);
    // Ended tasks from earlier runs of a job are only kept as history.
    for task in earlier {
        if state(task) <= TaskState::Running {
            remove(task, plan);
        } else if is_live(task) {
            desire(plan, task, TaskState::Shutdown);
        }
    }
    // Until that is committed, such a task may still get a node and start beside a new one.
    if !plan.writes.is_empty() {
        return None;
    }

    let is_scheduled = is_scheduled(context.service.spec());
    if is_scheduled && !runs::prepare(context, &tasks, plan) {
        return None;
    }

    let slots = slots::group(tasks.into_iter(), has_slot_per_node(context.service));
    let (held, dead): (Vec<&Slot<'_>>, Vec<_>) =
        slots.iter().partition(|slot| !slot.holders().is_empty());
    let demand = modes::demand(context, held);
    let dead = dead.iter().filter(|slot| !demand.new.contains(&slot.id));
    for slot in demand.leaving.iter().chain(dead) {
        let drained = gate.and_then(|gate| Some((gate, gate.drained(slot)?)));
        if drained.is_none_or(|(gate, task)| gate.admits(slot, Cause::Move(task))) {
            plan.together(|plan| end(context, slot, plan));
        }
    }
    // `update` does not count these slots. Until they are gone, no other one may be taken down.
    let is_shrinking = !plan.writes.is_empty();
    add_slots(context, &demand.new, plan);
    let has_its_slots = plan.writes.is_empty();

    // A run of a scheduled job keeps its tasks when the spec changes.
    if is_scheduled {
        for slot in &demand.staying {
            plan.together(|plan| {
                volumes::vacate(context, slot, plan)
                    || restart::plan(context, slot, plan)
                    || restart::release(context, slot, plan)
            });
        }
        return None;
    }

    let update = Update::of(context, &demand.staying);
    // No task gets the new spec before the start of an update is committed. Otherwise nobody would react to its
    // failure. Likewise, a failure is committed before anything is restarted with that spec.
    if let Some(service) = update.start(context).or_else(|| update.fail(context)) {
        plan.update(service);
        return None;
    }
    let (mut taken, mut allowance) = (BTreeSet::new(), update.allowance(context, gate));
    for slot in &demand.staying {
        if plan_slot(context, slot, &mut allowance, plan) {
            taken.insert(&slot.id);
        }
    }
    let is_free = |slot: &SlotId| !is_shrinking && !taken.contains(slot);
    let writes = plan.writes.len();
    let is_updated = update.plan(context, gate, is_free, plan);
    if plan.writes.len() > writes {
        // Updates and moves share the parallelism, and `update` does not count the slots that were just replaced.
        return None;
    }
    let has_moved = moves::plan(context, &demand.staying, &update, gate, is_free, plan);
    (is_updated && has_moved && has_its_slots && iteration.is_none()).then(|| Rest {
        version: context.service.version(),
        deferred: demand.deferred,
    })
}

/// Creates the first task of each new slot.
fn add_slots(context: &Context<'_>, new: &BTreeSet<SlotId>, plan: &mut Plan) {
    for id in new.iter().take(most_starting(context.service.spec())) {
        let desired = if restart::occupants(context, id).is_empty() {
            context.goal()
        } else {
            TaskState::Ready
        };
        plan.create(new_task(context, id, desired));
    }
}

/// Ends the tasks of a slot that the service does not need any more.
fn end(context: &Context<'_>, slot: &Slot<'_>, plan: &mut Plan) {
    // A node may come back, so its tasks are kept as history. An unused numbered slot needs no history.
    let has_history = matches!(&slot.id, SlotId::Node(id) if id.find(context.snapshot).is_some());
    for task in &slot.tasks {
        if !has_history {
            remove(task, plan);
        } else if is_live(task) {
            restart::shut_down(context, task, plan);
        }
    }
}

/// Makes the decisions that depend only on this slot. Returns whether there were any.
fn plan_slot(
    context: &Context<'_>,
    slot: &Slot<'_>,
    allowance: &mut Allowance<'_>,
    plan: &mut Plan,
) -> bool {
    plan.together(|plan| {
        volumes::vacate(context, slot, plan)
            || restart::plan(context, slot, plan)
            || exchange::finish(context, slot, allowance, plan)
            || restart::release(context, slot, plan)
            || canary::release(context, slot, &mut allowance.phase, plan)
    })
}
