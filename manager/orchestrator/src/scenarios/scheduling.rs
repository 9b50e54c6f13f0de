//! Scenarios for the scheduler: the reasons why a node cannot run a task, and the messages for
//! users.

use skep_proto::v1::{
    DiscreteGenericResource, Driver, EndpointSpec, EngineDescription, GenericResource,
    GlobalService, NamedGenericResource, NetworkAttachmentConfig, Node, Placement,
    PluginDescription, PortConfig, ReplicatedService, ResourceRequirements, Resources,
    RestartPolicy, Service, TaskState, generic_resource::Resource, node_spec::Availability,
    node_status, port_config::PublishMode, service_spec::Mode,
};
use skep_store::Object;

use super::{by_node, world};
use crate::{
    facts::state,
    world::{SERVICE, World, node, service, service_of},
};
#[test]
fn reservations_bound_what_a_node_takes() {
    let mut world = World::with_nodes(2);
    let mut service = service(5);
    service.spec_mut().task_mut().resources = Some(ResourceRequirements {
        reservations: Some(Resources {
            nano_cpus: 2_000_000_000,
            ..Resources::default()
        }),
        ..ResourceRequirements::default()
    });
    world.create(service);
    world.settle();
    assert_eq!(world.running().len(), 4);
    let waiting = world
        .tasks()
        .into_iter()
        .find(|t| state(t) == TaskState::Pending)
        .unwrap();
    assert_eq!(
        waiting.status().err,
        "no suitable node (insufficient resources on 2 nodes): needs 2 reserved CPUs; the largest free \
         number is 0 on n0"
    );
    let version = waiting.version();
    world.node_state("n0", node_status::State::Unknown);
    world.node_state("n0", node_status::State::Ready);
    world.rest();
    let waiting = world
        .tasks()
        .into_iter()
        .find(|t| state(t) == TaskState::Pending)
        .unwrap();
    assert_eq!(
        waiting.version(),
        version,
        "the same reason is not written again"
    );
    world.create(node("n2"));
    world.rest();
    assert_eq!(world.running().len(), 5);
    assert!(
        world
            .running()
            .iter()
            .all(|task| task.status().err.is_empty())
    );
}

/// Returns the error of the first task of the service that waits.
fn reason(world: &World) -> String {
    let tasks = world.tasks().into_iter();
    let mut waiting = tasks.filter(|task| state(task) == TaskState::Pending);
    waiting.next().unwrap().status().err.clone()
}

#[test]
fn r51_a_waiting_task_says_what_would_help() {
    let mut world = World::with_nodes(3);
    let mut service = service(4);
    service.spec_mut().task_mut().resources = Some(ResourceRequirements {
        reservations: Some(Resources {
            memory_bytes: 5 << 30,
            ..Resources::default()
        }),
        ..ResourceRequirements::default()
    });
    world.create(service);
    world.settle();
    let needs =
        "no suitable node (insufficient resources on 3 nodes): needs 5 GiB of reserved memory";
    let free = "the largest free amount is 2.45 GiB on n0";
    assert_eq!(reason(&world), format!("{needs}; {free}"));
    // More memory on another node changes only the details of the message. They are refreshed after some seconds.
    world.change::<Node>("n2", |node| {
        let description = node.description.get_or_insert_default();
        description.resources.get_or_insert_default().memory_bytes = 10 << 30;
        description.hostname = "larger".to_owned();
    });
    world.change::<Node>("n1", |node| {
        let description = node.description.get_or_insert_default();
        description.resources.get_or_insert_default().memory_bytes = (10 << 30) - 1;
    });
    world.availability("n2", Availability::Pause);
    world.settle();
    let needs = "no suitable node (insufficient resources on 2 nodes; 1 node not available for new tasks): \
                 needs 5 GiB of reserved memory";
    let free = "the largest free amount is 4.99 GiB on n1; larger is paused";
    assert_eq!(reason(&world), format!("{needs}; {free}"));
    world.change::<Node>("n1", |node| {
        let description = node.description.get_or_insert_default();
        description.resources.get_or_insert_default().memory_bytes = 9 << 30;
    });
    world.settle();
    assert_eq!(reason(&world), format!("{needs}; {free}"));
    world.rest();
    let free = "the largest free amount is 4 GiB on n1; larger is paused";
    assert_eq!(reason(&world), format!("{needs}; {free}"));
    world.availability("n2", Availability::Active);
    world.settle();
    assert_eq!(world.running().len(), 4);
}

