//! The scheduler. It finds a node for each pending task, or stores the reason why there is none.
//!
//! The scheduler caches its data between runs. The cost of a run depends on the number of changes, not on the size of
//! the cluster.

mod advice;
mod candidates;
mod capacity;
mod filters;
mod label_rules;
mod node_info;
mod nodes;
mod plugins;
mod queue;
mod rank;
mod resources;
mod single;
mod spread;
mod volumes;

#[cfg(test)]
mod model;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use skep_proto::v1::{Cluster, GenericResource, Node, Service, TaskState, task_spec::Runtime};
use skep_store::{AnyObject, By, Change, Kind, Snapshot, Task};

use self::{
    candidates::Kinds,
    filters::{Filter, Needs},
    node_info::{group, is_active, uses_the_same},
    nodes::Nodes,
    queue::{ById, Explanation, Queue, Waiting, is_pending},
    rank::Rank,
    spread::{Path, Tree},
};
pub(super) use self::{
    capacity::Capacity,
    plugins::has_network_driver,
    resources::Free,
    single::{Choice, assign, choose, spreads_evenly, would_leave_for},
};
use crate::standbys::require_lease;
use skep_model::{labels::RESERVE, machine, placement::Strategy, reason, volume};

use super::facts;
use crate::{
    ids::{NodeId, ServiceId},
    networks::{
        native::Side,
        sides::{self, Home, Sides},
    },
    reconciler::{Plan, Reconciler, Trigger, View},
    time::Time,
    volumes::{Ledger, claim_last_copies, closed_copy, is_tied, mark_idle_copies, survey},
};

/// The head start of an engine's load balancer over a container that attaches to its network. The engine receives both
/// on different streams, and `docker run` fails if the load balancer is late.
const ATTACHMENT_DELAY: Duration = Duration::from_millis(500);

/// The number of writes at which a plan ends early. This bounds memory, and lets the first tasks of a large batch start
/// while the others are still being placed.
const MAX_WRITES: usize = 10_000;

/// The interval at which the details in the status of a waiting task are refreshed.
const RENEWAL: Duration = Duration::from_secs(10);

/// Moves tasks from PENDING to ASSIGNED.
#[derive(Debug, Default)]
pub(super) struct Scheduler {
    nodes: Nodes,
    kinds: Kinds,
    queue: Queue,
    /// The sides of the networks, including the assignments of the current plan.
    sides: Sides,
    /// The assignments of the last plan: each task in its pending state, and the ID of the chosen node.
    assigned: Vec<(Arc<Task>, NodeId)>,
    /// Whether the last plan has ended early.
    is_unfinished: bool,
    /// Whether the volumes of all tasks on nodes have records.
    is_surveyed: bool,
    /// The services with local volumes whose replicas may have changed their copies.
    changed_users: BTreeSet<ServiceId>,
    /// The records of volumes in the current plan.
    ledger: Ledger,
    /// The tasks whose assignment must wait for the records that the current plan writes.
    deferred: Vec<Arc<Task>>,
}

impl Reconciler for Scheduler {
    fn name(&self) -> &'static str {
        "scheduler"
    }

    fn watches(&self) -> &'static [Kind] {
        // Affinity rules depend on the names and labels of other services.
        &[
            Kind::Task,
            Kind::Node,
            Kind::Service,
            Kind::Cluster,
            Kind::Resource,
            Kind::Extension,
        ]
    }

    fn plan(&mut self, view: &View<'_>) -> Plan {
        let mut plan = Plan::default();
        let has_new = self.record(view, &mut plan);
        self.assigned.clear();
        if !self.is_surveyed {
            self.is_surveyed = survey(view.snapshot, &mut plan);
            if !self.is_surveyed {
                self.is_unfinished = true;
                return plan;
            }
        }
        self.changed_users.retain(|id| {
            claim_last_copies(view.snapshot, id, &mut plan)
                || mark_idle_copies(view.snapshot, id, &mut plan)
        });
        if !self.changed_users.is_empty() {
            self.is_unfinished = true;
            return plan;
        }
        let is_affected = has_new || self.is_unfinished || self.nodes.is_outdated();
        if self.queue.is_empty() || !is_affected {
            if self.nodes.is_far_behind() {
                // Refresh the cache while idle, so that the next task does not have to wait for it.
                self.nodes.refresh(view.snapshot, view.now);
            }
            return plan;
        }
        self.nodes.refresh(view.snapshot, view.now);
        self.sides = Sides::default();
        self.confirm_all(view, &mut plan);
        self.place_all(view, &mut plan);
        self.explain_all(view, &mut plan);
        self.ledger = Ledger::default();
        for task in self.deferred.drain(..) {
            self.queue.add(&task);
            self.is_unfinished = true;
        }
        plan
    }
}

