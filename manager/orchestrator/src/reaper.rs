//! The task reaper. It deletes tasks that are not needed any more, and the older part of the
//! history of each slot.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use skep_proto::v1::{Cluster, Node, Service, TaskSpec, TaskState, update_status::UpdateState};
use skep_store::{By, Index, Kind, Snapshot, Task};

use super::facts::{
    self, changed, created_at, has_failed, is_live, is_of_update, is_on_node, is_over, state,
};
use crate::{
    ids::ServiceId,
    reconciler::{Plan, Reconciler, Trigger, View},
    slot_id::SlotId,
    time::Time,
};

/// The default number of tasks in the history of a slot.
const DEFAULT_HISTORY: i64 = 5;

/// The task reaper.
#[derive(Debug, Default)]
pub(super) struct Reaper {
    /// The histories that were above their limit. Only there can the progress of a task let another one go.
    crowded: BTreeSet<ServiceSlot>,
}

/// Identifies a task history by service ID and slot.
type ServiceSlot = (ServiceId, SlotId);

fn place(snapshot: &Snapshot, task: &Task) -> ServiceSlot {
    (ServiceId::of_task(task).clone(), SlotId::of(snapshot, task))
}

impl Reconciler for Reaper {
    fn name(&self) -> &'static str {
        "reaper"
    }

    fn watches(&self) -> &'static [Kind] {
        &[Kind::Task, Kind::Node, Kind::Service, Kind::Cluster]
    }

    fn plan(&mut self, view: &View<'_>) -> Plan {
        let mut plan = Plan::default();
        let mut places = BTreeMap::<ServiceSlot, Vec<&Arc<Task>>>::new();
        match self.concerned(view) {
            None => {
                self.crowded.clear();
                let all = || view.snapshot.all::<Task>();
                let others = all().filter(|task| !is_in_use(view.snapshot, task));
                places.extend(others.map(|task| (place(view.snapshot, task), Vec::new())));
                if !places.is_empty() {
                    for task in all() {
                        let tasks = places.get_mut(&place(view.snapshot, task));
                        tasks.into_iter().for_each(|tasks| tasks.push(task));
                    }
                }
            }
            Some(concerned) => {
                for place in concerned {
                    let tasks = tasks_of(view.snapshot, &place);
                    places.insert(place, tasks);
                }
            }
        }
        for (place, tasks) in places {
            match reap(view.snapshot, &place, tasks, view.now, &mut plan) {
                true => self.crowded.insert(place),
                false => self.crowded.remove(&place),
            };
        }
        plan
    }
}

impl Reaper {
    /// Returns the histories that the trigger affects. `None` means all.
    fn concerned(&self, view: &View<'_>) -> Option<BTreeSet<ServiceSlot>> {
        let (snapshot, Trigger::Changes(changes)) = (view.snapshot, view.trigger) else {
            return None;
        };
        // The cluster object contains the history limit, which applies to all slots.
        if changed::<Cluster>(view)?.next().is_some() {
            return None;
        }
        let mut places = BTreeSet::new();
        for change in changes {
            let Some(task) = change.object().get::<Task>() else {
                continue;
            };
            let own = place(snapshot, task);
            let old = change.old().and_then(|old| old.get::<Task>());
            let old = old.map(|old| place(snapshot, old));
            let is_progress = old.as_ref() == Some(&own) && is_in_use(snapshot, task);
            if !is_progress || self.crowded.contains(&own) {
                places.extend(old.into_iter().chain([own]));
            }
        }
        for service in changed::<Service>(view)? {
            let tasks = snapshot.find::<Task>(By::service(&service.id));
            let others = tasks.filter(|task| !is_in_use(snapshot, task));
            places.extend(others.map(|task| place(snapshot, task)));
        }
        for node in changed::<Node>(view)? {
            if snapshot.get::<Node>(&node.id).is_none() {
                let tasks = snapshot.find::<Task>(By::node(&node.id));
                places.extend(tasks.map(|task| place(snapshot, task)));
            }
        }
        Some(places)
    }
}

