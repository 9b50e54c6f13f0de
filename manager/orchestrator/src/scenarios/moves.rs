//! Moves of tasks away from drained and lost nodes, and to nodes that have joined.

use skep_model::labels;
use skep_proto::v1::{
    Cluster, Placement, ResourceRequirements, Resources, TaskState, UpdateConfig,
    node_spec::Availability, node_status, update_config::UpdateOrder,
};

use super::{SECOND, by_node, images, world};
use crate::world::{World, node, service};

fn label(world: &mut World, label: &str, value: &str) {
    world.update_service(|service| {
        let labels = &mut service.spec_mut().annotations_mut().labels;
        labels.insert(label.to_owned(), value.to_owned());
    });
    world.rest();
}

fn update_config(world: &mut World, parallelism: u64, order: UpdateOrder) {
    world.update_service(|service| {
        service.spec_mut().update = Some(UpdateConfig {
            parallelism,
            order: order.into(),
            ..UpdateConfig::default()
        });
    });
    world.settle();
}

#[test]
fn a_drained_node_is_left_without_an_outage() {
    for (order, parallelism, least) in [
        (UpdateOrder::StopFirst, 1, 5),
        (UpdateOrder::StopFirst, 2, 4),
        (UpdateOrder::StartFirst, 2, 6),
    ] {
        for history in [5, 0] {
            let mut world = world(2, 6);
            world.change::<Cluster>("cluster", |cluster| {
                cluster
                    .spec_mut()
                    .orchestration_mut()
                    .task_history_retention_limit = history;
            });
            update_config(&mut world, parallelism, order);
            world.availability("n0", Availability::Drain);
            let mut seen = 6;
            world.settle_with(|world| seen = seen.min(world.running().len()));
            assert_eq!(seen, least, "{order:?}, {parallelism}");
            assert_eq!(by_node(&world), [("n1".to_owned(), 6)].into());
        }
    }
}

#[test]
fn tasks_stay_on_a_drained_node_if_there_is_no_room_elsewhere() {
    let mut world = World::with_nodes(2);
    let mut service = service(4);
    service.spec_mut().task_mut().placement = Some(Placement {
        max_replicas: 2,
        ..Placement::default()
    });
    world.create(service);
    world.settle();
    world.availability("n0", Availability::Drain);
    world.rest();
    assert_eq!(world.running().len(), 3);
    world.create(node("n2"));
    world.rest();
    assert_eq!(
        by_node(&world),
        [("n1".to_owned(), 2), ("n2".to_owned(), 2)].into()
    );
}

#[test]
fn updates_without_room_leave_only_the_newest_task_waiting() {
    let mut world = world(1, 1);
    update_config(&mut world, 1, UpdateOrder::StartFirst);
    world.availability("n0", Availability::Pause);
    for image in ["v2", "v3", "v4"] {
        world.set_image(image);
        world.settle();
    }
    let tasks = world.tasks();
    let waiting = tasks
        .iter()
        .filter(|task| task.status().state() == TaskState::Pending);
    assert_eq!(waiting.count(), 1);
    assert_eq!(images(&world), ["v1"]);
    world.availability("n0", Availability::Active);
    world.rest();
    assert_eq!(images(&world), ["v4"]);
}

#[test]
fn a_drain_during_an_update_and_the_reverse_end_well() {
    for drain_first in [false, true] {
        let mut world = world(3, 6);
        let mut least = 6;
        for step in 0..2 {
            if (step == 0) == drain_first {
                world.availability("n0", Availability::Drain);
            } else {
                world.set_image("v2");
            }
            world.decide();
            world.act();
            least = least.min(world.running().len());
        }
        world.settle_with(|world| least = least.min(world.running().len()));
        world.pass(5 * SECOND);
        world.settle_with(|world| least = least.min(world.running().len()));
        assert_eq!(least, 5);
        world.rest();
        assert_eq!(images(&world), ["v2"; 6]);
        assert!(!by_node(&world).contains_key("n0"));
    }
}

