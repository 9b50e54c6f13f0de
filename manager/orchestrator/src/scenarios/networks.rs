//! Scenarios for networks: addresses, published ports, and what happens when there are none left.

use std::collections::BTreeSet;

use skep_proto::v1::{
    Cluster, EndpointSpec, EngineDescription, GlobalService, Network, NetworkAttachmentSpec, Node,
    PluginDescription, PortConfig, Service, TaskState, endpoint_spec::ResolutionMode,
    port_config::PublishMode, service_spec::Mode, task_spec::Runtime,
};
use skep_store::{AnyObject, By, Task};

use super::{SECOND, by_node};
use crate::{
    facts::{is_live, state},
    networks::usage,
    reconciler::Write,
    world::{SERVICE, World, attach, network, node, service, service_of},
};

/// Creates a cluster with an ingress network and the network `blue`.
fn world(nodes: usize, subnet: &str) -> World {
    let mut world = World::with_nodes(nodes);
    world.create(network("ingress", ""));
    world.settle();
    world.create(network("blue", subnet));
    world.settle();
    world
}

/// Returns a service on the network `blue`.
fn on_blue(replicas: u64) -> Service {
    let mut service = service(replicas);
    service.spec_mut().task_mut().networks = attach(&["blue"]);
    service
}

fn publish(service: &mut Service, ports: &[(u32, u32)]) {
    let ports = ports
        .iter()
        .map(|&(target_port, published_port)| PortConfig {
            target_port,
            published_port,
            ..PortConfig::default()
        });
    service.spec_mut().endpoint = Some(EndpointSpec {
        ports: ports.collect(),
        ..EndpointSpec::default()
    });
}

/// Returns the addresses of a task, with the names of its networks.
fn addresses(task: &Task) -> Vec<String> {
    let attachments = task.networks.iter().map(|attachment| {
        let network = attachment.network.as_ref().unwrap();
        let name = &network.spec().annotations().name;
        format!("{name} {}", attachment.addresses.concat())
    });
    attachments.collect()
}

fn virtual_ips(world: &World) -> Vec<String> {
    let endpoint = world.service().endpoint.clone().unwrap_or_default();
    let ips = endpoint.virtual_ips.iter();
    ips.map(|ip| format!("{} {}", ip.network_id, ip.addr))
        .collect()
}

fn published(world: &World) -> Vec<u32> {
    let endpoint = world.service().endpoint.clone().unwrap_or_default();
    endpoint.ports.iter().map(|it| it.published_port).collect()
}

/// Returns the number of addresses of `blue` in use.
fn used(world: &World) -> u64 {
    let snapshot = world.snapshot();
    let blue = snapshot.get::<Network>("blue").unwrap();
    usage(&snapshot, blue)[0].used
}

/// Returns a task that attaches a container of `n0` to the network `blue`.
fn attachment(id: &str, address: &str) -> Task {
    let mut task = Task {
        id: id.to_owned(),
        node_id: "n0".to_owned(),
        ..Task::default()
    };
    task.set_desired_state(TaskState::Running);
    task.status_mut().set_state(TaskState::New);
    let spec = task.spec_mut();
    spec.runtime = Some(Runtime::Attachment(NetworkAttachmentSpec::default()));
    spec.networks = attach(&["blue"]);
    if !address.is_empty() {
        spec.networks[0].addresses = vec![address.to_owned()];
    }
    task
}

#[test]
fn networks_have_the_form_that_engines_read() {
    let world = world(1, "");
    let snapshot = world.snapshot();
    for (name, vni, subnet, gateway) in [
        ("ingress", "4096", "10.0.0.0/24", "10.0.0.1"),
        ("blue", "4097", "10.0.1.0/24", "10.0.1.1"),
    ] {
        let network = snapshot.get::<Network>(name).unwrap();
        let driver = network.driver_state.as_ref().unwrap();
        assert_eq!(driver.name, "overlay");
        let option = "com.docker.network.driver.overlay.vxlanid_list";
        assert_eq!(driver.options[option], vni);
        let ipam = network.ipam.as_ref().unwrap();
        assert_eq!(ipam.driver.as_ref().unwrap().name, "default");
        let config = &ipam.configs[0];
        assert_eq!((&*config.subnet, &*config.gateway), (subnet, gateway));
    }
}

