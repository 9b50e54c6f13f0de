//! The initial objects for tests.

use skep_proto::v1::{
    ContainerSpec, IpamConfig, IpamOptions, Network, NetworkAttachmentConfig, Node,
    NodeDescription, ReplicatedService, Resources, Service, TaskSpec, Version, node_status,
    service_spec::Mode, task_spec::Runtime,
};
use skep_store::Task;

use super::SERVICE;

/// Returns a container runtime with this image.
pub(crate) fn container(image: &str) -> Runtime {
    let image = image.to_owned();
    Runtime::Container(ContainerSpec {
        image,
        ..ContainerSpec::default()
    })
}

/// Returns the image of a task.
pub(crate) fn image(task: &Task) -> String {
    match &task.spec().runtime {
        Some(Runtime::Container(container)) => container.image.clone(),
        _ => String::new(),
    }
}

/// Returns a ready node with 4 CPUs and 8 GB of memory.
pub(crate) fn node(id: &str) -> Node {
    let mut node = Node {
        id: id.to_owned(),
        description: Some(NodeDescription {
            hostname: id.to_owned(),
            resources: Some(Resources {
                nano_cpus: 4_000_000_000,
                memory_bytes: 8_000_000_000,
                ..Resources::default()
            }),
            ..NodeDescription::default()
        }),
        ..Node::default()
    };
    node.status_mut().set_state(node_status::State::Ready);
    node
}

/// Returns a replicated service with the image `v1`.
pub(crate) fn service(replicas: u64) -> Service {
    service_of(Mode::Replicated(ReplicatedService { replicas }))
}

/// Returns a service with the image `v1`.
pub(crate) fn service_of(mode: Mode) -> Service {
    let mut service = Service {
        id: SERVICE.to_owned(),
        spec_version: Some(Version { index: 1 }),
        ..Service::default()
    };
    let spec = service.spec_mut();
    spec.annotations_mut().name = "web".to_owned();
    spec.task = Some(TaskSpec {
        runtime: Some(container("v1")),
        ..TaskSpec::default()
    });
    spec.mode = Some(mode);
    service
}

/// Returns a network whose ID is its name. Without a subnet, the allocator chooses one.
pub(crate) fn network(name: &str, subnet: &str) -> Network {
    let mut network = Network {
        id: name.to_owned(),
        ..Network::default()
    };
    let spec = network.spec_mut();
    name.clone_into(&mut spec.annotations_mut().name);
    spec.ingress = name == "ingress";
    if !subnet.is_empty() {
        spec.ipam = Some(IpamOptions {
            configs: vec![IpamConfig {
                subnet: subnet.to_owned(),
                ..IpamConfig::default()
            }],
            ..IpamOptions::default()
        });
    }
    network
}

/// Returns the attachments to these networks, as a spec requests them.
pub(crate) fn attach(networks: &[&str]) -> Vec<NetworkAttachmentConfig> {
    let attachments = networks.iter().map(|network| NetworkAttachmentConfig {
        target: (*network).to_owned(),
        ..NetworkAttachmentConfig::default()
    });
    attachments.collect()
}
