//! Scenarios for overlay networks on native nodes, alone and beside Docker engines.

use std::collections::BTreeSet;

use skep_model::{executor, labels, overlay};
use skep_proto::v1::{
    Cluster, EndpointSpec, GlobalService, Network, Node, PluginDescription, PortConfig, Service,
    TaskState, node_spec::Availability, node_status::State, port_config::Protocol,
    service_spec::Mode,
};
use skep_store::{By, Task};

use crate::{
    facts::{is_live, is_on_node, state},
    networks::policy::Policy,
    world::{SERVICE, World, attach, container, network, node, service},
};

/// Adds a node. The first letter of its ID makes it an engine (`e`), native (`n`), native with WireGuard (`w`), or a
/// node that lacks `nft`.
pub(super) fn join(world: &mut World, id: &str) {
    let mut node = node(id);
    let engine = node
        .description
        .as_mut()
        .unwrap()
        .engine
        .get_or_insert_default();
    let plugin = |kind: &str, name: &str| PluginDescription {
        r#type: kind.to_owned(),
        name: name.to_owned(),
    };
    engine.plugins = vec![plugin(executor::PLUGIN, executor::OCI)];
    match &id[..1] {
        "e" => engine.plugins = vec![plugin("Network", "overlay")],
        "n" => engine.plugins.push(plugin("Network", overlay::PLUGIN)),
        "w" => {
            engine.plugins.push(plugin("Network", overlay::PLUGIN));
            engine.labels = [(overlay::PUBLIC_KEY.into(), "key".into())].into();
        }
        _ => engine.labels = [(overlay::UNAVAILABLE.into(), "install nft".into())].into(),
    }
    world.create(node);
    world.rest();
}

pub(super) fn world(nodes: &[&str]) -> World {
    let mut world = World::with_nodes(0);
    world.change::<Cluster>("cluster", |cluster| {
        cluster
            .spec_mut()
            .orchestration_mut()
            .task_history_retention_limit = 0;
    });
    for name in ["ingress", "front", "back"] {
        world.create(network(name, ""));
        world.rest();
    }
    nodes.iter().for_each(|id| join(&mut world, id));
    world
}

pub(super) fn on(id: &str, replicas: u64, networks: &[&str]) -> Service {
    let mut service = service(replicas);
    service.id = id.to_owned();
    service.spec_mut().annotations_mut().name = id.to_owned();
    service.spec_mut().task_mut().networks = attach(networks);
    service
}

fn global(mut service: Service) -> Service {
    service.spec_mut().mode = Some(Mode::Global(GlobalService {}));
    service
}

pub(super) fn pinned(mut service: Service, node: &str) -> Service {
    let placement = service
        .spec_mut()
        .task_mut()
        .placement
        .get_or_insert_default();
    placement.constraints = vec![format!("node.id=={node}")];
    service
}

pub(super) fn published(mut service: Service, protocol: Protocol, published_port: u32) -> Service {
    service.spec_mut().endpoint = Some(EndpointSpec {
        ports: vec![PortConfig {
            protocol: protocol.into(),
            target_port: 80,
            published_port,
            ..Default::default()
        }],
        ..Default::default()
    });
    service
}

/// Returns the nodes of a service's tasks, and the reasons of those that wait.
fn places(world: &mut World, id: &str) -> String {
    world.rest();
    assert!(world.fresh_writes().is_empty());
    let snapshot = world.snapshot();
    let tasks = snapshot
        .find::<Task>(By::service(id))
        .filter(|it| is_live(it));
    let places = tasks.map(|task| match state(task) {
        TaskState::Running => &*task.node_id,
        _ => &task.status().err,
    });
    Vec::from_iter(places.collect::<BTreeSet<_>>()).join(" ")
}

fn deploy(world: &mut World, service: Service) -> String {
    let id = service.id.clone();
    world.create(service);
    places(world, &id)
}

