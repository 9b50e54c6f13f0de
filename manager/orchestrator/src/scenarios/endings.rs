//! An update ends wherever SwarmKit's does, and adds no more tasks than its parallelism.

use std::time::Duration;

use skep_model::labels;
use skep_proto::v1::{
    EndpointSpec, GlobalService, Placement, PortConfig, RestartPolicy, Service, TaskState,
    UpdateConfig,
    node_spec::Availability,
    node_status,
    port_config::PublishMode,
    restart_policy::RestartCondition,
    service_spec::Mode,
    update_config::{FailureAction, UpdateOrder},
    update_status::UpdateState,
};

use super::{SECOND, by_node, images};
use crate::{
    facts::{is_live, state},
    world::{World, image, node, service},
};

const HOUR: Duration = Duration::from_secs(3600);
const ORDERS: [UpdateOrder; 2] = [UpdateOrder::StopFirst, UpdateOrder::StartFirst];

fn config(order: UpdateOrder, action: FailureAction) -> UpdateConfig {
    UpdateConfig {
        parallelism: 1,
        order: order.into(),
        failure_action: action.into(),
        ..UpdateConfig::default()
    }
}

/// Returns a service whose tasks restart after an hour.
fn slow(replicas: u64, config: UpdateConfig) -> Service {
    let mut service = service(replicas);
    service.spec_mut().update = Some(config);
    service.spec_mut().task_mut().restart = Some(RestartPolicy {
        condition: RestartCondition::Any.into(),
        delay: HOUR.try_into().ok(),
        ..RestartPolicy::default()
    });
    service
}

fn running(nodes: usize, service: Service) -> World {
    let mut world = World::with_nodes(nodes);
    world.create(service);
    world.settle();
    world
}

fn count(world: &World, wanted: TaskState) -> usize {
    world
        .tasks()
        .iter()
        .filter(|it| state(it) == wanted)
        .count()
}

#[test]
fn updates_in_a_row_add_no_more_tasks_than_the_parallelism() {
    for replicas in [1, 3] {
        let mut config = config(UpdateOrder::StartFirst, FailureAction::Pause);
        config.monitor = (60 * SECOND).try_into().ok();
        let mut world = running(2, slow(replicas, config));
        let allowed = replicas as usize..=replicas as usize + 1;
        for version in 2..6 {
            world.set_image(&format!("v{version}"));
            world.settle_with(|world| {
                let tasks = count(world, TaskState::Running);
                assert!(allowed.contains(&tasks), "{:?}", world.states());
            });
            world.pass(10 * SECOND);
        }
        world.rest();
        assert_eq!(images(&world), vec!["v5"; replicas as usize]);
    }
}

#[test]
fn an_update_of_tasks_that_exit_does_not_wait_for_their_restart() {
    for order in ORDERS {
        let mut world = World::with_nodes(2);
        for image in ["v1", "v2"] {
            let broken = &mut world.agents.broken;
            broken.insert(image.to_owned(), TaskState::Complete);
        }
        world.create(slow(3, config(order, FailureAction::Continue)));
        world.pass(SECOND);
        world.set_image("v2");
        world.pass(30 * SECOND);
        assert_eq!(world.update_state(), UpdateState::Completed, "{order:?}");
        let mut live = world.tasks();
        live.retain(|task| is_live(task));
        assert_eq!(Vec::from_iter(live.iter().map(|it| image(it))), ["v2"; 3]);
    }
}

#[test]
fn a_new_version_that_keeps_crashing_reaches_the_failure_ratio() {
    for order in ORDERS {
        let mut service = service(4);
        service.spec_mut().update = Some(UpdateConfig {
            max_failure_ratio: 0.3,
            ..config(order, FailureAction::Rollback)
        });
        let mut world = running(2, service);
        world.agents.crashes.insert("bad".to_owned(), SECOND);
        world.set_image("bad");
        world.pass(60 * SECOND);
        assert_eq!(world.update_state(), UpdateState::RollbackCompleted);
        assert_eq!(images(&world), ["v1"; 4]);
    }
}

