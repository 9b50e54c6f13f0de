//! Networks across nodes, the ports of services, and attachments to networks.

use skep_proto::v1::{
    self, network_spec::ConfigFrom, port_config::Protocol, port_config::PublishMode,
};

use super::{Invalid, values, words};
use crate::api;

/// The default IPAM driver.
const DEFAULT_IPAM: &str = "default";
/// The default network driver.
const DEFAULT_DRIVER: &str = "overlay";

/// A network as `GET /networks` returns it.
///
/// `GET /networks/{id}` also returns an empty `Containers` object. Lists do not.
pub fn to_json(network: &v1::Network) -> api::NetworkResource {
    let (meta, spec) = (network.meta(), network.spec());
    let filled = |map: &api::Map| (!map.is_empty()).then(|| map.clone());
    let driver = network.driver_state.as_ref();
    // Until the network is allocated, the response shows the requested settings.
    let ipam = network.ipam.as_ref().or(spec.ipam.as_ref());
    let ipam_driver = ipam.and_then(|ipam| ipam.driver.as_ref());
    let subnets = ipam.iter().flat_map(|ipam| &ipam.configs);
    let named = driver.or(spec.driver_config.as_ref());
    let named = named.filter(|driver| !driver.name.is_empty());
    api::NetworkResource {
        name: spec.annotations().name.clone(),
        id: network.id.clone(),
        created: values::time(meta.created_at.as_ref()),
        scope: "swarm".to_owned(),
        driver: named
            .map_or(DEFAULT_DRIVER, |driver| &driver.name)
            .to_owned(),
        enable_ipv4: true,
        enable_ipv6: spec.ipv6_enabled,
        ipam: api::Ipam {
            driver: ipam_driver
                .map_or(DEFAULT_IPAM, |driver| &driver.name)
                .to_owned(),
            options: ipam_driver.and_then(|driver| filled(&driver.options)),
            config: subnets
                .map(|subnet| api::IpamConfig {
                    subnet: subnet.subnet.clone(),
                    ip_range: subnet.range.clone(),
                    gateway: subnet.gateway.clone(),
                    auxiliary_addresses: subnet.reserved.clone(),
                })
                .collect(),
        },
        internal: spec.internal,
        attachable: spec.attachable,
        ingress: is_ingress(spec),
        config_from: config_from(spec).unwrap_or_default(),
        config_only: false,
        options: driver.and_then(|driver| filled(&driver.options)),
        labels: filled(&spec.annotations().labels),
        ..Default::default()
    }
}

/// Converts the body of `POST /networks/create` to a network spec for the control API.
///
/// The caller must decide whether the network belongs to the swarm, from the fields `Scope`, `ConfigOnly` and
/// `EnableIPv4`.
pub fn spec_from_json(network: api::NetworkCreate) -> v1::NetworkSpec {
    let driver = v1::Driver {
        name: network.driver,
        options: network.options,
    };
    let config_from = network.config_from.map(|config| config.network);
    v1::NetworkSpec {
        annotations: values::annotations(network.name, network.labels),
        driver_config: (driver != v1::Driver::default()).then_some(driver),
        ipv6_enabled: network.enable_ipv6.unwrap_or_default(),
        internal: network.internal,
        ipam: network.ipam.map(ipam_from_json),
        attachable: network.attachable,
        ingress: network.ingress,
        config_from: config_from
            .filter(|name| !name.is_empty())
            .map(ConfigFrom::Network),
    }
}

fn ipam_from_json(ipam: api::Ipam) -> v1::IpamOptions {
    let name = match ipam.driver {
        none if none.is_empty() => DEFAULT_IPAM.to_owned(),
        name => name,
    };
    let options = ipam.options.unwrap_or_default();
    let subnets = ipam.config.into_iter().map(|subnet| v1::IpamConfig {
        family: 0,
        subnet: subnet.subnet,
        range: subnet.ip_range,
        gateway: subnet.gateway,
        reserved: subnet.auxiliary_addresses,
    });
    v1::IpamOptions {
        driver: Some(v1::Driver { name, options }),
        configs: subnets.collect(),
    }
}