#[test]
fn a_drain_at_any_step_of_an_update_shares_its_parallelism() {
    for drained in ["n0", "n1", "n2"] {
        for steps in 0..30 {
            let mut world = world(3, 6);
            world.set_image("v2");
            world.settle();
            let after_the_trial = world.now() + 5 * SECOND;
            world.set_time(after_the_trial);
            for _ in 0..steps {
                world.decide();
                world.act();
            }
            world.availability(drained, Availability::Drain);
            world.settle_with(|world| {
                assert!(world.running().len() >= 5, "{drained}, step {steps}")
            });
            world.rest();
            assert_eq!(images(&world), ["v2"; 6]);
            assert!(!by_node(&world).contains_key(drained));
        }
    }
}

#[test]
fn tasks_move_to_a_new_node_only_if_their_service_asks_for_it() {
    let mut world = world(2, 6);
    world.create(node("n2"));
    world.rest();
    assert!(!by_node(&world).contains_key("n2"));
    label(&mut world, labels::REBALANCE.name, "true");
    assert_eq!(by_node(&world).into_values().collect::<Vec<_>>(), [2, 2, 2]);
    world.create(node("n3"));
    let mut least = 6;
    world.settle_with(|world| least = least.min(world.running().len()));
    world.rest();
    assert_eq!(least, 5, "one at a time");
    let mut counts: Vec<_> = by_node(&world).into_values().collect();
    counts.sort_unstable();
    assert_eq!(counts, [1, 1, 2, 2]);
    world.node_state("n0", node_status::State::Down);
    world.rest();
    world.node_state("n0", node_status::State::Ready);
    world.rest();
    assert!(
        by_node(&world).contains_key("n0"),
        "the node has a task again"
    );
}

#[test]
fn nothing_moves_if_the_scheduler_would_send_it_back() {
    for (rule, value) in [
        ("skep.placement.strategy", "binpack"),
        ("skep.placement.constraints", "node.id==~n0"),
    ] {
        let mut world = world(1, 4);
        label(&mut world, rule, value);
        label(&mut world, labels::REBALANCE.name, "true");
        let before = world.tasks();
        world.create(node("n1"));
        world.rest();
        assert_eq!(world.tasks(), before, "{value}");
    }
}

#[test]
fn nothing_moves_to_a_new_node_without_room() {
    let mut world = World::with_nodes(1);
    let mut service = service(4);
    service.spec_mut().task_mut().resources = Some(ResourceRequirements {
        reservations: Some(Resources {
            nano_cpus: 1_000_000_000,
            ..Resources::default()
        }),
        ..ResourceRequirements::default()
    });
    world.create(service);
    label(&mut world, labels::REBALANCE.name, "true");
    let mut small = node("n1");
    small.description.get_or_insert_default().resources = None;
    world.create(small);
    let before = world.tasks();
    world.rest();
    assert_eq!(world.tasks(), before);
}

#[test]
fn a_service_can_wait_longer_for_a_lost_node() {
    let mut world = world(2, 2);
    label(&mut world, labels::LOST_NODE_GRACE.name, "30s");
    world.node_state("n0", node_status::State::Down);
    world.pass(29 * SECOND);
    assert_eq!(world.tasks().len(), 2);
    world.node_state("n0", node_status::State::Ready);
    world.pass(60 * SECOND);
    assert_eq!(world.tasks().len(), 2, "a short absence moves nothing");
    world.node_state("n0", node_status::State::Down);
    world.pass(30 * SECOND);
    world.rest();
    assert_eq!(by_node(&world), [("n1".to_owned(), 2)].into());
    let held = world
        .tasks()
        .iter()
        .any(|task| task.desired_state() == TaskState::Ready);
    assert!(!held);
}

#[test]
fn the_end_of_a_reboot_rebalances_the_services_that_do_not_refuse_it() {
    for (own, expected) in [(None, 2), (Some("false"), 1)] {
        let mut world = world(1, 2);
        own.inspect(|value| label(&mut world, labels::REBALANCE.name, value));
        world.create(node("n1"));
        world.rest();
        assert_eq!(by_node(&world).len(), 1);
        world.change::<Cluster>("cluster", |cluster| {
            let labels = &mut cluster.spec_mut().annotations_mut().labels;
            labels.insert(labels::REBALANCING.to_owned(), true.to_string());
        });
        world.rest();
        assert_eq!(by_node(&world).len(), expected);
    }
}
