use super::{Map, Topology, Version};
use crate::json::object;

object! {
    /// A volume: `GET /volumes/{name}`.
    Volume {
        omit "ClusterVolume" cluster_volume: Option<ClusterVolume>,
        omit "CreatedAt" created_at: String,
        always "Driver" driver: String,
        always "Labels" labels: Map,
        always "Mountpoint" mountpoint: String,
        always "Name" name: String,
        always "Options" options: Map,
        always "Scope" scope: String,
    }

    /// The body of `POST /volumes/create`.
    VolumeCreate as "volume.CreateOptions" {
        omit "ClusterVolumeSpec" cluster_volume_spec: Option<ClusterVolumeSpec>,
        omit "Driver" driver: String,
        omit "DriverOpts" driver_opts: Map,
        omit "Labels" labels: Map,
        omit "Name" name: String,
    }

    /// The body of `PUT /volumes/{id}`.
    VolumeUpdate {
        always "Spec" spec: Option<ClusterVolumeSpec>,
    }

    /// The spec and the state of a cluster volume.
    ClusterVolume {
        always "ID" id: String,
        always "Version" version: Version,
        always "CreatedAt" created_at: String,
        always "UpdatedAt" updated_at: String,
        always "Spec" spec: ClusterVolumeSpec,
        omit "PublishStatus" publish_status: Vec<PublishStatus>,
        omit "Info" info: Option<VolumeInfo>,
    }

    /// The desired state of a cluster volume.
    ClusterVolumeSpec {
        omit "Group" group: String,
        omit "AccessMode" access_mode: Option<AccessMode>,
        omit "AccessibilityRequirements" accessibility_requirements: Option<TopologyRequirement>,
        omit "CapacityRange" capacity_range: Option<CapacityRange>,
        omit "Secrets" secrets: Vec<VolumeSecret>,
        omit "Availability" availability: String,
    }

    /// The rules for sharing a volume between nodes and tasks, and its access type.
    AccessMode {
        omit "Scope" scope: String,
        omit "Sharing" sharing: String,
        omit "MountVolume" mount_volume: Option<MountVolume>,
        omit "BlockVolume" block_volume: Option<BlockVolume>,
    }

    /// The access type of a volume that is mounted as a file system.
    MountVolume {
        omit "FsType" fs_type: String,
        omit "MountFlags" mount_flags: Vec<String>,
    }

    /// The access type of a volume that is used as a raw block device.
    BlockVolume {}

    /// The locations from which a volume must be reachable.
    TopologyRequirement {
        omit "Requisite" requisite: Vec<Topology>,
        omit "Preferred" preferred: Vec<Topology>,
    }

    /// The requested size of a volume.
    CapacityRange {
        always "RequiredBytes" required_bytes: i64,
        always "LimitBytes" limit_bytes: i64,
    }

    /// A secret that the CSI plugin needs.
    VolumeSecret {
        always "Key" key: String,
        always "Secret" secret: String,
    }

    /// The progress of publishing a volume to one node.
    PublishStatus {
        omit "NodeID" node_id: String,
        omit "State" state: String,
        omit "PublishContext" publish_context: Map,
    }

    /// The properties of a volume that the CSI plugin reports.
    VolumeInfo {
        omit "CapacityBytes" capacity_bytes: i64,
        omit "VolumeContext" volume_context: Map,
        omit "VolumeID" volume_id: String,
        omit "AccessibleTopology" accessible_topology: Vec<Topology>,
    }
}
