//! A property test with random sequences of events. Nothing may be allocated twice, and a long-running allocator must
//! agree with a new one.

use std::collections::{BTreeMap, BTreeSet};

use proptest::{prelude::*, test_runner::TestCaseError};
use skep_proto::v1::{
    Cluster, EndpointSpec, Network, NetworkAttachmentSpec, Node, PortConfig, ReplicatedService,
    Service, TaskSpec, TaskState, Version, endpoint_spec::ResolutionMode, node_status,
    service_spec::Mode, task_spec::Runtime,
};
use skep_store::{AnyObject, By, Object as _, Snapshot, Task};

use super::{
    Allocator,
    holdings::{self, is_allocated},
};
use crate::{
    facts::is_on_node,
    networks::vni,
    networks::{check_ipam, ipam, usage},
    reconciler::{Reconciler as _, Trigger, View, Write},
    world::{World, attach, network, node, service},
};

const NODES: u8 = 3;
const NETWORKS: u8 = 4;
const SERVICES: u8 = 4;

#[derive(Clone, Debug)]
enum Op {
    /// Creates a network, or removes it if nothing needs it any more.
    Network {
        n: u8,
        has_subnet: bool,
    },
    /// Creates a service, or changes it. `networks` has a bit for each network.
    Service {
        n: u8,
        networks: u8,
        ports: u8,
        replicas: u64,
        is_dnsrr: bool,
    },
    RemoveService(u8),
    /// Attaches a container to a network, perhaps with a requested address.
    Attach {
        n: u8,
        address: Option<u8>,
    },
    /// Removes the n-th task without a service.
    Detach(u8),
    /// Lets the n-th task on a node fail.
    Fail(u8),
    Node(u8, node_status::State),
    /// Removes a node, or creates it if it does not exist.
    Toggle(u8),
    ChangeLeader,
    /// Runs this many steps of reconcilers and agents.
    Run(u8),
    /// Runs this many steps, while agents report between plans and their commits.
    Hurry(u8),
}

fn op() -> impl Strategy<Value = Op> {
    use node_status::State;
    let service = (
        0..SERVICES,
        0..16_u8,
        0..6_u8,
        0..9_u64,
        prop::bool::weighted(0.2),
    );
    prop_oneof![
        3 => (0..NETWORKS, any::<bool>()).prop_map(|(n, has_subnet)| Op::Network { n, has_subnet }),
        6 => service.prop_map(|(n, networks, ports, replicas, is_dnsrr)| Op::Service {
            n, networks, ports, replicas, is_dnsrr,
        }),
        2 => (0..SERVICES).prop_map(Op::RemoveService),
        2 => (0..NETWORKS, prop::option::of(0..9_u8)).prop_map(|(n, address)| Op::Attach { n, address }),
        2 => any::<u8>().prop_map(Op::Detach),
        2 => any::<u8>().prop_map(Op::Fail),
        1 => (0..NODES, prop_oneof![Just(State::Ready), Just(State::Down)])
            .prop_map(|(n, state)| Op::Node(n, state)),
        1 => (0..NODES).prop_map(Op::Toggle),
        1 => Just(Op::ChangeLeader),
        6 => (1..8_u8).prop_map(Op::Run),
        2 => (1..8_u8).prop_map(Op::Hurry),
    ]
}

/// Returns the network with this name. Each network has an ID of its own, also if its name was in use before.
fn find(snapshot: &Snapshot, n: u8) -> Option<&Network> {
    let name = format!("net{n}");
    let mut networks = snapshot.find::<Network>(By::name(&name));
    networks.next().map(|network| &**network)
}

fn port(target: u32, published: u32) -> PortConfig {
    PortConfig {
        target_port: target,
        published_port: published,
        ..PortConfig::default()
    }
}

/// Returns the ports that the control API would accept: no other service requests the same one.
fn ports(world: &World, id: &str, kind: u8) -> Vec<PortConfig> {
    let ports = match kind {
        1 => vec![port(80, 0)],
        2 => vec![port(80, 0), port(81, 0)],
        3 => vec![port(80, 30001)],
        4 => vec![port(80, 8080), port(81, 0)],
        _ => Vec::new(),
    };
    let snapshot = world.snapshot();
    let others = snapshot.all::<Service>().filter(|other| other.id != id);
    let taken: BTreeSet<_> = others
        .flat_map(|other| holdings::ports_of(other).into_keys())
        .collect();
    let is_free = |port: &PortConfig| !taken.contains(&holdings::number(port));
    ports.into_iter().filter(is_free).collect()
}

