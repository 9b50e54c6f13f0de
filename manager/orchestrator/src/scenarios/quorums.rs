//! Updates and moves of the members of a quorum.

use std::{collections::BTreeSet, sync::Arc};

use proptest::prelude::*;
use skep_model::labels::{IGNORE_QUORUM, QUORUM, REBALANCE, STACK, STOPPED};
use skep_proto::v1::{
    GlobalService, Node, ReplicatedService, Service, TaskState, UpdateConfig,
    node_spec::Availability, node_status::State, service_spec::Mode, update_config::UpdateOrder,
    update_status::UpdateState,
};
use skep_store::Task;

use super::{
    SECOND,
    volumes::{named, with_volumes},
};
use crate::{
    explain,
    facts::{is_down, is_live, node_of, state},
    quorum,
    world::{World, attach, container, image, network, node, service, service_of},
};

fn label(service: &mut Service, label: &str, value: &str) {
    let labels = &mut service.spec_mut().annotations_mut().labels;
    labels.insert(label.to_owned(), value.to_owned());
}

/// Puts a service into the group `db`. Its own settings would replace all tasks at once.
fn member(name: &str, service: Service) -> Service {
    let mut service = named(name, service);
    label(&mut service, QUORUM.name, "db");
    service.spec_mut().update = Some(UpdateConfig::default());
    service.spec_mut().rollback = Some(UpdateConfig::default());
    service
}

fn cluster(nodes: usize, services: impl IntoIterator<Item = Service>) -> World {
    let mut world = World::with_nodes(nodes);
    for service in services {
        world.create(service);
        world.settle();
    }
    world.pass(60 * SECOND);
    world
}

/// Returns the services `a`, `b` and `c` on the nodes `n0`, `n1` and `n2`. Their volumes bind them.
fn bound_trio() -> World {
    let bound = |name| member(name, with_volumes(service(1), &[name]));
    let world = cluster(3, ["a", "b", "c"].map(bound));
    assert_eq!(nodes(&world), ["n0", "n1", "n2"]);
    world
}

fn global() -> Service {
    member("a", service_of(Mode::Global(GlobalService {})))
}

/// Changes a service as the control API does.
fn change(world: &mut World, name: &str, change: impl FnOnce(&mut Service)) {
    world.change::<Service>(name, |service| {
        service.previous_spec.clone_from(&service.spec);
        service.previous_spec_version = service.spec_version;
        service.spec_version = service.meta().version;
        service.update_status = None;
        change(service);
    });
}

fn release(world: &mut World, names: &[&str], image: &str) {
    for name in names {
        change(world, name, |service| {
            let task = service.spec_mut().task_mut();
            let mounts = skep_model::service::container(task).map(|old| old.mounts.clone());
            let mut runtime = container(image);
            if let skep_proto::v1::task_spec::Runtime::Container(new) = &mut runtime {
                new.mounts = mounts.unwrap_or_default();
            }
            task.runtime = Some(runtime);
        });
    }
}

/// Returns the tasks that serve, ordered by service, slot and node.
fn running(world: &World) -> Vec<Arc<Task>> {
    let snapshot = world.snapshot();
    let serves = |task: &&Arc<Task>| {
        is_live(task) && state(task) == TaskState::Running && !is_down(node_of(&snapshot, task))
    };
    let mut tasks = Vec::from_iter(snapshot.all::<Task>().filter(serves).cloned());
    tasks.sort_by_key(|task| (task.service_id.clone(), task.slot, task.node_id.clone()));
    tasks
}

fn images(world: &World) -> Vec<String> {
    running(world).iter().map(|task| image(task)).collect()
}

fn nodes(world: &World) -> Vec<String> {
    Vec::from_iter(running(world).iter().map(|task| task.node_id.clone()))
}

fn up(world: &World) -> usize {
    let tasks = running(world);
    let slots = tasks.iter().map(|task| {
        let node_id = (task.slot == 0).then_some(&task.node_id);
        (&task.service_id, task.slot, node_id)
    });
    BTreeSet::from_iter(slots).len()
}

