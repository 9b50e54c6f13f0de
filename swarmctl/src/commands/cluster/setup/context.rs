//! Chooses and updates the context of a cluster.

use super::restore::is_waiting;
use crate::{
    host::{Context, Contexts, Ssh, check_name},
    restored::is_of_original,
    servers::View,
};

/// The cluster that setup creates or extends.
pub(super) struct Target<'a> {
    /// Empty if the cluster does not run yet.
    pub view: &'a View,
    pub is_restore: bool,
    pub is_drill: bool,
    /// The servers that the user has named.
    pub servers: &'a [Ssh],
    pub manager: &'a Ssh,
}

impl Target<'_> {
    /// Whether setup may write to this context. The cluster ID does not decide that, because a restore keeps it.
    fn owns(&self, context: &Context) -> bool {
        let view = self.view;
        let has_same_id = !view.cluster.id.is_empty() && context.cluster_id == view.cluster.id;
        if self.is_drill {
            return has_same_id;
        }
        if !has_same_id && !self.is_restore {
            return context.host == self.manager.url();
        }
        let is_named = |url: &String| {
            Ssh::server(url).is_ok_and(|saved| {
                self.servers
                    .iter()
                    .any(|named| named.is_same_server(&saved))
            })
        };
        let is_live = |id: &String| view.member(id).is_some() || view.check_up(id, false).is_ok();
        // Until it resumes, a restored cluster lists the nodes of its original as its own.
        let has_original = context.servers.iter().any(|(id, url)| {
            is_of_original(&view.nodes, id)
                || is_waiting(view) && view.member(id).is_none() && !is_named(url)
        });
        let is_all_named = is_named(&context.host) && context.servers.values().all(is_named);
        is_all_named || context.servers.keys().any(is_live) && !has_original
    }
}

/// Returns the name under which the cluster is saved.
///
/// # Errors
/// If the name that the user has given belongs to another manager.
pub(super) fn choose(
    contexts: &Contexts,
    given: Option<&str>,
    target: &Target<'_>,
) -> Result<String, String> {
    let is_ours = |context: &Context| target.owns(context);
    let is_free = |name: &str| contexts.contexts.get(name).is_none_or(is_ours);
    if let Some(name) = given {
        return match is_free(name) {
            true => check_name(name),
            false => Err(format!(
                "it points to another manager; choose another name, or run: swarmctl context rm --force {name}"
            )),
        };
    }
    let mut known = contexts.contexts.iter().filter(|(_, it)| is_ours(it));
    if let Some((name, _)) = known.find(|(_, it)| it.host.starts_with("ssh:")) {
        return Ok(name.clone());
    }
    let name = match target.is_drill {
        true => "drill".to_owned(),
        false => check_name(target.manager.hostname()).unwrap_or_else(|_| "cluster".to_owned()),
    };
    let (mut free, mut number) = (name.clone(), 1);
    while !is_free(&free) {
        number += 1;
        free = format!("{name}-{number}");
    }
    Ok(free)
}