#[test]
fn an_update_does_not_wait_an_hour_for_the_task_of_a_lost_node() {
    for order in ORDERS {
        let mut world = running(3, slow(2, config(order, FailureAction::Pause)));
        world.set_image("v2");
        world.pass(SECOND);
        let new = world.running().into_iter().find(|it| image(it) == "v2");
        world.node_state(&new.unwrap().node_id, node_status::State::Down);
        world.pass(60 * SECOND);
        assert_eq!(world.update_state(), UpdateState::Completed, "{order:?}");
    }
}

#[test]
fn a_restart_with_the_old_spec_is_no_failure_of_a_later_rollback() {
    let mut service = service(2);
    service.spec_mut().update = Some(config(UpdateOrder::StopFirst, FailureAction::Rollback));
    service.spec_mut().task_mut().restart = Some(RestartPolicy {
        condition: RestartCondition::Any.into(),
        delay: Duration::ZERO.try_into().ok(),
        ..RestartPolicy::default()
    });
    let mut world = running(2, service);
    world.set_image("v2");
    let fail_last = |world: &mut World| {
        world.pass(SECOND);
        let id = world.running().pop().unwrap().id.clone();
        world.report(&id, TaskState::Failed).unwrap();
    };
    fail_last(&mut world);
    fail_last(&mut world);
    world.pass(4 * SECOND);
    assert_eq!(images(&world), ["v2"; 2]);
    fail_last(&mut world);
    world.rest();
    assert_eq!(world.update_state(), UpdateState::RollbackCompleted);
    assert_eq!(images(&world), ["v1"; 2]);
}

#[test]
fn a_broken_release_is_stopped_although_the_service_was_scaled_during_its_trial() {
    let mut service = service(1);
    service.spec_mut().update = Some(config(UpdateOrder::StartFirst, FailureAction::Pause));
    let mut world = running(2, service);
    world.agents.crashes.insert("bad".to_owned(), 2 * SECOND);
    world.set_image("bad");
    world.pass(SECOND);
    world.scale(1);
    world.pass(60 * SECOND);
    assert_eq!(world.update_state(), UpdateState::Paused);
    assert_eq!(images(&world), ["v1"]);
}

#[test]
fn a_paused_update_does_not_keep_tasks_on_a_drained_node() {
    let mut service = service(2);
    service.spec_mut().update = Some(config(UpdateOrder::StartFirst, FailureAction::Pause));
    let mut world = running(2, service);
    world.agents.crashes.insert("bad".to_owned(), SECOND);
    world.set_image("bad");
    world.pass(2 * SECOND);
    assert_eq!(world.update_state(), UpdateState::Paused);
    world.availability("n0", Availability::Drain);
    world.rest();
    assert_eq!(by_node(&world), [("n1".to_owned(), 2)].into());
    assert_eq!(images(&world), ["v1"; 2]);
}

#[test]
fn a_task_that_moves_to_a_new_node_has_no_restart_delay() {
    let mut service = slow(2, config(UpdateOrder::StopFirst, FailureAction::Pause));
    let labels = &mut service.spec_mut().annotations_mut().labels;
    labels.insert(labels::REBALANCE.to_string(), "true".to_owned());
    let mut world = running(1, service);
    world.create(node("n1"));
    world.pass(SECOND);
    assert_eq!(Vec::from_iter(by_node(&world).into_values()), [1, 1]);
}

#[test]
fn a_task_that_waits_for_the_place_of_its_predecessor_names_the_command_that_helps() {
    let one_per_node: fn(&mut Service) = |service| {
        service.spec_mut().task_mut().placement = Some(Placement {
            max_replicas: 1,
            ..Placement::default()
        });
    };
    let host_port: fn(&mut Service) = |service| {
        service.spec_mut().endpoint = Some(EndpointSpec {
            ports: vec![PortConfig {
                publish_mode: PublishMode::Host.into(),
                published_port: 80,
                ..PortConfig::default()
            }],
            ..EndpointSpec::default()
        });
    };
    for (limit, is_global) in [(one_per_node, false), (host_port, false), (host_port, true)] {
        let mut service = slow(2, config(UpdateOrder::StartFirst, FailureAction::Pause));
        limit(&mut service);
        if is_global {
            service.spec_mut().mode = Some(Mode::Global(GlobalService {}));
        }
        let mut world = running(2, service);
        world.set_image("v2");
        world.rest();
        let new = world.tasks().into_iter().find(|it| image(it) == "v2");
        let reason = new.unwrap().status().err.clone();
        let command = "service update --update-order stop-first web";
        assert!(reason.ends_with(command), "{reason}");
        world.update_service(|service| {
            service.spec_mut().update = Some(config(UpdateOrder::StopFirst, FailureAction::Pause));
        });
        world.pass(30 * SECOND);
        assert_eq!(images(&world), ["v2"; 2]);
    }
}