fn apply(world: &mut World, op: &Op, created: usize) {
    let snapshot = world.snapshot();
    match *op {
        Op::Network { n, has_subnet } => {
            let Some(present) = find(&snapshot, n) else {
                let subnet = format!("10.0.0.{}/29", 8 * (n + 1));
                let subnet = if has_subnet { subnet.as_str() } else { "" };
                let mut new = network(&format!("net{n}"), subnet);
                new.id = format!("network{created}");
                if check_ipam(new.spec(), snapshot.all::<Network>()).is_ok() {
                    world.create(new);
                }
                return;
            };
            let needs = |spec: &TaskSpec| spec.networks.iter().any(|it| it.target == present.id);
            let mut services = snapshot.all::<Service>();
            let mut tasks = snapshot.all::<Task>();
            if !services.any(|service| needs(service.spec().task()))
                && !tasks.any(|task| task.service_id.is_empty() && needs(task.spec()))
            {
                world.remove::<Network>(&present.id);
            }
        }
        Op::Service {
            n,
            networks,
            ports: kind,
            replicas,
            is_dnsrr,
        } => {
            let id = format!("service{n}");
            let wanted = (0..NETWORKS).filter(|bit| networks & (1 << bit) != 0);
            let wanted = wanted.filter_map(|n| Some(&*find(&snapshot, n)?.id));
            let wanted: Vec<_> = wanted.collect();
            let ports = ports(world, &id, if is_dnsrr { 0 } else { kind });
            let mode = match is_dnsrr {
                true => ResolutionMode::Dnsrr,
                false => ResolutionMode::Vip,
            };
            let change = |service: &mut Service| {
                let spec = service.spec_mut();
                spec.mode = Some(Mode::Replicated(ReplicatedService { replicas }));
                spec.task_mut().networks = attach(&wanted);
                spec.endpoint = Some(EndpointSpec {
                    mode: mode.into(),
                    ports,
                });
            };
            if snapshot.get::<Service>(&id).is_some() {
                world.change::<Service>(&id, |service| {
                    service.spec_version = service.meta().version;
                    change(service);
                });
            } else {
                let mut service = service(replicas);
                service.id.clone_from(&id);
                let annotations = service.spec_mut().annotations_mut();
                annotations.name = id;
                let stack = (
                    skep_model::labels::STACK.to_owned(),
                    format!("stack{}", n % 2),
                );
                annotations.labels.extend((n > 0).then_some(stack));
                service.spec_version = Some(Version { index: 1 });
                change(&mut service);
                world.create(service);
            }
        }
        Op::RemoveService(n) => {
            let id = format!("service{n}");
            if snapshot.get::<Service>(&id).is_some() {
                world.remove::<Service>(&id);
            }
        }
        Op::Attach { n, address } => {
            let node = snapshot.all::<Node>().next();
            let (Some(node), Some(network)) = (node, find(&snapshot, n)) else {
                return;
            };
            let mut task = Task {
                id: format!("attachment{created}"),
                node_id: node.id.clone(),
                desired_state: TaskState::Running.into(),
                ..Task::default()
            };
            task.status_mut().set_state(TaskState::New);
            let spec = task.spec_mut();
            spec.runtime = Some(Runtime::Attachment(NetworkAttachmentSpec::default()));
            spec.networks = attach(&[&network.id]);
            let address = address.map(|last| format!("10.0.0.{}", 8 * (n + 1) + last));
            spec.networks[0].addresses = address.into_iter().collect();
            world.create(task);
        }
        Op::Detach(n) => {
            let tasks = snapshot.all::<Task>();
            let tasks: Vec<_> = tasks.filter(|task| task.service_id.is_empty()).collect();
            if let Some(task) = tasks.get(usize::from(n) % tasks.len().max(1)) {
                world.remove::<Task>(&task.id);
            }
        }
        Op::Fail(n) => {
            let tasks: Vec<_> = snapshot
                .all::<Task>()
                .filter(|task| is_on_node(task))
                .collect();
            if let Some(task) = tasks.get(usize::from(n) % tasks.len().max(1)) {
                world.report(&task.id, TaskState::Failed).unwrap();
            }
        }
        Op::Node(n, to) => {
            let id = format!("n{n}");
            if snapshot.get::<Node>(&id).is_some() {
                world.node_state(&id, to);
            }
        }
        Op::Toggle(n) => {
            let id = format!("n{n}");
            match snapshot.get::<Node>(&id) {
                Some(_) => world.remove::<Node>(&id),
                None => world.create(node(&id)),
            }
        }
        Op::ChangeLeader => world.change_leader(),
        Op::Run(_) | Op::Hurry(_) => {}
    }
}

