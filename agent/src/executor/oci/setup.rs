//! Derives the container to run from a task, or the reason why this executor cannot run it.

use std::{net::IpAddr, sync::Arc};

use serde::{Deserialize, Serialize};
use skep_model::{
    ability::Ability,
    host_access::HostAccess,
    labels::{PREDEFINED, STACK},
};
use skep_network::bridge::Port;
use skep_proto::v1::{self, port_config::PublishMode, task_spec};

use super::capabilities;
use crate::{
    executor::{
        container::files::{self, File},
        local::{limits::Limits, logs, signal},
    },
    overlays::{self, Joined},
};

/// The longest host name that the kernel accepts.
const MAX_HOSTNAME: usize = 64;
/// The parameters of the kernel that belong to the IPC and UTS namespaces of a container.
const OWN_SYSCTLS: [&str; 9] = [
    "kernel.domainname",
    "kernel.msgmax",
    "kernel.msgmnb",
    "kernel.msgmni",
    "kernel.sem",
    "kernel.shm_rmid_forced",
    "kernel.shmall",
    "kernel.shmmax",
    "kernel.shmmni",
];

/// The network of a container.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Network {
    /// The network of the host.
    #[default]
    Host,
    /// An address on the bridge of this node.
    Bridge,
    /// Addresses in overlay networks.
    Overlay,
    /// Only a loopback interface.
    None,
    /// The namespace of another container.
    Shared,
}

/// A container, without the settings that its image adds.
#[derive(Clone, Debug)]
pub(super) struct ContainerSetup {
    pub(super) task: Arc<v1::Task>,
    pub(super) network: Network,
    pub(super) overlays: Vec<Joined>,
    pub(super) limits: Limits,
    /// The limits of the log. `None` means no log.
    pub(super) logs: Option<logs::Options>,
    /// Secrets and configs.
    pub(super) files: Vec<File>,
    pub(super) access: HostAccess,
    pub(super) hostname: String,
    /// The name servers of the service.
    pub(super) servers: Vec<IpAddr>,
    /// The published ports. On the bridge, the published port can be 0, which means a free one.
    pub(super) ports: Vec<v1::PortConfig>,
}

impl ContainerSetup {
    /// Converts a task. `has_bridge` tells whether this node has the network `bridge`.
    ///
    /// # Errors
    /// The settings that are invalid, or that this executor does not support.
    pub(super) fn new(task: &Arc<v1::Task>, has_bridge: bool) -> Result<Self, String> {
        let spec = match &task.spec().runtime {
            Some(task_spec::Runtime::Container(spec)) => spec,
            Some(task_spec::Runtime::Attachment(_)) => {
                return Err("the oci executor has no networks to attach to".to_owned());
            }
            Some(task_spec::Runtime::Generic(generic)) => {
                let kind = &generic.kind;
                return Err(format!(
                    "the oci executor cannot run a task of kind {kind:?}"
                ));
            }
            None => return Err("the task has nothing to run".to_owned()),
        };
        if spec.image.is_empty() {
            return Err("the task has no image".to_owned());
        }
        if !task.volumes.is_empty() {
            return Err("the oci executor does not support cluster volumes".to_owned());
        }
        check_abilities(task, false)?;
        if !spec.stop_signal.is_empty() && signal::parse(&spec.stop_signal).is_none() {
            let text = &spec.stop_signal;
            return Err(format!("stop signal {text:?} is not known on this host"));
        }
        capabilities::check(spec)?;
        let network = network(task, has_bridge)?;
        let ports = ports(task, network)?;
        let servers = spec.dns_config.iter().flat_map(|it| &it.nameservers);
        let servers = servers.map(|it| {
            it.parse()
                .map_err(|_| format!("DNS server {it:?} is not an IP address"))
        });
        let setup = Self {
            task: Arc::clone(task),
            network,
            overlays: overlays::joined(task)?,
            limits: Limits::of(task, spec)?,
            logs: logs::Options::of(task)?,
            files: files::convert(spec)?,
            ports,
            access: HostAccess::asked(spec),
            hostname: match (spec.hostname.as_str(), network) {
                ("", Network::Host) => rustix::system::uname()
                    .nodename()
                    .to_string_lossy()
                    .into_owned(),
                ("", _) => task.id.clone(),
                (name, _) if name.len() > MAX_HOSTNAME => {
                    return Err(format!(
                        "host name {name:?} is longer than {MAX_HOSTNAME} bytes"
                    ));
                }
                (name, _) => name.to_owned(),
            },
            servers: servers.collect::<Result<_, _>>()?,
        };
        let words = spec.command.iter().chain(&spec.args).chain(&spec.env);
        if words.chain([&spec.dir]).any(|text| text.contains('\0')) {
            return Err("the command, environment or directory has a zero byte in it".to_owned());
        }
        Ok(setup)
    }

