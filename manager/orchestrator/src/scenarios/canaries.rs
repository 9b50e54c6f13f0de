//! A canary update starts a batch of tasks at once, and risks no more than an update of one task at a time.

use std::time::Duration;

use skep_model::{executor::NO_HEADROOM, features};
use skep_proto::v1::{
    ResourceRequirements, Resources, TaskState, UpdateConfig,
    update_config::{FailureAction, UpdateOrder},
    update_status::UpdateState,
};

use super::{SECOND, health::report, images, world};
use crate::{
    facts::{is_live, is_parked},
    world::{World, image},
};

const TICK: Duration = Duration::from_millis(100);

fn cluster(replicas: u64, action: FailureAction) -> World {
    let mut world = world(3, replicas);
    let config = UpdateConfig {
        parallelism: 1,
        order: UpdateOrder::StartFirst.into(),
        failure_action: action.into(),
        ..UpdateConfig::default()
    };
    world.update_service(|service| {
        (service.spec_mut().update, service.spec_mut().rollback) = (Some(config), Some(config));
    });
    world.use_canaries();
    world.pass(60 * SECOND);
    world
}

/// Returns the number of tasks of an image that get traffic.
fn serving(world: &World, name: &str) -> usize {
    images(world).iter().filter(|image| *image == name).count()
}

fn parked(world: &World) -> usize {
    let tasks = world.tasks();
    let parked = tasks.iter().filter(|task| is_live(task) && is_parked(task));
    parked.count()
}

#[test]
fn half_of_the_replicas_start_at_once_and_one_gets_traffic() {
    for (replicas, batch, periods) in [(1, 1, 1), (2, 2, 1), (3, 2, 2), (7, 3, 2), (10, 5, 2)] {
        let mut world = cluster(replicas as u64, FailureAction::Rollback);
        world.set_image("v2");
        world.pass(5 * SECOND - TICK);
        let seen = (serving(&world, "v1"), serving(&world, "v2"), parked(&world));
        assert_eq!(seen, (replicas, 1, batch - 1));
        world.change_leader();
        world.pass(2 * TICK);
        assert_eq!(images(&world), vec!["v2"; replicas]);
        world.pass((periods - 1) * 5 * SECOND);
        assert_eq!(world.update_state(), UpdateState::Completed, "{replicas}");
    }
}

#[test]
fn a_release_that_crashes_has_traffic_on_one_task_and_costs_no_old_one() {
    for (action, end) in [
        (FailureAction::Rollback, UpdateState::RollbackCompleted),
        (FailureAction::Pause, UpdateState::Paused),
    ] {
        for millis in [0, 1000, 3000, 4900] {
            let mut world = cluster(6, action);
            let old = world.running();
            let delay = Duration::from_millis(millis);
            world.agents.crashes.insert("bad".to_owned(), delay);
            world.set_image("bad");
            for _ in 0..200 {
                world.settle_with(|world| assert!(serving(world, "bad") <= 1, "{millis}"));
                world.advance(TICK);
            }
            assert_eq!(world.update_state(), end, "{millis}");
            assert_eq!((world.running(), parked(&world)), (old, 0), "{millis}");
        }
    }
}

#[test]
fn the_failure_of_the_canary_or_of_a_parked_task_ends_the_whole_batch() {
    for action in [FailureAction::Rollback, FailureAction::Pause] {
        for fails_parked in [false, true] {
            let mut world = cluster(6, action);
            world.set_image("v2");
            world.pass(4 * SECOND);
            let mut tasks = world.tasks().into_iter();
            let victim = tasks.find(|task| image(task) == "v2" && is_parked(task) == fails_parked);
            world
                .report(&victim.unwrap().id, TaskState::Failed)
                .unwrap();
            world.settle_with(|world| assert!(serving(world, "v2") <= usize::from(fails_parked)));
            assert_eq!((serving(&world, "v1"), parked(&world)), (6, 0));
        }
    }
}

#[test]
fn a_successor_of_a_lost_canary_has_traffic_for_a_whole_monitor_period() {
    let mut world = cluster(4, FailureAction::Rollback);
    world.set_image("v2");
    world.pass(4 * SECOND);
    let mut tasks = world.running().into_iter();
    let canary = tasks.find(|task| image(task) == "v2").unwrap();
    world.report(&canary.id, TaskState::Shutdown).unwrap();
    world.pass(5 * SECOND - TICK);
    assert_eq!((serving(&world, "v1"), serving(&world, "v2")), (4, 1));
    world.rest();
    assert_eq!(images(&world), ["v2"; 4]);
}

