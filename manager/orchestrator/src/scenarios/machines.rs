//! The engine `n0` and the manager `n1` are on one machine. Both could run containers.

use skep_model::{features, machine};
use skep_proto::v1::{
    GlobalService, Node, NodeRole, Service, node_spec::Availability, service_spec::Mode,
};

use super::by_node;
use crate::{
    machines::relabelled,
    world::{World, service, service_of},
};

fn unpaired() -> World {
    let mut world = World::with_nodes(3);
    world.change("n1", |it: &mut Node| it.set_role(NodeRole::Manager));
    world
}

fn pair(world: &mut World, was: &str) {
    world.change("n1", |node: &mut Node| {
        let labels = [
            (machine::ENGINE, "n0"),
            (machine::ENGINE_WAS, was),
            (features::FEATURES, features::MACHINES.0),
        ];
        let engine = node
            .description
            .get_or_insert_default()
            .engine
            .get_or_insert_default();
        engine.labels = labels.map(|(a, b)| (a.to_owned(), b.to_owned())).into();
    });
    for node in relabelled(&world.snapshot()) {
        world.change(&node.id, |it: &mut Node| it.spec.clone_from(&node.spec));
    }
    world.rest();
}

fn constrain(service: &mut Service, constraint: &str) {
    let placement = service
        .spec_mut()
        .task_mut()
        .placement
        .get_or_insert_default();
    placement.constraints = vec![constraint.to_owned()];
}

fn set_labels(world: &mut World, id: &str, labels: &[(&str, &str)]) {
    world.change(id, |node: &mut Node| {
        let labels = labels.iter().map(|&(a, b)| (a.to_owned(), b.to_owned()));
        node.spec_mut().annotations_mut().labels.extend(labels);
    });
}

fn global() -> Service {
    service_of(Mode::Global(GlobalService {}))
}

fn nodes(world: &mut World) -> String {
    world.rest();
    assert!(world.fresh_writes().is_empty());
    Vec::from_iter(by_node(world).into_keys()).join(" ")
}

#[test]
fn the_engine_gets_the_tasks_of_the_machine_unless_only_swarmd_suits() {
    for (constraint, expected) in [
        ("node.role==manager", "n0"),
        ("node.role==worker", "n2"),
        ("node.hostname==n1", "n0"),
        ("node.id!=x", "n0 n2"),
        ("node.id==n1", "n1"),
    ] {
        for mut service in [service(4), global()] {
            let mut world = unpaired();
            pair(&mut world, machine::WORKER);
            constrain(&mut service, constraint);
            world.create(service);
            assert_eq!(nodes(&mut world), expected, "{constraint}");
        }
    }
}

#[test]
fn a_new_pair_evicts_no_task() {
    for constraint in [
        "node.role==worker",
        "node.role!=manager",
        "node.hostname!=n1",
        "node.id!=x",
        "node.labels.zone!=a",
    ] {
        for mut service in [service(4), global()] {
            let mut world = unpaired();
            set_labels(&mut world, "n1", &[("zone", "a")]);
            constrain(&mut service, constraint);
            world.create(service);
            assert!(nodes(&mut world).contains("n0"));
            let before = world.running();
            pair(&mut world, machine::WORKER);
            assert_eq!(world.running(), before, "{constraint}");
        }
    }
}

#[test]
fn the_nodes_of_a_new_pair_get_the_labels_that_only_the_other_has() {
    let mut world = unpaired();
    set_labels(&mut world, "n0", &[("disk", "ssd"), ("zone", "a")]);
    set_labels(&mut world, "n1", &[("gpu", "yes"), ("zone", "b")]);
    pair(&mut world, machine::WORKER);
    let snapshot = world.snapshot();
    for (id, zone) in [("n0", "a"), ("n1", "b")] {
        let labels = &snapshot
            .get::<Node>(id)
            .unwrap()
            .spec()
            .annotations()
            .labels;
        let values = ["disk", "gpu", "zone"].map(|it| labels.get(it).map(String::as_str));
        assert_eq!(values, ["ssd", "yes", zone].map(Some), "{id}");
    }
    // Otherwise a label that an operator removes from one of them would return.
    set_labels(&mut world, "n1", &[("later", "x")]);
    assert!(relabelled(&world.snapshot()).is_empty());
}

#[test]
fn a_global_service_for_workers_is_still_updated_where_it_ran() {
    let (mut world, mut service) = (unpaired(), global());
    constrain(&mut service, "node.role==worker");
    world.create(service);
    world.rest();
    pair(&mut world, machine::WORKER);
    world.set_image("v2");
    assert_eq!(nodes(&mut world), "n0 n2");
    assert_eq!(super::images(&world), ["v2", "v2"]);
}

#[test]
fn a_constraint_that_is_added_later_moves_the_tasks() {
    for service in [service(4), global()] {
        let mut world = unpaired();
        pair(&mut world, machine::WORKER);
        world.create(service);
        world.rest();
        world.update_service(|it| constrain(it, "node.role==worker"));
        assert_eq!(nodes(&mut world), "n2");
    }
}

#[test]
fn swarmd_takes_the_tasks_if_only_the_engine_is_drained() {
    for mut service in [service(2), global()] {
        let mut world = unpaired();
        pair(&mut world, machine::MANAGER);
        constrain(&mut service, "node.role==manager");
        world.create(service);
        world.rest();
        for availability in [Availability::Drain, Availability::Active] {
            world.availability("n0", availability);
            assert_eq!(nodes(&mut world), "n1");
        }
    }
}

#[test]
fn no_pair_is_recorded_while_an_older_manager_could_lead() {
    let mut world = unpaired();
    world.change("n2", |it: &mut Node| it.set_role(NodeRole::Manager));
    pair(&mut world, machine::WORKER);
    assert_eq!(
        machine::role(world.snapshot().get::<Node>("n0").unwrap()),
        NodeRole::Worker
    );
}
