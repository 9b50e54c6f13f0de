//! Scenarios for networks that several stacks use: the share of each stack, and growth.

use skep_model::{
    features::{self, FEATURES},
    https::PROXY,
    labels::STACK,
    overlay::{OVERLAY, PLUGIN},
    resource,
};
use skep_proto::{
    skep::SharedNetwork,
    v1::{
        Cluster, Extension, Network, Node, PluginDescription, PortConfig, Service, TaskState,
        update_config::UpdateOrder, update_status::UpdateState,
    },
};
use skep_proto_internal::growth::NetworkGrowth;
use skep_store::{By, Task};

use super::SECOND;
use crate::{
    facts::state,
    networks::{ipam, vni},
    world::{SERVICE, World, attach, image, network, node, service},
};

/// Returns a node with this network plugin and these features.
fn node_with(id: &str, plugin: &str, features: Option<String>) -> Node {
    let mut node = node(id);
    let description = node.description.get_or_insert_default();
    let engine = description.engine.get_or_insert_default();
    engine.plugins = vec![PluginDescription {
        r#type: "Network".to_owned(),
        name: plugin.to_owned(),
    }];
    engine
        .labels
        .extend(features.map(|list| (FEATURES.to_owned(), list)));
    node
}

/// Creates a cluster with one current node and the network `blue`.
fn world(subnet: &str) -> World {
    let mut world = World::with_nodes(0);
    world.create(node_with("n0", PLUGIN, Some(features::of_this_version())));
    world.create(network("blue", subnet));
    world.settle();
    world
}

fn in_stack(stack: &str, id: &str, replicas: u64) -> Service {
    let mut service = service(replicas);
    id.clone_into(&mut service.id);
    let annotations = service.spec_mut().annotations_mut();
    id.clone_into(&mut annotations.name);
    annotations
        .labels
        .insert(STACK.to_owned(), stack.to_owned());
    service.spec_mut().task_mut().networks = attach(&["blue"]);
    service
}

fn unplaceable(mut service: Service) -> Service {
    let task = service.spec_mut().task_mut();
    task.placement.get_or_insert_default().max_replicas = 1;
    service
}

fn running(world: &World, service_id: &str) -> usize {
    let snapshot = world.snapshot();
    let tasks = snapshot.find::<Task>(By::service(service_id));
    tasks
        .filter(|task| state(task) == TaskState::Running)
        .count()
}

fn subnets(world: &World, id: &str) -> Vec<String> {
    let snapshot = world.snapshot();
    let network = snapshot.get::<Network>(id).unwrap();
    let subnets = Vec::from_iter(ipam::subnets(network).map(|subnet| subnet.to_string()));
    assert_eq!(
        vni::of(network.driver_state.as_ref()).unwrap().len(),
        subnets.len()
    );
    subnets
}

fn record<K: resource::Kind>(world: &mut World, name: &str, value: &K) {
    if world.snapshot().get::<Extension>(K::NAME).is_none() {
        let mut extension = Extension {
            id: K::NAME.to_owned(),
            ..Extension::default()
        };
        K::NAME.clone_into(&mut extension.annotations_mut().name);
        world.create(extension);
    }
    world.create(resource::new(resource::name::<K>(name), value, None));
    world.rest();
}

fn assert_updates(world: &mut World, to: &str, replicas: usize) {
    world.set_image(to);
    world.rest();
    assert_eq!(world.update_state(), UpdateState::Completed);
    assert_eq!(world.running().len(), replicas);
    assert!(world.running().iter().all(|task| image(task) == to));
}

