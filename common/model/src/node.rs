//! The name of a node, and what it reports about itself.

use skep_proto::v1::Node;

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

/// Returns the host name that a node reports. It is empty until the node has reported for the first time.
pub fn own_hostname(node: &Node) -> &str {
    node.description.as_ref().map_or("", |it| &it.hostname)
}

/// Returns an engine label of a node.
pub fn label<'a>(node: &'a Node, name: &str) -> Option<&'a str> {
    let engine = node.description.as_ref()?.engine.as_ref()?;
    engine.labels.get(name).map(String::as_str)
}

/// Whether the node reports a plugin.
pub fn has_plugin(node: &Node, kind: &str, name: &str) -> bool {
    let engine = node.description.iter().flat_map(|it| &it.engine);
    let mut plugins = engine.flat_map(|engine| &engine.plugins);
    plugins.any(|plugin| plugin.r#type == kind && plugin.name == name)
}
