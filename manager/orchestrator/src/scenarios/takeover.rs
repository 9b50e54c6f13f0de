//! Scenarios in which our managers replace those of a running Docker swarm.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::v1::{EndpointSpec, Network, Node, PortConfig, Service};
use skep_store::Task;

use super::SECOND;
use crate::{
    allocator::holdings,
    networks::{ipam::subnets, is_ingress},
    world::{SERVICE, World, attach, network, service},
};

const VNIS: &str = "com.docker.network.driver.overlay.vxlanid_list";

/// Returns a service on the network `blue` with one fixed and one automatic port.
fn shop(id: &str, port: u32) -> Service {
    let mut shop = service(3);
    id.clone_into(&mut shop.id);
    let spec = shop.spec_mut();
    id.clone_into(&mut spec.annotations_mut().name);
    spec.task_mut().networks = attach(&["blue"]);
    let ports = [(80, port), (81, 0)];
    let ports = ports.map(|(target_port, published_port)| PortConfig {
        target_port,
        published_port,
        ..PortConfig::default()
    });
    spec.endpoint = Some(EndpointSpec {
        ports: ports.into(),
        ..EndpointSpec::default()
    });
    shop
}

/// Moves an address to a subnet that our allocator would not choose, and to the end of this subnet.
fn moved(address: &mut String) {
    for (from, to) in [("10.0.0.", "10.255.0."), ("10.0.1.", "10.0.7.")] {
        let Some(host) = address.strip_prefix(from) else {
            continue;
        };
        let (host, size) = host.split_once('/').unwrap_or((host, ""));
        let host = match host.parse::<u8>().unwrap() {
            host @ 0..=1 => host,
            host => host + 90,
        };
        let slash = if size.is_empty() { "" } else { "/" };
        *address = format!("{to}{host}{slash}{size}");
        return;
    }
}

fn move_network(network: &mut Network) {
    for config in &mut network.ipam.as_mut().unwrap().configs {
        moved(&mut config.subnet);
        moved(&mut config.gateway);
    }
    let options = &mut network.driver_state.as_mut().unwrap().options;
    let vni = options.get_mut(VNIS).unwrap();
    *vni = (vni.parse::<u32>().unwrap() + 3).to_string();
}

/// Changes everything that our allocator has given out, as if another one had done it.
fn allocate_otherwise(world: &mut World) {
    let snapshot = world.snapshot();
    for network in snapshot.all::<Network>() {
        world.change(&network.id, move_network);
    }
    for service in snapshot.all::<Service>() {
        world.change(&service.id, |service: &mut Service| {
            let endpoint = service.endpoint.as_mut().unwrap();
            endpoint
                .virtual_ips
                .iter_mut()
                .for_each(|ip| moved(&mut ip.addr));
            endpoint.ports[1].published_port += 2;
        });
    }
    for task in snapshot.all::<Task>() {
        let service = world
            .snapshot()
            .get::<Service>(&task.service_id)
            .unwrap()
            .clone();
        world.change(&task.id, |task: &mut Task| {
            task.endpoint = service.endpoint.clone().map(Into::into);
            for attachment in &mut task.networks {
                move_network(attachment.network.as_mut().unwrap().make_mut());
                attachment.addresses.iter_mut().for_each(moved);
            }
        });
    }
    for node in snapshot.all::<Node>() {
        world.change(&node.id, |node: &mut Node| {
            for attachment in &mut node.attachments {
                move_network(attachment.network.as_mut().unwrap());
                attachment.addresses.iter_mut().for_each(moved);
            }
        });
    }
}

/// Returns the owner of each address, port, VXLAN ID and subnet. Fails if one of them has two owners.
fn users(world: &World) -> BTreeMap<String, String> {
    let snapshot = world.snapshot();
    let mut users = BTreeMap::new();
    let mut add = |what: String, user: &str| {
        let before = users.insert(what.clone(), user.to_owned());
        assert_eq!(before, None, "{what} of {user}");
    };
    for network in snapshot.all::<Network>() {
        add(
            network.driver_state.as_ref().unwrap().options[VNIS].clone(),
            &network.id,
        );
        subnets(network).for_each(|subnet| add(subnet.to_string(), &network.id));
    }
    for service in snapshot.all::<Service>() {
        for (network, address) in holdings::of_service(service) {
            add(format!("{network} {address}"), &service.id);
        }
        for (_, port) in holdings::ports_of(service).into_keys() {
            add(format!("port {port}"), &service.id);
        }
    }
    let tasks = snapshot.all::<Task>();
    let of_tasks = tasks.flat_map(|task| holdings::of_task(task).map(move |it| (it, &*task.id)));
    let nodes = snapshot.all::<Node>();
    let of_nodes = nodes.flat_map(|node| holdings::of_node(node).map(move |it| (it, &*node.id)));
    for ((network, address), user) in of_tasks.chain(of_nodes) {
        add(format!("{} {address}", network.id), user);
    }
    users
}

#[test]
fn what_engines_have_allocated_is_kept_and_never_given_out_again() {
    let mut world = World::with_nodes(2);
    for name in ["ingress", "blue"] {
        world.create(network(name, ""));
        world.settle();
    }
    world.create(shop(SERVICE, 8080));
    world.rest();
    allocate_otherwise(&mut world);
    let before = users(&world);
    assert!(
        before.contains_key("blue 10.0.7.92") && before.contains_key("port 30002"),
        "{before:?}"
    );
    assert!(
        before.contains_key("10.255.0.0/24") && before.contains_key("4100"),
        "{before:?}"
    );

    world.change_leader();
    world.pass(10 * SECOND);
    assert_eq!(users(&world), before);
    assert!(world.fresh_writes().is_empty());

    // All new objects are allocated, without conflicts with the existing ones.
    for round in 0..3 {
        let name = format!("new-{round}");
        world.create(network(&name, ""));
        world.create(shop(&name, 8081 + round));
    }
    world.rest();
    let after = users(&world);
    assert!(
        before
            .iter()
            .all(|(what, user)| after.get(what) == Some(user))
    );
    let snapshot = world.snapshot();
    assert_eq!(snapshot.all::<Task>().count(), 12);
    let ports: BTreeSet<_> = after
        .keys()
        .filter(|what| what.starts_with("port 3"))
        .collect();
    assert_eq!(ports.len(), 4, "{ports:?}");
    assert!(snapshot.all::<Network>().any(|network| is_ingress(network)));

    // This also holds if the new leader starts with the new objects.
    world.change_leader();
    world.pass(10 * SECOND);
    assert_eq!(users(&world), after);
}
