//! Reports each key that the conversion has not used.

use crate::{
    Problem,
    context::Context,
    schema::PROJECT,
    shape::Shape,
    tree::{Node, Value},
};

/// The keys that the loader has used.
const LOADED: [&str; 3] = ["name", "services.*.profiles", "services.*.label_file"];

/// The keys without which a service would fail or be less isolated, and the remedies.
const REFUSED: [(&str, &str); 4] = [
    ("volumes_from", "name the same volumes in both services"),
    (
        "runtime",
        "each node chooses its runtime, so remove it; for a GPU, use `gpus`",
    ),
    ("provider models", "run it as a service with an image"),
    ("use_api_socket", "mount /var/run/docker.sock instead"),
];

/// Why other keys have no effect.
const REASONS: [(&str, &str); 7] = [
    (
        "develop attach",
        "it is for `docker compose` on one machine",
    ),
    (
        "pull_policy pull_refresh_after",
        "a node checks the tag at each start of a task, and `deploy --pull` updates the service if the tag has moved",
    ),
    (
        "ipc pid uts userns_mode cgroup cgroup_parent",
        "tasks cannot share namespaces or control groups",
    ),
    (
        "ipv4_address ipv6_address link_local_ips mac_address",
        "the cluster assigns addresses, so use the name of the service",
    ),
    (
        "cpu_count cpu_percent cpu_period cpu_quota cpu_shares cpuset",
        "use `cpus`",
    ),
    (
        "external_links",
        "put both services into an external network",
    ),
    (
        "restart",
        "tasks reach a replaced dependency by the same name",
    ),
];

/// Returns the refused keys. The others become warnings.
pub(super) fn report(tree: &Node, context: &mut Context<'_>) -> Vec<Problem> {
    let mut errors = Vec::new();
    walk(tree, PROJECT, "", &mut |key, node| {
        let find = |table: &[(&str, &'static str)]| {
            table
                .iter()
                .find(|it| it.0.split(' ').any(|name| name == key))
                .map(|it| it.1)
        };
        match find(&REFUSED) {
            Some(_) if (key, node.as_str()) == ("runtime", Some("runc")) => {}
            Some(remedy) => {
                errors.push(node.problem(format!("`{key}` is not supported; {remedy}")))
            }
            None => {
                let reason = find(&REASONS).unwrap_or("a cluster has no such setting here");
                context.warn(node.problem(format!("`{key}` has no effect: {reason}")));
            }
        }
    });
    errors
}

/// Calls `found` for each unused key below `node` that has a value.
fn walk(node: &Node, shape: Shape, path: &str, found: &mut dyn FnMut(&str, &Node)) {
    let child = |key: &str| shape.child(key).unwrap_or(Shape::Any);
    match (&node.value, shape.bare()) {
        (Value::List(items), _) => items.iter().for_each(|it| walk(it, child(""), path, found)),
        (Value::Map(map), Shape::Map(_)) => {
            let used = map.values().filter(|it| it.is_used.get());
            used.for_each(|it| walk(it, child(""), &format!("{path}*."), found));
        }
        (Value::Map(map), Shape::Fields(_)) => {
            for (key, value) in map
                .iter()
                .filter(|(key, it)| !key.starts_with("x-") && !it.is_zero())
            {
                let path = format!("{path}{key}");
                // A declaration has a map at the top, which only its references read.
                if value.is_used.get()
                    || (!path.contains('.') && matches!(child(key), Shape::Map(_)))
                {
                    walk(value, child(key), &(path + "."), found);
                } else if !LOADED.contains(&path.as_str()) {
                    found(key, value);
                }
            }
        }
        _ => {}
    }
}
