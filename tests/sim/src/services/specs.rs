//! Random specs of services.

use std::time::Duration;

use rand::{RngExt, rngs::StdRng};
use skep_orchestrator::agents::Agents;
use skep_proto::v1::{
    ContainerSpec, EndpointSpec, GlobalJob, GlobalService, NetworkAttachmentConfig, Placement,
    PortConfig, ReplicatedJob, ReplicatedService, ResourceRequirements, Resources, RestartPolicy,
    ServiceSpec, TaskSpec, TaskState, UpdateConfig, port_config::PublishMode,
    restart_policy::RestartCondition, service_spec::Mode, task_spec::Runtime,
    update_config::UpdateOrder,
};

/// The ID of the network that some services use.
pub(super) const NETWORK: &str = "blue";
/// The CPU time of each node, in the unit of reservations.
pub(super) const CPUS: i64 = 4;
/// An image whose tasks fail soon after they have started.
const CRASHES: &str = "crashes";
/// An image that cannot be prepared.
const REJECTED: &str = "rejected";
/// An image whose tasks end with success at once, which is a failure for a service that runs for ever.
const EXITS: &str = "exits";
/// A restart delay that is longer than a run.
pub(super) const LONG_DELAY: Duration = Duration::from_secs(3600);

/// Returns the agents that know these images.
pub(super) fn agents() -> Agents {
    Agents {
        broken: [
            (REJECTED.to_owned(), TaskState::Rejected),
            (EXITS.to_owned(), TaskState::Complete),
        ]
        .into(),
        crashes: [(CRASHES.to_owned(), Duration::from_millis(200))].into(),
    }
}

/// Whether the tasks of the image can run.
pub(super) fn is_good(image: &str) -> bool {
    ![CRASHES, REJECTED, EXITS].contains(&image)
}

fn wire(millis: u64) -> Option<skep_proto::Duration> {
    Duration::from_millis(millis).try_into().ok()
}

fn container(image: String) -> Option<Runtime> {
    Some(Runtime::Container(ContainerSpec {
        image,
        ..ContainerSpec::default()
    }))
}

fn good_image(rng: &mut StdRng) -> Option<Runtime> {
    container(format!("v{}", rng.random_range(0..8)))
}

fn update(rng: &mut StdRng) -> UpdateConfig {
    UpdateConfig {
        parallelism: rng.random_range(0..4),
        delay: wire(rng.random_range(0..2) * 500),
        failure_action: rng.random_range(0..3),
        max_failure_ratio: [0.0, 0.0, 0.0, 0.5][rng.random_range(0..4)],
        monitor: wire([100, 500, 1500, 4000][rng.random_range(0..4)]),
        order: match rng.random_bool(0.35) {
            true => UpdateOrder::StartFirst.into(),
            false => UpdateOrder::StopFirst.into(),
        },
    }
}

fn replicas(rng: &mut StdRng) -> Option<Mode> {
    let replicas = rng.random_range(0..7);
    Some(Mode::Replicated(ReplicatedService { replicas }))
}

fn mode(rng: &mut StdRng) -> Option<Mode> {
    match rng.random_range(0..10) {
        0..6 => replicas(rng),
        6..8 => Some(Mode::Global(GlobalService {})),
        8 => Some(Mode::ReplicatedJob(ReplicatedJob {
            max_concurrent: rng.random_range(1..4),
            total_completions: rng.random_range(1..6),
        })),
        _ => Some(Mode::GlobalJob(GlobalJob {})),
    }
}

fn endpoint(rng: &mut StdRng) -> Option<EndpointSpec> {
    let (mode, published_port) = match rng.random_range(0..6) {
        0 => (PublishMode::Host, rng.random_range(8080..8082)),
        1..3 => (PublishMode::Ingress, 0),
        _ => return None,
    };
    Some(EndpointSpec {
        ports: vec![PortConfig {
            target_port: 80,
            published_port,
            publish_mode: mode.into(),
            ..PortConfig::default()
        }],
        ..EndpointSpec::default()
    })
}

