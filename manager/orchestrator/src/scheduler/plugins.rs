//! The plugins that a task needs on its node: drivers for volumes, networks and logs.

use skep_model::{executor, overlay::OVERLAY};
use skep_proto::v1::{
    Mount, Node, PluginDescription, PortConfig, mount, port_config::PublishMode, task_spec::Runtime,
};
use skep_store::Task;

use super::node_info::NodeInfo;
use crate::networks::native::is_native;

const VOLUME: &str = "Volume";
const NETWORK: &str = "Network";
const LOG: &str = "Log";
/// The driver of the network that exists on each Docker engine.
pub(super) const BRIDGE: &str = "bridge";

/// The names of needed plugins, by type.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Needed {
    volumes: Vec<String>,
    networks: Vec<String>,
    log: Option<String>,
    /// Whether the task needs port forwarding, because a host port differs from its container port.
    forwarding: bool,
}

impl Needed {
    pub fn of(task: &Task) -> Self {
        let spec = task.spec();
        let mounts = match &spec.runtime {
            Some(Runtime::Container(container)) => container.mounts.as_slice(),
            _ => &[],
        };
        Self {
            volumes: mounts
                .iter()
                .filter_map(volume_driver)
                .map(str::to_owned)
                .collect(),
            networks: task
                .networks
                .iter()
                .filter_map(|attachment| attachment.network.as_ref()?.driver_state.as_ref())
                .map(|driver| driver.name.clone())
                .filter(|name| !name.is_empty())
                .collect(),
            log: spec
                .log_driver
                .as_ref()
                .map(|driver| driver.name.as_str())
                // A driver without a name only sets options for the engine's default driver.
                .filter(|name| !matches!(*name, "" | "none"))
                .map(str::to_owned),
            // On the network of the host, such a port cannot be published at all.
            forwarding: task.networks.is_empty()
                && task
                    .endpoint
                    .iter()
                    .flat_map(|endpoint| &endpoint.ports)
                    .any(is_forwarded),
        }
    }

    /// Whether the node has all of them.
    pub fn are_on(&self, info: &NodeInfo) -> bool {
        self.all().all(|(kind, name)| is_on(&info.node, kind, name))
            && (!self.forwarding || forwards_ports(&info.node))
    }

    /// Returns the type and the name of a plugin that none of the nodes has.
    pub fn missing<'a>(
        &self,
        nodes: impl Iterator<Item = &'a NodeInfo> + Clone,
    ) -> Option<(&'static str, &str)> {
        let mut all = self.all();
        all.find(|(kind, name)| !nodes.clone().any(|info| is_on(&info.node, kind, name)))
            .or_else(|| {
                let is_missing =
                    self.forwarding && !nodes.clone().any(|info| forwards_ports(&info.node));
                is_missing.then_some((NETWORK, BRIDGE))
            })
    }

    fn all(&self) -> impl Iterator<Item = (&'static str, &str)> {
        let volumes = self.volumes.iter().map(|name| (VOLUME, &**name));
        let networks = self.networks.iter().map(|name| (NETWORK, &**name));
        let log = self.log.iter().map(|name| (LOG, &**name));
        volumes.chain(networks).chain(log)
    }
}

fn is_forwarded(port: &PortConfig) -> bool {
    port.publish_mode() == PublishMode::Host
        && ![0, port.target_port].contains(&port.published_port)
}

