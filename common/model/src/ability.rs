//! The settings of containers that not every node supports. The scheduler places a task where its settings work.

use skep_proto::v1::{
    ContainerSpec, Mount, Node, NodeDescription, TaskSpec, container_spec::Isolation,
    privileges::seccomp_opts::SeccompMode,
};

pub use crate::service::is_shared;
use crate::{
    executor::{self, ABILITIES, OCI, PLUGIN, PROCESS},
    host_access::HostAccess,
    node::reported::{has_plugin, lists},
    service::container,
};

/// A group of settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ability {
    /// Privileged containers, devices, and the size of `/dev/shm`.
    HostAccess,
    /// A terminal, and an open standard input.
    Terminal,
    /// Options of local volumes, and subpaths.
    VolumeOptions,
    /// Other options of log files than their size and number.
    LogOptions,
    /// A filter for system calls that the service defines.
    SeccompProfiles,
    /// Mounts that a container shares with the host.
    SharedMounts,
    /// SELinux labels.
    Selinux,
    /// A connection to syslog over TLS.
    SyslogTls,
    /// Isolation and credential specs.
    Windows,
    /// A socket of the Docker API that allows no change.
    ReadOnlySocket,
    /// An image that the [cluster stores](crate::cluster_image).
    ClusterImages,
    /// The rules of [Compose](crate::compose).
    Compose,
    /// The [commands](crate::labels::Hooks) after the start and before the stop of a container.
    Hooks,
}

impl Ability {
    /// All abilities.
    pub const ALL: [Self; 13] = [
        Self::HostAccess,
        Self::Terminal,
        Self::VolumeOptions,
        Self::LogOptions,
        Self::SeccompProfiles,
        Self::SharedMounts,
        Self::Selinux,
        Self::SyslogTls,
        Self::Windows,
        Self::ReadOnlySocket,
        Self::ClusterImages,
        Self::Compose,
        Self::Hooks,
    ];

    /// Returns the word in the label, the name for users, and the nodes that have the ability.
    fn texts(self) -> (&'static str, &'static str, &'static str) {
        const NEWER: &str = "a Docker engine or a newer swarmd";
        const RUNTIME: &str = "a Docker engine, or swarmd with the runtime crun or runc";
        const ENGINE: &str = "a Docker engine";
        match self {
            Self::HostAccess => (
                "host-access",
                "privileged, devices or shm-size",
                "a current swarmd, because engines in a swarm cannot set them",
            ),
            Self::Terminal => ("terminal", "a terminal or an open input", NEWER),
            Self::VolumeOptions => ("volume-options", "volume options or a subpath", NEWER),
            Self::LogOptions => ("log-options", "further log options", NEWER),
            Self::SeccompProfiles => ("seccomp", "a seccomp profile of its own", RUNTIME),
            Self::SharedMounts => ("shared-mounts", "a shared mount", RUNTIME),
            Self::Selinux => ("selinux", "SELinux labels", ENGINE),
            Self::SyslogTls => ("syslog-tls", "syslog over TLS", ENGINE),
            Self::Windows => ("windows", "settings of Windows", "an engine in the swarm"),
            Self::ReadOnlySocket => (
                "read-only-socket",
                "a read-only Docker socket",
                "a current swarmd, because engines in a swarm cannot enforce it",
            ),
            Self::ClusterImages => (
                "cluster-images",
                "an image that was pushed to the cluster",
                "a current swarmd, because engines in a swarm cannot get it",
            ),
            Self::Compose => (
                "compose",
                "the rules of Compose",
                "a current swarmd, because engines in a swarm would lose its data",
            ),
            Self::Hooks => (
                "hooks",
                "post_start or pre_stop",
                "a current swarmd, because engines in a swarm would not run them",
            ),
        }
    }

    /// Returns a sentence that tells users which node a task with this ability needs.
    pub fn advice(self) -> String {
        let (_, what, nodes) = self.texts();
        format!("a task with {what} needs {nodes}")
    }

    /// Returns the abilities that a task needs.
    pub fn needed(task: &TaskSpec) -> Vec<Self> {
        let Some(spec) = container(task) else {
            return Vec::new();
        };
        let is_needed = |it: &Self| it.is_needed(task, spec);
        Self::ALL.into_iter().filter(is_needed).collect()
    }

    fn is_needed(self, task: &TaskSpec, spec: &ContainerSpec) -> bool {
        let (privileges, log) = (spec.privileges.as_ref(), task.log_driver.as_ref());
        match self {
            Self::Compose => crate::compose::follows(task),
            Self::Hooks => crate::labels::HOOKS
                .iter()
                .any(|name| spec.labels.contains_key(*name)),
            Self::HostAccess => !HostAccess::asked(spec).is_empty(),
            Self::ReadOnlySocket => crate::docker_socket::is_read_only(spec),
            Self::ClusterImages => crate::cluster_image::parse(&spec.image).is_some(),
            Self::Terminal => spec.tty || spec.open_stdin,
            Self::VolumeOptions => spec.mounts.iter().any(has_volume_options),
            Self::LogOptions => log.is_some_and(|log| {
                matches!(&*log.name, "" | "json-file" | "local")
                    && (log.options.keys()).any(|it| !matches!(&**it, "max-size" | "max-file"))
            }),
            Self::SeccompProfiles => executor::seccomp_mode(spec) == SeccompMode::Custom,
            Self::SharedMounts => spec.mounts.iter().any(is_shared),
            Self::Selinux => {
                let context = privileges.and_then(|it| it.selinux_context.as_ref());
                context.is_some_and(|it| {
                    let parts = [&it.user, &it.role, &it.r#type, &it.level];
                    parts.iter().any(|part| !part.is_empty())
                })
            }
            Self::SyslogTls => log
                .and_then(|log| log.options.get("syslog-address"))
                .is_some_and(|address| address.starts_with("tcp+tls:")),
            Self::Windows => {
                spec.isolation() != Isolation::Default
                    || privileges.and_then(executor::credential_spec).is_some()
            }
        }
    }

    /// Whether a node has this ability. A node without the label is a Docker engine or has an older version.
    pub fn is_on(self, node: &Node) -> bool {
        match lists(node, ABILITIES, self.texts().0) {
            Some(has_it) => has_it,
            None => {
                let has_engine =
                    !has_plugin(node, PLUGIN, OCI) && !has_plugin(node, PLUGIN, PROCESS);
                has_engine
                    && !matches!(
                        self,
                        Self::HostAccess
                            | Self::ReadOnlySocket
                            | Self::ClusterImages
                            | Self::Compose
                            | Self::Hooks
                    )
            }
        }
    }
}

fn has_volume_options(mount: &Mount) -> bool {
    mount.volume_options.as_ref().is_some_and(|options| {
        let driver = options.driver_config.as_ref();
        !options.subpath.is_empty() || driver.is_some_and(|it| !it.options.is_empty())
    })
}

/// Adds the abilities of an executor to the description of its node.
pub fn report(description: &mut NodeDescription, abilities: impl IntoIterator<Item = Ability>) {
    let words: Vec<_> = abilities.into_iter().map(|it| it.texts().0).collect();
    if let Some(engine) = &mut description.engine {
        engine.labels.insert(ABILITIES.to_owned(), words.join(","));
    }
}
