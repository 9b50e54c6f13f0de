use super::{ContainerSpec, Driver, Map, Network, Platform, PortConfig, Version};
use crate::json::object;

object! {
    /// A task: `GET /tasks/{id}`.
    Task {
        always "ID" id: String,
        always "Version" version: Version,
        always "CreatedAt" created_at: String,
        always "UpdatedAt" updated_at: String,
        omit "Name" name: String,
        always "Labels" labels: Map,
        always "Spec" spec: TaskSpec,
        omit "ServiceID" service_id: String,
        omit "Slot" slot: u64,
        omit "NodeID" node_id: String,
        always "Status" status: TaskStatus,
        omit "DesiredState" desired_state: String,
        omit "NetworksAttachments" networks_attachments: Vec<NetworkAttachment>,
        omit "GenericResources" generic_resources: Vec<GenericResource>,
        omit "JobIteration" job_iteration: Option<Version>,
        omit "Volumes" volumes: Vec<VolumeAttachment>,
    }

    /// The spec of a task: its workload, resources and placement.
    TaskSpec {
        omit "ContainerSpec" container_spec: Option<Box<ContainerSpec>>,
        omit "PluginSpec" plugin_spec: Option<PluginSpec>,
        omit "NetworkAttachmentSpec" network_attachment_spec: Option<NetworkAttachmentSpec>,
        omit "Resources" resources: Option<ResourceRequirements>,
        omit "RestartPolicy" restart_policy: Option<RestartPolicy>,
        omit "Placement" placement: Option<Placement>,
        omit "Networks" networks: Vec<NetworkAttachmentConfig>,
        omit "LogDriver" log_driver: Option<Driver>,
        always "ForceUpdate" force_update: u64,
        omit "Runtime" runtime: String,
    }

    /// A plugin that is installed on each node.
    PluginSpec {
        omit "name" name: String,
        omit "remote" remote: String,
        omit "privileges" privileges: Vec<PluginPrivilege>,
        omit "disabled" disabled: bool,
        omit "env" env: Vec<String>,
    }

    /// A privilege that is granted to a plugin.
    PluginPrivilege {
        omit "name" name: String,
        omit "description" description: String,
        omit "value" value: Vec<String>,
    }

    /// A standalone container that is attached to a network.
    NetworkAttachmentSpec {
        always "ContainerID" container_id: String,
    }

    /// A request to attach a task to a network. It refers to the network by name or ID.
    NetworkAttachmentConfig {
        omit "Target" target: String,
        omit "Aliases" aliases: Vec<String>,
        omit "DriverOpts" driver_opts: Map,
    }

    /// Limits and reservations.
    ResourceRequirements {
        omit "Limits" limits: Option<Limit>,
        omit "Reservations" reservations: Option<Resources>,
        omit "SwapBytes" swap_bytes: Option<i64>,
        omit "MemorySwappiness" memory_swappiness: Option<i64>,
    }

    /// The resource limits of a task.
    Limit {
        omit "NanoCPUs" nano_cpus: i64,
        omit "MemoryBytes" memory_bytes: i64,
        omit "Pids" pids: i64,
    }

    /// An amount of the resources of a node.
    Resources {
        omit "NanoCPUs" nano_cpus: i64,
        omit "MemoryBytes" memory_bytes: i64,
        omit "GenericResources" generic_resources: Vec<GenericResource>,
    }

    /// A user-defined resource. One of the two fields is set.
    GenericResource {
        omit "NamedResourceSpec" named_resource_spec: Option<NamedGenericResource>,
        omit "DiscreteResourceSpec" discrete_resource_spec: Option<DiscreteGenericResource>,
    }

    /// A resource with a name, such as one particular GPU.
    NamedGenericResource {
        omit "Kind" kind: String,
        omit "Value" value: String,
    }

    /// A resource that is only counted.
    DiscreteGenericResource {
        omit "Kind" kind: String,
        omit "Value" value: i64,
    }

    /// The policy for replacing a task that has ended.
    RestartPolicy {
        omit "Condition" condition: String,
        omit "Delay" delay: Option<i64>,
        omit "MaxAttempts" max_attempts: Option<u64>,
        omit "Window" window: Option<i64>,
    }

    /// The rules that select the nodes for a task.
    Placement {
        omit "Constraints" constraints: Vec<String>,
        omit "Preferences" preferences: Vec<PlacementPreference>,
        omit "MaxReplicas" max_replicas: u64,
        omit "Platforms" platforms: Vec<Platform>,
    }

    /// A placement preference. The scheduler follows it if possible.
    PlacementPreference {
        always "Spread" spread: Option<SpreadOver>,
    }

    /// Even distribution over the values of a label.
    SpreadOver {
        always "SpreadDescriptor" spread_descriptor: String,
    }

    /// The observed state of a task.
    TaskStatus {
        always "Timestamp" timestamp: String,
        omit "State" state: String,
        omit "Message" message: String,
        omit "Err" err: String,
        omit "ContainerStatus" container_status: Option<ContainerStatus>,
        always "PortStatus" port_status: PortStatus,
    }

    /// The status of a task's container.
    ContainerStatus {
        always "ContainerID" container_id: String,
        always "PID" pid: i64,
        always "ExitCode" exit_code: i64,
    }

    /// Ports that the node has published for one task.
    PortStatus {
        omit "Ports" ports: Vec<PortConfig>,
    }

    /// An allocated network attachment of a task.
    NetworkAttachment {
        always "Network" network: Network,
        omit "Addresses" addresses: Vec<String>,
    }

    /// The cluster volume that serves a mount of a task.
    VolumeAttachment {
        omit "ID" id: String,
        omit "Source" source: String,
        omit "Target" target: String,
    }
}