/// Adds these servers to the context `name`, by the IDs of their nodes.
///
/// It keeps an earlier server only if `view` has its node.
pub(super) fn record(
    contexts: &mut Contexts,
    name: &str,
    cluster_id: &str,
    view: &View,
    manager: &Ssh,
    servers: impl Iterator<Item = (String, String)>,
) {
    let context = contexts.contexts.entry(name.to_owned()).or_default();
    context.servers.retain(|id, _| view.node(id).is_some());
    context.host = manager.url().to_owned();
    context.cluster_id = cluster_id.to_owned();
    context.servers.extend(servers);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server(text: &str) -> Ssh {
        Ssh::server(text).unwrap()
    }

    fn with_prod() -> Contexts {
        let mut contexts = Contexts::default();
        let servers = [("n1".to_owned(), "ssh://root@a".to_owned())];
        record(
            &mut contexts,
            "prod",
            "ours",
            &View::default(),
            &server("root@a"),
            servers.into_iter(),
        );
        contexts
    }

    #[test]
    fn a_cluster_keeps_its_context_and_takes_that_of_no_other() {
        let contexts = with_prod();
        let name = |given, id: &str, host| {
            let mut view = View::of(if id == "ours" { "L" } else { "" });
            view.cluster.id = id.to_owned();
            let servers = [server(host)];
            let target = Target {
                view: &view,
                is_restore: false,
                is_drill: false,
                servers: &servers,
                manager: &servers[0],
            };
            choose(&contexts, given, &target)
        };
        assert_eq!(name(None, "ours", "root@b").unwrap(), "prod");
        // The server was installed anew.
        assert_eq!(name(None, "", "root@a").unwrap(), "prod");
        assert_eq!(name(None, "", "me@b.example:22").unwrap(), "b.example");
        assert_eq!(name(None, "", "prod").unwrap(), "prod-2");
        assert_eq!(name(None, "", "[2001:db8::1]").unwrap(), "cluster");
        assert_eq!(name(Some("test"), "ours", "root@a").unwrap(), "test");
        assert!(
            name(Some("prod"), "theirs", "b")
                .unwrap_err()
                .contains("context rm")
        );
        assert!(name(Some("default"), "", "b").is_err());
    }

    #[test]
    fn a_restored_cluster_never_takes_the_context_of_its_original() {
        let name = |contexts: &Contexts, view: &View, given, host| {
            let servers = [server(host)];
            let target = Target {
                view,
                is_restore: view.nodes.is_empty(),
                is_drill: false,
                servers: &servers,
                manager: &servers[0],
            };
            choose(contexts, given, &target)
        };
        let (mut contexts, new) = (with_prod(), View::default());
        assert_eq!(name(&contexts, &new, None, "b").unwrap(), "b");
        assert!(name(&contexts, &new, Some("prod"), "b").is_err());
        assert_eq!(
            name(&contexts, &new, None, "a").unwrap(),
            "prod",
            "all its servers were installed anew"
        );

        let mut waiting = View::of("WL");
        let labels = &mut waiting.cluster.spec_mut().annotations_mut().labels;
        labels.insert(skep_model::labels::RESTORED.into(), String::new());
        assert_eq!(name(&contexts, &waiting, None, "b").unwrap(), "b");

        // An earlier release has added the restored cluster to this context.
        let mixed = contexts.contexts.get_mut("prod").unwrap();
        mixed.host = "ssh://b".into();
        mixed.servers.insert("n2".into(), "ssh://b".into());
        let mut resumed = View::of("WL");
        resumed.nodes.remove(0);
        let labels = &mut resumed.nodes[0].spec_mut().annotations_mut().labels;
        labels.insert(crate::restored::REPLACES.into(), "n1".into());
        assert_eq!(name(&contexts, &resumed, None, "b").unwrap(), "b");
        assert_eq!(name(&contexts, &View::of("L"), None, "a").unwrap(), "prod");
    }

    #[test]
    fn a_drill_takes_no_context_even_on_the_servers_of_production() {
        let (contexts, servers) = (with_prod(), [server("root@a")]);
        let target = Target {
            view: &View::default(),
            is_restore: true,
            is_drill: true,
            servers: &servers,
            manager: &servers[0],
        };
        assert_eq!(choose(&contexts, None, &target).unwrap(), "drill");
        assert!(choose(&contexts, Some("prod"), &target).is_err());
    }

    #[test]
    fn a_context_collects_the_servers_of_one_cluster() {
        let mut contexts = with_prod();
        for (nodes, expected) in [("L", &["n1", "n2"][..]), ("", &["n2"])] {
            let servers = [("n2".to_owned(), "ssh://b".to_owned())].into_iter();
            record(
                &mut contexts,
                "prod",
                "ours",
                &View::of(nodes),
                &server("b"),
                servers,
            );
            let context = &contexts.contexts["prod"];
            assert_eq!(Vec::from_iter(context.servers.keys()), expected);
            assert_eq!(context.host, "ssh://b");
        }
    }
}
