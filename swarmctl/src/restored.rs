//! Tells a restored cluster from its original. Both have the same cluster ID and CA, and only their nodes differ.

use skep_proto::v1::Node;

/// The label of a new node with the IDs of the lost nodes whose place it has taken.
pub(crate) const REPLACES: &str = "skep.replaces";

/// Whether a restore has put `node` in the place of the node `id`.
pub(crate) fn replaces(node: &Node, id: &str) -> bool {
    let ids = node.spec().annotations().labels.get(REPLACES);
    ids.is_some_and(|ids| ids.split(',').any(|own| own == id))
}

/// Whether the node `id` belongs to the original of the cluster that has these nodes.
pub(crate) fn is_of_original(nodes: &[Node], id: &str) -> bool {
    nodes.iter().any(|node| replaces(node, id))
}
