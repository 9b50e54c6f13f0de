//! Changes the spec of a node.

use skep_client::{Client, Conflicts};
use skep_proto::v1::{GetNodeRequest, Node, NodeSpec, UpdateNodeRequest};

use crate::Error;

/// Updates `node` with the changes of `edit`. Repeats this with a new copy if the node has changed meanwhile.
/// Managers also write to nodes, for example when one connects.
pub(super) async fn write(
    client: &Client,
    mut node: Node,
    edit: impl Fn(&mut NodeSpec),
) -> Result<Node, Error> {
    let mut control = client.control();
    let node_id = node.id.clone();
    let missing = || Error::answer("no node");
    let mut conflicts = Conflicts::default();
    loop {
        edit(node.spec_mut());
        let request = UpdateNodeRequest {
            node_id: node_id.clone(),
            node_version: Some(*node.meta().version()),
            spec: node.spec.take(),
        };
        match control.update_node(request).await {
            Ok(reply) => return reply.into_inner().node.ok_or_else(missing),
            Err(status) => conflicts.retry(status).await?,
        }
        let request = GetNodeRequest {
            node_id: node_id.clone(),
        };
        node = control
            .get_node(request)
            .await?
            .into_inner()
            .node
            .ok_or_else(missing)?;
    }
}
