//! Forecasts the effect of a change of a service or a node. Nothing is written.
//!
//! The change is applied to a simulated copy of the cluster. The reconcilers then run until nothing changes
//! any more, as they would after the real change.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use skep_proto::v1::{Node, Service, TaskState, update_status::UpdateState};
use skep_store::{By, Error, Snapshot, Task, Tx};

use crate::{
    facts::{is_live, is_on_node, state},
    simulation::Simulation,
    slot_id::SlotId,
    time::Time,
    warnings,
};

/// The simulated time after which a forecast ends, even if something still changes.
const LONGEST: Duration = Duration::from_secs(24 * 60 * 60);

/// The number of steps after which a forecast ends. It bounds the work for huge services.
const MAX_STEPS: usize = 20_000;

/// The memory of new tasks after which a forecast ends. That is enough for about 60,000 small ones.
const MAX_BYTES: usize = 64 << 20;

/// The effect of a change of a service.
#[derive(Clone, Debug, PartialEq)]
pub struct Forecast {
    /// The tasks that are affected or stay, ordered by slot.
    pub tasks: Vec<TaskForecast>,
    /// How long the change would take if tasks needed no time to start.
    pub duration: Duration,
    /// The state of the service's update at the end.
    pub update: UpdateState,
    /// Whether the simulation ran to its end. Otherwise `tasks` shows an intermediate state.
    pub is_complete: bool,
    /// The warnings about the changed service.
    pub warnings: Vec<String>,
}

/// The effect of a change of a node.
#[derive(Clone, Debug, PartialEq)]
pub struct NodeForecast {
    /// The tasks that would not stay as they are, with the IDs of their services. Ordered by service and slot.
    pub tasks: Vec<(String, TaskForecast)>,
    /// How long the change would take if tasks needed no time to start.
    pub duration: Duration,
    /// Whether the simulation ran to its end. Otherwise `tasks` shows an intermediate state.
    pub is_complete: bool,
}

/// The effect of a change on one slot of a service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskForecast {
    /// The number of the slot, or 0 for global services and global jobs.
    pub slot: u64,
    /// The effect.
    pub action: Action,
    /// The node of the present task, if there is one.
    pub node_before: Option<String>,
    /// The node of the task at the end, if there is one.
    pub node_after: Option<String>,
    /// Why the task would wait. Empty if it would run.
    pub reason: String,
}

/// The effect of a change on a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// The task would not change.
    Keep,
    /// A task would be created in a new slot.
    Create,
    /// The task would be replaced by one on the same node.
    Replace,
    /// The task would be replaced by one on another node.
    Move,
    /// The task would be removed.
    Remove,
}

/// Forecasts the effect of `change`, which must return the changed service.
///
/// # Errors
/// The error of `change`.
pub fn forecast<E: From<Error>>(
    snapshot: &Snapshot,
    now: Time,
    change: impl FnOnce(&mut Tx) -> Result<Arc<Service>, E>,
) -> Result<Forecast, E> {
    let mut simulation = Simulation::new(snapshot, now);
    let service = simulation.update(change)?;
    let warnings = warnings(snapshot, service.spec());
    let before = occupants(snapshot, &service.id);
    let is_complete = run(&mut simulation, now + LONGEST);
    let end = simulation.snapshot();
    let after = occupants(&end, &service.id);
    let tasks = compare_all(&before, &after);
    let service = end.get::<Service>(&service.id);
    let update = service.and_then(|service| service.update_status.as_ref());
    Ok(Forecast {
        tasks,
        duration: simulation.now().saturating_since(now),
        update: update.map_or(UpdateState::Unknown, |status| status.state()),
        is_complete,
        warnings,
    })
}