/// Whether the node can forward a host port to a different container port. The executor `oci` needs a bridge for this.
/// Without one, its containers use the host network.
fn forwards_ports(node: &Node) -> bool {
    let description = node.description.as_ref();
    let Some(engine) = description.and_then(|description| description.engine.as_ref()) else {
        return true;
    };
    let mut plugins = engine.plugins.iter();
    !plugins.any(|plugin| plugin.r#type == executor::PLUGIN && plugin.name == executor::OCI)
        || is_on(node, NETWORK, BRIDGE)
}

/// Whether the node has a driver for networks.
pub(crate) fn has_network_driver(node: &Node, name: &str) -> bool {
    is_on(node, NETWORK, name)
}

/// Whether the node has the plugin. A node that does not report an engine is not checked.
fn is_on(node: &Node, kind: &str, name: &str) -> bool {
    let description = node.description.as_ref();
    let Some(engine) = description.and_then(|description| description.engine.as_ref()) else {
        return true;
    };
    let mut plugins = engine.plugins.iter().filter(|plugin| plugin.r#type == kind);
    // Old engines do not report their log drivers, so they are not checked.
    if kind == LOG && plugins.clone().next().is_none() {
        return true;
    }
    plugins.any(|plugin| is_called(plugin, name))
        || ((kind, name) == (NETWORK, OVERLAY) && is_native(node))
}

/// Returns the driver of a mounted volume. `None` for the local driver, which every node has.
fn volume_driver(mount: &Mount) -> Option<&str> {
    if mount.r#type() != mount::Type::Volume {
        return None;
    }
    let options = mount.volume_options.as_ref()?;
    let name = options.driver_config.as_ref()?.name.as_str();
    (!matches!(name, "" | "local")).then_some(name)
}

/// Whether `name` refers to the plugin. The name of a managed plugin may have the tag `latest`.
fn is_called(plugin: &PluginDescription, name: &str) -> bool {
    matches!(plugin.name.strip_prefix(name), Some("" | ":latest"))
}

#[cfg(test)]
mod tests {
    use skep_proto::v1::{
        ContainerSpec, Driver, Endpoint, EngineDescription, Network, NetworkAttachment,
        NodeDescription, mount::VolumeOptions,
    };

    use super::*;

    fn node(plugins: Option<&[(&str, &str)]>) -> Node {
        Node {
            description: Some(NodeDescription {
                engine: plugins.map(|plugins| EngineDescription {
                    plugins: plugins
                        .iter()
                        .map(|&(kind, name)| PluginDescription {
                            r#type: kind.to_owned(),
                            name: name.to_owned(),
                        })
                        .collect(),
                    ..Default::default()
                }),
                ..Default::default()
            }),
            ..Default::default()
        }
    }

    fn driver(name: &str) -> Option<Driver> {
        Some(Driver {
            name: name.to_owned(),
            ..Default::default()
        })
    }

    fn with_volume(kind: mount::Type, name: &str) -> Task {
        let mut task = Task::default();
        task.spec_mut().runtime = Some(Runtime::Container(ContainerSpec {
            mounts: vec![Mount {
                r#type: kind.into(),
                volume_options: Some(VolumeOptions {
                    driver_config: driver(name),
                    ..Default::default()
                }),
                ..Default::default()
            }],
            ..Default::default()
        }));
        task
    }

    fn with_log(name: &str) -> Task {
        let mut task = Task::default();
        task.spec_mut().log_driver = driver(name);
        task
    }

    fn with_network(name: &str) -> Task {
        Task {
            networks: vec![
                NetworkAttachment {
                    network: Some(Network {
                        driver_state: driver(name),
                        ..Default::default()
                    }),
                    ..Default::default()
                }
                .into(),
            ],
            ..Default::default()
        }
    }

    fn fits(task: &Task, plugins: Option<&[(&str, &str)]>) -> bool {
        Needed::of(task).are_on(&NodeInfo::new(node(plugins).into()))
    }

    #[test]
    fn volume_drivers() {
        let task = with_volume(mount::Type::Volume, "nfs");
        assert!(fits(&task, Some(&[("Volume", "nfs")])));
        assert!(fits(&task, Some(&[("Volume", "nfs:latest")])));
        assert!(!fits(&task, Some(&[("Volume", "nfs:1.0")])));
        assert!(!fits(&task, Some(&[("Volume", "nfs-other")])));
        assert!(!fits(&task, Some(&[("Log", "nfs")])));
        assert!(!fits(&task, Some(&[])));
        assert!(fits(&task, None), "a node without an engine");
        assert!(fits(&with_volume(mount::Type::Volume, "local"), Some(&[])));
        assert!(fits(&with_volume(mount::Type::Volume, ""), Some(&[])));
        assert!(fits(&with_volume(mount::Type::Bind, "nfs"), Some(&[])));
    }

    #[test]
    fn log_drivers_matter_where_the_engine_tells_them() {
        let task = with_log("fluentd");
        assert!(fits(&task, Some(&[("Log", "fluentd")])));
        assert!(!fits(&task, Some(&[("Log", "json-file")])));
        assert!(fits(&task, Some(&[("Volume", "local")])));
        for name in ["", "none"] {
            assert!(fits(&with_log(name), Some(&[("Log", "json-file")])));
        }
    }

    #[test]
    fn network_drivers() {
        let task = with_network("weave");
        assert!(fits(&task, Some(&[("Network", "weave:latest")])));
        assert!(!fits(&task, Some(&[("Network", "overlay")])));
        assert!(fits(&with_network(""), Some(&[])));
    }

    #[test]
    fn a_port_with_another_number_needs_a_bridge() {
        let task = |target_port, published_port| Task {
            endpoint: Some(
                Endpoint {
                    ports: vec![PortConfig {
                        target_port,
                        published_port,
                        publish_mode: PublishMode::Host as i32,
                        ..Default::default()
                    }],
                    ..Default::default()
                }
                .into(),
            ),
            ..Default::default()
        };
        let other = task(80, 8080);
        let oci = ("Executor", "oci");
        assert!(!fits(&other, Some(&[oci, ("Network", "host")])));
        assert!(fits(&other, Some(&[oci, ("Network", "bridge")])));
        assert!(fits(&other, Some(&[])), "an engine always has a bridge");
        for same in [task(80, 80), task(80, 0)] {
            assert!(fits(&same, Some(&[oci])));
        }
        let node = NodeInfo::new(node(Some(&[oci])).into());
        let missing = Needed::of(&other);
        assert_eq!(
            missing.missing(std::iter::once(&node)),
            Some((NETWORK, BRIDGE))
        );
    }
}