#[test]
fn no_stack_uses_up_the_addresses_of_another() {
    let many = |replicas| (0..70).map(move |n| in_stack("greedy", &format!("s{n}"), replicas));
    for greedy in [
        vec![unplaceable(in_stack("greedy", "many", 250))],
        vec![in_stack("greedy", "many", 250)],
        many(0).collect(),
        many(1).collect(),
    ] {
        let mut world = world("10.5.0.0/26");
        world.create(in_stack("shop", SERVICE, 1));
        world.rest();
        greedy.into_iter().for_each(|service| world.create(service));
        world.rest();
        world.change_leader();
        assert_updates(&mut world, "v2", 1);
        world.scale(3);
        world.create(in_stack("blog", "blog", 1));
        world.rest();
        assert_eq!((world.running().len(), running(&world, "blog")), (3, 1));
    }
}

#[test]
fn tasks_without_a_node_leave_addresses_for_a_stack_that_comes_later() {
    let mut world = world("10.5.0.0/24");
    world.create(unplaceable(in_stack("greedy", SERVICE, 250)));
    world.rest();
    let reason = "network blue is nearly full, and stack greedy has used up its share";
    let tasks = world.tasks();
    assert!(
        tasks
            .iter()
            .any(|task| task.status().err.starts_with(reason))
    );
    world.create(in_stack("shop", "shop", 10));
    world.rest();
    assert_eq!(running(&world, "shop"), 10);
}

#[test]
fn a_stack_at_its_limit_still_updates_and_restarts() {
    for order in [UpdateOrder::StopFirst, UpdateOrder::StartFirst] {
        let mut world = world("10.5.0.0/27");
        world.create(in_stack("blog", "blog", 1));
        let mut shop = in_stack("shop", SERVICE, 10);
        let update = shop.spec_mut().update.get_or_insert_default();
        update.set_order(order);
        update.parallelism = 1;
        world.create(shop);
        world.rest();
        world.create(in_stack("shop", "many", 50));
        world.rest();
        assert_updates(&mut world, "v2", 10);
        let failed = world.running()[0].id.clone();
        world.report(&failed, TaskState::Failed).unwrap();
        world.rest();
        assert_eq!(world.running().len(), 10);
    }
}

#[test]
fn the_only_stack_may_fill_a_network_and_a_successor_gets_the_address_of_its_predecessor() {
    let mut world = world("10.5.0.0/27");
    world.create(in_stack("shop", SERVICE, 27));
    world.rest();
    assert_eq!(world.running().len(), 27);
    // These wait for any address that becomes free.
    world.create(in_stack("blog", "blog", 5));
    world.rest();
    assert_updates(&mut world, "v2", 27);
}

#[test]
fn an_update_stops_no_task_before_its_successor_has_an_address_in_a_new_network() {
    for name in ["blue", "ingress"] {
        let mut world = World::with_nodes(1);
        world.create(network(name, "10.5.0.0/29"));
        let join = |service: &mut Service| match name {
            "blue" => service.spec_mut().task_mut().networks = attach(&[name]),
            _ => {
                service.spec_mut().endpoint.get_or_insert_default().ports = vec![PortConfig {
                    target_port: 80,
                    ..PortConfig::default()
                }];
            }
        };
        let mut other = in_stack("blog", "blog", 3);
        other.spec_mut().task_mut().networks.clear();
        join(&mut other);
        world.create(other);
        world.create(service(1));
        world.rest();
        let old = world.running()[0].id.clone();
        world.advance(SECOND);
        world.update_service(join);
        world.pass(600 * SECOND);
        assert_eq!(
            Vec::from_iter(world.running().iter().map(|task| &task.id)),
            [&old]
        );
        assert!(world.tasks()[1].status().err.contains("is full"));

        world.remove::<Service>("blog");
        world.settle_with(|world| {
            let tasks = world.tasks();
            let may_start = tasks[1].desired_state() == TaskState::Running;
            assert!(
                !may_start || state(&tasks[0]) > TaskState::Running,
                "stop-first"
            );
        });
        world.rest();
        assert_eq!(world.update_state(), UpdateState::Completed);
        assert_eq!(world.running()[0].networks.len(), 1);
    }
}