/// Lets two minutes pass. Returns the smallest number of members that were up.
fn least_up(world: &mut World) -> usize {
    let mut least = usize::MAX;
    for _ in 0..120 {
        world.settle_with(|world| least = least.min(up(world)));
        world.advance(SECOND);
    }
    least
}

fn stored(world: &World, name: &str) -> Arc<Service> {
    world.snapshot().get::<Service>(name).unwrap().clone()
}

fn message(world: &World, name: &str) -> String {
    stored(world, name).update_status.clone().unwrap().message
}

fn waits_on(world: &World, node_id: &str) -> Vec<String> {
    let snapshot = world.snapshot();
    let waits = explain::node(&snapshot, snapshot.get(node_id).unwrap(), world.now());
    waits.into_iter().map(|task| task.wait.reason).collect()
}

#[test]
fn services_that_change_at_the_same_instant_take_turns() {
    let mut world = bound_trio();
    release(&mut world, &["a", "b", "c"], "v2");
    assert_eq!(least_up(&mut world), 2);
    assert_eq!(images(&world), ["v2"; 3]);
    assert_eq!(message(&world, "c"), "update completed");
}

#[test]
fn slots_take_turns_whatever_the_parallelism_and_the_order() {
    for (order, least) in [(UpdateOrder::StopFirst, 2), (UpdateOrder::StartFirst, 3)] {
        for mut service in [member("a", service(3)), global()] {
            service
                .spec_mut()
                .update
                .get_or_insert_default()
                .set_order(order);
            let mut world = cluster(3, [service]);
            release(&mut world, &["a"], "v2");
            let mut seen = 3;
            world.settle_with(|world| seen = seen.min(up(world)));
            let is_new = |image: &&String| *image == "v2";
            assert_eq!(images(&world).iter().filter(is_new).count(), 1);
            assert_eq!(least_up(&mut world).min(seen), least);
            assert_eq!(images(&world), ["v2"; 3]);
        }
    }
}

#[test]
fn an_update_waits_with_its_reason_until_the_member_is_back() {
    let mut world = bound_trio();
    world.node_state("n2", State::Down);
    release(&mut world, &["a"], "v2");
    assert_eq!(least_up(&mut world), 2);
    let reason = "the quorum db, whose member c.1 is down";
    assert_eq!(
        message(&world, "a"),
        format!("update in progress; it waits for {reason}")
    );
    let waits = explain::service(&world.snapshot(), &stored(&world, "a"), world.now());
    assert_eq!(waits.update[0].reason, reason);
    assert!(world.fresh_writes().is_empty());
    world.node_state("n2", State::Ready);
    world.rest();
    assert_eq!(images(&world), ["v2", "v1", "v1"]);
}

#[test]
fn a_member_that_is_down_goes_first() {
    let mut world = bound_trio();
    (world.agents.broken).insert("bad".to_owned(), TaskState::Rejected);
    release(&mut world, &["c"], "bad");
    world.pass(10 * SECOND);
    release(&mut world, &["a", "b", "c"], "v2");
    world.settle();
    assert_eq!(images(&world), ["v1", "v1", "v2"]);
    assert_eq!(least_up(&mut world), 2);
    assert_eq!(images(&world), ["v2"; 3]);
}

#[test]
fn members_that_are_all_down_change_together() {
    let mut world = World::with_nodes(3);
    (world.agents.broken).insert("v1".to_owned(), TaskState::Rejected);
    world.create(member("a", service(3)));
    world.pass(10 * SECOND);
    release(&mut world, &["a"], "v2");
    world.settle();
    assert_eq!(images(&world), ["v2"; 3]);
}

#[test]
fn a_release_that_crashes_after_its_start_takes_down_only_one_member() {
    let mut world = bound_trio();
    world.agents.crashes.insert("bad".to_owned(), 3 * SECOND);
    release(&mut world, &["a", "b", "c"], "bad");
    assert_eq!(least_up(&mut world), 2);
    assert_eq!(images(&world).iter().filter(|it| *it == "v1").count(), 2);

    let mut service = member("a", service(3));
    let rollback = skep_proto::v1::update_config::FailureAction::Rollback;
    service
        .spec_mut()
        .update
        .get_or_insert_default()
        .set_failure_action(rollback);
    let mut world = cluster(3, [service]);
    world.agents.crashes.insert("bad".to_owned(), 3 * SECOND);
    release(&mut world, &["a"], "bad");
    assert_eq!(least_up(&mut world), 2);
    assert_eq!(images(&world), ["v1"; 3]);
}

