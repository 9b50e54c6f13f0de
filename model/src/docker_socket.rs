//! Chooses the socket that a container gets for a mount of Docker's.
//!
//! In a swarm, the socket of a manager's engine controls the cluster. So such a mount leads to the Docker API of the
//! task's node. Earlier versions mounted the socket of the host, and an upgrade must not give their services more
//! rights. So the leader marks the spec in which a service first has the mount.

use std::path::Path;

use skep_proto::v1::{ContainerSpec, Mount, ResourceReference, TaskSpec, mount::Type};

use crate::{
    labels::{DOCKER_SOCKET, Value},
    service::container,
};

/// The paths at which hosts have Docker's socket.
const PATHS: [&str; 2] = ["/var/run/docker.sock", "/run/docker.sock"];
/// The ID of the reference that marks a spec, as in [`host_access`](crate::host_access).
const MARK: &str = "skep.docker-socket";

/// The socket that a container gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Socket {
    /// The Docker API of its node.
    Full,
    /// The same, without any change.
    ReadOnly,
    /// The file that the host has at this path.
    Host,
}

impl Value for Socket {
    const FORM: &'static str = "one of full, read-only, host";

    fn parse(text: &str) -> Result<Self, String> {
        match text {
            "full" => Ok(Self::Full),
            "read-only" => Ok(Self::ReadOnly),
            "host" => Ok(Self::Host),
            _ => Err(format!("'{text}' is not {}", Self::FORM)),
        }
    }
}

impl Socket {
    /// Returns the socket of a task that has such a mount.
    ///
    /// # Errors
    /// When its label cannot be honoured. A Docker manager does not check that.
    pub fn of(task: &TaskSpec) -> Result<Self, String> {
        let Some(spec) = container(task).filter(|_| has_mount(task)) else {
            return Ok(Self::Host);
        };
        check(spec)?;
        let default = if is_marked(task) {
            Self::Full
        } else {
            Self::Host
        };
        Ok(DOCKER_SOCKET.get(&spec.labels).unwrap_or(default))
    }
}

/// Whether a mount asks for Docker's socket.
pub fn is_mount(mount: &Mount) -> bool {
    mount.r#type() == Type::Bind
        && PATHS
            .iter()
            .any(|it| Path::new(it) == Path::new(&mount.source))
}

fn has_mount(task: &TaskSpec) -> bool {
    container(task).is_some_and(|it| it.mounts.iter().any(is_mount))
}

fn is_marked(task: &TaskSpec) -> bool {
    task.resource_references
        .iter()
        .any(|it| it.resource_id == MARK)
}

/// Whether a container asks for a socket that only nodes which know the label enforce.
pub fn is_read_only(spec: &ContainerSpec) -> bool {
    DOCKER_SOCKET.get(&spec.labels) == Some(Socket::ReadOnly)
}

/// Checks that the label has an effect.
///
/// # Errors
/// The reason, with its remedy.
pub fn check(spec: &ContainerSpec) -> Result<(), String> {
    let Some(value) = spec.labels.get(DOCKER_SOCKET.name) else {
        return Ok(());
    };
    let socket = Socket::parse(value).map_err(|why| format!("the label {DOCKER_SOCKET}: {why}"))?;
    if !spec.mounts.iter().any(is_mount) {
        return Err(format!(
            "the label {DOCKER_SOCKET} needs a bind mount of {}; add that, or remove the label",
            PATHS[0]
        ));
    }
    let mut others = spec
        .mounts
        .iter()
        .filter(|it| it.r#type() == Type::Bind && !is_mount(it));
    let has_sockets = |it: &&Mount| {
        it.source.ends_with("swarmd.sock")
            || it.source.ends_with("docker.sock")
            || PATHS
                .iter()
                .any(|path| Path::new(path).starts_with(&it.source))
    };
    match others
        .find(has_sockets)
        .filter(|_| socket == Socket::ReadOnly)
    {
        None => Ok(()),
        Some(mount) => Err(format!(
            "the label {DOCKER_SOCKET}=read-only cannot be enforced, because the mount of {:?} leads to sockets with all rights; remove one of them",
            mount.source
        )),
    }
}

/// Marks a spec in which the mount is new. A mount that `stored` has keeps its state.
pub fn admit(task: &mut TaskSpec, stored: Option<&TaskSpec>) {
    task.resource_references.retain(|it| it.resource_id != MARK);
    if has_mount(task) && stored.is_none_or(|it| is_marked(it) || !has_mount(it)) {
        task.resource_references.push(ResourceReference {
            resource_id: MARK.to_owned(),
            ..Default::default()
        });
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::v1::task_spec::Runtime;

    use super::*;

    fn task(sources: &[&str], label: Option<&str>) -> TaskSpec {
        let mount = |source: &&str| Mount {
            source: (*source).to_owned(),
            ..Default::default()
        };
        let spec = ContainerSpec {
            mounts: sources.iter().map(mount).collect(),
            labels: label
                .map(|it| (DOCKER_SOCKET.name.to_owned(), it.to_owned()))
                .into_iter()
                .collect(),
            ..Default::default()
        };
        TaskSpec {
            runtime: Some(Runtime::Container(spec)),
            ..Default::default()
        }
    }

    fn admitted(mut task: TaskSpec, stored: Option<&TaskSpec>) -> TaskSpec {
        admit(&mut task, stored);
        task
    }

    #[test]
    fn a_service_of_an_earlier_version_keeps_its_socket_until_it_gets_the_label() {
        let old = task(&["/var/run/docker.sock"], None);
        assert_eq!(admitted(old.clone(), Some(&old)), old);
        assert_eq!(Socket::of(&old), Ok(Socket::Host));
        let labelled = admitted(task(&["/var/run/docker.sock"], Some("full")), Some(&old));
        assert_eq!(Socket::of(&labelled), Ok(Socket::Full));
    }

    #[test]
    fn a_new_mount_leads_to_the_node_also_after_updates_by_clients_that_drop_the_mark() {
        let asked = task(&["/run/docker.sock"], None);
        for before in [None, Some(&task(&[], None))] {
            let stored = admitted(asked.clone(), before);
            assert_eq!(Socket::of(&stored), Ok(Socket::Full));
            assert_eq!(admitted(asked.clone(), Some(&stored)), stored);
        }
    }

    #[test]
    fn a_label_that_would_have_no_effect_is_refused() {
        let checked =
            |sources: &[&str], label| check(container(&task(sources, Some(label))).unwrap());
        assert!(checked(&["/data"], "full").is_err());
        assert!(checked(&["/run/docker.sock"], "ro").is_err());
        for other in ["/", "/run", "/var/run/", "/run/swarmd-docker.sock"] {
            assert!(
                checked(&["/run/docker.sock", other], "read-only").is_err(),
                "{other}"
            );
        }
        assert_eq!(
            checked(&["/run/docker.sock", "/var/log"], "read-only"),
            Ok(())
        );
    }
}