#[test]
fn a_change_to_stop_first_stops_no_more_tasks_than_the_new_parallelism() {
    let mut service = service(2);
    service.spec_mut().update = Some(UpdateConfig {
        parallelism: 2,
        ..config(UpdateOrder::StartFirst, FailureAction::Pause)
    });
    service.spec_mut().task_mut().placement = Some(Placement {
        max_replicas: 1,
        ..Placement::default()
    });
    let mut world = running(2, service);
    world.set_image("v2");
    world.rest();
    world.update_service(|service| {
        service.spec_mut().update = Some(config(UpdateOrder::StopFirst, FailureAction::Pause));
    });
    world.settle_with(|world| assert!(!world.running().is_empty()));
    world.rest();
    assert_eq!(images(&world), ["v2"; 2]);
}

#[test]
fn a_move_whose_new_task_fails_is_repeated_only_after_the_restart_delay() {
    let mut service = service(1);
    service.spec_mut().update = Some(config(UpdateOrder::StartFirst, FailureAction::Pause));
    service.spec_mut().task_mut().restart = Some(RestartPolicy::default());
    let mut world = running(2, service);
    world
        .agents
        .broken
        .insert("v1".to_owned(), TaskState::Rejected);
    let id = world.running()[0].node_id.clone();
    world.availability(&id, Availability::Drain);
    world.pass(4 * SECOND);
    assert_eq!(count(&world, TaskState::Rejected), 2);
    assert_eq!(count(&world, TaskState::Running), 1);
}

#[test]
fn an_update_whose_first_task_was_lost_ends_although_the_next_ones_keep_failing() {
    let mut service = service(2);
    service.spec_mut().update = Some(config(UpdateOrder::StopFirst, FailureAction::Continue));
    service.spec_mut().task_mut().restart = Some(RestartPolicy {
        condition: RestartCondition::Any.into(),
        delay: (SECOND / 10).try_into().ok(),
        ..RestartPolicy::default()
    });
    let mut world = running(3, service);
    world.agents.crashes.insert("bad".to_owned(), SECOND / 10);
    world.set_image("bad");
    world.until(|world| count(world, TaskState::Starting) == 1);
    let first = world.tasks().into_iter().find(|it| image(it) == "bad");
    world.availability(&first.unwrap().node_id, Availability::Drain);
    world.pass(60 * SECOND);
    assert_eq!(world.update_state(), UpdateState::Completed);
}

#[test]
fn failed_tasks_of_earlier_runs_of_a_job_do_not_pile_up() {
    let mut service = service(1);
    service.spec_mut().mode = Some(Mode::GlobalJob(skep_proto::v1::GlobalJob {}));
    service.spec_mut().task_mut().restart = Some(RestartPolicy {
        condition: RestartCondition::OnFailure.into(),
        delay: HOUR.try_into().ok(),
        ..RestartPolicy::default()
    });
    let mut world = World::with_nodes(1);
    world
        .agents
        .broken
        .insert("v1".to_owned(), TaskState::Rejected);
    world.create(service);
    for _ in 0..10 {
        world.pass(SECOND);
        world.update_service(|service| {
            let status = service.job_status.get_or_insert_default();
            status.job_iteration.get_or_insert_default().index += 1;
        });
    }
    world.pass(SECOND);
    assert_eq!(world.tasks().len(), 5);
}

#[test]
fn the_end_of_an_old_task_gives_the_new_spec_no_extra_attempt() {
    let mut service = service(1);
    service.spec_mut().update = Some(config(UpdateOrder::StartFirst, FailureAction::Continue));
    service.spec_mut().task_mut().restart = Some(RestartPolicy {
        condition: RestartCondition::Any.into(),
        max_attempts: 1,
        ..RestartPolicy::default()
    });
    let mut world = running(1, service);
    world
        .agents
        .broken
        .insert("bad".to_owned(), TaskState::Failed);
    world.set_image("bad");
    world.pass(60 * SECOND);
    let attempts = |world: &World| {
        let tasks = world.tasks().into_iter().filter(|it| image(it) == "bad");
        tasks.map(|it| crate::facts::created_at(&it)).max()
    };
    let last = attempts(&world);
    let old = world.running().remove(0);
    world.report(&old.id, TaskState::Failed).unwrap();
    world.pass(60 * SECOND);
    assert_eq!(attempts(&world), last);
}