/// Whether the task starts or runs. There is nothing to do in a history with only such tasks.
fn is_in_use(snapshot: &Snapshot, task: &Task) -> bool {
    is_live(task)
        && !is_over(task)
        && !(is_on_node(task) && snapshot.get::<Node>(&task.node_id).is_none())
}

fn tasks_of<'a>(snapshot: &'a Snapshot, place: &ServiceSlot) -> Vec<&'a Arc<Task>> {
    let by = match place {
        // A task without a node is deleted only if its desired state is REMOVE.
        (_, SlotId::Node(node)) if node.is_empty() => By::desired_state(TaskState::Remove),
        (_, SlotId::Node(node)) => By::Is(Index::Node, node.to_string().into()),
        (service, SlotId::Number(number)) => By::slot(service.as_str(), *number),
    };
    let all = snapshot.find::<Task>(by);
    all.filter(|task| self::place(snapshot, task) == *place)
        .collect()
}

/// Returns whether the history is above its limit.
fn reap(
    snapshot: &Snapshot,
    place: &ServiceSlot,
    mut tasks: Vec<&Arc<Task>>,
    now: Time,
    plan: &mut Plan,
) -> bool {
    tasks.retain(|task| {
        if is_waste(task) {
            plan.remove(task);
            return false;
        }
        if is_on_node(task) && snapshot.get::<Node>(&task.node_id).is_none() {
            orphan(task, now, plan);
        }
        true
    });
    if let Some(service) = place.0.find(snapshot)
        && let Some(limit) = history_limit(snapshot, service)
        && tasks.len() > limit
    {
        prune(service, tasks, limit, plan);
        return true;
    }
    false
}

/// Whether the task can be deleted without losing information: it is to be removed and no agent
/// runs it, or it belongs to no service and its node is gone.
fn is_waste(task: &Task) -> bool {
    let state = state(task);
    let removed = task.desired_state() == TaskState::Remove
        && (state < TaskState::Assigned || state >= TaskState::Complete);
    removed || (state == TaskState::Orphaned && task.service_id.is_empty())
}

/// Marks a task as orphaned if its node does not exist. This happens if a task is assigned while
/// its node is being removed. No agent will ever report its state.
fn orphan(task: &Arc<Task>, now: Time, plan: &mut Plan) {
    let mut task = Task::clone(task);
    let status = task.status_mut();
    status.set_state(TaskState::Orphaned);
    status.message = "Task belonged to a node that has been deleted".to_owned();
    status.timestamp = Some(now.into());
    status.err.clear();
    plan.update(task);
}

/// Returns the number of tasks to keep in each slot of the service. `None` means all.
fn history_limit(snapshot: &Snapshot, service: &Service) -> Option<usize> {
    // The number of restart attempts is counted from these tasks.
    if let runs @ 2.. = runs(service.spec().task()) {
        return Some(runs);
    }
    let cluster =
        facts::cluster(snapshot).and_then(|cluster| cluster.spec().orchestration.as_ref());
    let limit = cluster.map_or(DEFAULT_HISTORY, |config| {
        config.task_history_retention_limit
    });
    usize::try_from(limit).ok()
}

/// Returns the number of tasks with one spec from which its restart policy counts the attempts.
fn runs(spec: &TaskSpec) -> usize {
    let attempts = spec.restart.map_or(0, |restart| restart.max_attempts);
    usize::try_from(attempts).map_or(usize::MAX, |it| it.saturating_add(1))
}