#[test]
fn native_nodes_get_tasks_and_load_balancers() {
    let world = &mut world(&["n1", "n2", "x1"]);
    assert_eq!(deploy(world, on("a", 3, &["front"])), "n1 n2");
    assert_eq!(deploy(world, global(on("b", 0, &["front"]))), "n1 n2");
    assert_eq!(
        world
            .snapshot()
            .get::<Node>("n1")
            .unwrap()
            .attachments
            .len(),
        2
    );
    let reason = deploy(world, pinned(on("c", 1, &["front"]), "x1"));
    assert!(
        reason.ends_with("no overlay networks on x1: install nft"),
        "{reason}"
    );
}

#[test]
fn encryption_sctp_and_processes_stay_off_nodes_without_them() {
    let world = &mut world(&["n1"]);
    world.change::<Network>("back", |network| {
        let driver = network.driver_state.as_mut().unwrap();
        driver.options.insert("encrypted".into(), String::new());
    });
    assert!(deploy(world, on("a", 1, &["back"])).contains("encrypted networks"));
    assert!(deploy(world, published(on("b", 1, &[]), Protocol::Sctp, 80)).contains("SCTP"));
    let mut process = on("c", 1, &["front"]);
    process.spec_mut().task_mut().runtime = Some(container(executor::PROCESS_IMAGE));
    assert!(deploy(world, process).contains("a process of the host"));
    assert_eq!(deploy(world, global(on("d", 0, &["back"]))), "");
    join(world, "e1");
    assert_eq!(["a", "b", "d"].map(|id| places(world, id)), ["e1"; 3]);
}

#[test]
fn a_stack_stays_on_its_kind_of_node_until_all_of_them_are_drained() {
    for (old, new) in [("e1", "n1"), ("n1", "e1")] {
        let world = &mut world(&[old]);
        deploy(world, on(SERVICE, 1, &["front"]));
        join(world, new);
        world.set_image("v2");
        assert_eq!(places(world, SERVICE), old);
        deploy(world, on("link", 0, &["front", "back"]));
        assert_eq!(deploy(world, global(on("each", 0, &["back"]))), old);
        let both = |world: &mut World| [SERVICE, "each"].map(|id| places(world, id));
        world.node_state(old, State::Down);
        for reason in both(world) {
            assert!(reason.contains("its networks are on"), "{reason}");
        }
        world.node_state(old, State::Ready);
        assert_eq!(both(world), [old; 2]);
        for availability in [Availability::Drain, Availability::Active] {
            world.availability(old, availability);
            assert_eq!(both(world), [new; 2]);
        }
        world.remove::<Node>(new);
        assert_eq!(both(world), [old; 2]);
    }
}

#[test]
fn a_new_network_goes_to_the_engines_if_one_can_take_the_task() {
    let world = &mut world(&["e1", "n1"]);
    // The ingress network does not link services.
    let a = published(on("a", 4, &["front"]), Protocol::Tcp, 80);
    let b = published(on("b", 1, &["back"]), Protocol::Tcp, 81);
    assert_eq!(deploy(world, a), "e1");
    assert_eq!(deploy(world, pinned(b, "n1")), "n1");
    assert!(deploy(world, on("c", 1, &["front", "back"])).contains("some of its networks"));
    world.remove::<Service>("a");
    assert_eq!(places(world, "c"), "n1");
}

#[test]
fn one_batch_does_not_split_a_network() {
    for other in [on("b", 4, &["front"]), global(on("b", 0, &["front"]))] {
        let world = &mut world(&["e1", "n1"]);
        world.create(pinned(on("a", 1, &["front"]), "n1"));
        world.create(other);
        world.rest();
        let snapshot = world.snapshot();
        let tasks = snapshot.all::<Task>().filter(|task| is_on_node(task));
        let nodes: BTreeSet<_> = tasks.map(|task| &task.node_id).collect();
        assert_eq!(nodes.len(), 1);
    }
}

