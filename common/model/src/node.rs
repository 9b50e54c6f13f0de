//! The name of a node, and what it reports about itself.

pub(crate) mod reported;

use skep_proto::v1::Node;

pub use self::reported::{has_plugin, label, own_hostname};

/// Returns the name of a node: the name in its spec, or else its host name, or else its ID.
pub fn name(node: &Node) -> &str {
    let names = [node.spec().annotations().name.as_str(), hostname(node)];
    let name = names.into_iter().find(|name| !name.is_empty());
    name.unwrap_or(&node.id)
}

/// Returns the host name of a node's machine.
pub fn hostname(node: &Node) -> &str {
    crate::machine::shared_name(node).unwrap_or_else(|| own_hostname(node))
}