fn resources(rng: &mut StdRng) -> Option<ResourceRequirements> {
    Some(ResourceRequirements {
        reservations: Some(Resources {
            nano_cpus: [0, 1, 1, 2][rng.random_range(0..4)],
            ..Resources::default()
        }),
        ..ResourceRequirements::default()
    })
}

fn placement(rng: &mut StdRng) -> Option<Placement> {
    rng.random_bool(0.2).then(|| Placement {
        constraints: vec![format!("node.id!=n{}", rng.random_range(0..3))],
        ..Placement::default()
    })
}

fn networks(rng: &mut StdRng) -> Vec<NetworkAttachmentConfig> {
    let attachment = rng.random_bool(0.3).then(|| NetworkAttachmentConfig {
        target: NETWORK.to_owned(),
        ..NetworkAttachmentConfig::default()
    });
    attachment.into_iter().collect()
}

/// Returns the spec of a new service. Its image works.
pub(super) fn draw(name: String, rng: &mut StdRng) -> ServiceSpec {
    let task = TaskSpec {
        runtime: good_image(rng),
        resources: resources(rng),
        restart: Some(RestartPolicy {
            condition: RestartCondition::Any.into(),
            delay: match rng.random_bool(0.08) {
                true => LONG_DELAY.try_into().ok(),
                false => wire(rng.random_range(0..4) * 250),
            },
            max_attempts: [0, 0, 0, 1, 3][rng.random_range(0..5)],
            ..RestartPolicy::default()
        }),
        placement: placement(rng),
        networks: networks(rng),
        ..TaskSpec::default()
    };
    let mut spec = ServiceSpec {
        task: Some(task),
        mode: mode(rng),
        update: rng.random_bool(0.9).then(|| update(rng)),
        rollback: rng.random_bool(0.7).then(|| update(rng)),
        endpoint: endpoint(rng),
        ..ServiceSpec::default()
    };
    spec.annotations_mut().name = name;
    spec
}

/// Returns a change of the image, ports, networks or other parts of a spec. The image may be one that does not work.
pub(super) fn change(rng: &mut StdRng) -> impl FnOnce(&mut ServiceSpec) + use<> {
    let image = match rng.random_range(0..12) {
        0..2 => container(CRASHES.to_owned()),
        2 => container(REJECTED.to_owned()),
        3 => container(EXITS.to_owned()),
        _ => good_image(rng),
    };
    let image = rng.random_bool(0.85).then_some(image);
    let networks = rng.random_bool(0.3).then(|| networks(rng));
    let settings = rng.random_bool(0.5).then(|| (update(rng), update(rng)));
    let resources = rng.random_bool(0.2).then(|| resources(rng));
    let placement = rng.random_bool(0.2).then(|| placement(rng));
    let endpoint = rng.random_bool(0.35).then(|| endpoint(rng));
    move |spec| {
        if let Some((update, rollback)) = settings {
            (spec.update, spec.rollback) = (Some(update), Some(rollback));
        }
        if let Some(endpoint) = endpoint {
            spec.endpoint = endpoint;
        }
        let task = spec.task_mut();
        task.runtime = image.unwrap_or(task.runtime.take());
        if let Some(networks) = networks {
            task.networks = networks;
        }
        task.resources = resources.unwrap_or(task.resources.take());
        task.placement = placement.unwrap_or(task.placement.take());
    }
}

/// Returns a change of the number of replicas. It does nothing to services of other modes.
pub(super) fn scale(rng: &mut StdRng) -> impl FnOnce(&mut ServiceSpec) + use<> {
    let replicas = replicas(rng);
    move |spec| {
        if let Some(Mode::Replicated(_)) = spec.mode {
            spec.mode = replicas;
        }
    }
}