fn turn_on(world: &mut World, label: &str) {
    world.change::<Cluster>("cluster", |cluster| {
        let labels = &mut cluster.spec_mut().annotations_mut().labels;
        labels.insert(label.to_owned(), "true".to_owned());
    });
}

#[test]
fn a_mixed_cluster_shares_the_networks_that_are_not_encrypted() {
    let world = &mut world(&["e1", "w1"]);
    world.change::<Network>("back", |network| {
        let driver = network.driver_state.as_mut().unwrap();
        driver.options.insert("encrypted".into(), String::new());
    });
    assert_eq!(deploy(world, global(on("each", 0, &["front"]))), "e1");
    assert!(deploy(world, pinned(on("a", 1, &["front"]), "w1")).contains("--mix-networks"));
    turn_on(world, labels::MIX.name);
    assert_eq!(["each", "a"].map(|id| places(world, id)), ["e1 w1", "w1"]);
    assert_eq!(deploy(world, pinned(on("b", 1, &["back"]), "w1")), "w1");
    assert_eq!(deploy(world, on("c", 4, &["front", "back"])), "w1");
}

#[test]
fn a_cluster_that_encrypts_everything_uses_only_nodes_that_can() {
    let world = &mut world(&["e1", "n1", "w1"]);
    turn_on(world, labels::MIX.name);
    let refusal = |world: &World| {
        let snapshot = world.snapshot();
        let old = Policy::of(&snapshot);
        let tasks = |node: &Node| {
            snapshot
                .all::<Task>()
                .filter(|it| it.node_id == node.id)
                .collect()
        };
        Policy {
            encrypts_all: true,
            ..old
        }
        .check(old, &Vec::from_iter(snapshot.all()), tasks)
        .err()
    };
    assert_eq!(deploy(world, on("a", 3, &["front"])), "e1 n1 w1");
    assert!(refusal(world).unwrap().contains("drain these nodes"));
    world.remove::<Service>("a");
    assert_eq!(deploy(world, pinned(on("b", 1, &["front"]), "w1")), "w1");
    assert_eq!(refusal(world), None);
    turn_on(world, labels::ENCRYPT.name);
    assert_eq!(deploy(world, on("c", 3, &["back"])), "w1");
    assert_eq!(deploy(world, global(on("d", 0, &["front"]))), "w1");
}

#[test]
fn only_nodes_that_keep_stacks_apart_get_tasks_behind_the_proxy() {
    use skep_model::{features, https::PROXY};
    let world = &mut world(&["e1", "n1", "n2"]);
    turn_on(world, labels::MIX.name);
    world.create(network(PROXY, ""));
    world.change::<Node>("n2", |node| {
        let engine = node
            .description
            .get_or_insert_default()
            .engine
            .get_or_insert_default();
        engine
            .labels
            .insert(features::FEATURES.to_owned(), features::of_this_version());
    });
    assert_eq!(deploy(world, on("a", 3, &["front", PROXY])), "n2");
    assert_eq!(deploy(world, global(on("b", 0, &[PROXY]))), "n2");
}

#[test]
fn an_engine_has_its_load_balancer_before_a_container_attaches() {
    let world = &mut world(&["e1"]);
    let mut task = Task {
        id: "guest".to_owned(),
        node_id: "e1".to_owned(),
        ..Default::default()
    };
    task.set_desired_state(TaskState::Running);
    task.spec_mut().runtime = Some(skep_proto::v1::task_spec::Runtime::Attachment(
        Default::default(),
    ));
    task.spec_mut().networks = attach(&["front"]);
    world.create(task);
    let progress = |world: &World| {
        let snapshot = world.snapshot();
        (
            snapshot.get::<Node>("e1").unwrap().attachments.len(),
            is_on_node(snapshot.get::<Task>("guest").unwrap()),
        )
    };
    world.settle();
    assert_eq!(progress(world), (2, false));
    world.rest();
    assert_eq!(progress(world), (2, true));
}