/// Checks that nothing is allocated twice.
fn check(snapshot: &Snapshot) -> Result<(), TestCaseError> {
    let networks: Vec<_> = snapshot.all::<Network>().collect();
    let allocated: Vec<_> = networks.iter().filter(|it| is_allocated(it)).collect();
    for (n, network) in allocated.iter().enumerate() {
        for other in &allocated[n + 1..] {
            for subnet in ipam::subnets(network) {
                let is_free = !ipam::subnets(other).any(|it| ipam::overlap(it, subnet));
                prop_assert!(is_free, "{network:?} overlaps with {other:?}");
            }
            let vnis = |network: &Network| vni::of(network.driver_state.as_ref()).unwrap();
            let (own, others) = (vnis(network), vnis(other));
            prop_assert!(own.iter().all(|vni| !others.contains(vni)), "{own:?}");
        }
    }

    let mut users = BTreeMap::new();
    let attached = snapshot
        .all::<Task>()
        .flat_map(|it| holdings::of_task(it).map(|(network, ip)| (&*network.id, ip, &it.id)));
    let nodes = snapshot
        .all::<Node>()
        .flat_map(|it| holdings::of_node(it).map(|(network, ip)| (&*network.id, ip, &it.id)));
    let services = snapshot
        .all::<Service>()
        .flat_map(|it| holdings::of_service(it).map(|(network, ip)| (network, ip, &it.id)));
    for (id, address, user) in attached.chain(nodes).chain(services) {
        let other = users.insert((id, address), user);
        prop_assert!(other.is_none(), "{address} of {id}: {user} and {other:?}");
        if let Some(network) = snapshot.get::<Network>(id) {
            let config = &network.ipam.as_ref().unwrap().configs[0];
            let subnet: ipnet::IpNet = config.subnet.parse().unwrap();
            prop_assert!(subnet.contains(&address), "{address} of {network:?}");
            prop_assert_ne!(&config.gateway, &address.to_string());
        }
    }

    let mut owners = BTreeMap::new();
    for service in snapshot.all::<Service>() {
        for (port, is_allocated) in holdings::ports_of(service) {
            let other = is_allocated.then(|| owners.insert(port, &service.id));
            prop_assert!(other.flatten().is_none(), "{port:?} {:?}", service.id);
        }
    }
    Ok(())
}

/// Checks that a new allocator would allocate nothing, and that each waiting task has a reason. If a task has several
/// reasons to wait, the new allocator may name another one.
fn check_rest(world: &World) -> Result<(), TestCaseError> {
    let snapshot = world.snapshot();
    let plan = Allocator::default().plan(&View {
        snapshot: &snapshot,
        trigger: &Trigger::Resync,
        now: world.now(),
    });
    for write in plan.writes {
        let Write::Update(AnyObject::Task(new)) = &write else {
            return Err(TestCaseError::fail(format!("{write:?}")));
        };
        let mut present = Task::clone(snapshot.get::<Task>(&new.id).unwrap());
        present.status_mut().err.clone_from(&new.status().err);
        prop_assert_eq!(&present, &**new);
    }
    for task in snapshot.find::<Task>(By::task_state(TaskState::New)) {
        let is_needed = task.desired_state() < TaskState::Shutdown;
        prop_assert!(!is_needed || !task.status().err.is_empty(), "{task:?}");
    }
    // A node has a load balancer wherever its tasks need one.
    for task in snapshot.all::<Task>().filter(|task| is_on_node(task)) {
        let Some(node) = snapshot.get::<Node>(&task.node_id) else {
            continue;
        };
        for attachment in &task.networks {
            let id = attachment.network_id();
            let mut balancers = node.attachments.iter();
            let has_one = balancers.any(|balancer| holdings::id(balancer) == id);
            // A node that joins after the subnet is full gets no address.
            let usage = attachment
                .network
                .iter()
                .flat_map(|it| usage(&snapshot, it));
            let is_full = usage.into_iter().all(|it| it.used == it.total);
            prop_assert!(has_one || is_full, "{id} on {} for {}", node.id, task.id);
        }
    }
    Ok(())
}

