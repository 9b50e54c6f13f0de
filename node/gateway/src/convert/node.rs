//! Nodes.

use skep_proto::v1::{
    self, NodeRole, node_spec::Availability, node_spec::Membership, node_status,
    raft_member_status::Reachability,
};

use super::{Invalid, task, values, words};
use crate::{api, json::Base64};

/// A node as `GET /nodes` returns it.
pub fn to_json(node: &v1::Node) -> api::Node {
    let (meta, spec, status) = (node.meta(), node.spec(), node.status());
    let manager = node.manager_status.as_ref();
    api::Node {
        id: node.id.clone(),
        version: values::version(meta.version()),
        created_at: values::time(meta.created_at.as_ref()),
        updated_at: values::time(meta.updated_at.as_ref()),
        spec: api::NodeSpec {
            name: spec.annotations().name.clone(),
            labels: spec.annotations().labels.clone(),
            role: words::word::<NodeRole>(spec.desired_role),
            availability: words::word::<Availability>(spec.availability),
        },
        description: node
            .description
            .as_ref()
            .map(description)
            .unwrap_or_default(),
        status: api::NodeStatus {
            state: words::word::<node_status::State>(status.state),
            message: status.message.clone(),
            addr: status.addr.clone(),
        },
        manager_status: manager.map(|manager| api::ManagerStatus {
            leader: manager.leader,
            reachability: words::word::<Reachability>(manager.reachability),
            addr: manager.addr.clone(),
        }),
    }
}

/// Converts the spec of a node for the control API. The membership is copied from the current spec, because the Docker
/// API has no field for it.
///
/// # Errors
/// Returns the engine's message if role or availability are missing or not known.
pub fn spec_from_json(
    spec: api::NodeSpec,
    current: &v1::NodeSpec,
) -> Result<v1::NodeSpec, Invalid> {
    Ok(v1::NodeSpec {
        annotations: values::annotations(spec.name, spec.labels),
        desired_role: words::required::<NodeRole>("Role", &spec.role)?,
        membership: current.membership,
        availability: words::required::<Availability>("Availability", &spec.availability)?,
    })
}

/// Parses a value of the filter `role`.
pub fn role(word: &str) -> Option<NodeRole> {
    words::Word::find(word)
}

/// Parses a value of the filter `membership`.
pub fn membership(word: &str) -> Option<Membership> {
    words::Word::find(word)
}

/// Parses the availability in a request to create or join a swarm.
pub fn availability(word: &str) -> Option<Availability> {
    words::Word::find(word)
}

fn description(description: &v1::NodeDescription) -> api::NodeDescription {
    let platform = description.platform.as_ref();
    let engine = description.engine.as_ref();
    let tls_info = description.tls_info.as_ref();
    let resources = description.resources.as_ref();
    api::NodeDescription {
        hostname: description.hostname.clone(),
        platform: platform.map(task::platform).unwrap_or_default(),
        resources: resources.map(task::reservations).unwrap_or_default(),
        engine: engine.map(engine_description).unwrap_or_default(),
        tls_info: tls_info
            .map(|info| api::TlsInfo {
                trust_root: String::from_utf8_lossy(&info.trust_root).into_owned(),
                cert_issuer_subject: Base64(info.cert_issuer_subject.clone()),
                cert_issuer_public_key: Base64(info.cert_issuer_public_key.clone()),
            })
            .unwrap_or_default(),
        csi_info: description.csi_info.iter().map(csi_info).collect(),
    }
}

fn engine_description(engine: &v1::EngineDescription) -> api::EngineDescription {
    let plugins = engine.plugins.iter().map(|plugin| api::PluginDescription {
        r#type: plugin.r#type.clone(),
        name: plugin.name.clone(),
    });
    api::EngineDescription {
        engine_version: engine.engine_version.clone(),
        labels: engine.labels.clone(),
        plugins: plugins.collect(),
    }
}

fn csi_info(info: &v1::NodeCsiInfo) -> api::NodeCsiInfo {
    api::NodeCsiInfo {
        plugin_name: info.plugin_name.clone(),
        node_id: info.node_id.clone(),
        max_volumes_per_node: info.max_volumes_per_node,
        accessible_topology: info.accessible_topology.as_ref().map(values::topology),
    }
}
