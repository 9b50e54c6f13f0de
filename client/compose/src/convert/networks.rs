//! Networks, the names of services in them, and published ports.

use std::net::IpAddr;

use skep_model::{overlay::OVERLAY, validate};
use skep_proto::v1::{
    Driver, EndpointSpec, IpamConfig, IpamOptions, NetworkAttachmentConfig, NetworkSpec,
    PortConfig, ServiceSpec,
    endpoint_spec::ResolutionMode,
    port_config::{Protocol, PublishMode},
};

use super::{Converter, view::View};
use crate::{problem::Result, short};

/// The networks of each node. They have no names for services.
const PREDEFINED: [&str; 3] = ["host", "bridge", "none"];

impl<'a> Converter<'a> {
    /// Returns `None` for an external network.
    pub(super) fn network(&mut self, network: View<'a>) -> Result<Option<NetworkSpec>> {
        let name = network.text("name");
        if network.flag("external") {
            return Ok(None);
        }
        let driver = match network.part("driver").as_str() {
            "bridge" => {
                let text = format!(
                    "{name} becomes an overlay network, because a bridge does not reach other nodes"
                );
                self.context.warn(network.part("driver").problem(text));
                OVERLAY
            }
            "" => OVERLAY,
            other => other,
        };
        if network.boolean("enable_ipv4") == Some(false) {
            return Err(network
                .part("enable_ipv4")
                .problem("a network of a cluster needs IPv4; remove this key"));
        }
        let subnet = |it: View<'_>| IpamConfig {
            family: 0,
            subnet: it.text("subnet"),
            range: it.text("ip_range"),
            gateway: it.text("gateway"),
            reserved: it.pairs("aux_addresses"),
        };
        let spec = NetworkSpec {
            annotations: self.annotations(name.clone(), network),
            driver_config: Some(Driver {
                name: driver.to_owned(),
                options: network.pairs("driver_opts"),
            }),
            ipv6_enabled: network.flag("enable_ipv6"),
            internal: network.flag("internal"),
            attachable: network.flag("attachable"),
            ipam: network.present("ipam").map(|ipam| IpamOptions {
                driver: Some(Driver {
                    name: ipam
                        .present("driver")
                        .map_or("default", View::as_str)
                        .to_owned(),
                    options: ipam.pairs("options"),
                }),
                configs: ipam.items("config").map(subnet).collect(),
            }),
            ..Default::default()
        };
        validate::network::check(&spec)
            .map_err(|error| network.problem(format!("the network {name}: {error}")))?;
        Ok(Some(spec))
    }

    pub(super) fn attachments(
        &self,
        name: &str,
        service: View<'a>,
    ) -> Vec<NetworkAttachmentConfig> {
        let attach = |target: String, attachment: View<'_>| {
            let mut aliases = attachment.texts("aliases");
            if !PREDEFINED.contains(&target.as_str()) {
                aliases.push(name.to_owned());
            }
            let driver_attachment_opts = attachment.pairs("driver_opts");
            NetworkAttachmentConfig {
                target,
                aliases,
                driver_attachment_opts,
                addresses: Vec::new(),
            }
        };
        let declared = |key| self.root.part("networks").part(key).text("name");
        let mut all: Vec<_> = service
            .part("networks")
            .entries()
            .map(|(key, it)| attach(declared(key), it))
            .collect();
        if !service.peek("network_mode").is_empty() {
            // `docker stack deploy` ignores the mode.
            let default = Some(declared("default")).filter(|it| !it.is_empty());
            all.push(attach(
                default.unwrap_or_else(|| self.full_name("default")),
                service.part("networks"),
            ));
        }
        all.sort_by(|a, b| a.target.cmp(&b.target));
        all
    }

    /// Applies `network_mode`, and adds the names from `container_name` and from the `links` of other services.
    pub(super) fn add_names(
        &mut self,
        name: &str,
        service: View<'a>,
        spec: &mut ServiceSpec,
    ) -> Result<()> {
        let mode = service.part("network_mode");
        match mode.as_str() {
            "" => {}
            "bridge" | "default" => spec.task_mut().networks.clear(),
            "host" => {
                spec.task_mut().networks = vec![NetworkAttachmentConfig { target: "host".to_owned(), ..Default::default() }];
                if !std::mem::take(&mut spec.endpoint.get_or_insert_default().ports).is_empty() {
                    let text = "`ports` has no effect, because the task uses the ports of its node";
                    self.context.warn(service.part("ports").problem(text));
                }
            }
            "none" => return Err(mode.problem("a task always has a network; use one with `internal: true` instead")),
            _ => return Err(mode.problem("a task cannot use the network of another one, which may run on another node; put both in a network")),
        }
        // All ports are open inside of a network.
        service.part("expose");
        let services = self.root.part("services").entries();
        let links = services.flat_map(|(_, other)| other.items("links"));
        let linked = links.filter_map(|it| it.as_str().strip_prefix(name)?.strip_prefix(':'));
        let names: Vec<_> = linked
            .chain(service.present("container_name").map(View::as_str))
            .collect();
        for network in spec
            .task_mut()
            .networks
            .iter_mut()
            .filter(|it| !it.aliases.is_empty())
        {
            for name in &names {
                if !network.aliases.iter().any(|it| it == name) {
                    network.aliases.push((*name).to_owned());
                }
            }
        }
        Ok(())
    }

    pub(super) fn endpoint(&mut self, name: &str, service: View<'a>) -> Result<EndpointSpec> {
        let mut ports = Vec::new();
        for port in service.items("ports") {
            let published = match port.part("published").as_str() {
                "" => 0..=0,
                text => short::range(text)
                    .ok_or_else(|| port.problem(format!("`{text}` is not a port")))?,
            };
            let config = PortConfig {
                name: String::new(),
                protocol: port.word("protocol", Protocol::from_str_name, ""),
                target_port: port.number_or_zero("target")?,
                published_port: (*published.start()).into(),
                publish_mode: port.word("mode", PublishMode::from_str_name, ""),
            };
            let address = port.text("host_ip");
            // These only describe the port.
            let _ = (port.part("name"), port.part("app_protocol"));
            match address.parse::<IpAddr>().map(|it| it.to_canonical()) {
                Ok(ip) if ip.is_loopback() => {
                    let (service, target) = (self.full_name(name), config.target_port);
                    let local = if config.published_port == 0 {
                        target
                    } else {
                        config.published_port
                    };
                    self.context.warn(port.problem(format!(
                        "this port is not published, because a cluster would open it on all addresses and not only on {address}; \
                         `swarmctl port-forward {service} {local}:{target}` reaches it"
                    )));
                    continue;
                }
                Ok(ip) if ip.is_unspecified() => {}
                _ if address.is_empty() => {}
                _ => {
                    let text = format!(
                        "a cluster would open this port on all addresses and not only on {address}; remove the address if you want that"
                    );
                    return Err(port.problem(text));
                }
            }
            if published.len() > 1 {
                self.context.warn(port.problem(format!(
                    "the service gets the first port of this range, {}",
                    published.start()
                )));
            }
            ports.push(config);
        }
        ports.sort_by_key(|it| {
            (
                it.target_port,
                it.published_port,
                it.protocol,
                it.publish_mode,
            )
        });
        // A file can name a port once for IPv4 and once for IPv6.
        ports.dedup();
        let mode = service
            .part("deploy")
            .word("endpoint_mode", ResolutionMode::from_str_name, "");
        Ok(EndpointSpec { mode, ports })
    }
}