/// Checks that each write of a new allocator is right without the others. A write fails if somebody else changed its
/// object first.
fn check_each_write(world: &World) -> Result<(), TestCaseError> {
    let snapshot = world.snapshot();
    let plan = Allocator::default().plan(&View {
        snapshot: &snapshot,
        trigger: &Trigger::Resync,
        now: world.now(),
    });
    for write in plan.writes {
        let mut copy = World::new(&snapshot, world.now());
        copy.update(|tx| write.apply(tx)).unwrap();
        check(&copy.snapshot())?;
    }
    Ok(())
}

/// Checks that an allocator which has followed other leaders would change the same objects as a new one.
fn check_follower(world: &World, followed: &[Snapshot]) -> Result<(), TestCaseError> {
    let snapshot = world.snapshot();
    let changed = |followed| {
        let plan = follower(followed).plan(&View {
            snapshot: &snapshot,
            trigger: &Trigger::Resync,
            now: world.now(),
        });
        let mut changes = Vec::new();
        for write in &plan.writes {
            write.present(&snapshot, &mut changes);
        }
        Vec::from_iter(changes.iter().map(|change| change.object().id().to_owned()))
    };
    prop_assert_eq!(changed(followed), changed(&[]));
    Ok(())
}

fn follower(followed: &[Snapshot]) -> Allocator {
    let mut allocator = Allocator::default();
    for snapshot in followed {
        allocator.follow(snapshot);
    }
    allocator
}

/// A follower looks at the store after each `period` of steps.
fn run(ops: &[Op], period: usize) -> Result<(), TestCaseError> {
    let mut world = World::with_nodes(NODES.into());
    world.change::<Cluster>("cluster", |cluster| {
        cluster.default_address_pool = vec!["10.0.0.0/26".to_owned()];
        cluster.subnet_size = 29;
    });
    world.create(network("ingress", "10.1.0.0/28"));
    let (mut followed, mut is_due) = (Vec::new(), (0..).map(|step| step % period == 0));
    for (n, op) in ops.iter().enumerate() {
        apply(&mut world, op, n);
        if matches!(op, Op::ChangeLeader) && n % 2 == 0 {
            world.remove_reconcilers();
            for reconciler in crate::all_with(follower(&followed)) {
                world.add_reconciler(reconciler);
            }
        }
        let (Op::Run(steps) | Op::Hurry(steps)) = op else {
            continue;
        };
        world.is_hurried = matches!(op, Op::Hurry(_));
        for _ in 0..*steps {
            check_each_write(&world)?;
            check_follower(&world, &followed)?;
            if is_due.next() == Some(true) {
                followed.push(world.snapshot());
            }
            world.decide();
            check(&world.snapshot())?;
            world.act();
        }
    }
    world.is_hurried = false;
    world.rest();
    check(&world.snapshot())?;
    check_rest(&world)?;

    // After all objects are removed, all allocations are free again.
    for service in world.snapshot().all::<Service>() {
        world.remove::<Service>(service.id());
    }
    for n in 0..NODES {
        if world.snapshot().get::<Node>(&format!("n{n}")).is_some() {
            world.node_state(&format!("n{n}"), node_status::State::Ready);
        }
    }
    world.rest();
    let snapshot = world.snapshot();
    for task in snapshot.all::<Task>() {
        world.remove::<Task>(task.id());
    }
    world.rest();
    let snapshot = world.snapshot();
    for network in snapshot.all::<Network>().filter(|it| it.id != "ingress") {
        let usage = usage(&snapshot, network);
        prop_assert!(usage.iter().all(|it| it.used == 0), "{usage:?}");
    }
    Ok(())
}

/// The ingress network is full. The waiting tasks of one service then stop needing it, while those of another still do.
#[test]
fn a_blocked_task_is_tried_again_when_its_service_changes() {
    let service = |n, ports, replicas| Op::Service {
        n,
        networks: 0,
        ports,
        replicas,
        is_dnsrr: false,
    };
    let network = |n, has_subnet| Op::Network { n, has_subnet };
    let ops = [
        service(0, 4, 4),
        network(1, true),
        network(1, false),
        service(2, 2, 6),
        service(1, 2, 6),
        Op::Run(7),
        service(0, 4, 5),
        Op::RemoveService(2),
        network(3, false),
        service(2, 3, 4),
        Op::Hurry(5),
        network(3, false),
    ];
    run(&ops, 1).unwrap();
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

    #[test]
    fn nothing_is_given_twice_and_a_new_leader_agrees(ops in prop::collection::vec(op(), 0..40), period in 1..8_usize) {
        run(&ops, period)?;
    }
}
