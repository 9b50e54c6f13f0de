//! Objects of realistic size, for benchmarks and memory tests.

use skep_proto::{
    Duration, Shared, Timestamp,
    v1::{
        Annotations, ContainerSpec, ContainerStatus, IpamConfig, Meta, Network, NetworkAttachment,
        Node, NodeDescription, NodeSpec, NodeStatus, ResourceRequirements, Resources,
        RestartPolicy, TaskSpec, TaskState, TaskStatus, Version, node_spec::Membership,
        node_status, task_spec, task_status,
    },
};

use crate::{Attachment, Task};

/// The number of tasks of each service.
const TASKS_PER_SERVICE: u64 = 100;

/// The number of tasks on each node.
const TASKS_PER_NODE: u64 = 20;

/// Returns an ID of 25 characters that depends only on `number`.
pub fn id(number: u64) -> String {
    // SplitMix64 gives neighbouring numbers unrelated IDs, as random IDs are.
    let mut state = number.wrapping_mul(2).wrapping_add(1);
    let mut random = || {
        state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    };
    (0..25)
        .map(|_| char::from(b"0123456789abcdefghijklmnopqrstuvwxyz"[(random() % 36) as usize]))
        .collect()
}

/// Returns the ID of the node on which task `number` runs.
pub fn node_of(number: u64) -> String {
    id((1 << 40) + number / TASKS_PER_NODE)
}

/// Returns the ID of the service to which task `number` belongs.
pub fn service_of(number: u64) -> String {
    id((1 << 41) + number / TASKS_PER_SERVICE)
}

/// Returns a node that is ready.
pub fn node(number: u64) -> Node {
    Node {
        id: id(number),
        spec: Some(NodeSpec {
            membership: Membership::Accepted.into(),
            ..Default::default()
        }),
        description: Some(NodeDescription {
            hostname: format!("node-{number}.example"),
            ..Default::default()
        }),
        status: Some(NodeStatus {
            state: node_status::State::Ready.into(),
            addr: "192.0.2.1".to_owned(),
            ..Default::default()
        }),
        ..Default::default()
    }
}

/// Returns a running task of a replicated service with an image, environment, arguments and labels.
pub fn task(number: u64) -> Task {
    let time = Timestamp {
        seconds: 1_700_000_000,
        nanos: 123_456_789,
    };
    let labels = |prefix: &str| {
        ["team", "stage"]
            .map(|key| (format!("{prefix}.{key}"), "production".to_owned()))
            .into()
    };
    let service = service_of(number);
    Task {
        id: id(number),
        meta: Some(Meta {
            version: Some(Version { index: number + 1 }),
            created_at: Some(time),
            updated_at: Some(time),
        }),
        spec: Some(Shared::from(TaskSpec {
            resources: Some(ResourceRequirements {
                reservations: Some(Resources {
                    nano_cpus: 100_000_000,
                    memory_bytes: 64 << 20,
                    ..Default::default()
                }),
                ..Default::default()
            }),
            restart: Some(RestartPolicy {
                delay: Some(Duration {
                    seconds: 5,
                    nanos: 0,
                }),
                ..Default::default()
            }),
            runtime: Some(task_spec::Runtime::Container(ContainerSpec {
                image: "registry.example/team/web:1.27.3".to_owned(),
                labels: labels("example.container"),
                args: ["serve", "--listen=0.0.0.0:8080"].map(str::to_owned).into(),
                env: [
                    "STAGE=production",
                    "LOG_LEVEL=info",
                    "DATABASE=db.example:5432",
                ]
                .map(str::to_owned)
                .into(),
                ..Default::default()
            })),
            ..Default::default()
        })),
        slot: number % TASKS_PER_SERVICE + 1,
        node_id: node_of(number),
        annotations: Some(Shared::default()),
        service_annotations: Some(Shared::from(Annotations {
            name: format!("web-{}", &service[..5]),
            labels: labels("example.service"),
            ..Default::default()
        })),
        service_id: service,
        status: Some(TaskStatus {
            timestamp: Some(time),
            state: TaskState::Running.into(),
            message: "started".to_owned(),
            runtime_status: Some(task_status::RuntimeStatus::Container(ContainerStatus {
                container_id: format!("{}{}", id(number), id(number + 1)),
                pid: 4242,
                exit_code: 0,
            })),
            ..Default::default()
        }),
        desired_state: TaskState::Running.into(),
        spec_version: Some(Version { index: 17 }),
        ..Default::default()
    }
}

/// Like [`task`], with two networks, and ten labels on its service.
pub fn connected_task(number: u64) -> Task {
    let mut task = task(number);
    let labels = (2..10).map(|it| (format!("example.service.label-{it}"), "value".to_owned()));
    task.service_annotations_mut().labels.extend(labels);
    for at in 0..2 {
        let mut network = Network {
            id: id((1 << 44) + at),
            ..Default::default()
        };
        network.spec_mut().annotations_mut().name = format!("network-{at}");
        network.driver_state.get_or_insert_default().name = "overlay".to_owned();
        network.ipam.get_or_insert_default().configs = vec![IpamConfig {
            subnet: format!("10.{at}.0.0/16"),
            gateway: format!("10.{at}.0.1"),
            ..Default::default()
        }];
        task.networks.push(Attachment::from(NetworkAttachment {
            network: Some(network),
            addresses: vec![format!(
                "10.{at}.{}.{}/16",
                number / 256 % 256,
                number % 256
            )],
            aliases: vec!["web".to_owned()],
            ..Default::default()
        }));
    }
    task
}
