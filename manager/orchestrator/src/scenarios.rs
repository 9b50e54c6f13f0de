//! Scenarios: ordinary cases, and situations in which other orchestrators had bugs.

mod canaries;
mod compose;
mod conflicts;
mod drills;
mod endings;
mod health;
mod images;
mod lineage;
mod live_moves;
mod machines;
mod modes;
mod moves;
mod networks;
mod newer_records;
mod placement;
mod quorums;
mod schedules;
mod scheduling;
mod shared_networks;
mod sides;
mod standbys;
mod takeover;
mod trial;
mod updates;
mod volumes;
mod waits;

use std::{collections::BTreeMap, time::Duration};

use skep_proto::v1::{
    Cluster, Node, Placement, RestartPolicy, Service, TaskState, node_spec::Availability,
    node_status, restart_policy::RestartCondition,
};
use skep_store::{AnyObject, Change, Object as _};

use super::{
    facts::state,
    world::{SERVICE, World, image, service},
};
use crate::reconciler::{Plan, Reconciler as _, Trigger, View, Write};

const SECOND: Duration = Duration::from_secs(1);

fn world(nodes: usize, replicas: u64) -> World {
    let mut world = World::with_nodes(nodes);
    world.create(service(replicas));
    world.settle();
    world
}

fn images(world: &World) -> Vec<String> {
    world.running().iter().map(|task| image(task)).collect()
}

fn by_node(world: &World) -> BTreeMap<String, usize> {
    let mut nodes = BTreeMap::new();
    for task in world.running() {
        *nodes.entry(task.node_id.clone()).or_default() += 1;
    }
    nodes
}

#[test]
fn a_new_service_runs_spread_and_has_no_update() {
    let world = world(3, 7);
    assert_eq!(world.running().len(), 7);
    let mut counts: Vec<_> = by_node(&world).into_values().collect();
    counts.sort_unstable();
    assert_eq!(counts, [2, 2, 3]);
    let slots: Vec<_> = world.tasks().iter().map(|task| task.slot).collect();
    assert_eq!(slots, (1..=7).collect::<Vec<_>>());
    assert!(world.service().update_status.is_none());
    assert!(world.fresh_writes().is_empty());
}

#[test]
fn scaling_down_and_up_reuses_slots() {
    let mut world = world(2, 5);
    world.scale(2);
    world.settle();
    assert_eq!(world.tasks().len(), 2, "surplus tasks are deleted");
    assert_eq!(by_node(&world).into_values().collect::<Vec<_>>(), [1, 1]);
    world.scale(4);
    world.settle();
    let slots: Vec<_> = world.running().iter().map(|task| task.slot).collect();
    assert_eq!(slots, [1, 2, 3, 4]);
    assert!(
        world.service().update_status.is_none(),
        "scaling starts no update"
    );
}

#[test]
fn a_failed_task_is_replaced_after_the_delay_also_by_another_leader() {
    let mut world = world(1, 1);
    let old = world.running()[0].id.clone();
    world.report(&old, TaskState::Failed).unwrap();
    world.settle();
    assert_eq!(
        world.states(),
        [
            (1, TaskState::Shutdown, TaskState::Failed),
            (1, TaskState::Ready, TaskState::Ready),
        ]
    );
    world.pass(3 * SECOND);
    world.change_leader();
    world.pass(Duration::from_millis(1900));
    assert_eq!(world.running().len(), 0);
    world.pass(Duration::from_millis(200));
    assert_eq!(world.running().len(), 1);
}

#[test]
fn a_held_task_that_cannot_be_prepared_is_not_tried_without_delay() {
    let mut world = world(1, 1);
    world
        .agents
        .broken
        .insert("v1".to_owned(), TaskState::Rejected);
    let old = world.running()[0].id.clone();
    world.report(&old, TaskState::Failed).unwrap();
    world.pass(51 * SECOND);
    let tries = world
        .tasks()
        .iter()
        .filter(|task| state(task) == TaskState::Rejected)
        .count();
    assert!(world.tasks().len() <= 6, "history is bounded");
    assert!(tries <= 5, "{tries}");
    world.agents.broken.clear();
    world.rest();
    assert_eq!(world.running().len(), 1);
}