impl Scheduler {
    /// Records the changes. Returns whether there are new tasks in the queue.
    fn record(&mut self, view: &View<'_>, plan: &mut Plan) -> bool {
        let changes = match view.trigger {
            Trigger::Changes(changes) => changes,
            Trigger::Timer => return true,
            Trigger::Resync => {
                *self = Self::default();
                let pending = By::task_state(TaskState::Pending);
                for task in view.snapshot.find::<Task>(pending) {
                    self.enqueue(task, view.now, plan);
                }
                return true;
            }
        };
        let mut has_new = false;
        for change in changes {
            if let Some(node) = change.object().get::<Node>() {
                match facts::is_reconnection(change) {
                    true => self.nodes.reconnect(NodeId::of(node)),
                    false => self.nodes.touch(NodeId::of(node)),
                }
                let old = change.old().and_then(|old| old.get::<Node>());
                for swarmd in old
                    .into_iter()
                    .chain([node])
                    .filter_map(|it| machine::swarmd_id(it))
                {
                    self.nodes.touch(&NodeId::new(swarmd));
                }
            }
            if changes_reserves(change) {
                view.snapshot
                    .all::<Node>()
                    .for_each(|node| self.nodes.touch(NodeId::of(node)));
            }
            has_new |= matches!(
                change.object().kind(),
                Kind::Service | Kind::Cluster | Kind::Resource
            );
            if let Some(service) = change.current::<Service>()
                && volume::has_local(service.spec().task())
            {
                self.changed_users.insert(ServiceId::of(service).clone());
            }
            let Some(task) = change.object().get::<Task>() else {
                continue;
            };
            let old = change.old().and_then(|old| old.get::<Task>());
            let new = change.current::<Task>();
            if is_assignment(old, new) {
                // Only the scheduler assigns tasks, so the cache already includes this change.
                continue;
            }
            let has_left = old.is_some_and(|old| facts::is_live(old))
                && !new.is_some_and(|new| facts::is_live(new));
            let is_running = new.is_some_and(|new| facts::state(new) == TaskState::Running);
            if (has_left || is_running) && is_tied(task) {
                self.changed_users.insert(ServiceId::of_task(task).clone());
            }
            // Even a task that has ended keeps its networks on one kind of node.
            has_new |= new.is_none() && !task.networks.is_empty() && sides::is_mixed(view.snapshot);
            let was_pending = old.is_some_and(|old| is_pending(old));
            let is_still_pending = new.is_some_and(|new| is_pending(new));
            if was_pending && is_still_pending {
                // The driver reports tasks in this way if their assignment has failed.
                self.check_assigned(view.snapshot);
            }
            if was_pending || is_still_pending {
                let current = view.snapshot.get::<Task>(&task.id);
                if let Some(task) = current.filter(|task| is_pending(task)) {
                    self.enqueue(task, view.now, plan);
                    has_new = true;
                } else {
                    self.queue.remove(task);
                }
            }
            if !uses_the_same(old, new) {
                for task in [old, new].into_iter().flatten() {
                    self.nodes.touch(NodeId::of_task(task));
                }
            }
        }
        has_new
    }

    /// Adds a pending task to the queue, or ends it if it is not needed any more.
    fn enqueue(&mut self, task: &Arc<Task>, now: Time, plan: &mut Plan) {
        let desired = task.desired_state();
        if desired < TaskState::Shutdown {
            self.queue.add(task);
            return;
        }
        self.queue.remove(task);
        // The reaper deletes a task with the desired state REMOVE.
        if desired < TaskState::Remove {
            facts::end_unassigned(plan, task, now);
        }
    }

    /// Invalidates the cached nodes for which an assignment of the last plan was not committed.
    fn check_assigned(&mut self, snapshot: &Snapshot) {
        for (task, node_id) in self.assigned.drain(..) {
            let current = snapshot.get::<Task>(&task.id);
            if current.is_none_or(|current| is_pending(current)) {
                self.nodes.touch(&node_id);
            }
        }
    }