#[test]
fn a_new_leader_takes_no_member_for_down_while_its_node_reconnects() {
    let mut world = bound_trio();
    for id in ["n0", "n1", "n2"] {
        world.node_state(id, State::Unknown);
    }
    world.change_leader();
    release(&mut world, &["a", "b", "c"], "v2");
    assert_eq!(least_up(&mut world), 3);
    assert!(message(&world, "a").ends_with("is on a node that is not ready"));
    for id in ["n0", "n1", "n2"] {
        world.node_state(id, State::Ready);
    }
    assert_eq!(least_up(&mut world), 2);
    assert_eq!(images(&world), ["v2"; 3]);
}

#[test]
fn a_member_that_still_stops_holds_the_others() {
    let mut world = cluster(3, [member("a", service(2)), member("b", service(1))]);
    change(&mut world, "a", |service| {
        service.spec_mut().mode = Some(Mode::Replicated(ReplicatedService { replicas: 1 }));
    });
    // No agent acts, as during a long hook.
    world.plan_only();
    release(&mut world, &["b"], "v2");
    world.plan_only();
    assert!(message(&world, "b").ends_with("a.2 is down"));
    world.settle();
    assert_eq!(images(&world), ["v1", "v2"]);
}

#[test]
fn an_update_that_adds_a_network_stops_no_member_while_another_is_down() {
    let mut world = bound_trio();
    world.create(network("blue", "10.5.0.0/24"));
    change(&mut world, "a", |service| {
        service.spec_mut().task_mut().networks = attach(&["blue"]);
    });
    let has_begun = |world: &World| world.snapshot().all::<Task>().count() == 4;
    world.until(has_begun);
    world.node_state("n2", State::Down);
    assert_eq!(least_up(&mut world), 2);
    world.node_state("n2", State::Ready);
    world.rest();
    assert_eq!(running(&world)[0].networks.len(), 1);
}

#[test]
fn a_drain_moves_two_members_of_one_node_in_turn() {
    let mut world = cluster(1, [member("a", service(2)), member("b", service(1))]);
    world.create(node("n1"));
    world.availability("n0", Availability::Drain);
    assert_eq!(least_up(&mut world), 2);
    assert_eq!(nodes(&world), ["n1"; 3]);
}

#[test]
fn rebalancing_moves_one_member_at_a_time() {
    let balanced = |name| {
        let mut service = member(name, service(2));
        label(&mut service, REBALANCE.name, "true");
        service
    };
    let mut world = cluster(1, ["a", "b"].map(balanced));
    world.create(node("n1"));
    assert_eq!(least_up(&mut world), 3);
    assert_eq!(nodes(&world).iter().filter(|id| *id == "n1").count(), 2);
}

#[test]
fn a_drain_waits_for_a_member_unless_its_node_ignores_that() {
    let bound = member("b", with_volumes(service(1), &["b"]));
    let mut world = cluster(3, [member("a", service(1)), bound]);
    world.node_state("n1", State::Down);
    world.availability("n0", Availability::Drain);
    assert_eq!(least_up(&mut world), 1);
    let reason = "the quorum db, whose member b.1 is down";
    assert_eq!(waits_on(&world, "n0"), [reason]);
    let obstacle = quorum::obstacle(&world.snapshot(), &running(&world)[0]);
    assert_eq!(obstacle.unwrap().to_string(), reason);
    world.change::<Node>("n0", |node| {
        let labels = &mut node.spec_mut().annotations_mut().labels;
        labels.insert(IGNORE_QUORUM.to_string(), "b.1".to_owned());
    });
    world.rest();
    assert_eq!(nodes(&world), ["n2"]);
}

#[test]
fn a_member_that_its_volume_binds_to_a_drained_node_stays_up() {
    let mut world = bound_trio();
    world.availability("n2", Availability::Drain);
    release(&mut world, &["a"], "v2");
    world.rest();
    assert_eq!(images(&world), ["v2", "v1", "v1"]);
}