    /// Checks the rights of a new container. One that an earlier version has started stays under control without this.
    pub(super) fn check_rights(&self) -> Result<(), String> {
        HostAccess::granted(self.task.spec())?;
        let mut names = self.spec().sysctls.keys();
        names.try_for_each(|name| check_sysctl(name, self.network))
    }

    /// Returns the spec of the container.
    pub(super) fn spec(&self) -> &v1::ContainerSpec {
        static EMPTY: std::sync::LazyLock<v1::ContainerSpec> =
            std::sync::LazyLock::new(v1::ContainerSpec::default);
        match &self.task.spec().runtime {
            Some(task_spec::Runtime::Container(spec)) => spec,
            // `new` has checked this.
            _ => &EMPTY,
        }
    }
}

/// Returns the abilities of the executor with the built-in runtime or with another one.
pub(super) fn abilities(is_built_in: bool) -> impl Iterator<Item = Ability> {
    Ability::ALL
        .into_iter()
        .filter(move |ability| match ability {
            Ability::HostAccess
            | Ability::Terminal
            | Ability::VolumeOptions
            | Ability::ReadOnlySocket
            | Ability::ClusterImages
            | Ability::Compose
            | Ability::Hooks
            | Ability::LogOptions => true,
            Ability::SeccompProfiles | Ability::SharedMounts => !is_built_in,
            Ability::Selinux | Ability::SyslogTls | Ability::Windows => false,
        })
}

/// Fails if the executor lacks an ability of the task. A Docker manager does not check that.
pub(super) fn check_abilities(task: &v1::Task, is_built_in: bool) -> Result<(), String> {
    let mut needed = Ability::needed(task.spec()).into_iter();
    let missing = needed.find(|it| !abilities(is_built_in).any(|own| own == *it));
    missing.map_or(Ok(()), |it| Err(it.advice()))
}

/// Fails if a parameter of the kernel concerns more than the container. The built-in runtime would set any.
fn check_sysctl(name: &str, network: Network) -> Result<(), String> {
    let dotted = name.replace('/', ".");
    let is_own = OWN_SYSCTLS.contains(&dotted.as_str())
        || dotted.starts_with("fs.mqueue.")
        || (dotted.starts_with("net.") && network != Network::Host);
    match is_own && !dotted.contains("..") {
        true => Ok(()),
        false => Err(format!(
            "sysctl {name:?} would change the whole node; set it on the node instead"
        )),
    }
}

/// Returns the network that a task asks for. Without one, a container gets a bridge, as with a Docker engine. If this
/// node has none, the container uses the network of the host.
fn network(task: &v1::Task, has_bridge: bool) -> Result<Network, String> {
    let mut found = None;
    for attachment in &task.networks {
        let network = attachment.network.as_ref();
        let annotations = network
            .map(|it| it.spec().annotations().clone())
            .unwrap_or_default();
        let driver = network.and_then(|it| it.driver_state.as_ref());
        let driver = driver.map_or("", |driver| driver.name.as_str());
        let predefined = annotations.labels.contains_key(PREDEFINED);
        let one = match (driver, annotations.name.as_str()) {
            _ if overlays::is_overlay(attachment) => Network::Overlay,
            ("host", _) => Network::Host,
            ("null", _) => Network::None,
            (_, "host") if predefined => Network::Host,
            (_, "none") if predefined => Network::None,
            (_, "bridge") if predefined && has_bridge => Network::Bridge,
            (_, "bridge") if predefined => {
                return Err(
                    "this node does not have the network \"bridge\"; the log of swarmd shows the reason"
                        .to_owned(),
                );
            }
            (_, name) => {
                return Err(format!(
                    "network {name:?} does not exist on this node: the oci executor only has overlay networks, \
                     \"bridge\", \"host\" and \"none\""
                ));
            }
        };
        if found.replace(one).is_some_and(|other| other != one) {
            return Err(
                "a container can only join one of the networks \"bridge\", \"host\" and \"none\", or overlay \
                 networks; a port of the routing mesh needs an overlay network, so publish it with mode=host"
                    .to_owned(),
            );
        }
    }
    match found {
        Some(network) => Ok(network),
        None if skep_model::compose::network_owner(task.spec()).is_some() => Ok(Network::Shared),
        None if has_bridge => Ok(Network::Bridge),
        // A stack can belong to a team that is not allowed to use the network of the host.
        None if task.service_annotations().labels.contains_key(STACK) => Err(
            "this node has no bridge, and a service of a stack gets the network \"host\" only if it asks for it; \
             install nftables on the node and restart swarmd".to_owned(),
        ),
        None => Ok(Network::Host),
    }
}

