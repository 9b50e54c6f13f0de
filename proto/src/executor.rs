//! Rules for managers and nodes: which executor runs which image, and which settings it supports.
//!
//! Docker Swarm has no such rules, because all its nodes are engines, which run any image.

use crate::v1::{
    ContainerSpec, Privileges, container_spec::Isolation, privileges::credential_spec::Source,
};

use crate::v1::NodeDescription;

/// The type of the plugin that describes the executor of a node. Container engines have no such plugin.
///
/// The name of the plugin is the name of the executor. [`PROCESS`] only runs the image [`PROCESS_IMAGE`].
/// Other executors run any image.
pub const PLUGIN: &str = "Executor";

/// The name of the executor that runs processes on the host.
pub const PROCESS: &str = "process";

/// The name of the executor that runs containers without an engine. It also runs [`PROCESS_IMAGE`].
pub const OCI: &str = "oci";

/// The engine label of a node whose executor cannot run tasks at the moment. Its value is the reason.
pub const UNAVAILABLE: &str = "skep.unavailable";

/// The service label that stops tasks on an isolated node. Its value is the allowed time without contact to a manager,
/// for example `1m`. Skep's own agents obey it. Docker engines ignore it.
pub const STOP_WHEN_ISOLATED: &str = "skep.isolated-node.stop-after";

/// The engine label of a node that can create and restore checkpoints. Its value is `true`. Services ask for such nodes
/// with a constraint.
pub const CHECKPOINTS: &str = "skep.checkpoints";

/// The engine label of a node whose checkpoints can continue on other nodes. Its value is `true`.
pub const MOVES: &str = "skep.moves";

/// The reason why the tasks of a node with [`CHECKPOINTS`] but without [`MOVES`] cannot move.
pub const NO_MOVES: &str = "a Docker engine restores a checkpoint only on the same node";

/// The engine label of a node that cannot have checkpoints, although its executor could. Its value is the reason, such
/// as "criu is not installed".
pub const NO_CHECKPOINTS: &str = "skep.no-checkpoints";

/// Returns whether a node can create and restore checkpoints. The error is a message for users.
pub fn checkpoints(description: &NodeDescription) -> Result<(), &str> {
    if label(description, CHECKPOINTS) == Some("true") {
        return Ok(());
    }
    Err(label(description, NO_CHECKPOINTS).unwrap_or("it needs the executor \"oci\" and CRIU"))
}

/// Whether running tasks can move to and from a node.
pub fn has_moves(description: &NodeDescription) -> bool {
    label(description, MOVES) == Some("true")
}

/// Returns the reason why a node cannot run tasks at the moment, or `None` if it can.
pub fn unavailable(description: &NodeDescription) -> Option<&str> {
    label(description, UNAVAILABLE)
}

fn label<'a>(description: &'a NodeDescription, name: &str) -> Option<&'a str> {
    let engine = description.engine.as_ref()?;
    engine.labels.get(name).map(String::as_str)
}

/// The placeholder image of services whose command runs as a process on the host.
///
/// Every service needs a valid image reference in the wire protocol. A container engine would try to pull an
/// image with this name.
pub const PROCESS_IMAGE: &str = "process";

/// The resource limits of Linux for processes, with the names that users write.
pub const ULIMITS: [&str; 16] = [
    "as",
    "core",
    "cpu",
    "data",
    "fsize",
    "locks",
    "memlock",
    "msgqueue",
    "nice",
    "nofile",
    "nproc",
    "rss",
    "rtprio",
    "rttime",
    "sigpending",
    "stack",
];

/// Returns the settings of a container spec that a process on the host cannot have. The names are for error
/// messages.
///
/// Managers refuse a service with [`PROCESS_IMAGE`] that has such settings. The process executor checks them
/// again, because a manager of Docker Swarm does not know this image.
pub fn container_only_settings(spec: &ContainerSpec) -> Vec<&'static str> {
    let dns = spec.dns_config.as_ref().is_some_and(|dns| {
        !(dns.nameservers.is_empty() && dns.search.is_empty() && dns.options.is_empty())
    });
    let capabilities = !(spec.capability_add.is_empty() && spec.capability_drop.is_empty());
    let settings = [
        ("mounts", !spec.mounts.is_empty()),
        ("a hostname", !spec.hostname.is_empty()),
        ("dns settings", dns),
        ("extra hosts", !spec.hosts.is_empty()),
        ("a terminal", spec.tty),
        ("an open standard input", spec.open_stdin),
        ("a read-only root", spec.read_only),
        (
            "privileges",
            spec.privileges.as_ref().is_some_and(has_privileges),
        ),
        ("an init process", spec.init == Some(true)),
        ("isolation", spec.isolation() != Isolation::Default),
        ("sysctls", !spec.sysctls.is_empty()),
        ("capabilities", capabilities),
    ];
    let asked = settings.into_iter().filter(|(_, asked)| *asked);
    asked.map(|(name, _)| name).collect()
}

/// Returns whether any privilege is set. Clients send empty messages for settings that they do not use.
fn has_privileges(privileges: &Privileges) -> bool {
    fn is_set<T: Default + PartialEq>(message: Option<&T>) -> bool {
        message.is_some_and(|message| *message != T::default())
    }
    privileges.no_new_privileges
        || credential_spec(privileges).is_some()
        || is_set(privileges.selinux_context.as_ref())
        || is_set(privileges.seccomp.as_ref())
        || is_set(privileges.apparmor.as_ref())
}

/// Returns the credential spec of a container, which is a setting for Windows. A source with an empty name
/// counts as none.
pub fn credential_spec(privileges: &Privileges) -> Option<&Source> {
    let source = privileges.credential_spec.as_ref()?.source.as_ref()?;
    let (Source::File(name) | Source::Registry(name) | Source::Config(name)) = source;
    (!name.is_empty()).then_some(source)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1::privileges::{CredentialSpec, SeLinuxContext, SeccompOpts};

    #[test]
    fn n23_an_empty_credential_spec_counts_as_none() {
        let of = |source| ContainerSpec {
            privileges: Some(Privileges {
                credential_spec: Some(CredentialSpec { source }),
                selinux_context: Some(SeLinuxContext::default()),
                seccomp: Some(SeccompOpts::default()),
                ..Default::default()
            }),
            ..Default::default()
        };
        for empty in [None, Some(Source::File(String::new()))] {
            assert!(container_only_settings(&of(empty)).is_empty());
        }
        let spec = of(Some(Source::File("spec.json".to_owned())));
        assert_eq!(container_only_settings(&spec), ["privileges"]);
    }
}