#[test]
fn a_service_and_its_tasks_have_addresses_in_all_of_their_networks() {
    let mut world = world(2, "");
    let mut service = on_blue(2);
    publish(&mut service, &[(80, 8080), (81, 0)]);
    world.create(service);
    world.rest();
    assert_eq!(world.running().len(), 2);
    assert_eq!(
        virtual_ips(&world),
        ["ingress 10.0.0.4/24", "blue 10.0.1.2/24"]
    );
    assert_eq!(published(&world), [8080, 30000]);
    let endpoint = world.service().endpoint.clone();
    for (task, last) in world.running().iter().zip([3, 4]) {
        let expected = [
            format!("ingress 10.0.0.{}/24", last + 2),
            format!("blue 10.0.1.{last}/24"),
        ];
        assert_eq!(addresses(task), expected);
        assert_eq!(task.to_wire().endpoint, endpoint);
    }
    // Both nodes have a load balancer in the ingress network from the start, and in the other one with the first task.
    for node in world.snapshot().all::<Node>() {
        let networks = node.attachments.iter();
        let networks = networks.map(|it| it.network.as_ref().unwrap().id.clone());
        assert_eq!(networks.collect::<Vec<_>>(), ["ingress", "blue"]);
    }
    world.remove::<Service>(SERVICE);
    world.rest();
    assert_eq!(used(&world), 0);
    for node in world.snapshot().all::<Node>() {
        assert_eq!(node.attachments.len(), 1);
    }
}

#[test]
fn with_round_robin_a_service_has_no_virtual_address() {
    let mut world = world(1, "");
    let mut service = on_blue(1);
    service.spec_mut().endpoint = Some(EndpointSpec {
        mode: ResolutionMode::Dnsrr.into(),
        ..EndpointSpec::default()
    });
    world.create(service);
    world.rest();
    assert!(virtual_ips(&world).is_empty());
    assert_eq!(addresses(&world.running()[0]), ["blue 10.0.1.2/24"]);
    world.update_service(|service| service.spec_mut().endpoint = None);
    world.rest();
    assert_eq!(virtual_ips(&world).len(), 1);
}

#[test]
fn networks_of_the_nodes_need_no_addresses() {
    let mut world = world(1, "");
    let mut host = network("host", "");
    host.spec_mut().driver_config = Some(skep_proto::v1::Driver {
        name: "host".to_owned(),
        ..Default::default()
    });
    world.create(host);
    let mut service = service(1);
    service.spec_mut().task_mut().networks = attach(&["host"]);
    world.create(service);
    world.rest();
    assert_eq!(addresses(&world.running()[0]), ["host "]);
    assert_eq!(virtual_ips(&world), ["host "]);
    let snapshot = world.snapshot();
    let host = snapshot.get::<Network>("host").unwrap();
    assert_eq!(host.driver_state.as_ref().unwrap().name, "host");
    assert!(host.ipam.as_ref().unwrap().driver.is_some());
    assert_eq!(snapshot.get::<Node>("n0").unwrap().attachments.len(), 1);
}

/// A new leader removes the load balancer of a node and gives a container an address, while the node changes. The first
/// write then fails.
#[test]
fn a_chosen_subnet_avoids_the_routes_of_hosts_as_far_as_it_can() {
    for (routes, requested, expected) in [
        (&["192.168.0.0/16"][..], "", "10.0.1.0/24"),
        (&["10.0.0.0/16", "10.1.0.7/32"], "", "10.1.1.0/24"),
        (&["10.0.0.0/16"], "0.0.0.0/20", "10.1.0.0/20"),
        (&["10.0.0.0/16"], "10.0.9.0/24", "10.0.9.0/24"),
        (
            &["0.0.0.0/1", "10.0.0.0/8", "10.0.0.0/16"],
            "",
            "10.1.0.0/24",
        ),
        (&["10.0.0.0/8"], "", "10.0.1.0/24"),
    ] {
        let mut world = World::with_nodes(1);
        world.create(network("ingress", ""));
        world.settle();
        world.remove_reconcilers();
        let parse = move || routes.iter().map(|route| route.parse().unwrap()).collect();
        for reconciler in crate::all_with(crate::Allocator::new(crate::Routes::new(parse))) {
            world.add_reconciler(reconciler);
        }
        world.create(network("blue", requested));
        world.settle();
        let blue = world.snapshot().get::<Network>("blue").unwrap().clone();
        let subnet = &blue.ipam.as_ref().unwrap().configs[0].subnet;
        assert_eq!(subnet, expected, "{routes:?}");
    }
}

