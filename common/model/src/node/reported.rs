//! Reads the host name, the engine labels and the plugins that a node reports.

use skep_proto::v1::Node;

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

/// Whether an engine label has this word, between commas. `None` if the node lacks the label.
pub(crate) fn lists(node: &Node, name: &str, word: &str) -> Option<bool> {
    Some(label(node, name)?.split(',').any(|listed| listed == word))
}
