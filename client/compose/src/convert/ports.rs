//! Published ports.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use skep_model::compose::limit_port;
use skep_proto::v1::{
    EndpointSpec, PortConfig,
    endpoint_spec::ResolutionMode,
    port_config::{Protocol, PublishMode},
};

use super::{Converter, Rules, view::View};
use crate::{problem::Result, short};

/// The option of a network with the default address of ports.
const BINDING: &str = "com.docker.network.bridge.host_binding_ipv4";

const ALL_V4: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
const ALL_V6: IpAddr = IpAddr::V6(Ipv6Addr::UNSPECIFIED);

/// A port of the file.
struct Published<'a> {
    config: PortConfig,
    /// `None` stands for all addresses.
    address: Option<IpAddr>,
    entry: View<'a>,
}

impl<'a> Converter<'a> {
    /// Returns the ports that are open on all addresses.
    pub(super) fn endpoint(&mut self, name: &str, service: View<'a>) -> Result<EndpointSpec> {
        let mut ports = Vec::new();
        for Published {
            config,
            address,
            entry,
        } in self.published(service)?
        {
            let Some(address) = address.filter(|ip| !ip.is_unspecified()) else {
                ports.push(config);
                continue;
            };
            if self.rules == Rules::Compose {
                continue;
            }
            if !address.is_loopback() {
                return Err(entry.problem(format!(
                    "this cluster would open this port on all addresses and not only on {address}; remove the address if you want that"
                )));
            }
            let (service, target) = (self.full_name(name), config.target_port);
            let local = Some(config.published_port)
                .filter(|port| *port != 0)
                .unwrap_or(target);
            self.context.warn(entry.problem(format!(
                "this port is not published, because a cluster would open it on all addresses and not only on {address}; \
                 `swarmctl port-forward {service} {local}:{target}` reaches it"
            )));
        }
        ports.sort_by_key(order);
        // A file can name a port once for IPv4 and once for IPv6.
        ports.dedup();
        let mode = service
            .part("deploy")
            .word("endpoint_mode", ResolutionMode::from_str_name, "");
        Ok(EndpointSpec { mode, ports })
    }

    /// Returns the ports as Compose opens them.
    pub(super) fn compose_ports(&mut self, service: View<'a>) -> Result<Vec<PortConfig>> {
        let networks = service.part("networks").entries();
        let networks =
            Vec::from_iter(networks.map(|(key, _)| self.root.part("networks").part(key)));
        let published = self.published(service)?;
        if !published.is_empty()
            && !networks.is_empty()
            && networks.iter().all(|network| network.flag("internal"))
        {
            let text = "`ports` has no effect, because all networks of the service are internal";
            self.context.warn(service.part("ports").problem(text));
            return Ok(Vec::new());
        }
        let mut outer = networks.iter().filter(|network| !network.flag("internal"));
        let default = outer.find_map(|network| {
            network
                .pairs("driver_opts")
                .get(BINDING)?
                .parse::<IpAddr>()
                .ok()
        });
        let mut ports = BTreeMap::<_, (PortConfig, BTreeSet<IpAddr>, View<'_>)>::new();
        for Published {
            config,
            address,
            entry,
        } in published
        {
            let (_, addresses, _) =
                ports
                    .entry(order(&config))
                    .or_insert((config, BTreeSet::new(), entry));
            match address.or(default.filter(|ip| !ip.is_unspecified())) {
                Some(IpAddr::V6(ip)) if !ip.is_loopback() && !ip.is_unspecified() => {
                    return Err(entry.problem("a port can be limited to an IPv4 address or to ::1; remove the address to open it on all"));
                }
                Some(address) => addresses.extend([address]),
                None => addresses.extend([ALL_V4, ALL_V6]),
            }
        }
        let limited = ports
            .into_values()
            .map(|(mut config, mut addresses, entry)| {
                if addresses.contains(&ALL_V6) {
                    if !addresses.contains(&ALL_V4) {
                        self.context
                            .warn(entry.problem("this port is open on IPv4 too"));
                    }
                    return config;
                }
                // Nodes relay the clients of ::1 to this address.
                if addresses.iter().any(IpAddr::is_ipv6) {
                    addresses.insert(Ipv4Addr::LOCALHOST.into());
                }
                if addresses.contains(&ALL_V4) {
                    addresses.retain(|ip| ip.is_ipv6() || *ip == ALL_V4);
                }
                config.set_publish_mode(PublishMode::Ingress);
                limit_port(&mut config, addresses);
                config
            });
        Ok(limited.collect())
    }

    fn published(&mut self, service: View<'a>) -> Result<Vec<Published<'a>>> {
        let mut all = Vec::new();
        for entry in service.items("ports") {
            let range = match entry.part("published").as_str() {
                "" => 0..=0,
                text => short::range(text)
                    .ok_or_else(|| entry.problem(format!("`{text}` is not a port")))?,
            };
            if range.len() > 1 {
                let text = format!(
                    "the service gets the first port of this range, {}",
                    range.start()
                );
                self.context.warn(entry.problem(text));
            }
            let config = PortConfig {
                name: String::new(),
                protocol: entry.word("protocol", Protocol::from_str_name, ""),
                target_port: entry.number_or_zero("target")?,
                published_port: (*range.start()).into(),
                publish_mode: entry.word("mode", PublishMode::from_str_name, ""),
            };
            // These only describe the port.
            let _ = (entry.part("name"), entry.part("app_protocol"));
            let address = match entry.part("host_ip").as_str() {
                "" => None,
                text => Some(
                    text.parse::<IpAddr>()
                        .map_err(|_| entry.problem(format!("`{text}` is not an address")))?,
                ),
            };
            let address = address.map(|ip| ip.to_canonical());
            all.push(Published {
                config,
                address,
                entry,
            });
        }
        Ok(all)
    }
}

fn order(port: &PortConfig) -> (u32, u32, i32, i32) {
    (
        port.target_port,
        port.published_port,
        port.protocol,
        port.publish_mode,
    )
}