/// Forecasts how a change of a node would affect the tasks of all services.
///
/// # Errors
/// The error of `change`.
pub fn forecast_node<E: From<Error>>(
    snapshot: &Snapshot,
    now: Time,
    change: impl FnOnce(&mut Tx) -> Result<Arc<Node>, E>,
) -> Result<NodeForecast, E> {
    let mut simulation = Simulation::new(snapshot, now);
    simulation.update(change)?;
    let is_complete = run(&mut simulation, now + LONGEST);
    let end = simulation.snapshot();
    let services = snapshot.all::<Service>().map(|service| &service.id);
    let tasks = services.flat_map(|id| {
        let before = occupants(snapshot, id);
        let after = occupants(&end, id);
        let tasks = compare_all(&before, &after).into_iter();
        let changed = tasks.filter(|task| task.action != Action::Keep);
        changed.map(|task| (id.clone(), task)).collect::<Vec<_>>()
    });
    Ok(NodeForecast {
        tasks: tasks.collect(),
        duration: simulation.now().saturating_since(now),
        is_complete,
    })
}

/// Runs the simulation until nothing changes any more. Returns `false` if it reaches a limit first.
fn run(simulation: &mut Simulation, end: Time) -> bool {
    for _ in 0..MAX_STEPS {
        if simulation.created_bytes > MAX_BYTES {
            break;
        }
        let has_decided = simulation.decide();
        let has_acted = simulation.act();
        if has_decided || has_acted {
            continue;
        }
        match simulation.next_wake() {
            None => return true,
            Some(wake) if wake > end => return false,
            Some(wake) => simulation.set_time(wake),
        }
    }
    false
}

/// Returns the newest live or completed task of each slot.
fn occupants(snapshot: &Snapshot, service_id: &str) -> BTreeMap<SlotId, Arc<Task>> {
    let mut occupants = BTreeMap::<SlotId, Arc<Task>>::new();
    let tasks = snapshot.find::<Task>(By::service(service_id));
    let tasks = tasks.filter(|task| is_live(task) || state(task) == TaskState::Complete);
    for task in tasks {
        let slot = SlotId::of(snapshot, task);
        let newest = occupants.entry(slot).or_insert_with(|| task.clone());
        if task.meta().created_at.map(Time::from) > newest.meta().created_at.map(Time::from) {
            newest.clone_from(task);
        }
    }
    occupants
}

fn compare_all(
    before: &BTreeMap<SlotId, Arc<Task>>,
    after: &BTreeMap<SlotId, Arc<Task>>,
) -> Vec<TaskForecast> {
    let mut slots: Vec<_> = before.keys().chain(after.keys()).collect();
    slots.sort();
    slots.dedup();
    let slots = slots.into_iter();
    slots
        .map(|slot| compare(slot, before.get(slot), after.get(slot)))
        .collect()
}