#[test]
fn restarts_end_with_the_attempts() {
    let mut world = World::with_nodes(1);
    let mut service = service(1);
    service.spec_mut().task_mut().restart = Some(RestartPolicy {
        condition: RestartCondition::OnFailure.into(),
        max_attempts: 2,
        ..RestartPolicy::default()
    });
    world.create(service);
    for tries in 1..=3 {
        world.rest();
        assert_eq!(world.running().len(), 1, "try {tries}");
        let id = world.running()[0].id.clone();
        world.report(&id, TaskState::Failed).unwrap();
    }
    world.rest();
    assert_eq!(world.running().len(), 0);
    assert_eq!(world.tasks().len(), 3);
    world.change_leader();
    world.rest();
    assert_eq!(
        world.tasks().len(),
        3,
        "a new leader keeps the restart count"
    );
    world.set_image("v2");
    world.rest();
    assert_eq!(images(&world), ["v2"], "an update resets the restart count");
}

#[test]
fn a_completed_task_stays_completed_if_the_policy_says_so() {
    let mut world = World::with_nodes(1);
    let mut service = service(2);
    service.spec_mut().task_mut().restart = Some(RestartPolicy {
        condition: RestartCondition::OnFailure.into(),
        ..RestartPolicy::default()
    });
    world.create(service);
    world.settle();
    let id = world.running()[0].id.clone();
    world.report(&id, TaskState::Complete).unwrap();
    world.rest();
    assert_eq!(world.running().len(), 1);
    assert_eq!(world.tasks().len(), 2, "the ended task keeps its slot");
}

#[test]
fn tasks_of_a_lost_node_move_after_the_delay() {
    let mut world = world(2, 2);
    world.node_state("n0", node_status::State::Down);
    world.pass(4 * SECOND);
    assert_eq!(by_node(&world), [("n1".to_owned(), 1)].into());
    world.pass(2 * SECOND);
    assert_eq!(by_node(&world), [("n1".to_owned(), 2)].into());
    // The tasks that kept running are stopped when the node is back.
    world.node_state("n0", node_status::State::Ready);
    world.settle();
    assert_eq!(world.running().len(), 2);
    assert!(
        world
            .tasks()
            .iter()
            .all(|t| state(t) != TaskState::Running || t.node_id == "n1")
    );
}

#[test]
fn unknown_nodes_keep_their_tasks() {
    let mut world = world(2, 2);
    let before = world.tasks();
    world.node_state("n0", node_status::State::Unknown);
    world.node_state("n1", node_status::State::Disconnected);
    world.availability("n0", Availability::Pause);
    world.rest();
    assert_eq!(world.tasks(), before);
}

#[test]
fn r60_tasks_of_a_removed_service_go_but_not_before_they_have_stopped() {
    let mut world = World::with_nodes(2);
    let mut service = service(3);
    service.spec_mut().task_mut().placement = Some(Placement {
        max_replicas: 1,
        ..Placement::default()
    });
    world.create(service);
    world.settle();
    let waiting = world
        .tasks()
        .iter()
        .find(|t| state(t) == TaskState::Pending)
        .unwrap()
        .id
        .clone();
    let completed = world.running()[0].id.clone();
    world.report(&completed, TaskState::Complete).unwrap();
    world.remove::<Service>(SERVICE);
    world.plan_only();
    let left = world.tasks();
    assert_eq!(left.len(), 1, "an agent still has the task");
    assert!(left[0].id != waiting && left[0].id != completed);
    assert_eq!(left[0].desired_state(), TaskState::Remove);
    world.settle();
    assert!(world.tasks().is_empty());
}

#[test]
fn r60_tasks_scaled_away_go_but_not_before_they_have_stopped() {
    let mut world = world(2, 2);
    world.scale(0);
    world.plan_only();
    assert_eq!(world.tasks().len(), 2);
    world.settle();
    assert!(world.tasks().is_empty());
}

#[test]
fn r61_tasks_of_a_deleted_node_are_given_up_also_by_the_next_leader() {
    let mut world = world(2, 2);
    world.node_state("n0", node_status::State::Down);
    world.remove::<Node>("n0");
    world.change_leader();
    world.rest();
    assert_eq!(by_node(&world), [("n1".to_owned(), 2)].into());
    let lost: Vec<_> = world
        .tasks()
        .into_iter()
        .filter(|task| task.node_id == "n0")
        .collect();
    assert_eq!(lost.len(), 1);
    assert_eq!(state(&lost[0]), TaskState::Orphaned);
    assert_eq!(
        lost[0].status().message,
        "Task belonged to a node that has been deleted"
    );
    world.remove::<Service>(SERVICE);
    world.rest();
    assert!(world.tasks().is_empty());
}

#[test]
fn r63_writes_that_come_too_late_are_decided_again() {
    let mut world = world(3, 6);
    world.is_hurried = true;
    world.availability("n0", Availability::Drain);
    world.set_image("v2");
    world.scale(8);
    world.rest();
    assert_eq!(images(&world), ["v2"; 8]);
}