/// Returns the ports with the mode `host`. A container on the host's network listens on ports of the host, so a port can
/// only be published under its own number.
fn ports(task: &v1::Task, network: Network) -> Result<Vec<v1::PortConfig>, String> {
    let ports = task.endpoint.iter().flat_map(|endpoint| &endpoint.ports);
    let ports = ports.filter(|port| port.publish_mode() == PublishMode::Host).map(|port| {
        let target = port.target_port;
        if network == Network::None {
            return Err(format!(
                "port {target} cannot be published: the container has no network"
            ));
        }
        if network != Network::Host {
            return Port::of(port).map(|_| port.clone());
        }
        // 0 means any port.
        if ![0, target].contains(&port.published_port) {
            return Err(format!(
                "port {target} cannot be published as {}: the container uses the network of the host, so both numbers \
                 must be equal",
                port.published_port
            ));
        }
        Ok(v1::PortConfig {
            published_port: target,
            ..port.clone()
        })
    });
    ports.collect()
}

#[cfg(test)]
pub(super) mod tests {
    use skep_proto::v1::port_config::Protocol;

    use super::*;

    /// A task as a manager assigns it.
    pub(in super::super) fn task(
        change: impl FnOnce(&mut v1::Task, &mut v1::ContainerSpec),
    ) -> Arc<v1::Task> {
        let mut spec = v1::ContainerSpec {
            image: "busybox:1".to_owned(),
            ..Default::default()
        };
        let mut task = v1::Task {
            id: "tid".to_owned(),
            service_id: "sid".to_owned(),
            node_id: "nid".to_owned(),
            slot: 2,
            ..Default::default()
        };
        task.service_annotations_mut().name = "web".to_owned();
        change(&mut task, &mut spec);
        task.spec_mut().runtime = Some(task_spec::Runtime::Container(spec));
        Arc::new(task)
    }

    fn network_of(name: &str, driver: &str) -> v1::NetworkAttachment {
        let mut network = v1::Network::default();
        let annotations = network.spec_mut().annotations_mut();
        annotations.name = name.to_owned();
        annotations
            .labels
            .insert(PREDEFINED.to_owned(), "true".to_owned());
        if !driver.is_empty() {
            network.driver_state = Some(v1::Driver {
                name: driver.to_owned(),
                ..Default::default()
            });
        }
        v1::NetworkAttachment {
            network: Some(network),
            ..Default::default()
        }
    }