#[test]
fn only_a_task_beside_an_old_one_with_the_usual_monitor_period_is_probed_early() {
    let marked = |world: &World| {
        let tasks = world.tasks().into_iter().filter(|task| is_live(task));
        tasks.filter(|task| task.annotations.is_some()).count()
    };
    for (seconds, expected) in [(5, 2), (4, 0)] {
        let mut world = cluster(2, FailureAction::Rollback);
        world.update_service(|service| {
            let config = service.spec_mut().update.get_or_insert_default();
            config.monitor = Some(skep_proto::Duration { seconds, nanos: 0 });
        });
        world.set_image("v2");
        world.rest();
        assert_eq!(marked(&world), expected);
        for task in world.running() {
            world.report(&task.id, TaskState::Failed).unwrap();
        }
        world.rest();
        assert_eq!(marked(&world), 0, "a restart has no old task beside it");
    }
}

#[test]
fn a_newer_update_discards_the_parked_tasks() {
    let mut world = cluster(4, FailureAction::Rollback);
    world.set_image("v2");
    world.pass(2 * SECOND);
    world.set_image("v3");
    world.settle_with(|world| assert!(serving(world, "v2") <= 1));
    world.rest();
    assert_eq!(images(&world), ["v3"; 4]);
}

#[test]
fn a_newer_update_keeps_the_old_task_and_not_the_unproven_canary() {
    let mut world = cluster(2, FailureAction::Pause);
    world.set_image("v2");
    world.pass(2 * SECOND);
    world.agents.crashes.insert("v3".to_owned(), SECOND);
    world.set_image("v3");
    for _ in 0..200 {
        world.settle_with(|world| assert_eq!(serving(world, "v1"), 2));
        world.advance(TICK);
    }
    assert_eq!(images(&world), ["v1"; 2]);
}

#[test]
fn one_task_starts_at_a_time_if_a_node_is_short_of_memory_or_older() {
    for (label, value) in [(NO_HEADROOM, "true"), (features::FEATURES, "modes")] {
        let mut world = cluster(4, FailureAction::Rollback);
        report(&mut world, "n1", label, Some(value));
        world.set_image("v2");
        while world.update_state() != UpdateState::Completed {
            world.settle_with(|world| {
                assert!(world.tasks().iter().filter(|task| is_live(task)).count() <= 5);
            });
            world.advance(SECOND);
        }
        assert_eq!(images(&world), ["v2"; 4]);
    }
}

#[test]
fn a_node_that_runs_short_of_memory_does_not_end_the_trial() {
    let mut world = cluster(4, FailureAction::Rollback);
    world.set_image("v2");
    world.pass(SECOND);
    report(&mut world, "n1", NO_HEADROOM, Some("true"));
    world.pass(4 * SECOND - TICK);
    assert_eq!((serving(&world, "v1"), serving(&world, "v2")), (4, 1));
}

#[test]
fn an_update_completes_with_reservations_that_leave_room_for_one_more_task() {
    let mut world = cluster(5, FailureAction::Rollback);
    world.update_service(|service| {
        service.spec_mut().task_mut().resources = Some(ResourceRequirements {
            reservations: Some(Resources {
                nano_cpus: 2_000_000_000,
                ..Resources::default()
            }),
            ..ResourceRequirements::default()
        });
    });
    world.rest();
    world.set_image("v2");
    world.rest();
    assert_eq!(images(&world), ["v2"; 5]);
    assert_eq!(world.update_state(), UpdateState::Completed);
}

#[test]
fn a_parallelism_or_a_delay_overrides_the_label() {
    for (parallelism, seconds) in [(2, 0), (1, 1)] {
        let mut world = cluster(6, FailureAction::Rollback);
        world.update_service(|service| {
            let config = service.spec_mut().update.get_or_insert_default();
            config.parallelism = parallelism;
            config.delay = Some(skep_proto::Duration { seconds, nanos: 0 });
        });
        world.set_image("v2");
        world.pass(SECOND);
        let seen = (serving(&world, "v2") as u64, parked(&world));
        assert_eq!(seen, (parallelism, 0));
    }
}