/// Deletes the oldest tasks above the limit, if they have ended or will never run.
fn prune(service: &Service, mut tasks: Vec<&Arc<Task>>, limit: usize, plan: &mut Plan) {
    let surplus = tasks.len().saturating_sub(limit);
    // A completed task of a job sorts last, even if a wrong clock has dated it earlier. Without it, the slot would run again.
    let run = |task: &Task| {
        Some((
            task.job_iteration?.index,
            state(task) == TaskState::Complete,
        ))
    };
    tasks.sort_by_key(|task| (run(task), created_at(task), &task.id));
    let kept = indexes_to_keep(service, &tasks);
    let never_runs = |task: &Task| state(task) < TaskState::Assigned;
    tasks
        .iter()
        .enumerate()
        .filter(|(n, task)| {
            !kept.contains(n) && !is_live(task) && (is_over(task) || never_runs(task))
        })
        .take(surplus)
        .for_each(|(_, task)| plan.remove(task));
}

/// Returns the positions in the history (oldest first) of tasks that other reconcilers still need.
fn indexes_to_keep(service: &Service, tasks: &[&Arc<Task>]) -> BTreeSet<usize> {
    // The last task proves that the slot has already run, even if it is not restarted.
    let mut kept = BTreeSet::from([tasks.len() - 1]);
    // The delay before a restarted task may start depends on its predecessor. So does the number of tasks
    // that may leave a drained node at the same time.
    let held = tasks
        .iter()
        .rposition(|task| task.desired_state() == TaskState::Ready);
    let starting = tasks
        .iter()
        .position(|task| is_live(task) && state(task) < TaskState::Running);
    kept.extend(
        [held, starting]
            .into_iter()
            .filter_map(|it| it?.checked_sub(1)),
    );
    // The attempts with the newest spec are counted from its tasks. An old task beside them must not displace one.
    let last = tasks[tasks.len() - 1];
    let attempts = (0..tasks.len())
        .rev()
        .filter(|n| tasks[*n].spec_version == last.spec_version);
    kept.extend(attempts.take(runs(last.spec())));
    // The progress of an update is derived from a task with an older spec (the live one, or else the last), the first
    // new one, and the first failure.
    let update = service.update_status.as_ref().map(|status| status.state());
    if let Some(UpdateState::Updating | UpdateState::RollbackStarted) = update {
        let older = (0..tasks.len()).filter(|n| tasks[*n].spec_version != service.spec_version);
        let is_new = |task: &&Arc<Task>| is_of_update(service, task);
        kept.extend(older.max_by_key(|n| is_live(tasks[*n])));
        kept.extend(tasks.iter().position(is_new));
        kept.extend(
            tasks
                .iter()
                .position(|task| is_new(task) && has_failed(task)),
        );
    }
    kept
}

#[cfg(test)]
mod tests {
    use skep_proto::v1::TaskState::{Failed, Running, Starting};
    use skep_store::Change;

    use super::*;
    use crate::world::{World, service};

    #[test]
    fn the_start_of_a_successor_lets_the_task_before_it_go() {
        let mut world = World::with_nodes(1);
        world.change::<Cluster>("cluster", |cluster| {
            let config = cluster.spec_mut().orchestration_mut();
            config.task_history_retention_limit = 1;
        });
        world.create(service(1));
        world.settle();
        let first = world.running()[0].clone();
        world.change::<Task>(&first.id, |task| {
            task.status_mut().set_state(Failed);
            task.set_desired_state(TaskState::Shutdown);
        });
        let mut second = Task::clone(&first);
        (second.id, second.meta) = ("second".to_owned(), None);
        second.status_mut().set_state(Starting);
        world.advance(std::time::Duration::from_secs(1));
        world.create(second);

        let mut reaper = Reaper::default();
        let mut writes = |world: &World, trigger| {
            let view = View {
                snapshot: &world.snapshot(),
                trigger: &trigger,
                now: world.now(),
            };
            reaper.plan(&view).writes.len()
        };
        assert_eq!(writes(&world, Trigger::Resync), 0);
        let second = |world: &World| Task::clone(world.snapshot().get::<Task>("second").unwrap());
        let old = second(&world).into();
        world.change::<Task>("second", |task| task.status_mut().set_state(Running));
        let new = second(&world).into();
        let started = Trigger::Changes(vec![Change::Update { old, new }]);
        assert_eq!(writes(&world, started), 1);
    }
}