#[test]
fn a_global_service_misses_its_member_on_a_drained_or_lost_node() {
    let mut world = cluster(3, [global()]);
    world.availability("n0", Availability::Drain);
    world.availability("n1", Availability::Drain);
    assert_eq!(least_up(&mut world), 2);
    assert_eq!(
        waits_on(&world, "n1"),
        ["the quorum db, whose member a.n0 is down"]
    );
    world.availability("n0", Availability::Active);
    assert_eq!(least_up(&mut world), 2);
    assert_eq!(nodes(&world), ["n0", "n2"]);

    let mut world = cluster(3, [global()]);
    world.node_state("n0", State::Down);
    release(&mut world, &["a"], "v2");
    assert_eq!(least_up(&mut world), 2);
    world.remove::<Node>("n0");
    world.rest();
    assert_eq!(images(&world), ["v2"; 2]);
}

#[test]
fn an_ignored_member_holds_nothing_up_and_the_others_still_take_turns() {
    let replicas = member("a", with_volumes(service(4), &["data-{{.Task.Slot}}"]));
    let mut world = cluster(4, [replicas]);
    let lost = running(&world)[0].node_id.clone();
    world.node_state(&lost, State::Down);
    release(&mut world, &["a"], "v2");
    assert_eq!(least_up(&mut world), 3);
    world.change::<Service>("a", |service| label(service, IGNORE_QUORUM.name, "a.1"));
    assert_eq!(least_up(&mut world), 2);
    assert_eq!(images(&world), ["v2"; 3]);
}

#[test]
fn nothing_holds_up_a_stop_and_only_a_stopped_service_is_missed() {
    let stop = |world: &mut World, name: &str, is_temporary: bool| {
        change(world, name, |service| {
            service.spec_mut().mode = Some(Mode::Replicated(Default::default()));
            if is_temporary {
                label(service, STOPPED.name, "1");
            }
        });
    };
    let mut world = bound_trio();
    stop(&mut world, "c", true);
    release(&mut world, &["a"], "v2");
    world.rest();
    assert!(message(&world, "a").ends_with("member c is down"));
    stop(&mut world, "b", false);
    world.rest();
    assert_eq!(images(&world), ["v1"]);
    world.remove::<Service>("c");
    world.rest();
    assert_eq!(images(&world), ["v2"]);
}

#[test]
fn another_stack_has_another_group() {
    let mut world = bound_trio();
    change(&mut world, "c", |service| label(service, STACK, "other"));
    world.node_state("n2", State::Down);
    release(&mut world, &["a"], "v2");
    world.rest();
    assert_eq!(images(&world), ["v2", "v1"]);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]

    /// Without failures, four of five members are always up, and all updates end.
    #[test]
    fn no_sequence_of_commands_stops_two_members(
        is_hurried in any::<bool>(),
        commands in prop::collection::vec((0..7_u8, 0..3_usize, 0..12_u32), 0..16),
    ) {
        let names = ["a", "b", "c"];
        let mut world = cluster(4, names.into_iter().zip([3, 1, 1]).map(|(name, replicas)| member(name, service(replicas))));
        world.is_hurried = is_hurried;
        for (number, (command, target, steps)) in commands.into_iter().enumerate() {
            match command {
                0 => release(&mut world, &names, &format!("v{number}")),
                1 => release(&mut world, &names[target..=target], &format!("v{number}")),
                2 => world.availability(&format!("n{target}"), Availability::Drain),
                3 => world.availability(&format!("n{target}"), Availability::Active),
                4 => world.change_leader(),
                5 => change(&mut world, names[target], |service| service.spec_mut().update.get_or_insert_default().order ^= 1),
                _ => world.advance(steps * SECOND),
            }
            for _ in 0..steps {
                world.decide();
                prop_assert!(up(&world) >= 4);
                world.act();
            }
        }
        prop_assert!(least_up(&mut world) >= 4);
        prop_assert_eq!(running(&world).len(), 5);
        for name in names {
            let status = stored(&world, name).update_status.clone().unwrap_or_default();
            prop_assert_ne!(status.state(), UpdateState::Updating);
        }
    }
}