#[test]
fn n14_a_constraint_that_no_node_meets_is_named() {
    let mut world = World::with_nodes(2);
    for (id, zone) in [("n0", "a"), ("n1", "b")] {
        world.change::<Node>(id, |node| {
            let labels = &mut node.spec_mut().annotations_mut().labels;
            labels.insert("zone".to_owned(), zone.to_owned());
        });
    }
    let mut check = |constraints: &[&str], fact: &str| {
        let mut service = service(1);
        service.spec_mut().task_mut().placement = Some(Placement {
            constraints: constraints.iter().map(|&text| text.to_owned()).collect(),
            ..Placement::default()
        });
        world.create(service);
        world.rest();
        let start = "no suitable node (scheduling constraints not satisfied on 2 nodes)";
        assert_eq!(reason(&world), format!("{start}: {fact}"));
        world.remove::<Service>(SERVICE);
        world.rest();
    };
    check(
        &["node.labels.zone!=a", "node.labels.zone == c"],
        "no available node meets node.labels.zone == c; they have a, b",
    );
    check(
        &["node.labels.disk==ssd"],
        "no available node meets node.labels.disk==ssd; none has this label",
    );
    check(
        &["node.labels.zone!=a", "node.id==n0"],
        "no available node meets all constraints together",
    );
    check(
        &["rack==large"],
        "rack==large is not about a property of nodes. A label of a node is node.labels.NAME",
    );
}

#[test]
fn generic_resources_are_counted_assigned_and_given_back() {
    let resource = |resource| GenericResource {
        resource: Some(resource),
    };
    let gpu = |value: &str| {
        resource(Resource::NamedResourceSpec(NamedGenericResource {
            kind: "gpu".to_owned(),
            value: value.to_owned(),
        }))
    };
    let gpus = |value: i64| {
        resource(Resource::DiscreteResourceSpec(DiscreteGenericResource {
            kind: "gpu".to_owned(),
            value,
        }))
    };
    let mut world = World::with_nodes(0);
    for (id, offered) in [("n0", vec![gpu("a"), gpu("b")]), ("n1", vec![gpus(1)])] {
        let mut node = node(id);
        let description = node.description.get_or_insert_default();
        description.resources.get_or_insert_default().generic = offered;
        world.create(node);
    }
    world.create(node("n2"));
    let mut service = service(4);
    service.spec_mut().task_mut().resources = Some(ResourceRequirements {
        reservations: Some(Resources {
            generic: vec![gpus(1)],
            ..Resources::default()
        }),
        ..ResourceRequirements::default()
    });
    service.spec_mut().task_mut().restart = Some(RestartPolicy::default());
    world.create(service);
    world.settle();
    let mut assigned: Vec<_> = world
        .running()
        .iter()
        .map(|task| {
            (
                task.node_id.clone(),
                task.assigned_generic_resources.clone(),
            )
        })
        .collect();
    assigned.sort_by_key(|(node, resources)| (node.clone(), format!("{resources:?}")));
    let expected = [
        ("n0", vec![gpu("a")]),
        ("n0", vec![gpu("b")]),
        ("n1", vec![gpus(1)]),
    ];
    assert_eq!(
        assigned,
        expected.map(|(node, resources)| (node.to_owned(), resources))
    );
    let waiting = |world: &World| {
        world
            .tasks()
            .into_iter()
            .find(|task| state(task) == TaskState::Pending)
    };
    assert_eq!(
        waiting(&world).unwrap().status().err,
        "no suitable node (insufficient resources on 3 nodes): needs 1 of the resource gpu; the largest \
         free number is 0 on n0"
    );
    // When a task ends, the waiting task gets its resource.
    let ends = world
        .running()
        .into_iter()
        .find(|task| task.assigned_generic_resources == [gpu("a")])
        .unwrap();
    world.report(&ends.id, TaskState::Complete).unwrap();
    world.settle();
    assert!(waiting(&world).is_none());
    let heirs = world.running();
    let heirs = heirs
        .iter()
        .filter(|task| task.assigned_generic_resources == [gpu("a")]);
    assert_eq!(heirs.count(), 1);
}