    /// Confirms the tasks whose node was already chosen when they were created.
    fn confirm_all(&mut self, view: &View<'_>, plan: &mut Plan) {
        let now = view.now;
        let mut waiting = BTreeSet::new();
        for ById(task, start) in std::mem::take(&mut self.queue.preassigned) {
            let place = self.nodes.place(NodeId::of_task(&task));
            let Some(place) = place.filter(|_| plan.writes.len() < MAX_WRITES) else {
                waiting.insert(ById(task, start));
                continue;
            };
            let info = &self.nodes.infos()[place];
            let is_attachment = matches!(task.spec().runtime, Some(Runtime::Attachment(_)));
            let due = facts::status_at(&task) + ATTACHMENT_DELAY;
            if is_attachment && now < due && Side::of(&info.node) == Side::Engines {
                plan.wake_at(due);
                waiting.insert(ById(task, start));
                continue;
            }
            if let Some(copy) = closed_copy(view.snapshot, &task) {
                refuse(&task, &volumes::closed(&copy, info), now, plan);
                waiting.insert(ById(task, start));
                continue;
            }
            let home = self.sides.of_task(view.snapshot, &task);
            let needs = Needs::find(&task, view.snapshot).at(home).pinned();
            if let Some(filter) = needs.obstacle(info) {
                let mut details = filter.explain(1);
                if matches!(filter, Filter::Overlay | Filter::Ability) {
                    details = advice::explain(details, &needs, std::slice::from_ref(info));
                }
                let replaces = advice::replaces(&task, &needs, view.snapshot, &self.nodes);
                let reason = reason::Waiting::OwnNode { details, replaces };
                refuse(&task, &reason, now, plan);
                waiting.insert(ById(task, start));
                continue;
            }
            let resources = self.nodes.assign(place, &task);
            let message = "scheduler confirmed task can run on preassigned node";
            self.assign(task, place, resources, message, view, plan);
        }
        self.queue.preassigned = waiting;
    }

    /// Assigns nodes to the tasks of all groups, as long as suitable nodes are left.
    fn place_all(&mut self, view: &View<'_>, plan: &mut Plan) {
        let mut groups = std::mem::take(&mut self.queue.groups);
        groups.retain(|_, waiting| {
            while plan.writes.len() < MAX_WRITES && self.place(waiting, view, plan) {}
            !waiting.tasks.is_empty()
        });
        self.queue.groups = groups;
        self.is_unfinished = plan.writes.len() >= MAX_WRITES;
    }

    /// Assigns nodes to one batch of a group of equal tasks. Unassigned tasks stay in the group. Returns whether
    /// another call may assign more.
    fn place(&mut self, waiting: &mut Waiting, view: &View<'_>, plan: &mut Plan) -> bool {
        let Some(ById(first, _)) = waiting.tasks.first().cloned() else {
            return false;
        };
        if is_tied(&first) && self.place_at_data(&first, waiting, view, plan) {
            return false;
        }
        let (group, closed) = (group(&first), waiting.closed.clone());
        let needs = |home| Needs::find(&first, view.snapshot).at(home).without(&closed);
        let mut home = self.sides.of_task(view.snapshot, &first);
        if home == Home::Undecided {
            home = Home::On(Side::Engines);
            if self.kinds.find(needs(home), &self.nodes).is_empty() {
                home = Home::On(Side::Native);
            }
        }
        let candidates = self.kinds.find(needs(home), &self.nodes);
        let needs = candidates.needs.clone();
        let is_random = needs.label_rules.strategy == Strategy::Random;
        let count = if is_random {
            1
        } else {
            waiting.tasks.len().min(MAX_WRITES)
        };
        let present = match needs.spread.is_empty() {
            true => Vec::new(),
            false => branches_of(
                ServiceId::of_task(&first),
                &needs,
                view,
                &self.nodes,
                &self.assigned,
            ),
        };
        let mut tree = Tree::new(&candidates.branches(), &present);
        let mut placed = Vec::new();
        while placed.len() < count {
            let infos = self.nodes.infos();
            let rank = |place: usize| Rank::of(&infos[place], group, &needs.label_rules);
            let next = tree.next(
                &|branch| match is_random {
                    true => Vec::from_iter(candidates.draw(branch, &first, &self.nodes)),
                    false => candidates.best(branch, group, count - placed.len(), &self.nodes),
                },
                &|place| needs.obstacle(&infos[place]).is_none(),
                &|a, b| rank(a) < rank(b),
            );
            let Some(place) = next else { break };
            let Some(ById(task, _)) = waiting.tasks.pop_first() else {
                break;
            };
            let resources = self.nodes.assign(place, &task);
            placed.push((task, place, resources));
        }
        let may_continue = placed.len() == count;
        for (task, place, resources) in placed {
            let message = "scheduler assigned task to node";
            self.assign(task, place, resources, message, view, plan);
        }
        may_continue
    }

