//! Others write between a plan and its commit.

use skep_proto::v1::{
    EndpointSpec, GlobalJob, GlobalService, PortConfig, Service, TaskState, UpdateConfig,
    node_spec::Availability, node_status::State, port_config::PublishMode, service_spec::Mode,
    update_config::FailureAction, update_status::UpdateState,
};
use skep_store::{Error, Task};

use super::{SECOND, images, world};
use crate::{
    facts::{is_live, state},
    reconciler::Write,
    world::{World, attach, container, network, service, service_of},
};

/// Commits the writes that do not conflict.
fn commit(world: &mut World, writes: impl IntoIterator<Item = Write>) {
    for write in writes {
        let result = world.update(|tx| write.apply(tx));
        assert!(matches!(result, Ok(()) | Err(Error::OutOfSequence)));
    }
}

fn publish(service: &mut Service, mode: PublishMode, published_port: u32) {
    service.spec_mut().endpoint = Some(EndpointSpec {
        ports: vec![PortConfig {
            target_port: 80,
            published_port,
            publish_mode: mode.into(),
            ..PortConfig::default()
        }],
        ..EndpointSpec::default()
    });
}

#[test]
fn a_broken_release_that_also_changes_a_port_is_rolled_back() {
    let mut world = World::with_nodes(1);
    world.create(network("ingress", ""));
    let mut service = service(1);
    publish(&mut service, PublishMode::Ingress, 8081);
    service.spec_mut().update = Some(UpdateConfig {
        failure_action: FailureAction::Rollback.into(),
        ..UpdateConfig::default()
    });
    world.create(service);
    world.rest();
    let broken = &mut world.agents.broken;
    broken.insert("bad".to_owned(), TaskState::Failed);
    world.update_service(|service| {
        publish(service, PublishMode::Ingress, 8091);
        service.spec_mut().task_mut().runtime = Some(container("bad"));
    });
    // The allocator changes the service before the orchestrator does.
    let writes = world.fresh_writes();
    commit(&mut world, writes.into_iter().rev());
    world.pass(60 * SECOND);
    assert_eq!(world.update_state(), UpdateState::RollbackCompleted);
    assert_eq!(images(&world), ["v1"]);
}

#[test]
fn a_task_that_changes_while_it_is_replaced_gets_one_successor() {
    let mut world = World::with_nodes(2);
    world.create(service(1));
    world.until(|world| {
        world
            .tasks()
            .iter()
            .any(|it| state(it) == TaskState::Preparing)
    });
    let task = world.tasks().remove(0);
    world.availability(&task.node_id, Availability::Drain);
    let writes = world.fresh_writes();
    world.report(&task.id, TaskState::Ready).unwrap();
    commit(&mut world, writes);
    assert_eq!(world.tasks().iter().filter(|it| is_live(it)).count(), 1);
    world.rest();
    assert_eq!(images(&world), ["v1"]);
}

#[test]
fn a_slot_is_removed_with_its_history_or_not_at_all() {
    let mut world = world(1, 1);
    let id = world.running()[0].id.clone();
    world.report(&id, TaskState::Failed).unwrap();
    world.rest();
    world.scale(0);
    let writes = world.fresh_writes();
    let id = world.running()[0].id.clone();
    world.report(&id, TaskState::Failed).unwrap();
    commit(&mut world, writes);
    let removed = world.states().into_iter();
    assert_eq!(removed.filter(|it| it.1 == TaskState::Remove).count(), 0);
}

#[test]
fn a_task_that_restarts_with_the_old_spec_keeps_the_old_ports() {
    let mut world = World::with_nodes(2);
    world.create(network("blue", ""));
    let mut service = service(2);
    service.spec_mut().task_mut().networks = attach(&["blue"]);
    publish(&mut service, PublishMode::Host, 8080);
    world.create(service);
    world.rest();
    world.update_service(|service| publish(service, PublishMode::Host, 8081));
    world.settle();
    let old = world.running().pop().unwrap();
    world.report(&old.id, TaskState::Failed).unwrap();
    world.settle();
    let successor = world.tasks().pop().unwrap();
    assert_eq!(successor.spec_version, old.spec_version);
    let ports = |task: &skep_store::Task| task.to_wire().endpoint.map(|it| (it.spec, it.ports));
    assert_eq!(ports(&successor), ports(&old));
}

#[test]
fn no_task_is_stopped_for_an_update_that_was_just_taken_back() {
    let mut world = world(1, 1);
    let task = world.running().remove(0);
    world.set_image("v2");
    world.decide();
    let writes = world.fresh_writes();
    world.set_image("v1");
    commit(&mut world, writes);
    world.rest();
    assert_eq!(world.tasks(), [task]);
}

#[test]
fn a_task_stays_if_its_node_returns_before_the_commit() {
    for service in [service(1), service_of(Mode::Global(GlobalService {}))] {
        let mut world = World::with_nodes(1);
        world.create(service);
        world.rest();
        let task = world.running().remove(0);
        world.node_state(&task.node_id, State::Down);
        let writes = world.fresh_writes();
        world.node_state(&task.node_id, State::Ready);
        commit(&mut world, writes);
        world.rest();
        assert_eq!(world.tasks(), [task]);
    }
}

#[test]
fn the_run_of_a_job_gets_no_task_before_the_earlier_run_is_withdrawn() {
    let mut world = World::with_nodes(1);
    world.create(service_of(Mode::GlobalJob(GlobalJob {})));
    let writes = world.fresh_writes();
    commit(&mut world, writes);
    world.update_service(|service| {
        let status = service.job_status.get_or_insert_default();
        status.job_iteration.get_or_insert_default().index += 1;
    });
    let writes = world.fresh_writes();
    let earlier = world.tasks().remove(0);
    world.change::<Task>(&earlier.id, |task| {
        task.status_mut().set_state(TaskState::Assigned);
    });
    commit(&mut world, writes);
    assert_eq!(world.tasks().len(), 1);
}

#[test]
fn an_update_counts_a_surplus_slot_until_it_is_removed() {
    let mut world = world(1, 3);
    world.set_image("v2");
    for _ in 0..2 {
        let writes = world.fresh_writes();
        commit(&mut world, writes);
    }
    let new = world.tasks().remove(1);
    assert_eq!((new.slot, world.running().len()), (1, 2));
    world.scale(2);
    for _ in 0..2 {
        let writes = world.fresh_writes();
        world.change::<Task>(&new.id, |task| task.status_mut().message.push('.'));
        commit(&mut world, writes);
    }
    assert_eq!(world.running().len(), 2);
    world.rest();
    assert_eq!(images(&world), ["v2", "v2"]);
}