#[test]
fn a_node_without_the_plugin_is_passed_over() {
    let mut world = World::with_nodes(1);
    let mut engine = node("n1");
    engine.description.get_or_insert_default().engine = Some(EngineDescription {
        plugins: vec![PluginDescription {
            r#type: "Log".to_owned(),
            name: "json-file".to_owned(),
        }],
        ..EngineDescription::default()
    });
    world.availability("n0", Availability::Pause);
    world.create(engine);
    let mut service = service(1);
    service.spec_mut().task_mut().log_driver = Some(Driver {
        name: "fluentd".to_owned(),
        ..Driver::default()
    });
    world.create(service);
    world.rest();
    assert_eq!(
        world.tasks()[0].status().err,
        "no suitable node (1 node not available for new tasks; missing plugin on 1 node): no available node has the \
         log driver fluentd; n0 is paused"
    );
    world.availability("n0", Availability::Active);
    world.rest();
    assert_eq!(by_node(&world).into_keys().collect::<Vec<_>>(), ["n0"]);
}

#[test]
fn a_task_goes_to_a_node_that_supports_its_settings_or_waits_with_that_reason() {
    use skep_model::ability::{self, Ability};
    use skep_proto::v1::{ContainerSpec, task_spec::Runtime};

    for mode in [
        Mode::Replicated(ReplicatedService { replicas: 1 }),
        Mode::Global(GlobalService {}),
    ] {
        // This node has no abilities in its labels, like a Docker engine.
        let mut world = World::with_nodes(1);
        let mut service = service_of(mode);
        service.spec_mut().task_mut().runtime = Some(Runtime::Container(ContainerSpec {
            image: "web".to_owned(),
            labels: [("skep.devices".to_owned(), "/dev/fuse".to_owned())].into(),
            ..Default::default()
        }));
        world.create(service);
        world.rest();
        let why = world.tasks()[0].status().err.clone();
        assert!(
            why.contains("unsupported settings") && why.contains("devices"),
            "{why}"
        );

        let mut own = node("n1");
        let description = own.description.get_or_insert_default();
        description.engine.get_or_insert_default();
        ability::report(description, [Ability::HostAccess]);
        world.create(own);
        world.settle();
        let live = world
            .tasks()
            .into_iter()
            .filter(|it| it.desired_state() == TaskState::Running);
        assert_eq!(Vec::from_iter(live.map(|it| it.node_id.clone())), ["n1"]);
    }
}

#[test]
fn without_nodes_tasks_say_so_and_wait() {
    let mut world = world(0, 1);
    assert_eq!(world.tasks()[0].status().err, "no suitable node");
    world.create(node("n0"));
    world.settle();
    assert_eq!(world.running().len(), 1);
}

#[test]
fn a_preassigned_task_is_confirmed_or_told_why_not() {
    let mut world = World::with_nodes(2);
    world.change::<Node>("n1", |node| node.description = None);
    let mut service = service_of(Mode::Global(GlobalService {}));
    service.spec_mut().task_mut().resources = Some(ResourceRequirements {
        reservations: Some(Resources {
            memory_bytes: 1,
            ..Resources::default()
        }),
        ..ResourceRequirements::default()
    });
    world.create(service);
    world.plan_only();
    let tasks = world.tasks();
    let status = |node: &str| {
        tasks
            .iter()
            .find(|task| task.node_id == node)
            .unwrap()
            .status()
    };
    assert_eq!(status("n0").state(), TaskState::Assigned);
    let message = "scheduler confirmed task can run on preassigned node";
    assert_eq!(status("n0").message, message);
    assert_eq!(status("n1").state(), TaskState::Pending);
    assert_eq!(status("n1").err, "insufficient resources on 1 node");
}

