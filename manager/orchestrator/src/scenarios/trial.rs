//! An update that fails must not take the service down.

use std::time::Duration;

use skep_proto::v1::{
    RestartPolicy, TaskState, UpdateConfig,
    restart_policy::RestartCondition,
    update_config::{FailureAction, UpdateOrder},
    update_status::UpdateState,
};
use skep_store::Task;

use super::{SECOND, images, world};
use crate::{
    facts::state,
    world::{World, image},
};

const STOP_FIRST: UpdateOrder = UpdateOrder::StopFirst;
const START_FIRST: UpdateOrder = UpdateOrder::StartFirst;

fn configured(replicas: u64, config: UpdateConfig) -> World {
    let mut world = world(3, replicas);
    world.update_service(|service| service.spec_mut().update = Some(config));
    world.settle();
    world
}

fn old_ones(world: &World) -> usize {
    images(world).iter().filter(|image| *image == "v1").count()
}

#[test]
fn a_new_version_that_crashes_costs_one_replica_at_most() {
    for (order, left) in [(STOP_FIRST, 5), (START_FIRST, 6)] {
        for delay in [0, 300, 1000, 2000, 4000] {
            let config = UpdateConfig {
                parallelism: 1,
                order: order.into(),
                ..UpdateConfig::default()
            };
            let mut world = configured(6, config);
            let delay = Duration::from_millis(delay);
            world.agents.crashes.insert("bad".to_owned(), delay);
            world.set_image("bad");
            world.settle();
            while world.update_state() == UpdateState::Updating {
                world.pass(SECOND / 10);
                assert!(old_ones(&world) >= left, "{order:?}, {delay:?}");
            }
            assert_eq!(world.update_state(), UpdateState::Paused);
            world.change_leader();
            world.pass(120 * SECOND);
            assert_eq!(old_ones(&world), left, "{order:?}, {delay:?}");
        }
    }
}

#[test]
fn after_the_trial_an_update_runs_at_full_speed() {
    for order in [STOP_FIRST, START_FIRST] {
        let config = UpdateConfig {
            parallelism: 2,
            order: order.into(),
            ..UpdateConfig::default()
        };
        let mut world = configured(6, config);
        world.set_image("v2");
        world.pass(Duration::from_millis(4900));
        let expected = if order == STOP_FIRST { 4 } else { 6 };
        assert_eq!(old_ones(&world), expected, "{order:?}");
        world.change_leader();
        world.pass(Duration::from_millis(200));
        assert_eq!(images(&world), ["v2"; 6], "{order:?}");
    }
}

#[test]
fn an_update_that_ignores_failures_goes_on_one_monitor_period_after_each() {
    let config = UpdateConfig {
        parallelism: 2,
        failure_action: FailureAction::Continue.into(),
        ..UpdateConfig::default()
    };
    let mut world = configured(6, config);
    world.agents.crashes.insert("bad".to_owned(), SECOND);
    world.set_image("bad");
    world.pass(5 * SECOND);
    assert_eq!(old_ones(&world), 4);
    world.pass(60 * SECOND);
    assert_eq!(old_ones(&world), 0);
    assert_eq!(world.update_state(), UpdateState::Completed);
}

#[test]
fn a_task_that_may_end_has_passed_when_it_ends_with_success() {
    let mut world = world(3, 4);
    world.update_service(|service| {
        service.spec_mut().task_mut().restart = Some(RestartPolicy {
            condition: RestartCondition::OnFailure.into(),
            ..RestartPolicy::default()
        });
    });
    world.rest();
    world
        .agents
        .broken
        .insert("once".to_owned(), TaskState::Complete);
    world.set_image("once");
    world.settle();
    let completed = world
        .tasks()
        .iter()
        .filter(|task| state(task) == TaskState::Complete)
        .count();
    assert_eq!(completed, 4, "without waiting for the monitor period");
}

#[test]
fn a_replica_that_fails_during_a_trial_comes_back_with_the_old_spec() {
    let mut world = world(3, 4);
    world.set_image("v2");
    world.settle();
    assert_eq!(old_ones(&world), 3);
    let v1 = |task: &&std::sync::Arc<Task>| image(task) == "v1";
    let failing = world.running().iter().find(v1).unwrap().clone();
    world.report(&failing.id, TaskState::Failed).unwrap();
    world.settle();
    let tasks = world.tasks();
    let successor = tasks.iter().rfind(|task| task.slot == failing.slot);
    assert_eq!(image(successor.unwrap()), "v1");
    world.rest();
    assert_eq!(images(&world), ["v2"; 4]);
}

#[test]
fn an_update_that_ignores_failures_goes_on_if_the_tasks_are_not_restarted() {
    for (order, condition, max_attempts) in [
        (STOP_FIRST, RestartCondition::None, 0),
        (START_FIRST, RestartCondition::None, 0),
        (STOP_FIRST, RestartCondition::OnFailure, 1),
    ] {
        for (failure_action, ratio) in [(FailureAction::Continue, 0.0), (FailureAction::Pause, 1.0)]
        {
            let mut world = world(2, 4);
            world.update_service(|service| {
                let spec = service.spec_mut();
                spec.task_mut().restart = Some(RestartPolicy {
                    condition: condition.into(),
                    max_attempts,
                    ..RestartPolicy::default()
                });
                spec.update = Some(UpdateConfig {
                    parallelism: 1,
                    order: order.into(),
                    failure_action: failure_action.into(),
                    max_failure_ratio: ratio,
                    ..UpdateConfig::default()
                });
            });
            world.rest();
            world
                .agents
                .broken
                .insert("bad".to_owned(), TaskState::Failed);
            world.set_image("bad");
            world.pass(4 * SECOND);
            let old = if order == START_FIRST { 4 } else { 3 };
            assert_eq!(images(&world).len(), old, "the first one is a trial");
            world.rest();
            assert_eq!(world.update_state(), UpdateState::Completed);
            let left = if order == START_FIRST { 4 } else { 0 };
            assert_eq!(images(&world).len(), left, "{order:?}, {condition:?}");
            let failed = world.tasks();
            let failed = failed.iter().filter(|it| state(it) == TaskState::Failed);
            assert_eq!(failed.count() as u64, 4 * (1 + max_attempts));
        }
    }
}