#[test]
fn an_address_is_free_after_its_release_is_stored() {
    let mut world = world(1, "");
    world.create(attachment("old", ""));
    world.settle();
    world.report("old", TaskState::Complete).unwrap();
    world.create(attachment("new", ""));
    let balancer = world.snapshot().get::<Node>("n0").unwrap().attachments[1].clone();
    let mut writes = world.fresh_writes();
    writes.retain(|write| !matches!(write, Write::Update(AnyObject::Node(_))));
    for write in writes {
        world.update(|tx| write.apply(tx)).unwrap();
    }
    let task = world.snapshot().get::<Task>("new").unwrap().clone();
    assert_eq!(task.networks.len(), 1);
    assert_ne!(task.networks[0].addresses, balancer.addresses);
}

#[test]
fn a_published_port_is_free_after_its_release_is_stored() {
    let mut world = world(1, "");
    let mut first = service(1);
    publish(&mut first, &[(80, 0)]);
    let mut second = first.clone();
    // The allocator looks at the services in the order of their IDs.
    second.id = format!("{SERVICE}2");
    second.spec_mut().annotations_mut().name = second.id.clone();
    world.create(first);
    world.settle();
    world.update_service(|service| service.spec_mut().endpoint = None);
    world.create(second);
    for write in world.fresh_writes() {
        if let Write::Update(AnyObject::Service(service)) = write
            && service.id != SERVICE
        {
            let endpoint = service.endpoint.clone().unwrap_or_default();
            assert_ne!(endpoint.ports[0].published_port, published(&world)[0]);
            return;
        }
    }
    panic!("the second service gets no port");
}

#[test]
fn r66_containers_that_come_and_go_do_not_fill_a_subnet() {
    let mut world = world(1, "");
    let mut seen = BTreeSet::new();
    for n in 0..300 {
        let id = format!("attachment{n}");
        world.create(attachment(&id, ""));
        world.settle();
        let task = world.snapshot().get::<Task>(&id).unwrap().clone();
        assert_eq!(state(&task), TaskState::Running, "{:?}", task.status());
        assert!(
            n >= 100 || seen.insert(addresses(&task)),
            "a freed address is reused last"
        );
        // Half of them end by themselves.
        if n % 2 == 0 {
            world.report(&id, TaskState::Complete).unwrap();
        }
        world.remove::<Task>(&id);
        if n % 100 == 99 {
            world.change_leader();
        }
    }
    world.settle();
    assert_eq!(used(&world), 0);
}

#[test]
fn r66_the_history_of_a_service_does_not_fill_its_subnet() {
    let mut world = world(1, "10.5.0.0/29");
    world.create(on_blue(2));
    world.rest();
    for _ in 0..10 {
        let id = world.running()[0].id.clone();
        world.report(&id, TaskState::Failed).unwrap();
        world.rest();
        assert_eq!(world.running().len(), 2);
    }
    assert_eq!(used(&world), 4, "a service, a node and two tasks");
    assert!(world.tasks().len() > 5);
}

#[test]
fn a_task_that_finds_a_full_subnet_says_so_and_continues_when_an_address_is_free() {
    let mut world = world(2, "10.5.0.0/29");
    world.create(on_blue(4));
    world.plan_only();
    let reason = "network blue is full: 10.5.0.0/29 has 5 addresses, and each task, service and node on the network \
                  needs one; remove some of them, or use a network with a larger subnet";
    let waiting = |world: &World| {
        let tasks = world.tasks().into_iter();
        let reasons = tasks.filter(|task| state(task) == TaskState::New);
        reasons
            .map(|task| task.status().err.clone())
            .collect::<Vec<_>>()
    };
    assert_eq!(waiting(&world), [reason; 2], "two nodes need addresses too");
    assert_eq!(by_node(&world).len(), 0);
    world.rest();
    assert_eq!(world.running().len(), 2);
    let id = world.running()[0].id.clone();
    world.report(&id, TaskState::Failed).unwrap();
    world.settle();
    assert_eq!(
        waiting(&world),
        [reason; 2],
        "its replacement takes the address"
    );
    world.scale(2);
    world.rest();
    assert_eq!(waiting(&world), [""; 0]);
    assert_eq!(world.running().len(), 2);
}

#[test]
fn a_requested_address_is_given_to_one_container_at_a_time() {
    let mut world = world(1, "");
    world.create(attachment("a", "10.0.1.77"));
    world.create(attachment("b", "10.0.1.77/24"));
    world.create(attachment("c", "10.9.9.9"));
    world.settle();
    let err = |world: &World, id: &str| {
        let task = world.snapshot().get::<Task>(id).unwrap().clone();
        task.status().err.clone()
    };
    assert!(err(&world, "b").starts_with("address 10.0.1.77 of network blue is in use"));
    assert_eq!(
        err(&world, "c"),
        "10.9.9.9 is not an address of network blue; request one of 10.0.1.0/24"
    );
    world.remove::<Task>("a");
    world.settle();
    let task = world.snapshot().get::<Task>("b").unwrap().clone();
    assert_eq!(state(&task), TaskState::Running);
    assert_eq!(addresses(&task), ["blue 10.0.1.77/24"]);
}