#[test]
fn a_thousand_services_fit_behind_the_proxy_while_all_are_updated() {
    let mut world = world("");
    world.create(network(PROXY, ""));
    let ids = Vec::from_iter((0..1000).map(|n| format!("site{n}")));
    for id in &ids {
        let mut site = in_stack(id, id, 1);
        site.spec_mut().task_mut().networks = attach(&[PROXY]);
        let update = site.spec_mut().update.get_or_insert_default();
        update.set_order(UpdateOrder::StartFirst);
        world.create(site);
    }
    world.rest();
    for id in &ids {
        world.change::<Service>(id, |site| {
            site.spec_version = site.meta().version;
            site.spec_mut().task_mut().force_update += 1;
        });
    }
    world.settle();
    assert!(ids.iter().all(|id| running(&world, id) == 2));
    let expected = [
        "10.0.1.0/24",
        "10.0.2.0/24",
        "10.0.4.0/23",
        "10.0.8.0/22",
        "10.0.16.0/21",
    ];
    assert_eq!(subnets(&world, PROXY), expected);
}

#[test]
fn only_a_shared_network_without_a_chosen_subnet_grows_by_itself() {
    let mut chosen = world("10.5.0.0/24");
    chosen.create(in_stack("shop", SERVICE, 200));
    chosen.rest();
    assert_eq!(subnets(&chosen, "blue"), ["10.5.0.0/24"]);

    let mut world = world("");
    world.change::<Network>("blue", |network| {
        let labels = &mut network.spec_mut().annotations_mut().labels;
        labels.insert(STACK.to_owned(), "shop".to_owned());
    });
    world.create(in_stack("shop", SERVICE, 200));
    world.rest();
    assert_eq!(subnets(&world, "blue"), ["10.0.0.0/24"]);
    record(&mut world, "blue", &SharedNetwork::default());
    assert_eq!(subnets(&world, "blue"), ["10.0.0.0/24", "10.0.1.0/24"]);
}

#[test]
fn growth_leaves_subnets_for_new_networks() {
    let mut world = world("");
    world.change::<Cluster>("cluster", |cluster| {
        cluster.default_address_pool = vec!["10.0.0.0/22".to_owned()];
    });
    world.create(in_stack("shop", SERVICE, 600));
    world.rest();
    assert_eq!(subnets(&world, "blue"), ["10.0.0.0/24", "10.0.1.0/24"]);
}

#[test]
fn a_network_grows_only_if_all_nodes_would_route_the_new_subnet() {
    let older = node_with("other", PLUGIN, Some("modes,https".to_owned()));
    for (other, proxy_subnets) in [(older, 1), (node_with("other", OVERLAY, None), 2)] {
        let mut world = world("");
        world.create(other);
        world.create(network(PROXY, ""));
        for n in 0..200 {
            let mut site = in_stack("shop", &format!("site{n}"), 0);
            site.spec_mut().task_mut().networks = attach(&["blue", PROXY]);
            world.create(site);
        }
        world.rest();
        let counts = |world: &World| ["blue", PROXY].map(|id| subnets(world, id).len());
        assert_eq!(counts(&world), [1, proxy_subnets]);
        world.remove::<Node>("other");
        world.rest();
        assert_eq!(counts(&world), [2, 2]);
    }
}

#[test]
fn a_requested_subnet_is_added_once_if_it_is_free() {
    for (subnet, added) in [
        ("10.6.0.9/24", Some("10.6.0.0/24")),
        ("10.5.0.0/16", None),
        ("0.0.0.0/24", None),
        ("10.6.0.0/32", None),
        ("fd00::/64", None),
    ] {
        let mut world = world("10.5.0.0/29");
        world.create(in_stack("shop", SERVICE, 9));
        world.rest();
        let subnet = subnet.to_owned();
        record(&mut world, "blue", &NetworkGrowth { subnet });
        assert_eq!(subnets(&world, "blue")[1..], Vec::from_iter(added));
        assert_eq!(world.running().len(), if added.is_some() { 9 } else { 3 });
    }
}