    #[test]
    fn what_needs_docker_is_refused_by_name() {
        type Change = fn(&mut v1::Task, &mut v1::ContainerSpec);
        let cases: [(&str, Change); 12] = [
            ("cluster volumes", |task, _| {
                task.volumes.push(Default::default())
            }),
            ("whole node", |_, spec| {
                spec.sysctls = [("kernel.core_pattern".to_owned(), "core".to_owned())].into();
            }),
            ("whole node", |_, spec| {
                spec.sysctls = [("fs.mqueue/../file-max".to_owned(), "1".to_owned())].into();
            }),
            ("no image", |_, spec| spec.image.clear()),
            ("\"NOPE\"", |_, spec| spec.stop_signal = "NOPE".to_owned()),
            ("\"CAP_FLY\"", |_, spec| {
                spec.capability_add = vec!["CAP_FLY".to_owned()]
            }),
            ("zero byte", |_, spec| spec.args = vec!["a\0b".to_owned()]),
            ("\"backend\"", |task, _| {
                task.networks.push(network_of("backend", "macvlan"));
            }),
            ("only join one", |task, _| {
                task.networks = vec![network_of("host", ""), network_of("none", "")];
            }),
            ("routing mesh", |task, _| {
                task.endpoint = Some(v1::Endpoint {
                    ports: vec![v1::PortConfig {
                        target_port: 80,
                        ..Default::default()
                    }],
                    ..Default::default()
                });
            }),
            ("must be equal", |task, _| {
                task.endpoint = Some(v1::Endpoint {
                    ports: vec![v1::PortConfig {
                        target_port: 80,
                        published_port: 8080,
                        publish_mode: PublishMode::Host as i32,
                        ..Default::default()
                    }],
                    ..Default::default()
                });
            }),
            ("SELinux", |_, spec| {
                let context = v1::privileges::SeLinuxContext {
                    level: "s0".to_owned(),
                    ..Default::default()
                };
                spec.privileges.get_or_insert_default().selinux_context = Some(context);
            }),
        ];
        for (expected, change) in cases {
            let setup = ContainerSetup::new(&task(change), false);
            let why = setup.and_then(|it| it.check_rights()).unwrap_err();
            assert!(why.contains(expected), "{expected} in {why}");
        }
    }

    fn with_port(target: u32, published: u32, protocol: Protocol) -> Arc<v1::Task> {
        task(|task, _| {
            let port = v1::PortConfig {
                target_port: target,
                published_port: published,
                protocol: protocol as i32,
                publish_mode: PublishMode::Host as i32,
                ..Default::default()
            };
            task.endpoint.get_or_insert_default().ports = vec![port];
        })
    }

    #[test]
    fn only_a_bridge_forwards_ports() {
        let published = |task, has_bridge| {
            let setup = ContainerSetup::new(&task, has_bridge);
            setup.map(|setup| setup.ports[0].published_port)
        };
        let any = || with_port(80, 0, Protocol::Tcp);
        assert_eq!(published(any(), false).unwrap(), 80);
        assert_eq!(published(any(), true).unwrap(), 0, "a free one is chosen");
        let other = with_port(80, 8080, Protocol::Tcp);
        assert_eq!(published(other, true).unwrap(), 8080);
        for (task, expected) in [
            (with_port(80, 8080, Protocol::Sctp), "SCTP"),
            (with_port(80, 70000, Protocol::Tcp), "not valid"),
        ] {
            let why = published(task, true).unwrap_err();
            assert!(why.contains(expected), "{why}");
        }
    }

    #[test]
    fn networks_are_found_by_driver_or_name() {
        let of = |attachments: Vec<v1::NetworkAttachment>, has_bridge| {
            let task = task(|task, _| task.networks = attachments);
            ContainerSetup::new(&task, has_bridge).map(|setup| setup.network)
        };
        for has_bridge in [false, true] {
            let of = |name, driver| of(vec![network_of(name, driver)], has_bridge).unwrap();
            assert_eq!(of("host", "host"), Network::Host);
            assert_eq!(of("none", ""), Network::None);
            assert_eq!(of("none", "null"), Network::None);
        }
        assert_eq!(of(vec![], false), Ok(Network::Host));
        assert_eq!(of(vec![], true), Ok(Network::Bridge));
        let bridge = || vec![network_of("bridge", "bridge")];
        assert_eq!(of(bridge(), true), Ok(Network::Bridge));
        assert!(of(bridge(), false).unwrap_err().contains("does not have"));
    }

    #[test]
    fn a_stack_does_not_fall_back_to_the_network_of_the_host() {
        let mut task = v1::Task::default();
        assert_eq!(network(&task, false), Ok(Network::Host));
        task.service_annotations_mut().labels = [(STACK.to_owned(), "shop".to_owned())].into();
        assert_eq!(network(&task, true), Ok(Network::Bridge));
        assert!(network(&task, false).unwrap_err().contains("nftables"));
    }
}
