//! Code that the executors for containers share: names, labels, the environment, and files for secrets and configs.

pub(crate) mod cdi;
pub(crate) mod files;

use std::{collections::HashMap, sync::Arc};

use skep_model::{drill, labels::STACK, link_local};
use skep_proto::v1::{self, task_spec::Runtime};

use super::{Failure, local::resources};

/// The label with the ID of the container's task.
pub(crate) const LABEL_TASK: &str = "com.docker.swarm.task.id";
/// The label with the ID of the node that has created the container.
pub(crate) const LABEL_NODE: &str = "com.docker.swarm.node.id";

/// Returns the labels of the container. Those with the prefix `com.docker.swarm` replace labels of users, because
/// Docker's tools and this executor rely on them.
pub(crate) fn labels(
    task: &v1::Task,
    spec: &v1::ContainerSpec,
    name: &str,
) -> HashMap<String, String> {
    let users = spec.labels.iter().chain(&task.annotations().labels);
    let system = [
        ("com.docker.swarm.task", ""),
        (LABEL_TASK, &task.id),
        ("com.docker.swarm.task.name", name),
        (LABEL_NODE, &task.node_id),
        ("com.docker.swarm.service.id", &task.service_id),
        (
            "com.docker.swarm.service.name",
            &task.service_annotations().name,
        ),
    ];
    let system = system.map(|(key, value)| (key.to_owned(), value.to_owned()));
    users
        .map(|(key, value)| (key.clone(), value.clone()))
        .chain(system)
        .collect()
}

/// Whether a task must not share the bridge of its node with others. A stack can belong to a team, which is not allowed
/// to ask for the network `bridge`.
pub(crate) fn is_isolated(task: &v1::Task) -> bool {
    task.networks.is_empty() && task.service_annotations().labels.contains_key(STACK)
}

/// Takes raw sockets from a task whose connections are restricted, because they bypass the rules for that.
///
/// A task of a drill also gets the variable that says so, and sends its logs nowhere.
pub(crate) fn confine(mut task: Arc<v1::Task>) -> Arc<v1::Task> {
    let is_drill = drill::allowed(&task).is_some();
    if is_drill {
        let task = Arc::make_mut(&mut task);
        (task.log_driver, task.spec_mut().log_driver) = (None, None);
    }
    if (is_drill || link_local::is_blocked(&task))
        && let Some(Runtime::Container(spec)) = &mut Arc::make_mut(&mut task).spec_mut().runtime
    {
        spec.capability_drop.push("CAP_NET_RAW".to_owned());
        if is_drill {
            spec.capability_add
                .retain(|name| !name.to_uppercase().ends_with("NET_RAW"));
            spec.env
                .retain(|entry| entry.split('=').next() != drill::VARIABLE.split('=').next());
            spec.env.push(drill::VARIABLE.to_owned());
        }
    }
    task
}

/// Returns the environment of the task, with a variable for each kind of assigned generic resource.
pub(crate) fn environment(task: &v1::Task, spec: &v1::ContainerSpec) -> Vec<String> {
    let resources = resources::variables(&task.assigned_generic_resources).into_iter();
    let resources = resources.map(|(name, value)| format!("{name}={value}"));
    spec.env.iter().cloned().chain(resources).collect()
}

/// Parses the options of a tmpfs mount. Clients of Docker send them as JSON, and others as `exec,uid=5`.
pub(crate) fn tmpfs_options(text: &str) -> Vec<Vec<String>> {
    // An engine stores `null` if there are none.
    if let Ok(options) = serde_json::from_str::<Option<_>>(text) {
        return options.unwrap_or_default();
    }
    let words = text.split(',').map(str::trim);
    words
        .filter(|word| !word.is_empty())
        .map(|word| word.splitn(2, '=').map(str::to_owned).collect())
        .collect()
}

/// Returns the failure for a program that an image does not have.
pub(crate) fn missing_program(program: &str) -> Failure {
    Failure::Fatal(format!(
        "the image has no program {program:?}; correct `command` or `entrypoint`"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_in_memory_come_in_two_forms() {
        let expected = [vec!["exec".to_owned()], vec!["a".into(), "b".into()]];
        assert_eq!(tmpfs_options("exec, a=b"), expected);
        assert_eq!(tmpfs_options(r#"[["exec"],["a","b"]]"#), expected);
        assert!(tmpfs_options("").is_empty() && tmpfs_options("null").is_empty());
    }
}
