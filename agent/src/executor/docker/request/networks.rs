//! Converts networks and ports.
//!
//! A container can use the networks of the host, and networks that an administrator has created on this engine with the
//! same name as in the swarm. It can publish ports on this host. Overlay networks and the routing mesh come from the
//! [plugin](super::super::plugin).

use std::collections::HashMap;

use bollard::models::{EndpointSettings, NetworkingConfig, PortBinding, PortMap};
use skep_model::labels::PREDEFINED;
use skep_proto::v1::{
    self,
    port_config::{Protocol, PublishMode},
};

use super::{map, some};
use crate::{
    executor::{container::is_isolated, docker::request::GATEWAY_NETWORK},
    overlays::is_overlay,
};

/// A network to attach after the container was created.
#[derive(Clone, Debug, PartialEq)]
pub(in super::super) struct Attachment {
    pub(in super::super) network: String,
    pub(in super::super) endpoint: EndpointSettings,
}

#[derive(Default)]
pub(super) struct Networks {
    pub(super) mode: Option<String>,
    pub(super) first: Option<NetworkingConfig>,
    /// The other networks. Older engines accept only one network when they create a container.
    pub(super) further: Vec<Attachment>,
    pub(super) exposed: Vec<String>,
    pub(super) ports: Option<PortMap>,
}

pub(super) fn convert(task: &v1::Task) -> Networks {
    let mut converted = Networks {
        mode: is_isolated(task).then(|| GATEWAY_NETWORK.to_owned()),
        ..Networks::default()
    };
    for attachment in task.networks.iter().filter(|it| !is_overlay(it)) {
        let empty = v1::Network::default();
        let network = attachment.network.as_ref().unwrap_or(&empty);
        let annotations = network.spec().annotations();
        let name = annotations.name.clone();
        let predefined = annotations.labels.contains_key(PREDEFINED);
        let endpoint = EndpointSettings {
            aliases: some(attachment.aliases.clone()),
            driver_opts: map(&attachment.driver_attachment_opts),
            ..EndpointSettings::default()
        };
        if converted.mode.is_some() {
            converted.further.push(Attachment {
                network: name,
                endpoint,
            });
            continue;
        }
        converted.mode = Some(name.clone());
        // Predefined networks do not support aliases.
        if !predefined {
            converted.first = Some(NetworkingConfig {
                endpoints_config: Some(HashMap::from([(name, endpoint)])),
            });
        }
    }
    let mut ports = PortMap::new();
    for port in task.endpoint.iter().flat_map(|endpoint| &endpoint.ports) {
        if port.publish_mode() != PublishMode::Host {
            continue;
        }
        let protocol = match port.protocol() {
            Protocol::Tcp => "tcp",
            Protocol::Udp => "udp",
            Protocol::Sctp => "sctp",
        };
        let key = format!("{}/{protocol}", port.target_port);
        let binding = PortBinding {
            host_ip: None,
            // With `None`, the engine chooses a free port.
            host_port: (port.published_port != 0).then(|| port.published_port.to_string()),
        };
        let bindings = ports.entry(key.clone()).or_default();
        bindings.get_or_insert_default().push(binding);
        if !converted.exposed.contains(&key) {
            converted.exposed.push(key);
        }
    }
    converted.ports = (!ports.is_empty()).then_some(ports);
    converted
}