fn compare(slot: &SlotId, before: Option<&Arc<Task>>, after: Option<&Arc<Task>>) -> TaskForecast {
    let node = |task: Option<&Arc<Task>>| {
        let id = &task?.node_id;
        (!id.is_empty()).then(|| id.clone())
    };
    let (node_before, node_after) = (node(before), node(after));
    let action = match (before, after) {
        (Some(before), Some(after)) if before.id == after.id => Action::Keep,
        (Some(_), Some(_)) if node_before == node_after => Action::Replace,
        (Some(_), Some(_)) => Action::Move,
        (None, _) => Action::Create,
        (Some(_), None) => Action::Remove,
    };
    let waiting = after.filter(|task| state(task) < TaskState::Running && !is_on_node(task));
    TaskForecast {
        slot: match slot {
            SlotId::Number(number) => *number,
            SlotId::Node(_) => 0,
        },
        action,
        node_before,
        node_after,
        reason: waiting.map_or_else(String::new, |task| task.status().err.clone()),
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::v1::{
        GlobalService, Placement, ReplicatedService, node_spec::Availability, service_spec::Mode,
    };

    use super::*;
    use crate::world::{SERVICE, World, attach, network, service, service_of};

    fn plan(world: &World, change: impl FnOnce(&mut Service)) -> Forecast {
        let before = world.snapshot();
        let forecast = forecast(&before, world.now(), |tx| {
            let mut service = Service::clone(tx.get::<Service>(SERVICE).unwrap());
            service.spec_version = service.meta().version;
            change(&mut service);
            tx.update(service)
        });
        assert_eq!(
            before.index(),
            world.snapshot().index(),
            "nothing is written"
        );
        forecast.unwrap()
    }

    fn actions(forecast: &Forecast) -> Vec<(u64, Action)> {
        forecast
            .tasks
            .iter()
            .map(|task| (task.slot, task.action))
            .collect()
    }

    #[test]
    fn it_shows_the_tasks_that_an_update_creates_replaces_and_removes() {
        use Action::{Create, Keep, Remove, Replace};
        let mut world = World::with_nodes(1);
        world.create(service(2));
        world.settle();
        let scale = |replicas| {
            plan(&world, |service| {
                service.spec_mut().mode = Some(Mode::Replicated(ReplicatedService { replicas }));
            })
        };
        assert_eq!(actions(&scale(3)), [(1, Keep), (2, Keep), (3, Create)]);
        assert_eq!(actions(&scale(1)), [(1, Keep), (2, Remove)]);
        let update = plan(&world, |service| {
            service.spec_mut().task_mut().force_update = 1
        });
        assert_eq!(actions(&update), [(1, Replace), (2, Replace)]);
        assert_eq!(update.update, UpdateState::Completed);
        assert!(update.is_complete);
        // The duration is the sum of two monitor periods: that of the first task and that of the last task.
        assert_eq!(update.duration.as_secs(), 10);
    }

    #[test]
    fn it_shows_why_a_task_would_wait() {
        let mut world = World::with_nodes(2);
        world.create(service(2));
        world.settle();
        let forecast = plan(&world, |service| {
            service.spec_mut().task_mut().placement = Some(Placement {
                constraints: vec!["node.id==elsewhere".to_owned()],
                ..Placement::default()
            });
        });
        let reasons: Vec<_> = forecast
            .tasks
            .iter()
            .map(|task| task.reason.as_str())
            .collect();
        let reason = "no suitable node (scheduling constraints not satisfied on 2 nodes): no available node meets \
             node.id==elsewhere; they have n0, n1";
        assert_eq!(reasons, [reason, ""], "the second task is not touched");
    }

    #[test]
    fn it_shows_that_a_subnet_is_too_small() {
        let mut world = World::with_nodes(1);
        world.create(network("blue", "10.5.0.0/29"));
        let mut service = service(2);
        service.spec_mut().task_mut().networks = attach(&["blue"]);
        world.create(service);
        world.settle();
        let forecast = plan(&world, |service| {
            service.spec_mut().mode = Some(Mode::Replicated(ReplicatedService { replicas: 4 }));
        });
        let mut waiting = forecast.tasks.iter().filter(|task| !task.reason.is_empty());
        let reason = &waiting.next().unwrap().reason;
        assert!(reason.starts_with("network blue is full"), "{reason}");
        assert!(waiting.next().is_none(), "one more address is free");
    }

    #[test]
    fn it_names_the_nodes_of_a_global_service() {
        let mut world = World::with_nodes(3);
        world.availability("n1", Availability::Drain);
        let forecast = forecast(&world.snapshot(), world.now(), |tx| {
            tx.create(service_of(Mode::Global(GlobalService {})))
        });
        let forecast = forecast.unwrap();
        let nodes: Vec<_> = forecast
            .tasks
            .iter()
            .filter_map(|t| t.node_after.as_deref())
            .collect();
        assert_eq!(nodes, ["n0", "n2"]);
    }

    #[test]
    fn it_shows_where_the_tasks_of_a_drained_node_would_go() {
        let mut world = World::with_nodes(2);
        world.create(service(2));
        world.settle();
        let forecast = forecast_node(&world.snapshot(), world.now(), |tx| {
            let mut node = Node::clone(tx.get::<Node>("n1").unwrap());
            node.spec_mut().set_availability(Availability::Drain);
            tx.update(node)
        });
        let forecast = forecast.unwrap();
        assert!(forecast.is_complete);
        let [(service_id, task)] = &forecast.tasks[..] else {
            panic!("{forecast:?}")
        };
        assert_eq!((service_id.as_str(), task.action), (SERVICE, Action::Move));
        assert_eq!(task.node_before.as_deref(), Some("n1"));
        assert_eq!(task.node_after.as_deref(), Some("n0"));
    }
}