#[test]
fn r67_published_ports_come_and_go_without_a_trace() {
    let mut world = world(1, "");
    let mut other = service(1);
    other.id = "other".to_owned();
    other.spec_mut().annotations_mut().name = "other".to_owned();
    publish(&mut other, &[(80, 0)]);
    world.create(other);
    world.create(service(1));
    world.rest();
    let ingress = |world: &World| {
        let snapshot = world.snapshot();
        usage(&snapshot, snapshot.get::<Network>("ingress").unwrap())[0].used
    };
    let before = ingress(&world);
    let mut seen = BTreeSet::new();
    for _ in 0..5 {
        world.update_service(|service| publish(service, &[(80, 0)]));
        world.rest();
        seen.insert(published(&world)[0]);
        // The port stays the same as long as the service publishes it, also for a new leader.
        world.change_leader();
        world.update_service(|service| publish(service, &[(81, 8081), (80, 0)]));
        world.rest();
        assert_eq!(published(&world)[0], 8081);
        assert!(seen.contains(&published(&world)[1]));
        assert_eq!(virtual_ips(&world).len(), 1);
        world.update_service(|service| publish(service, &[]));
        world.rest();
        assert!(virtual_ips(&world).is_empty() && published(&world).is_empty());
        assert_eq!(ingress(&world), before);
    }
    assert!(!seen.contains(&30000), "the other service has the port");
}

#[test]
fn r67_a_port_of_the_mesh_has_one_owner_and_a_port_of_a_node_needs_none() {
    let mut world = world(1, "");
    let mut other = service(1);
    other.id = "other".to_owned();
    other.spec_mut().annotations_mut().name = "other".to_owned();
    publish(&mut other, &[(80, 8080)]);
    world.create(other);
    world.settle();
    let mut late = service(1);
    publish(&mut late, &[(80, 8080)]);
    world.create(late);
    world.settle();
    assert_eq!(
        world.tasks()[0].status().err,
        "port '8080' is already in use by service 'other' (other) as an ingress port; publish another one, or change \
         that service"
    );
    world.remove::<Service>("other");
    world.settle();
    assert_eq!(published(&world), [8080]);
    assert_eq!(world.running().len(), 1);
    world.update_service(|service| {
        let endpoint = service.spec_mut().endpoint.as_mut().unwrap();
        endpoint.ports[0].set_publish_mode(PublishMode::Host);
    });
    world.rest();
    assert!(virtual_ips(&world).is_empty());
    assert_eq!(addresses(&world.running()[0]), [""; 0]);
}

#[test]
fn r70_a_stack_that_is_deployed_again_and_again_leaves_nothing() {
    let mut world = World::with_nodes(2);
    world.create(network("ingress", ""));
    for n in 0..100 {
        // Each object has an ID of its own, but the same name.
        let (network_id, service_id) = (format!("network{n}"), format!("service{n}"));
        let mut blue = network("blue", "");
        blue.id.clone_from(&network_id);
        world.create(blue);
        let mut service = service(2);
        service.id.clone_from(&service_id);
        service.spec_mut().task_mut().networks = attach(&[&network_id]);
        publish(&mut service, &[(80, 8080)]);
        world.create(service);
        if n % 3 == 0 {
            world.settle();
            let snapshot = world.snapshot();
            let tasks = snapshot.find::<Task>(By::service(&service_id));
            let states: Vec<_> = tasks.map(|task| state(task)).collect();
            assert_eq!(states, [TaskState::Running; 2]);
        } else {
            for _ in 0..n % 10 {
                world.decide();
            }
        }
        // `docker stack rm` does not wait for the tasks.
        world.remove::<Service>(&service_id);
        world.remove::<Network>(&network_id);
    }
    world.rest();
    let snapshot = world.snapshot();
    assert_eq!(snapshot.count::<Task>(), 0);
    assert_eq!(snapshot.count::<Network>(), 1);
    for node in snapshot.all::<Node>() {
        assert_eq!(node.attachments.len(), 1, "only the ingress network");
    }
    let ingress = snapshot.get::<Network>("ingress").unwrap();
    assert_eq!(usage(&snapshot, ingress)[0].used, 2);
}

