use super::{Map, Platform, Resources, TlsInfo, Topology, Version};
use crate::json::object;

object! {
    /// A node: `GET /nodes/{id}`.
    Node {
        always "ID" id: String,
        always "Version" version: Version,
        always "CreatedAt" created_at: String,
        always "UpdatedAt" updated_at: String,
        always "Spec" spec: NodeSpec,
        always "Description" description: NodeDescription,
        always "Status" status: NodeStatus,
        omit "ManagerStatus" manager_status: Option<ManagerStatus>,
    }

    /// The body of `POST /nodes/{id}/update`.
    NodeSpec {
        omit "Name" name: String,
        always "Labels" labels: Map,
        omit "Role" role: String,
        omit "Availability" availability: String,
    }

    /// The properties that a node reports about itself.
    NodeDescription {
        omit "Hostname" hostname: String,
        always "Platform" platform: Platform,
        always "Resources" resources: Resources,
        always "Engine" engine: EngineDescription,
        always "TLSInfo" tls_info: TlsInfo,
        omit "CSIInfo" csi_info: Vec<NodeCsiInfo>,
    }

    /// The container engine of a node.
    EngineDescription {
        omit "EngineVersion" engine_version: String,
        omit "Labels" labels: Map,
        omit "Plugins" plugins: Vec<PluginDescription>,
    }

    /// A plugin that an engine offers.
    PluginDescription {
        omit "Type" r#type: String,
        omit "Name" name: String,
    }

    /// A node as one CSI plugin sees it.
    NodeCsiInfo {
        omit "PluginName" plugin_name: String,
        omit "NodeID" node_id: String,
        omit "MaxVolumesPerNode" max_volumes_per_node: i64,
        omit "AccessibleTopology" accessible_topology: Option<Topology>,
    }

    /// The observed state of a node.
    NodeStatus {
        omit "State" state: String,
        omit "Message" message: String,
        omit "Addr" addr: String,
    }

    /// A manager as a member of the Raft group.
    ManagerStatus {
        omit "Leader" leader: bool,
        omit "Reachability" reachability: String,
        omit "Addr" addr: String,
    }
}
