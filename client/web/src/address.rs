//! Finds the addresses at which users reach a service. This module does no I/O.

use std::{collections::BTreeSet, net::IpAddr};

use serde::Serialize;
use skep_model::{
    compose::port_addresses,
    https::{self, NOT_HTTP, TLS_PORTS},
    service::container,
};
use skep_proto::v1::{
    PortConfig, ServiceSpec,
    port_config::{Protocol, PublishMode},
};

/// The maximum number of sites of a service that are shown.
const MAX_SITES: usize = 20;

/// A published port.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Entrance {
    port: u32,
    /// `None` if a browser cannot use the port.
    scheme: Option<&'static str>,
    /// Whether only the nodes with a task answer.
    is_on_node: bool,
    /// An address on which it is open, if it is not open on all.
    only: Option<IpAddr>,
}

impl From<&PortConfig> for Entrance {
    fn from(port: &PortConfig) -> Self {
        let is_http = port.protocol() == Protocol::Tcp && !NOT_HTTP.contains(&port.target_port);
        let has_tls = TLS_PORTS.contains(&port.target_port) || port.published_port == 443;
        let addresses = port_addresses(port).unwrap_or_default().into_iter();
        Self {
            port: port.published_port,
            scheme: is_http.then_some(if has_tls { "https" } else { "http" }),
            is_on_node: port.publish_mode() == PublishMode::Host,
            only: addresses
                .min_by_key(IpAddr::is_loopback)
                .filter(|address| !address.is_unspecified()),
        }
    }
}

/// Returns the URLs of its addresses, and of the hosts in the rules for Traefik. Each has a plain name and a plain path.
pub fn sites(spec: &ServiceSpec) -> Vec<String> {
    let of_container = container(spec.task()).map(|container| &container.labels);
    let addresses = Vec::from_iter(https::addresses(spec).iter().map(ToString::to_string));
    let mut secure = BTreeSet::from_iter(addresses.iter().map(String::as_str));
    let mut all = secure.clone();
    for labels in of_container.into_iter().chain([&spec.annotations().labels]) {
        if labels
            .get("traefik.enable")
            .is_some_and(|value| value == "false")
        {
            continue;
        }
        let rules = labels
            .iter()
            .filter(|(key, _)| key.starts_with("traefik.http.routers."));
        for (key, rule) in rules {
            let Some(router) = key.strip_suffix(".rule") else {
                continue;
            };
            let has_tls = labels.iter().any(|(key, value)| {
                let setting = key.strip_prefix(router).unwrap_or_default().to_lowercase();
                match &*setting {
                    ".entrypoints" => value.contains("secure") || value.contains("https"),
                    setting => setting.starts_with(".tls") && value != "false",
                }
            });
            all.extend(hosts(rule));
            secure.extend(hosts(rule).filter(|_| has_tls));
        }
    }
    let url = |host| match secure.contains(host) {
        true => format!("https://{host}"),
        false => format!("http://{host}"),
    };
    all.into_iter().take(MAX_SITES).map(url).collect()
}

fn hosts(rule: &str) -> impl Iterator<Item = &str> {
    let calls = rule
        .match_indices("Host(")
        .filter(|(at, _)| !rule[..*at].trim_end().ends_with('!'));
    let lists = calls.filter_map(|(at, call)| rule[at + call.len()..].split(')').next());
    let names = lists.flat_map(|list| list.split(','));
    names
        .map(|name| name.trim().trim_matches(['`', '"']))
        .filter(|name| {
            let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b".-".contains(&byte);
            (1..=253).contains(&name.len()) && name.bytes().all(is_plain)
        })
}

#[cfg(test)]
mod tests {
    use skep_model::compose::limit_port;

    use super::*;

    fn of(labels: &[(&str, &str)]) -> Vec<String> {
        let mut spec = ServiceSpec::default();
        let labels = labels
            .iter()
            .map(|(key, value)| (format!("traefik.http.routers.{key}"), (*value).to_owned()));
        spec.annotations_mut().labels.extend(labels);
        sites(&spec)
    }

    #[test]
    fn each_host_of_a_rule_is_a_site_and_tls_wins() {
        let labels = [
            (
                "a.rule",
                "(Host(`a.example`, `b.example`) || Host(\"c.example\")) && !Host(`d.example`)",
            ),
            ("ab.rule", "Host(`b.example`) && PathPrefix(`/x`)"),
            ("ab.tls.certresolver", "acme"),
        ];
        assert_eq!(
            of(&labels),
            ["http://a.example", "https://b.example", "http://c.example"]
        );
        let labels = [("a.rule", "Host(`a`)"), ("a.entryPoints", "websecure")];
        assert_eq!(of(&labels), ["https://a"]);
    }

    #[test]
    fn only_plain_names_become_links() {
        for rule in [
            "Host(`javascript:x`)",
            "Host(`a@b/c`)",
            "Host(``)",
            "Host(",
            "HostRegexp(`a`)",
        ] {
            assert_eq!(of(&[("a.rule", rule)]), [""; 0], "{rule}");
        }
    }

    #[test]
    fn a_port_is_a_link_unless_it_is_known_not_to_speak_http() {
        let port = |target_port| PortConfig {
            target_port,
            ..Default::default()
        };
        let schemes = [80, 443, 5432].map(|target| Entrance::from(&port(target)).scheme);
        assert_eq!(schemes, [Some("http"), Some("https"), None]);
        let (mut limited, public) = (port(80), IpAddr::from([192, 0, 2, 1]));
        limit_port(&mut limited, [IpAddr::from([127, 0, 0, 1]), public]);
        assert_eq!(Entrance::from(&limited).only, Some(public));
    }
}
