//! Wrong decisions that are injected on purpose. They alter the writes of reconcilers before these reach the store.
//! Production code is not changed.

use std::sync::Arc;

use skep_orchestrator::reconciler::Write;
use skep_proto::v1::{
    Node, Service, TaskState, port_config::PublishMode, update_status::UpdateState,
};
use skep_store::{AnyObject, By, Snapshot, Task};

use super::facts::{
    Room, has_failed, has_slot_per_node, is_allowed, is_available, is_drained, is_job, is_on_node,
    is_over, is_start_first, is_wanted, max_attempts, settings, slot, state, update_state,
};
use crate::mutation::Mutation;

/// Injects a mutation into the plan of a reconciler. `is_first` tells whether it is the first plan of a leader.
pub(super) fn spoil(
    mutation: Mutation,
    plan: &[Write],
    snapshot: &Snapshot,
    is_first: bool,
) -> Vec<Write> {
    let parts: Vec<_> = plan.iter().flat_map(Write::parts).cloned().collect();
    let mut writes = parts.clone();
    change(mutation, &mut writes, snapshot, is_first);
    if mutation == Mutation::SplitGroups || writes.is_empty() {
        writes
    } else if writes == parts {
        plan.to_vec()
    } else {
        // Other mutations must not also tear apart what belongs together.
        vec![Write::Group(writes)]
    }
}

fn change(mutation: Mutation, writes: &mut Vec<Write>, snapshot: &Snapshot, is_first: bool) {
    let stored = Stored(snapshot);
    match mutation {
        Mutation::LoseStatus => stored.lose_status(writes),
        Mutation::KeepSurplus => writes.retain(|write| !stored.ends_surplus(write)),
        Mutation::ForgetCanary if is_first => stored.forget_canary(writes),
        Mutation::RepeatJob if is_first => stored.repeat_job(writes),
        Mutation::DropRun => super::schedules::drop_runs(writes, snapshot),
        Mutation::NeverComplete => writes.retain(|write| !is_completion(write)),
        Mutation::IgnoreDrain => writes.retain(|write| !stored.is_move(write)),
        Mutation::DrainAtOnce => stored.drain_at_once(writes),
        Mutation::StopEarly => stored.stop_early(writes),
        Mutation::RestartForever => stored.restart_forever(writes),
        Mutation::KeepHistory => writes.retain(|write| !is_old(write)),
        Mutation::CrowdJob => stored.crowd_job(writes),
        _ => writes.iter_mut().for_each(|write| match write {
            Write::Create(AnyObject::Task(task)) => stored.spoil_new(mutation, Arc::make_mut(task)),
            Write::Update(AnyObject::Task(task)) => {
                if mutation == Mutation::DeleteEarly && is_removed_early(task) {
                    let task = task.clone();
                    *write = Write::Remove(AnyObject::Task(task));
                } else {
                    stored.spoil_task(mutation, Arc::make_mut(task));
                }
            }
            Write::Update(AnyObject::Service(service))
                if mutation == Mutation::SharePublishedPort =>
            {
                let ports = Arc::make_mut(service).endpoint.iter_mut();
                let ports = ports.flat_map(|endpoint| &mut endpoint.ports);
                let ports = ports.filter(|port| port.publish_mode() == PublishMode::Ingress);
                ports.for_each(|port| port.published_port = 30_000);
            }
            _ => {}
        }),
    }
}

/// Whether the write ends an update.
fn is_completion(write: &Write) -> bool {
    let done = [UpdateState::Completed, UpdateState::RollbackCompleted];
    matches!(write, Write::Update(AnyObject::Service(it)) if done.contains(&update_state(it)))
}

/// Whether the write deletes a task that is only history.
fn is_old(write: &Write) -> bool {
    matches!(write, Write::Remove(AnyObject::Task(it)) if it.desired_state() < TaskState::Remove)
}

fn is_removed_early(task: &Task) -> bool {
    task.desired_state() == TaskState::Remove && is_on_node(task)
}

fn is_stop_first(service: &Service) -> bool {
    !settings(service).is_some_and(is_start_first)
}

fn runs(task: &Task) -> bool {
    state(task) == TaskState::Running && is_wanted(task)
}

/// Tells a task to stop.
fn stop(task: &Task) -> Write {
    let mut task = task.clone();
    task.set_desired_state(TaskState::Shutdown);
    Write::Update(task.into())
}

