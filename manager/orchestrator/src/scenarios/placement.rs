//! Scenarios for placement preferences, and for the placement rules in labels.

use std::collections::BTreeMap;

use skep_proto::v1::{
    Cluster, Node, Placement, PlacementPreference, Service, SpreadOver, TaskState,
    placement_preference::Preference,
};
use skep_store::{By, Task};

use super::by_node;
use crate::{
    facts::state,
    world::{World, node, service},
};

/// Creates a service with its own ID and name, and with placement rules in its labels.
fn create(world: &mut World, name: &str, replicas: u64, rules: &[(&str, &str)]) {
    let mut service = service(replicas);
    name.clone_into(&mut service.id);
    let annotations = service.spec_mut().annotations_mut();
    name.clone_into(&mut annotations.name);
    let labels = rules.iter().map(|(label, rule)| {
        let label = format!("skep.placement.{label}");
        (label, (*rule).to_owned())
    });
    annotations.labels = labels.collect();
    world.create(service);
    world.rest();
}

/// Returns the number of running tasks of a service on each node.
fn nodes_of(world: &World, service: &str) -> BTreeMap<String, usize> {
    let mut nodes = BTreeMap::new();
    for task in world.snapshot().find::<Task>(By::service(service)) {
        if state(task) == TaskState::Running {
            *nodes.entry(task.node_id.clone()).or_default() += 1;
        }
    }
    nodes
}

fn counts<const N: usize>(nodes: [(&str, usize); N]) -> BTreeMap<String, usize> {
    nodes.map(|(node, count)| (node.to_owned(), count)).into()
}

#[test]
fn tasks_are_spread_over_zones_before_nodes() {
    let mut world = World::with_nodes(0);
    for (id, zone) in [
        ("a1", "a"),
        ("a2", "a"),
        ("a3", "a"),
        ("b1", "b"),
        ("c1", ""),
    ] {
        let mut node = node(id);
        let labels = &mut node.spec_mut().annotations_mut().labels;
        if !zone.is_empty() {
            labels.insert("zone".to_owned(), zone.to_owned());
        }
        world.create(node);
    }
    let mut service = service(9);
    service.spec_mut().task_mut().placement = Some(Placement {
        preferences: vec![PlacementPreference {
            preference: Some(Preference::Spread(SpreadOver {
                spread_descriptor: "node.labels.zone".to_owned(),
            })),
        }],
        ..Placement::default()
    });
    world.create(service);
    world.rest();
    let even = [("a1", 1), ("a2", 1), ("a3", 1), ("b1", 3), ("c1", 3)];
    assert_eq!(by_node(&world), counts(even));
    world.scale(11);
    world.rest();
    let zone_a: usize = by_node(&world)
        .iter()
        .filter_map(|(node, count)| node.starts_with('a').then_some(count))
        .sum();
    assert!((3..=4).contains(&zone_a), "{:?}", by_node(&world));
}

#[test]
fn binpack_leaves_nodes_free_and_a_cluster_can_have_it_for_all() {
    let mut world = World::with_nodes(3);
    create(&mut world, "spread", 3, &[]);
    create(&mut world, "packed", 4, &[("strategy", "binpack")]);
    assert_eq!(
        nodes_of(&world, "packed").into_values().collect::<Vec<_>>(),
        [4]
    );
    world.change::<Cluster>("cluster", |cluster| {
        let labels = &mut cluster.spec_mut().annotations_mut().labels;
        labels.insert("skep.placement.strategy".to_owned(), "binpack".to_owned());
    });
    create(&mut world, "default", 2, &[]);
    assert_eq!(nodes_of(&world, "default"), counts([("n0", 2)]));
    create(&mut world, "own", 3, &[("strategy", "spread")]);
    assert_eq!(nodes_of(&world, "own").len(), 3);
}

#[test]
fn random_uses_all_nodes_but_not_evenly() {
    let mut world = World::with_nodes(5);
    create(&mut world, "web", 200, &[("strategy", "random")]);
    let nodes = nodes_of(&world, "web");
    assert_eq!(nodes.len(), 5);
    assert!(
        nodes.values().all(|count| (5..120).contains(count)),
        "{nodes:?}"
    );
    assert_ne!(
        nodes,
        counts(["n0", "n1", "n2", "n3", "n4"].map(|node| (node, 40)))
    );
}

#[test]
fn a_service_follows_another_one_and_avoids_a_third() {
    let mut world = World::with_nodes(4);
    create(&mut world, "cache", 2, &[("affinities", "service==db-*")]);
    let waiting = world.snapshot();
    let waiting = waiting.find::<Task>(By::service("cache")).next().unwrap();
    assert_eq!(
        waiting.status().err,
        "no suitable node (affinities not satisfied on 4 nodes): the other services on a node must \
         satisfy service==db-*"
    );
    create(&mut world, "db-1", 1, &[]);
    let place = nodes_of(&world, "db-1").into_keys().next().unwrap();
    assert_eq!(nodes_of(&world, "cache"), counts([(&place, 2)]));

    create(
        &mut world,
        "batch",
        9,
        &[("affinities", "service!=db-1|cache")],
    );
    let nodes = nodes_of(&world, "batch");
    assert!(nodes.len() == 3 && !nodes.contains_key(&place), "{nodes:?}");
    create(&mut world, "alone", 4, &[("affinities", "service!=alone")]);
    assert_eq!(nodes_of(&world, "alone").len(), 4);
}

#[test]
fn a_soft_rule_is_a_wish() {
    let mut world = World::with_nodes(3);
    world.change::<Node>("n2", |node| {
        let labels = &mut node.spec_mut().annotations_mut().labels;
        labels.insert("disk".to_owned(), "ssd-1".to_owned());
    });
    let wish = ("constraints", "node.labels.disk==~ssd*");
    create(&mut world, "db", 2, &[wish]);
    assert_eq!(nodes_of(&world, "db"), counts([("n2", 2)]));
    world.node_state("n2", skep_proto::v1::node_status::State::Down);
    world.rest();
    assert_eq!(
        nodes_of(&world, "db").len(),
        3,
        "the count includes the lost node with its old tasks"
    );
    let rule = ("constraints", "node.labels.disk==ssd*");
    create(&mut world, "strict", 1, &[rule]);
    assert!(nodes_of(&world, "strict").is_empty());
    let snapshot = world.snapshot();
    let waiting = snapshot.find::<Task>(By::service("strict")).next().unwrap();
    let fact = "no available node meets node.labels.disk==ssd*; none has this label";
    assert!(
        waiting.status().err.contains(fact),
        "{}",
        waiting.status().err
    );
    assert!(snapshot.get::<Service>("strict").is_some());
}
