//! Tasks and their specs.

use skep_proto::v1::{
    self, TaskState, generic_resource::Resource, placement_preference::Preference,
    restart_policy::RestartCondition, task_spec::Runtime, task_status::RuntimeStatus,
};

use super::{Invalid, container, network, values, words};
use crate::api;

/// Returns the ID that the container of a task has in this API, if no engine runs it. Nodes name it by the ID of the
/// task, but `docker inspect` must find the task under that.
pub fn container_id(task_id: &str) -> String {
    let digest = ring::digest::digest(&ring::digest::SHA256, task_id.as_bytes());
    digest
        .as_ref()
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect()
}

fn is_container(task: &v1::Task) -> bool {
    let spec = skep_model::service::container(task.spec());
    spec.is_some_and(|it| !["", skep_model::executor::PROCESS_IMAGE].contains(&it.image.as_str()))
}

/// The runtime that engines use for plugins, and the type of its payload.
const PLUGIN: &str = "plugin";
const PLUGIN_URL: &str = "types.docker.com/RuntimePlugin";

/// The payload of the runtime `plugin`, as engines store it.
#[derive(Clone, PartialEq, prost::Message)]
struct PluginSpec {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    remote: String,
    #[prost(message, repeated, tag = "3")]
    privileges: Vec<PluginPrivilege>,
    #[prost(bool, tag = "4")]
    disabled: bool,
    #[prost(string, repeated, tag = "5")]
    env: Vec<String>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct PluginPrivilege {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    description: String,
    #[prost(string, repeated, tag = "3")]
    value: Vec<String>,
}

/// A task as `GET /tasks` returns it.
pub fn to_json(task: &v1::Task) -> api::Task {
    let (meta, status) = (task.meta(), task.status());
    let container = status.runtime_status.as_ref();
    let ports = status.port_status.iter().flat_map(|status| &status.ports);
    api::Task {
        id: task.id.clone(),
        version: values::version(meta.version()),
        created_at: values::time(meta.created_at.as_ref()),
        updated_at: values::time(meta.updated_at.as_ref()),
        name: task.annotations().name.clone(),
        labels: task.annotations().labels.clone(),
        spec: spec_to_json(task.spec()),
        service_id: task.service_id.clone(),
        slot: task.slot,
        node_id: task.node_id.clone(),
        status: api::TaskStatus {
            timestamp: values::time(status.timestamp.as_ref()),
            state: words::word::<TaskState>(status.state),
            message: status.message.clone(),
            err: status.err.clone(),
            container_status: container.map(|RuntimeStatus::Container(container)| {
                api::ContainerStatus {
                    container_id: match container.container_id == task.id && is_container(task) {
                        true => container_id(&task.id),
                        false => container.container_id.clone(),
                    },
                    pid: container.pid.into(),
                    exit_code: container.exit_code.into(),
                }
            }),
            port_status: api::PortStatus {
                ports: ports.map(network::port).collect(),
            },
        },
        desired_state: words::word::<TaskState>(task.desired_state),
        networks_attachments: task.networks.iter().map(network::attachment).collect(),
        generic_resources: generic_resources(&task.assigned_generic_resources),
        job_iteration: task.job_iteration.as_ref().map(values::version),
        volumes: task.volumes.iter().map(volume).collect(),
    }
}

fn volume(volume: &v1::VolumeAttachment) -> api::VolumeAttachment {
    api::VolumeAttachment {
        id: volume.id.clone(),
        source: volume.source.clone(),
        target: volume.target.clone(),
    }
}

/// Converts a task spec to JSON. Omits the name of the runtime, which appears only in services.
pub(super) fn spec_to_json(spec: &v1::TaskSpec) -> api::TaskSpec {
    let mut converted = api::TaskSpec {
        resources: resources(spec),
        restart_policy: spec.restart.as_ref().map(restart_policy),
        placement: spec.placement.as_ref().map(placement),
        networks: spec.networks.iter().map(network::wish).collect(),
        log_driver: spec.log_driver.as_ref().map(values::driver),
        force_update: spec.force_update,
        ..Default::default()
    };
    match &spec.runtime {
        None => (),
        Some(Runtime::Container(spec)) => {
            converted.container_spec = Some(Box::new(container::to_json(spec)));
        }
        Some(Runtime::Attachment(spec)) => {
            converted.runtime = "attachment".to_owned();
            converted.network_attachment_spec = Some(api::NetworkAttachmentSpec {
                container_id: spec.container_id.clone(),
            });
        }
        Some(Runtime::Generic(spec)) if spec.kind == PLUGIN => {
            converted.plugin_spec = spec.payload.as_ref().and_then(plugin);
        }
        // The Docker API has no field for the payload of other runtimes.
        Some(Runtime::Generic(spec)) => converted.runtime = spec.kind.clone(),
    }
    converted
}

/// Returns the name of the runtime for the JSON of a service spec.
pub(super) fn runtime(spec: &v1::TaskSpec) -> String {
    match &spec.runtime {
        None => String::new(),
        Some(Runtime::Container(_)) => "container".to_owned(),
        Some(Runtime::Attachment(_)) => "attachment".to_owned(),
        Some(Runtime::Generic(spec)) => spec.kind.clone(),
    }
}

pub(super) fn spec_from_json(spec: api::TaskSpec) -> Result<v1::TaskSpec, Invalid> {
    let pids = spec.resources.as_ref().and_then(|it| it.limits.as_ref());
    let pids = pids.map(|limits| limits.pids).unwrap_or_default();
    let mismatch = || Invalid::new("mismatched Runtime and *Spec fields");
    let resources = spec.resources.map(resources_from_json).transpose()?;
    let runtime = match spec.runtime.as_str() {
        "" | "container" => {
            let spec = spec.container_spec.ok_or_else(mismatch)?;
            let mut container = container::from_json(*spec)?;
            container.pids_limit = pids;
            Runtime::Container(container)
        }
        PLUGIN => plugin_from_json(spec.plugin_spec.ok_or_else(mismatch)?),
        _ => return Err(Invalid::new("unsupported runtime")),
    };
    let restart = spec.restart_policy.map(restart_policy_from_json);
    Ok(v1::TaskSpec {
        resources,
        restart: restart.transpose()?,
        placement: spec.placement.map(placement_from_json),
        log_driver: spec.log_driver.map(values::driver_from_json),
        networks: spec
            .networks
            .into_iter()
            .map(network::wish_from_json)
            .collect(),
        force_update: spec.force_update,
        resource_references: Vec::new(),
        runtime: Some(runtime),
    })
}

fn plugin(payload: &skep_proto::Any) -> Option<api::PluginSpec> {
    let spec = <PluginSpec as prost::Message>::decode(&*payload.value).ok()?;
    let privileges = spec.privileges.into_iter();
    Some(api::PluginSpec {
        name: spec.name,
        remote: spec.remote,
        privileges: privileges
            .map(|privilege| api::PluginPrivilege {
                name: privilege.name,
                description: privilege.description,
                value: privilege.value,
            })
            .collect(),
        disabled: spec.disabled,
        env: spec.env,
    })
}

fn plugin_from_json(spec: api::PluginSpec) -> Runtime {
    let privileges = spec.privileges.into_iter();
    let payload = PluginSpec {
        name: spec.name,
        remote: spec.remote,
        privileges: privileges
            .map(|privilege| PluginPrivilege {
                name: privilege.name,
                description: privilege.description,
                value: privilege.value,
            })
            .collect(),
        disabled: spec.disabled,
        env: spec.env,
    };
    Runtime::Generic(v1::GenericRuntimeSpec {
        kind: PLUGIN.to_owned(),
        payload: Some(skep_proto::Any {
            type_url: PLUGIN_URL.to_owned(),
            value: prost::Message::encode_to_vec(&payload),
        }),
    })
}

pub(super) fn generic_resources(resources: &[v1::GenericResource]) -> Vec<api::GenericResource> {
    let mut converted = Vec::with_capacity(resources.len());
    for resource in resources {
        let mut one = api::GenericResource::default();
        match &resource.resource {
            None => continue,
            Some(Resource::NamedResourceSpec(named)) => {
                one.named_resource_spec = Some(api::NamedGenericResource {
                    kind: named.kind.clone(),
                    value: named.value.clone(),
                });
            }
            Some(Resource::DiscreteResourceSpec(discrete)) => {
                one.discrete_resource_spec = Some(api::DiscreteGenericResource {
                    kind: discrete.kind.clone(),
                    value: discrete.value,
                });
            }
        }
        converted.push(one);
    }
    converted
}

fn generic_resource_from_json(resource: api::GenericResource) -> Option<v1::GenericResource> {
    let discrete = resource.discrete_resource_spec.map(|it| {
        let (kind, value) = (it.kind, it.value);
        Resource::DiscreteResourceSpec(v1::DiscreteGenericResource { kind, value })
    });
    let named = resource.named_resource_spec.map(|it| {
        let (kind, value) = (it.kind, it.value);
        Resource::NamedResourceSpec(v1::NamedGenericResource { kind, value })
    });
    let resource = Some(discrete.or(named)?);
    Some(v1::GenericResource { resource })
}

/// Converts the resources of a task to JSON. They include the PID limit, which the control API stores in the container
/// spec.
fn resources(spec: &v1::TaskSpec) -> Option<api::ResourceRequirements> {
    let pids = match &spec.runtime {
        Some(Runtime::Container(container)) => container.pids_limit,
        _ => 0,
    };
    if spec.resources.is_none() && pids == 0 {
        return None;
    }
    let given = spec.resources.clone().unwrap_or_default();
    let limits = given.limits.map(|limits| api::Limit {
        nano_cpus: limits.nano_cpus,
        memory_bytes: limits.memory_bytes,
        pids,
    });
    let only_pids = (pids != 0).then(|| api::Limit {
        pids,
        ..Default::default()
    });
    Some(api::ResourceRequirements {
        limits: limits.or(only_pids),
        reservations: given.reservations.as_ref().map(reservations),
        swap_bytes: given.swap_bytes,
        memory_swappiness: given.memory_swappiness,
    })
}

pub(super) fn reservations(resources: &v1::Resources) -> api::Resources {
    api::Resources {
        nano_cpus: resources.nano_cpus,
        memory_bytes: resources.memory_bytes,
        generic_resources: generic_resources(&resources.generic),
    }
}

fn resources_from_json(
    resources: api::ResourceRequirements,
) -> Result<v1::ResourceRequirements, Invalid> {
    let memory = resources.limits.as_ref().map(|limits| limits.memory_bytes);
    if resources.swap_bytes.is_some() && memory.unwrap_or_default() == 0 {
        return Err(Invalid::new(
            "memory swap provided, but no memory-limit was set",
        ));
    }
    Ok(v1::ResourceRequirements {
        limits: resources.limits.map(|limits| v1::Resources {
            nano_cpus: limits.nano_cpus,
            memory_bytes: limits.memory_bytes,
            generic: Vec::new(),
        }),
        reservations: resources.reservations.map(|resources| {
            let generic = resources.generic_resources.into_iter();
            v1::Resources {
                nano_cpus: resources.nano_cpus,
                memory_bytes: resources.memory_bytes,
                generic: generic.filter_map(generic_resource_from_json).collect(),
            }
        }),
        swap_bytes: resources.swap_bytes,
        memory_swappiness: resources.memory_swappiness,
    })
}

fn restart_policy(policy: &v1::RestartPolicy) -> api::RestartPolicy {
    api::RestartPolicy {
        condition: words::word::<RestartCondition>(policy.condition),
        delay: policy.delay.as_ref().map(values::nanos),
        max_attempts: Some(policy.max_attempts),
        window: policy.window.as_ref().map(values::nanos),
    }
}

fn restart_policy_from_json(policy: api::RestartPolicy) -> Result<v1::RestartPolicy, Invalid> {
    let condition = match policy.condition.as_str() {
        // The default is `any`, although the first value of the enum is `none`.
        "" => RestartCondition::Any.into(),
        word => words::required::<RestartCondition>("RestartCondition", word)?,
    };
    Ok(v1::RestartPolicy {
        condition,
        delay: policy.delay.map(values::duration),
        max_attempts: policy.max_attempts.unwrap_or_default(),
        window: policy.window.map(values::duration),
    })
}

fn placement(placement: &v1::Placement) -> api::Placement {
    let preferences = placement.preferences.iter();
    let preferences = preferences.filter_map(|it| it.preference.as_ref());
    let platforms = placement.platforms.iter();
    api::Placement {
        constraints: placement.constraints.clone(),
        preferences: preferences
            .map(|Preference::Spread(spread)| api::PlacementPreference {
                spread: Some(api::SpreadOver {
                    spread_descriptor: spread.spread_descriptor.clone(),
                }),
            })
            .collect(),
        max_replicas: placement.max_replicas,
        platforms: platforms.map(platform).collect(),
    }
}

pub(super) fn platform(platform: &v1::Platform) -> api::Platform {
    api::Platform {
        architecture: platform.architecture.clone(),
        os: platform.os.clone(),
    }
}

fn placement_from_json(placement: api::Placement) -> v1::Placement {
    let preferences = placement.preferences.into_iter();
    let preferences = preferences.filter_map(|preference| preference.spread);
    let platforms = placement.platforms.into_iter();
    v1::Placement {
        constraints: placement.constraints,
        preferences: preferences
            .map(|spread| v1::PlacementPreference {
                preference: Some(Preference::Spread(v1::SpreadOver {
                    spread_descriptor: spread.spread_descriptor,
                })),
            })
            .collect(),
        platforms: platforms
            .map(|platform| v1::Platform {
                architecture: platform.architecture,
                os: platform.os,
            })
            .collect(),
        max_replicas: placement.max_replicas,
    }
}