/// Creates a successor with the spec of `task` in the slot of `old`.
fn replace(service: &Service, old: &Task, task: &Task, desired: TaskState) -> Write {
    let mut new = task.clone();
    // The simulated leader gives each new task an ID.
    new.id.clear();
    new.slot = old.slot;
    new.node_id = match has_slot_per_node(service) {
        true => old.node_id.clone(),
        false => String::new(),
    };
    (new.meta, new.networks) = (None, Vec::new());
    new.status_mut().set_state(TaskState::Pending);
    new.set_desired_state(desired);
    Write::Create(new.into())
}

/// The snapshot from which a reconciler made its plan.
struct Stored<'a>(&'a Snapshot);

impl<'a> Stored<'a> {
    fn tasks(&self, service: &'a Service) -> impl Iterator<Item = &'a Task> + use<'a> {
        let tasks = self.0.find::<Task>(By::service(&service.id));
        tasks.map(|task| &**task)
    }

    /// Returns the tasks in the slot of a task.
    fn slot(&self, task: &Task) -> Vec<&'a Task> {
        let Some(service) = self.0.get::<Service>(&task.service_id) else {
            return Vec::new();
        };
        let place = slot(service, task);
        let tasks = self.tasks(service);
        tasks.filter(|it| slot(service, it) == place).collect()
    }

    fn is_on_drained_node(&self, task: &Task) -> bool {
        let node = self.0.get::<Node>(&task.node_id);
        node.is_some_and(|node| is_drained(node))
    }

    fn forget_canary(&self, writes: &mut Vec<Write>) {
        let services = self.0.all::<Service>().filter(|it| is_stop_first(it));
        for service in services.filter(|it| update_state(it) == UpdateState::Updating) {
            let is_new = |task: &&Task| task.spec_version == service.spec_version;
            let Some(canary) = self.tasks(service).find(is_new) else {
                continue;
            };
            for old in self.tasks(service).filter(|it| runs(it) && !is_new(it)) {
                writes.push(stop(old));
                writes.push(replace(service, old, canary, TaskState::Ready));
            }
        }
    }

    /// Replaces a task instead of starting the update.
    fn lose_status(&self, writes: &mut [Write]) {
        for write in writes {
            let Write::Update(AnyObject::Service(service)) = write else {
                continue;
            };
            let stored = self.0.get::<Service>(&service.id);
            let stored =
                stored.filter(|it| it.update_status.is_none() && service.update_status.is_some());
            let Some((stored, old)) =
                stored.and_then(|it| Some((it, self.tasks(it).find(|it| runs(it))?)))
            else {
                continue;
            };
            let new = Task {
                spec: stored.spec().task.clone().map(Into::into),
                spec_version: stored.spec_version,
                ..old.clone()
            };
            if is_stop_first(stored) {
                *write = Write::Group(vec![
                    replace(stored, old, &new, TaskState::Ready),
                    stop(old),
                ]);
            }
        }
    }

    /// Whether the write stops one of two outdated tasks of a slot.
    fn ends_surplus(&self, write: &Write) -> bool {
        let Write::Update(AnyObject::Task(task)) = write else {
            return false;
        };
        let service = self.0.get::<Service>(&task.service_id);
        let is_outdated = |it: &&Task| {
            runs(it) && service.is_some_and(|service| service.spec_version != it.spec_version)
        };
        !is_wanted(task) && self.slot(task).into_iter().filter(is_outdated).count() > 1
    }

    fn repeat_job(&self, writes: &mut Vec<Write>) {
        for service in self.0.all::<Service>().filter(|it| is_job(it)) {
            let iteration = service.job_status.as_ref().and_then(|it| it.job_iteration);
            let tasks = || {
                self.tasks(service)
                    .filter(|it| it.job_iteration == iteration)
            };
            // A new task on a drained or lost node would break another rule first.
            let node = |task: &Task| self.0.get::<Node>(&task.node_id);
            let done = tasks().find(|task| {
                state(task) == TaskState::Complete && node(task).is_some_and(|it| is_available(it))
            });
            if let Some(done) = done.filter(|_| tasks().all(is_over)) {
                writes.push(replace(service, done, done, TaskState::Complete));
            }
        }
    }

    /// Whether the write belongs to the move of a task away from a drained node.
    fn is_move(&self, write: &Write) -> bool {
        let leaves = |task: &Task| runs(task) && self.is_on_drained_node(task);
        match write {
            Write::Create(AnyObject::Task(new)) => self.slot(new).into_iter().any(leaves),
            Write::Update(AnyObject::Task(new)) => {
                let stored = self.0.get::<Task>(&new.id);
                let is_stopped = new.desired_state() == TaskState::Shutdown;
                is_stopped && stored.is_some_and(|stored| leaves(stored))
            }
            _ => false,
        }
    }

    fn drain_at_once(&self, writes: &mut Vec<Write>) {
        let moved = writes.iter().find_map(|write| match write {
            Write::Create(AnyObject::Task(new)) if self.is_move(write) => Some(&new.service_id),
            _ => None,
        });
        let service = moved.and_then(|id| self.0.get::<Service>(id));
        let Some(service) = service.filter(|it| is_stop_first(it)) else {
            return;
        };
        writes.clear();
        let leaving = self
            .tasks(service)
            .filter(|it| runs(it) && self.is_on_drained_node(it));
        for task in leaving {
            writes.push(stop(task));
            writes.push(replace(service, task, task, TaskState::Ready));
        }
    }

    fn stop_early(&self, writes: &mut Vec<Write>) {
        let created = writes.iter().filter_map(|write| match write {
            Write::Create(AnyObject::Task(new)) => Some(new),
            _ => None,
        });
        let early = created.flat_map(|new| {
            let service = self.0.get::<Service>(&new.service_id);
            let is_start_first = service
                .and_then(|service| settings(service))
                .is_some_and(is_start_first);
            let old = self.slot(new).into_iter();
            old.filter(move |old| is_start_first && runs(old)).map(stop)
        });
        let early: Vec<_> = early.collect();
        writes.extend(early);
    }

    fn restart_forever(&self, writes: &mut Vec<Write>) {
        let has_successor = |old: &Task| {
            writes.iter().any(|write| match write {
                Write::Create(AnyObject::Task(new)) => {
                    self.slot(new).iter().any(|it| it.id == old.id)
                }
                _ => false,
            })
        };
        let ended = writes.iter().filter_map(|write| match write {
            Write::Update(AnyObject::Task(old)) if old.desired_state() == TaskState::Shutdown => {
                Some(old)
            }
            _ => None,
        });
        let given_up = ended
            .filter(|old| has_failed(old) && max_attempts(old).is_some() && !has_successor(old));
        let more = given_up.filter_map(|old| {
            let service = self.0.get::<Service>(&old.service_id)?;
            Some(replace(service, old, old, TaskState::Ready))
        });
        let more: Vec<_> = more.collect();
        writes.extend(more);
    }

    fn crowd_job(&self, writes: &mut Vec<Write>) {
        let created = writes.iter().find_map(|write| match write {
            Write::Create(AnyObject::Task(new)) if new.job_iteration.is_some() => Some(new.clone()),
            _ => None,
        });
        let Some(first) = created.filter(|new| new.node_id.is_empty()) else {
            return;
        };
        writes.extend((100..105).map(|slot| {
            let mut task = Task::clone(&first);
            task.slot = slot;
            Write::Create(task.into())
        }));
    }

    fn spoil_new(&self, mutation: Mutation, new: &mut Task) {
        let slot = self.slot(new);
        let is_spoiled = match mutation {
            Mutation::StartEarly => slot.into_iter().any(is_on_node),
            Mutation::HurryRestart => slot.into_iter().any(|it| has_failed(it) && is_wanted(it)),
            _ => false,
        };
        if is_spoiled && new.desired_state() == TaskState::Ready {
            new.set_desired_state(TaskState::Running);
        }
    }

    fn spoil_task(&self, mutation: Mutation, task: &mut Task) {
        let Some(stored) = self.0.get::<Task>(&task.id) else {
            return;
        };
        if mutation == Mutation::Revive && stored.desired_state() == TaskState::Shutdown {
            task.set_desired_state(TaskState::Running);
        }
        if mutation == Mutation::ShareAddress && stored.networks.is_empty() {
            let mut others = self.0.all::<Task>().filter(|other| is_on_node(other));
            let is_same = |other: &&Arc<Task>| other.networks.len() == task.networks.len();
            if let Some(other) = others.find(is_same) {
                task.networks.clone_from(&other.networks);
            }
        }
        if is_on_node(task) && !is_on_node(stored) && stored.node_id.is_empty() {
            let mut nodes = self.0.all::<Node>();
            if let Some(node) = nodes.find(|node| self.is_wrong(mutation, node, task)) {
                task.node_id.clone_from(&node.id);
            }
        }
    }

    /// Whether the mutation sends a task to this node.
    fn is_wrong(&self, mutation: Mutation, node: &Node, task: &Task) -> bool {
        if mutation == Mutation::IgnoreAvailability {
            return !is_available(node);
        }
        let room = Room::of(node, task, self.0.all::<Task>().map(|task| &**task));
        let is_full = match mutation {
            Mutation::Overcommit => !room.has_cpus && room.has_ports,
            Mutation::SharePort => room.has_cpus && !room.has_ports,
            _ => false,
        };
        is_full && is_available(node) && is_allowed(task.spec(), node)
    }
}
