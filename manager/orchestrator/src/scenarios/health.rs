//! Nodes whose disk cannot write, the reserves of nodes, and the block of link-local addresses.

use skep_model::{
    disk_fault::{DIRECTORY_DISK, NODE_DISK},
    features, labels, link_local, resource,
};
use skep_proto::{
    skep::{Grant, User, grant::Role},
    v1::{Cluster, Mount, Node, Resources, mount::Type, task_spec::Runtime},
};

use super::{SECOND, by_node, volumes, world};
use crate::world::{World, service};

/// Sets or removes an engine label of a node.
pub(super) fn report(world: &mut World, id: &str, name: &str, value: Option<&str>) {
    world.change::<Node>(id, |node| {
        let engine = node
            .description
            .get_or_insert_default()
            .engine
            .get_or_insert_default();
        engine.labels.remove(name);
        engine
            .labels
            .extend(value.map(|value| (name.to_owned(), value.to_owned())));
    });
}

pub(super) fn stall(world: &mut World, id: &str) {
    report(world, id, NODE_DISK, Some("stalled /var/lib/swarmd"));
}

pub(super) fn set(world: &mut World, name: &str, value: &str) {
    world.change::<Cluster>("cluster", |cluster| {
        cluster
            .spec_mut()
            .annotations_mut()
            .labels
            .insert(name.to_owned(), value.to_owned());
    });
}

fn running_ids(world: &World) -> Vec<String> {
    world.running().iter().map(|task| task.id.clone()).collect()
}

#[test]
fn tasks_without_data_leave_a_faulty_node_after_the_grace_period() {
    let mut world = world(2, 4);
    let before = running_ids(&world);
    stall(&mut world, "n0");
    world.pass(14 * SECOND);
    assert_eq!(running_ids(&world), before);
    world.pass(2 * SECOND);
    assert_eq!(by_node(&world), [("n1".to_owned(), 4)].into());
}

#[test]
fn a_fault_on_all_nodes_stops_no_task_until_one_of_them_has_recovered() {
    let mut world = world(2, 4);
    let before = running_ids(&world);
    stall(&mut world, "n0");
    world.pass(3 * SECOND);
    stall(&mut world, "n1");
    world.pass(600 * SECOND);
    assert_eq!(running_ids(&world), before);
    report(&mut world, "n1", NODE_DISK, None);
    world.pass(16 * SECOND);
    assert_eq!(by_node(&world), [("n1".to_owned(), 4)].into());
}

#[test]
fn the_end_of_a_fault_on_all_nodes_stops_no_task() {
    let mut world = world(2, 4);
    let before = running_ids(&world);
    stall(&mut world, "n0");
    stall(&mut world, "n1");
    world.pass(600 * SECOND);
    for id in ["n1", "n0"] {
        report(&mut world, id, NODE_DISK, None);
        world.pass(10 * SECOND);
    }
    world.pass(600 * SECOND);
    assert_eq!(running_ids(&world), before);
}

#[test]
fn a_faulty_host_directory_only_keeps_new_tasks_away() {
    let mut world = world(2, 2);
    report(&mut world, "n0", DIRECTORY_DISK, Some("read-only /srv"));
    world.scale(6);
    world.pass(60 * SECOND);
    assert_eq!(
        by_node(&world),
        [("n0".to_owned(), 1), ("n1".to_owned(), 5)].into()
    );
}

#[test]
fn a_task_that_writes_to_shared_storage_gets_no_second_writer() {
    let (mut world, mut service) = (World::with_nodes(2), service(1));
    if let Some(Runtime::Container(spec)) = &mut service.spec_mut().task_mut().runtime {
        spec.mounts.push(Mount {
            r#type: Type::Bind.into(),
            source: "/mnt/nfs".into(),
            target: "/data".into(),
            ..Mount::default()
        });
    }
    world.create(service);
    world.settle();
    let (before, node_id) = (running_ids(&world), world.running()[0].node_id.clone());
    stall(&mut world, &node_id);
    world.pass(600 * SECOND);
    assert_eq!(running_ids(&world), before);
}

#[test]
fn a_task_waits_for_its_volume_on_a_faulty_node() {
    let mut world = volumes::world(1, &["data"]);
    stall(&mut world, "n0");
    world.pass(60 * SECOND);
    assert_eq!(volumes::nodes(&world), ["n0"]);
    volumes::force(&mut world);
    assert!(world.running().is_empty());
    report(&mut world, "n0", NODE_DISK, None);
    world.rest();
    assert_eq!(volumes::nodes(&world), ["n0"]);
}

#[test]
fn reservations_leave_the_reserve_of_a_node_free() {
    let (mut world, mut service) = (World::with_nodes(1), service(1));
    report(
        &mut world,
        "n0",
        features::FEATURES,
        Some(features::RESERVES.0),
    );
    let memory = |mebibytes: i64| {
        Some(Resources {
            memory_bytes: mebibytes << 20,
            ..Resources::default()
        })
    };
    world.change::<Node>("n0", |node| {
        node.description.get_or_insert_default().resources = memory(1024)
    });
    service
        .spec_mut()
        .task_mut()
        .resources
        .get_or_insert_default()
        .reservations = memory(300);
    world.create(service);
    world.settle();
    for (is_on, running) in [("true", 2), ("false", 3)] {
        set(&mut world, labels::RESERVE.name, is_on);
        world.scale(3);
        world.rest();
        assert_eq!(world.running().len(), running);
    }
}

#[test]
fn only_the_stacks_of_deployers_are_blocked_and_only_on_nodes_that_can_do_that() {
    for (block, allowed, grant, expected) in [
        ("off", "none", (Role::Deployer, "shop"), false),
        ("deployers", "none", (Role::Deployer, "shop"), true),
        ("deployers", "none", (Role::Deployer, ""), true),
        ("deployers", "none", (Role::Admin, "sh*"), true),
        ("deployers", "none", (Role::Admin, ""), false),
        ("deployers", "none", (Role::Viewer, "shop"), false),
        ("deployers", "none", (Role::Deployer, "blog"), false),
        ("deployers", "blog,sh*", (Role::Deployer, "shop"), false),
        ("stacks", "none", (Role::Admin, ""), true),
    ] {
        let (mut world, mut service) = (World::with_nodes(2), service(2));
        report(
            &mut world,
            "n1",
            features::FEATURES,
            Some(features::RESERVES.0),
        );
        set(&mut world, labels::BLOCK_LINK_LOCAL.name, block);
        set(&mut world, labels::LINK_LOCAL_STACKS.name, allowed);
        let user = User {
            grants: vec![Grant {
                role: grant.0.into(),
                stacks: grant.1.to_owned(),
            }],
            ..User::default()
        };
        world.create(crate::extensions::new::<User>());
        world.create(resource::new(resource::name::<User>("ci"), &user, None));
        service
            .spec_mut()
            .annotations_mut()
            .labels
            .insert(labels::STACK.to_owned(), "shop".to_owned());
        world.create(service);
        world.settle();
        let blocked = Vec::from_iter(
            world
                .running()
                .iter()
                .map(|task| link_local::is_blocked(&task.to_wire())),
        );
        assert_eq!(blocked, [expected; 2], "{block} {allowed} {grant:?}");
        assert_eq!(by_node(&world).contains_key("n0"), !expected);
    }
}
