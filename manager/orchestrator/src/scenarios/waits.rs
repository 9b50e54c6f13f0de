//! Scenarios for the reasons that waiting updates, restarts and drains report.

use skep_model::labels;
use skep_proto::v1::{
    Node, Placement, TaskState, UpdateConfig, node_spec::Availability, node_status,
    update_status::UpdateState,
};

use super::{SECOND, world};
use crate::{
    explain::{self, Wait, Waits},
    world::{World, service},
};

fn waits(world: &World) -> Waits {
    explain::service(&world.snapshot(), &world.service(), world.now())
}

/// Returns what the update waits for, with the remaining seconds.
fn update(world: &World) -> Vec<String> {
    let waits = waits(world).update;
    waits.iter().map(|wait| text(world, wait)).collect()
}

/// Returns what the tasks wait for, with the remaining seconds.
fn tasks(world: &World) -> Vec<String> {
    let waits = waits(world).tasks;
    let texts = waits
        .iter()
        .map(|wait| format!("{}: {}", wait.name, text(world, &wait.wait)));
    texts.collect()
}

fn text(world: &World, wait: &Wait) -> String {
    let left = wait.until.map(|at| at.saturating_since(world.now()));
    let left = left.map(|left| format!(", {} s", left.as_secs_f64().round()));
    format!("{}{}", wait.reason, left.unwrap_or_default())
}

#[test]
fn an_update_names_the_tasks_that_it_waits_for() {
    let mut world = world(2, 3);
    assert_eq!(waits(&world), Waits::default());
    let delay = 2 * SECOND;
    world.update_service(|service| {
        service.spec_mut().update = Some(UpdateConfig {
            parallelism: 1,
            delay: delay.try_into().ok(),
            ..UpdateConfig::default()
        });
    });
    world.set_image("v2");
    world.until(|world| world.running().len() == 2);
    assert_eq!(update(&world), ["the new task of web.1 to start"]);
    world.settle();
    let trial = "web.1 to pass the monitor period of 5s, 5 s";
    assert_eq!(update(&world), [trial]);
    world.pass(5 * SECOND);
    let pause = "the pause of 2s after web.2, 2 s";
    assert_eq!(update(&world), [pause]);
    world.pass(3 * SECOND);
    let end = "the end of the monitor period of the last task, 4 s";
    assert_eq!(update(&world), [end]);
    world.rest();
    assert_eq!(waits(&world), Waits::default());
}

#[test]
fn an_update_that_cannot_go_on_says_so() {
    let mut world = world(2, 3);
    world.set_image("v2");
    world.update_service(|service| {
        service.spec_mut().task_mut().placement = Some(Placement {
            constraints: vec!["node.id==elsewhere".to_owned()],
            ..Placement::default()
        });
    });
    world.settle();
    let [reason] = &update(&world)[..] else {
        panic!("{:?}", update(&world));
    };
    let expected = "the new task of web.1 to start (no suitable node (";
    assert!(reason.starts_with(expected), "{reason}");

    world
        .agents
        .broken
        .insert("bad".to_owned(), TaskState::Failed);
    world.update_service(|service| service.spec_mut().task_mut().placement = None);
    world.set_image("bad");
    world.settle();
    assert_eq!(world.update_state(), UpdateState::Paused);
    let paused = "another update or a rollback, because it is paused";
    assert_eq!(update(&world), [paused]);
}

#[test]
fn a_failed_task_shows_the_time_of_its_restart() {
    let mut world = world(1, 1);
    for delay in [5, 10, 20] {
        let id = world.running()[0].id.clone();
        world.report(&id, TaskState::Failed).unwrap();
        world.settle();
        let expected = format!("web.1: the delay before its restart, {delay} s");
        assert_eq!(tasks(&world), [expected]);
        world.rest();
    }
    assert_eq!(waits(&world), Waits::default());
}

#[test]
fn the_tasks_of_a_drained_or_lost_node_say_why_they_are_still_there() {
    let mut world = World::with_nodes(2);
    let mut service = service(4);
    service.spec_mut().task_mut().placement = Some(Placement {
        max_replicas: 2,
        ..Placement::default()
    });
    let labels = &mut service.spec_mut().annotations_mut().labels;
    labels.insert(labels::LOST_NODE_GRACE.to_string(), "30s".to_owned());
    world.create(service);
    world.settle();
    world.availability("n0", Availability::Drain);
    world.settle();
    let on = |world: &World, id: &str| {
        let snapshot = world.snapshot();
        let node = snapshot.get::<Node>(id).unwrap();
        explain::node(&snapshot, node, world.now())
    };
    let [left] = &on(&world, "n0")[..] else {
        panic!("{:?}", on(&world, "n0"));
    };
    assert_eq!(left.task.node_id, "n0");
    let reason = &left.wait.reason;
    assert!(reason.contains("to start (no suitable node ("), "{reason}");
    assert!(on(&world, "n1").is_empty());

    world.node_state("n1", node_status::State::Down);
    world.settle();
    let waits = on(&world, "n1");
    assert_eq!(waits.len(), 2);
    assert_eq!(text(&world, &waits[0].wait), "its node to return, 30 s");
}

#[test]
fn a_task_that_is_told_to_stop_says_so() {
    let mut world = world(1, 1);
    world.scale(0);
    world.plan_only();
    let snapshot = world.snapshot();
    let node = snapshot.get::<Node>("n0").unwrap();
    let waits = explain::node(&snapshot, node, world.now());
    assert_eq!(waits[0].name, "web.1");
    assert_eq!(waits[0].wait.reason, "its command to stop");
}