    /// Adds an assignment to the plan. The node cache must already include it.
    fn assign(
        &mut self,
        task: Arc<Task>,
        place: usize,
        resources: Vec<GenericResource>,
        message: &str,
        view: &View<'_>,
        plan: &mut Plan,
    ) {
        let node = self.nodes.infos()[place].node.clone();
        // Only its service leads a task to the right copy of a volume. Without one, the task is about to be removed.
        if is_tied(&task) && ServiceId::of_task(&task).find(view.snapshot).is_none() {
            self.nodes.touch(NodeId::of(&node));
            return;
        }
        let mut assigned = Task::clone(&task);
        assigned.node_id.clone_from(&node.id);
        assigned.status = Some(facts::status(TaskState::Assigned, message, view.now));
        assigned.assigned_generic_resources = resources;
        plan.together(|plan| {
            if self.ledger.record(view.snapshot, &mut assigned, plan) {
                require_lease(view.snapshot, &mut assigned);
                crate::link_local::mark(view.snapshot, &mut assigned);
                crate::drill::mark(view.snapshot, &mut assigned);
                plan.update(assigned);
                self.sides.assign(&task, &node);
                self.assigned.push((task, NodeId::of(&node).clone()));
            } else {
                self.nodes.touch(NodeId::of(&node));
                self.deferred.push(task);
            }
        });
    }

    /// Stores the reason in each task that did not find a node.
    ///
    /// The node counts in the reason are always current. The details that follow them are only refreshed periodically.
    /// Otherwise each change in a full cluster would rewrite all waiting tasks.
    fn explain_all(&mut self, view: &View<'_>, plan: &mut Plan) {
        let now = view.now;
        let seen = self.nodes.journal_end();
        for waiting in self.queue.groups.values_mut() {
            let Some(ById(first, _)) = waiting.tasks.first().filter(|_| !waiting.is_anchored)
            else {
                continue;
            };
            if plan.writes.len() >= MAX_WRITES {
                self.is_unfinished = true;
                return;
            }
            let home = self.sides.of_task(view.snapshot, first);
            let needs = Needs::find(first, view.snapshot)
                .at(home)
                .without(&waiting.closed);
            let candidates = self.kinds.find(needs, &self.nodes);
            if !candidates.is_empty() {
                // The group has suitable nodes, so the next run can place it.
                self.is_unfinished = true;
                continue;
            }
            let reasons = &candidates.refusals;
            if let Some(explanation) = waiting
                .explanation
                .as_mut()
                .filter(|explanation| explanation.reasons == *reasons)
            {
                let due = explanation.at + RENEWAL;
                if explanation.seen != seen && now < due {
                    plan.wake_at(due);
                }
                if explanation.seen == seen || now < due {
                    continue;
                }
            }
            let reason = reason::Waiting::NoNode {
                counts: reasons.explain(),
                details: advice::details(&candidates.needs, self.nodes.infos()),
                replaces: advice::replaces(first, &candidates.needs, view.snapshot, &self.nodes),
            };
            for ById(task, _) in &waiting.tasks {
                refuse(task, &reason, now, plan);
            }
            waiting.explanation = Some(Explanation {
                reasons: reasons.clone(),
                text: reason.to_string(),
                at: now,
                seen,
            });
        }
    }
}

/// Returns the branches in which the service has active tasks, one entry for each task.
fn branches_of(
    service_id: &ServiceId,
    needs: &Needs,
    view: &View<'_>,
    nodes: &Nodes,
    assigned: &[(Arc<Task>, NodeId)],
) -> Vec<Path> {
    let stored = view.snapshot.find::<Task>(By::service(service_id.as_str()));
    let stored = stored
        .filter(|task| is_active(task))
        .map(|task| NodeId::of_task(task));
    // Groups are placed in the order of their services, so the assignments of this service are at the end.
    let assigned = assigned.iter().rev();
    let assigned = assigned
        .take_while(|(task, _)| ServiceId::of_task(task) == service_id)
        .map(|(_, node_id)| node_id);
    let places = stored.chain(assigned).filter_map(|id| nodes.place(id));
    places
        .map(|place| spread::path(&needs.spread, &nodes.infos()[place].node))
        .collect()
}

/// Whether the change is the assignment of a node, or its confirmation.
fn is_assignment(old: Option<&Arc<Task>>, new: Option<&Arc<Task>>) -> bool {
    old.is_some_and(|old| is_pending(old))
        && new.is_some_and(|new| facts::state(new) == TaskState::Assigned)
}

/// Stores the reason why a task must wait, if it has changed.
fn refuse(task: &Arc<Task>, reason: &reason::Waiting, now: Time, plan: &mut Plan) {
    let reason = reason.to_string();
    if task.status().err != reason {
        let mut task = Task::clone(task);
        let status = task.status_mut();
        status.err = reason;
        status.timestamp = Some(now.into());
        plan.update(task);
    }
}

/// Whether a change of the cluster changes the memory that nodes have for tasks.
fn changes_reserves(change: &Change) -> bool {
    let setting =
        |object: &AnyObject| RESERVE.get(&object.get::<Cluster>()?.spec().annotations().labels);
    change.object().kind() == Kind::Cluster
        && setting(change.object()) != change.old().and_then(setting)
}