#[test]
fn networks_and_ingress_ports_keep_tasks_waiting_with_a_reason() {
    let mut world = World::with_nodes(1);
    let mut service = service(1);
    service.spec_mut().task_mut().networks = vec![NetworkAttachmentConfig {
        target: "blue".to_owned(),
        ..Default::default()
    }];
    world.create(service);
    world.rest();
    let task = world.tasks()[0].clone();
    assert_eq!(state(&task), TaskState::New);
    assert_eq!(
        task.status().err,
        "network blue does not exist; create it, or detach the service from it"
    );
    let port = |publish_mode: PublishMode| PortConfig {
        publish_mode: publish_mode.into(),
        target_port: 80,
        published_port: 8080,
        ..PortConfig::default()
    };
    let publish = |service: &mut Service, mode| {
        service.spec_mut().task_mut().networks.clear();
        let ports = vec![port(mode)];
        service.spec_mut().endpoint = Some(EndpointSpec {
            ports,
            ..EndpointSpec::default()
        });
    };
    world.update_service(|service| publish(service, PublishMode::Ingress));
    world.rest();
    let task = world.tasks().pop().unwrap();
    assert_eq!(
        task.status().err,
        "service needs ingress network, but no ingress network is present; create one, or publish the ports in host \
         mode"
    );
    world.update_service(|service| {
        publish(service, PublishMode::Host);
        service.spec_mut().mode = Some(Mode::Replicated(ReplicatedService { replicas: 2 }));
    });
    world.rest();
    assert_eq!(world.running().len(), 1);
    assert_eq!(
        world.running()[0].endpoint.as_ref().unwrap().ports,
        [port(PublishMode::Host)]
    );
    let tasks = world.tasks();
    let reasons: Vec<_> = tasks.iter().map(|task| &*task.status().err).collect();
    let wanted = "no suitable node (host-mode port already in use on 1 node)";
    assert!(reasons.contains(&wanted), "{reasons:?}");
}

#[test]
fn a_thousand_tasks_are_placed_in_one_plan() {
    let mut world = World::with_nodes(5);
    world.create(service(1000));
    world.rest();
    assert_eq!(by_node(&world).into_values().collect::<Vec<_>>(), [200; 5]);
}

/// Returns two nodes, of which `n0` reports a full disk.
fn with_a_full_disk() -> World {
    let mut world = World::with_nodes(2);
    world.change::<Node>("n0", |node| {
        let engine = node
            .description
            .get_or_insert_default()
            .engine
            .get_or_insert_default();
        let label = skep_model::executor::DISK_FULL.to_owned();
        engine.labels.insert(label, "/var/lib".to_owned());
    });
    world
}

#[test]
fn a_node_with_a_full_disk_gets_only_tasks_that_no_other_can_run() {
    let placed = |placement: Placement, mode: Option<Mode>| {
        let (mut world, mut service) = (with_a_full_disk(), service(3));
        service.spec_mut().task_mut().placement = Some(placement);
        if mode.is_some() {
            service.spec_mut().mode = mode;
        }
        world.create(service);
        world.settle();
        let counts = by_node(&world);
        ["n0", "n1"].map(|id| counts.get(id).copied().unwrap_or(0))
    };
    assert_eq!(placed(Placement::default(), None), [0, 3]);
    let two_each = Placement {
        max_replicas: 2,
        ..Placement::default()
    };
    assert_eq!(placed(two_each, None), [1, 2]);
    let only_there = Placement {
        constraints: vec!["node.id==n0".into()],
        ..Placement::default()
    };
    assert_eq!(placed(only_there, None), [3, 0]);
    assert_eq!(
        placed(Placement::default(), Some(Mode::Global(GlobalService {}))),
        [1, 1]
    );
}
