//! The node of the manager that founds or restores a cluster.

use skep_proto::v1::{
    Certificate, IssuanceStatus, Node, NodeRole, NodeSpec,
    issuance_status::State,
    node_spec::{Availability, Membership},
};

/// Returns the node object of the first manager. Other nodes get theirs when they join.
pub(crate) fn first_node(id: &str, availability: Availability) -> Node {
    Node {
        id: id.to_owned(),
        role: NodeRole::Manager.into(),
        spec: Some(NodeSpec {
            desired_role: NodeRole::Manager.into(),
            membership: Membership::Accepted.into(),
            availability: availability.into(),
            ..Default::default()
        }),
        certificate: Some(Certificate {
            role: NodeRole::Manager.into(),
            cn: id.to_owned(),
            status: Some(IssuanceStatus {
                state: State::Issued.into(),
                err: String::new(),
            }),
            ..Default::default()
        }),
        ..Default::default()
    }
}
