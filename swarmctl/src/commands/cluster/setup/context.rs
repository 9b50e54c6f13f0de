//! Chooses and updates the context of a cluster.

use crate::host::{Context, Contexts, Ssh, check_name};

/// Returns the name under which the cluster of the manager `ssh` is saved. `cluster_id` is empty for a new cluster.
///
/// # Errors
/// If the name that the user has given belongs to another manager.
pub(super) fn choose(
    contexts: &Contexts,
    given: Option<&str>,
    cluster_id: &str,
    ssh: &Ssh,
) -> Result<String, String> {
    let is_ours = |it: &Context| {
        it.host == ssh.url() || (!cluster_id.is_empty() && it.cluster_id == cluster_id)
    };
    let is_free = |name: &str| contexts.contexts.get(name).is_none_or(is_ours);
    if let Some(name) = given {
        return match is_free(name) {
            true => check_name(name),
            false => Err(format!(
                "it leads to another manager; choose another name, or run: swarmctl context rm {name}"
            )),
        };
    }
    let mut known = contexts.contexts.iter().filter(|(_, it)| is_ours(it));
    if let Some((name, _)) = known.find(|(_, it)| it.host.starts_with("ssh:")) {
        return Ok(name.clone());
    }
    let name = check_name(ssh.hostname()).unwrap_or_else(|_| "cluster".to_owned());
    let (mut free, mut number) = (name.clone(), 1);
    while !is_free(&free) {
        number += 1;
        free = format!("{name}-{number}");
    }
    Ok(free)
}

/// Makes the context `name` the current one, and adds these servers to it, by the IDs of their nodes.
pub(super) fn record(
    contexts: &mut Contexts,
    name: &str,
    cluster_id: &str,
    manager: &Ssh,
    servers: impl Iterator<Item = (String, String)>,
) {
    let context = contexts.contexts.entry(name.to_owned()).or_default();
    if context.cluster_id != cluster_id {
        context.servers.clear();
    }
    context.host = manager.url().to_owned();
    context.cluster_id = cluster_id.to_owned();
    context.servers.extend(servers);
    contexts.current = Some(name.to_owned());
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
            &server("root@a"),
            servers.into_iter(),
        );
        contexts
    }

    #[test]
    fn a_cluster_keeps_its_context_and_takes_that_of_no_other() {
        let contexts = with_prod();
        let name = |given, id, host| choose(&contexts, given, id, &server(host));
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
    fn a_context_collects_the_servers_of_one_cluster() {
        let mut contexts = with_prod();
        for (cluster_id, expected) in [("ours", &["n1", "n2"][..]), ("new", &["n2"])] {
            let servers = [("n2".to_owned(), "ssh://b".to_owned())].into_iter();
            record(&mut contexts, "prod", cluster_id, &server("b"), servers);
            let context = &contexts.contexts["prod"];
            assert_eq!(Vec::from_iter(context.servers.keys()), expected);
            assert_eq!(context.host, "ssh://b");
        }
    }
}