#[test]
fn a_network_waits_for_a_subnet_and_its_tasks_say_so() {
    let mut world = World::with_nodes(1);
    world.change::<Cluster>("cluster", |cluster| {
        cluster.default_address_pool = vec!["10.7.0.0/23".to_owned()];
    });
    for name in ["red", "green", "blue"] {
        world.create(network(name, ""));
        world.settle();
    }
    world.create(on_blue(1));
    world.settle();
    assert_eq!(
        world.tasks()[0].status().err,
        "cannot allocate network blue: no subnet of size /24 is free in 10.7.0.0/23; remove a network that is not \
         needed, or create this one with a subnet of your own"
    );
    world.remove::<Network>("red");
    world.settle();
    assert_eq!(addresses(&world.running()[0]), ["blue 10.7.0.3/24"]);
}

#[test]
fn what_another_manager_has_allocated_is_kept() {
    let mut world = world(1, "");
    world.create(on_blue(3));
    world.rest();
    let before = (world.service(), world.tasks());
    world.change_leader();
    world.pass(10 * SECOND);
    assert_eq!((world.service(), world.tasks()), before);
    assert!(world.fresh_writes().is_empty());
}

#[test]
fn a_node_without_the_overlay_driver_gets_no_task_that_needs_it() {
    let mut world = world(0, "");
    let mut process = node("process");
    let plugin = PluginDescription {
        r#type: "Executor".to_owned(),
        name: "process".to_owned(),
    };
    process.description.get_or_insert_default().engine = Some(EngineDescription {
        plugins: vec![plugin],
        ..EngineDescription::default()
    });
    world.create(process);
    let mut service = on_blue(1);
    service.spec_mut().task_mut().runtime = Some(crate::world::container("process"));
    world.create(service);
    world.rest();
    assert_eq!(
        world.tasks()[0].status().err,
        "no suitable node (missing plugin on 1 node): no available node has the network driver overlay; nodes \
         that run containers as root have it, and other nodes publish ports with mode=host"
    );
    world.create(node("engine"));
    world.rest();
    assert_eq!(world.running()[0].node_id, "engine");
    let snapshot = world.snapshot();
    let attachments = |id: &str| snapshot.get::<Node>(id).unwrap().attachments.len();
    assert_eq!((attachments("process"), attachments("engine")), (0, 2));
}

#[test]
fn a_global_service_leaves_out_nodes_that_can_never_run_it() {
    let plugin = |kind: &str, name: &str| PluginDescription {
        r#type: kind.to_owned(),
        name: name.to_owned(),
    };
    let with = |id: &str, plugins: &[PluginDescription]| {
        let mut node = node(id);
        let description = node.description.get_or_insert_default();
        description.engine.get_or_insert_default().plugins = plugins.to_vec();
        node
    };
    let (overlay, host) = (plugin("Network", "overlay"), plugin("Network", "host"));
    let mut world = world(0, "");
    world.create(with("member", &[overlay, host.clone()]));
    world.create(with("driven", std::slice::from_ref(&host)));
    world.create(with("processes", &[host, plugin("Executor", "process")]));
    let mut service = service_of(Mode::Global(GlobalService {}));
    service.spec_mut().task_mut().runtime = Some(crate::world::container("nginx"));
    world.create(service);
    world.rest();
    let nodes = |world: &World| {
        let live = world.tasks().into_iter().filter(|task| is_live(task));
        let mut nodes: Vec<_> = live.map(|task| task.node_id.clone()).collect();
        nodes.sort();
        nodes
    };
    assert_eq!(nodes(&world), ["driven", "member"]);
    // A port of the routing mesh is reached through an overlay network.
    world.update_service(|service| publish(service, &[(80, 8080)]));
    world.rest();
    assert_eq!(nodes(&world), ["member"]);
}

#[test]
fn a_task_that_restarts_with_the_old_spec_keeps_its_networks() {
    let mut world = world(2, "");
    world.create(on_blue(2));
    world.settle();
    world
        .agents
        .broken
        .insert("bad".to_owned(), TaskState::Failed);
    world.update_service(|service| service.spec_mut().task_mut().networks.clear());
    world.set_image("bad");
    world.settle();
    let old = world.running()[0].clone();
    world.report(&old.id, TaskState::Failed).unwrap();
    world.pass(6 * SECOND);
    let restarted = &world.running()[0];
    assert_eq!((restarted.slot, addresses(restarted).len()), (old.slot, 1));
}