/// Whether this is the ingress network of the routing mesh. The oldest engines marked it with a label.
fn is_ingress(spec: &v1::NetworkSpec) -> bool {
    let annotations = spec.annotations();
    let is_internal = annotations.labels.contains_key("com.docker.swarm.internal");
    spec.ingress || is_internal && annotations.name == "ingress"
}

fn config_from(spec: &v1::NetworkSpec) -> Option<api::ConfigFrom> {
    let ConfigFrom::Network(network) = spec.config_from.clone()?;
    (!network.is_empty()).then_some(api::ConfigFrom { network })
}

/// Converts a task's network attachment to JSON. The result includes the whole network.
pub(super) fn attachment(attachment: &v1::NetworkAttachment) -> api::NetworkAttachment {
    api::NetworkAttachment {
        network: attachment.network.as_ref().map(whole).unwrap_or_default(),
        addresses: attachment.addresses.clone(),
    }
}

fn whole(network: &v1::Network) -> api::Network {
    let (meta, spec) = (network.meta(), network.spec());
    let driver = network.driver_state.as_ref().map(values::driver);
    api::Network {
        id: network.id.clone(),
        version: values::version(meta.version()),
        created_at: values::time(meta.created_at.as_ref()),
        updated_at: values::time(meta.updated_at.as_ref()),
        spec: api::NetworkSpec {
            name: spec.annotations().name.clone(),
            labels: spec.annotations().labels.clone(),
            driver_configuration: spec.driver_config.as_ref().map(values::driver),
            ipv6_enabled: spec.ipv6_enabled,
            internal: spec.internal,
            attachable: spec.attachable,
            ingress: is_ingress(spec),
            ipam_options: spec.ipam.as_ref().map(ipam_options),
            config_from: config_from(spec),
            scope: "swarm".to_owned(),
        },
        driver_state: driver.unwrap_or_default(),
        ipam_options: network.ipam.as_ref().map(ipam_options),
    }
}

fn ipam_options(options: &v1::IpamOptions) -> api::IpamOptions {
    let subnets = options.configs.iter().map(|subnet| api::SubnetConfig {
        subnet: subnet.subnet.clone(),
        range: subnet.range.clone(),
        gateway: subnet.gateway.clone(),
    });
    api::IpamOptions {
        driver: options
            .driver
            .as_ref()
            .map(values::driver)
            .unwrap_or_default(),
        configs: subnets.collect(),
    }
}

/// Converts a requested network attachment to JSON.
pub(super) fn wish(wish: &v1::NetworkAttachmentConfig) -> api::NetworkAttachmentConfig {
    api::NetworkAttachmentConfig {
        target: wish.target.clone(),
        aliases: wish.aliases.clone(),
        driver_opts: wish.driver_attachment_opts.clone(),
    }
}

pub(super) fn wish_from_json(wish: api::NetworkAttachmentConfig) -> v1::NetworkAttachmentConfig {
    v1::NetworkAttachmentConfig {
        target: wish.target,
        aliases: wish.aliases,
        addresses: Vec::new(),
        driver_attachment_opts: wish.driver_opts,
    }
}

pub(super) fn port(port: &v1::PortConfig) -> api::PortConfig {
    api::PortConfig {
        name: port.name.clone(),
        protocol: words::word::<Protocol>(port.protocol),
        target_port: port.target_port,
        published_port: port.published_port,
        publish_mode: words::word::<PublishMode>(port.publish_mode),
    }
}

pub(super) fn port_from_json(port: api::PortConfig) -> Result<v1::PortConfig, Invalid> {
    Ok(v1::PortConfig {
        name: port.name,
        protocol: words::number::<Protocol>("port protocol", &port.protocol)?,
        target_port: port.target_port,
        published_port: port.published_port,
        publish_mode: words::number::<PublishMode>("port publish mode", &port.publish_mode)?,
    })
}