#[test]
fn history_is_bounded() {
    let mut world = world(1, 1);
    for _ in 0..8 {
        let id = world.running()[0].id.clone();
        world.report(&id, TaskState::Failed).unwrap();
        world.rest();
    }
    assert_eq!(world.tasks().len(), 5);
    world.change::<Cluster>("cluster", |cluster| {
        cluster
            .spec_mut()
            .orchestration_mut()
            .task_history_retention_limit = 2;
    });
    world.rest();
    assert_eq!(world.tasks().len(), 2);
    assert_eq!(world.running().len(), 1);
}

#[test]
fn of_a_service_at_rest_only_the_slots_are_looked_at_in_which_something_has_changed() {
    let mut world = world(1, 3);
    let mut services = super::services::Services::default();
    let mut plan = |world: &World, trigger| {
        services.plan(&View {
            snapshot: &world.snapshot(),
            trigger: &trigger,
            now: world.now(),
        })
    };
    assert!(plan(&world, Trigger::Resync).writes.is_empty());
    let before = world.tasks();
    world.report(&before[0].id, TaskState::Failed).unwrap();
    world.report(&before[1].id, TaskState::Failed).unwrap();
    let told = |world: &World, n: usize| Change::Update {
        old: before[n].clone().wrap(),
        new: world.tasks()[n].clone().wrap(),
    };
    let slots = |plan: Plan| -> Vec<_> {
        let writes = plan
            .writes
            .iter()
            .flat_map(Write::parts)
            .map(|write| match write {
                Write::Create(AnyObject::Task(task)) | Write::Update(AnyObject::Task(task)) => {
                    task.slot
                }
                other => panic!("{other:?}"),
            });
        writes.collect()
    };
    assert_eq!(
        slots(plan(&world, Trigger::Changes(vec![told(&world, 1)]))),
        [2, 2]
    );
    // After a change of the service, all of its slots must be planned.
    world.change::<Service>(SERVICE, |_| {});
    assert_eq!(
        slots(plan(&world, Trigger::Changes(vec![told(&world, 2)]))),
        [1, 1, 2, 2]
    );
}

#[test]
fn many_replicas_come_in_portions() {
    let mut world = World::with_nodes(1);
    world.create(service(u64::MAX));
    world.decide();
    assert_eq!(world.tasks().len(), 10_000);
}

#[test]
fn tasks_that_no_node_can_take_are_limited_in_number_and_size() {
    let mut world = World::with_nodes(0);
    let mut service = service(1_000_000);
    let labels = &mut service.spec_mut().annotations_mut().labels;
    labels.insert("large".to_owned(), "x".repeat(100_000));
    world.create(service);
    for _ in 0..3 {
        world.decide();
    }
    let waiting = world.tasks().len();
    assert!((20..50).contains(&waiting), "{waiting}");
    world.scale(200);
    world.create(super::world::node("n0"));
    world.rest();
    assert_eq!(world.running().len(), 200);
}

#[test]
fn a_service_gets_more_slots_when_three_quarters_of_its_tasks_have_started() {
    let mut world = World::with_nodes(1);
    let mut service = service(150);
    // Forty tasks of this size may be starting.
    let labels = &mut service.spec_mut().annotations_mut().labels;
    labels.insert("large".to_owned(), "x".repeat(104_000));
    world.create(service);
    world.plan_only();
    for task in &world.tasks()[..30] {
        assert_eq!(world.tasks().len(), 40);
        assert_eq!(world.fresh_writes(), []);
        world.change::<skep_store::Task>(&task.id, |it| {
            it.status_mut().set_state(TaskState::Running)
        });
        world.plan_only();
    }
    assert_eq!(world.tasks().len(), 70);
    world.rest();
    assert_eq!(world.running().len(), 150);
}

#[test]
fn only_a_node_that_returns_unchanged_is_not_looked_at() {
    use skep_proto::v1::{Node, node_status::State};
    let node = |state, addr: &str| {
        let mut node = Node::default();
        node.status_mut().set_state(state);
        node.status_mut().addr = addr.to_owned();
        node.into()
    };
    let is_skipped = |old, new, addr| {
        let (old, new) = (node(old, "a"), node(new, addr));
        crate::facts::is_reconnection(&skep_store::Change::Update { old, new })
    };
    assert!(is_skipped(State::Ready, State::Unknown, "a"));
    assert!(is_skipped(State::Unknown, State::Ready, "a"));
    assert!(!is_skipped(State::Unknown, State::Ready, "b"));
    assert!(!is_skipped(State::Unknown, State::Down, "a"));
    assert!(!is_skipped(State::Down, State::Ready, "a"));
    // The driver reports a failed write in this way.
    assert!(!is_skipped(State::Ready, State::Ready, "a"));
}