#[test]
fn moves_that_change_to_stop_first_take_one_slot_down_at_a_time() {
    let mut service = service(2);
    service.spec_mut().update = Some(UpdateConfig {
        parallelism: 2,
        ..config(UpdateOrder::StartFirst, FailureAction::Pause)
    });
    let mut world = running(1, service);
    world.availability("n0", Availability::Drain);
    world.rest();
    world.update_service(|service| {
        service.spec_mut().update = Some(config(UpdateOrder::StopFirst, FailureAction::Pause));
    });
    world.rest();
    assert_eq!(world.running().len(), 1);
}

#[test]
fn a_short_history_does_not_cancel_the_restart_delay_beside_an_old_task() {
    let mut world = running(
        1,
        slow(1, config(UpdateOrder::StartFirst, FailureAction::Continue)),
    );
    let mut cluster = skep_proto::v1::Cluster {
        id: "c".to_owned(),
        ..Default::default()
    };
    cluster.spec_mut().orchestration = Some(Default::default());
    world.create(cluster);
    world
        .agents
        .broken
        .insert("bad".to_owned(), TaskState::Rejected);
    world.set_image("bad");
    world.pass(60 * SECOND);
    assert_eq!(count(&world, TaskState::Rejected), 2);
}

#[test]
fn failed_updates_beside_an_old_task_leave_only_their_last_attempts() {
    let mut service = slow(1, config(UpdateOrder::StartFirst, FailureAction::Continue));
    service.spec_mut().update.as_mut().unwrap().monitor = HOUR.try_into().ok();
    service.spec_mut().task_mut().restart = Some(RestartPolicy {
        condition: RestartCondition::Any.into(),
        max_attempts: 3,
        ..RestartPolicy::default()
    });
    let mut world = running(1, service);
    for bad in ["bad", "worse"] {
        let broken = &mut world.agents.broken;
        broken.insert(bad.to_owned(), TaskState::Rejected);
        world.set_image(bad);
        world.pass(60 * SECOND);
    }
    assert_eq!(world.update_state(), UpdateState::Updating);
    assert_eq!(images(&world), ["v1"]);
    assert_eq!(count(&world, TaskState::Rejected), 4);
}

#[test]
fn a_paused_rollback_stops_no_task_for_one_that_waits() {
    let mut service = slow(2, config(UpdateOrder::StartFirst, FailureAction::Pause));
    service.spec_mut().update.as_mut().unwrap().parallelism = 2;
    let mut world = running(1, service);
    world.update_service(|service| {
        let placement = service
            .spec_mut()
            .task_mut()
            .placement
            .insert(Placement::default());
        placement.constraints = vec!["node.id==none".to_owned()];
    });
    world.rest();
    assert_eq!(count(&world, TaskState::Pending), 2);
    // A rollback has the default order, which is stop-first.
    let id = world.service().id.clone();
    world.change::<Service>(&id, |service| {
        let status = service.update_status.as_mut().unwrap();
        status.set_state(UpdateState::RollbackPaused);
    });
    world.rest();
    assert_eq!(world.running().len(), 2);
}

#[test]
fn a_new_task_that_is_lost_beside_the_old_one_is_created_again() {
    for lost_in in [TaskState::Preparing, TaskState::Running] {
        let mut service = slow(1, config(UpdateOrder::StartFirst, FailureAction::Pause));
        service.spec_mut().task_mut().restart = Some(RestartPolicy::default());
        let mut world = running(2, service);
        world.set_image("v2");
        world.until(|world| world.tasks().get(1).is_some_and(|it| state(it) == lost_in));
        let node = world.tasks()[1].node_id.clone();
        world.node_state(&node, node_status::State::Down);
        world.pass(60 * SECOND);
        assert_eq!(world.update_state(), UpdateState::Completed);
        assert_eq!(images(&world), ["v2"], "{lost_in:?}");
    }
}
