//! Finds a server among those that the contexts have saved, and removes it from them.

use skep_model::node;

use crate::{
    host::{Contexts, Ssh},
    servers::View,
};

/// The facts about a server that are known before the login.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Found {
    pub login: Ssh,
    /// Its node, which may have been removed already. The certificate on the server overrides this.
    pub node_id: Option<String>,
}

/// Looks for a server in the contexts of this cluster, and else for the only node with its name, ID or address.
pub(super) fn find(contexts: &Contexts, view: &View, given: &Ssh) -> Found {
    let contexts = contexts.contexts.values();
    let ours = contexts.filter(|context| context.cluster_id == view.cluster.id);
    let saved = ours.flat_map(|context| &context.servers);
    let saved = Vec::from_iter(saved.filter_map(|(id, url)| Some((id, Ssh::server(url).ok()?))));
    let name = given.hostname();
    let is_bare = given.name() == name;
    let mut named = view.nodes.iter().filter(|node| {
        // One address can lead to several servers, each with a port of its own.
        given.port().is_none() && [node::name(node), &node.id, &node.status().addr].contains(&name)
    });
    let named = named.next().filter(|_| named.next().is_none());
    let same = saved.iter().filter(|(_, ssh)| ssh.is_same_server(given));
    // A server that has joined twice is saved twice.
    let same = same.max_by_key(|(id, _)| view.node(id).is_some());
    let node_id = same.map(|(id, _)| *id).or(named.map(|node| &node.id));
    let login = saved.iter().find(|(id, _)| is_bare && Some(*id) == node_id);
    Found {
        login: login.map_or(given, |(_, ssh)| ssh).clone(),
        node_id: node_id.cloned(),
    }
}

/// Removes the server of a node from all contexts of this cluster. Returns whether one of them had it.
pub(super) fn forget(contexts: &mut Contexts, view: &View, node_id: &str) -> bool {
    let mut is_changed = false;
    for context in contexts.contexts.values_mut() {
        let Some(url) = context.servers.remove(node_id) else {
            continue;
        };
        is_changed = true;
        let servers = &mut context.servers;
        servers.retain(|id, other| *other != url || view.node(id).is_some());
        let successor = servers
            .iter()
            .max_by_key(|(id, _)| view.member(id).is_some());
        if let Some((_, successor)) = successor.filter(|_| context.host == url) {
            context.host.clone_from(successor);
        }
    }
    is_changed
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::Context;

    fn contexts() -> Contexts {
        let context = |cluster_id: &str, servers: &[(&str, &str)]| Context {
            host: format!("ssh://{}", servers[0].1),
            cluster_id: cluster_id.to_owned(),
            servers: (servers.iter())
                .map(|(id, name)| ((*id).to_owned(), format!("ssh://{name}")))
                .collect(),
            ..Context::default()
        };
        let ours = [
            ("n1", "me@a?sudo"),
            ("old", "me@a?sudo"),
            ("n2", "gate:2202"),
            ("n3", "c"),
        ];
        let all = [
            ("prod", context("ours", &ours)),
            ("test", context("theirs", &[("x1", "x")])),
        ];
        Contexts {
            current: None,
            contexts: all.map(|(name, context)| (name.to_owned(), context)).into(),
        }
    }

    #[test]
    fn a_server_is_found_by_its_login_or_its_node() {
        let mut view = View::of("LMWWWW");
        for (index, address) in [(3, "10.0.0.4"), (4, "10.0.0.9"), (5, "10.0.0.9")] {
            view.nodes[index].status_mut().addr = address.to_owned();
        }
        for (given, login, node_id) in [
            ("a", "me@a", Some("n1")),
            ("root@a", "root@a", Some("n1")),
            ("n2", "gate:2202", Some("n2")),
            ("gate:2202", "gate:2202", Some("n2")),
            ("gate:2203", "gate:2203", None),
            ("root@10.0.0.4", "root@10.0.0.4", Some("n4")),
            ("10.0.0.4:2205", "10.0.0.4:2205", None),
            ("10.0.0.9", "10.0.0.9", None),
            ("x", "x", None),
        ] {
            let found = find(&contexts(), &view, &Ssh::server(given).unwrap());
            assert_eq!(
                (found.login.name(), found.node_id.as_deref()),
                (login, node_id)
            );
        }
    }

    #[test]
    fn a_context_turns_to_another_manager() {
        let (mut contexts, view) = (contexts(), View::of("LMW"));
        assert!(forget(&mut contexts, &view, "n1"));
        let context = &contexts.contexts["prod"];
        assert_eq!(context.host, "ssh://gate:2202");
        assert_eq!(Vec::from_iter(context.servers.keys()), ["n2", "n3"]);
        assert!(!forget(&mut contexts, &view, "n1"));
    }
}
