//! The cluster's proxy for HTTPS, and the services behind it.
//!
//! The proxy and its network are ordinary objects with a reserved name. In that network, only the proxy reaches others.

use std::{collections::BTreeSet, num::NonZeroU16};

use skep_proto::{
    skep::{DomainRecord, HttpsSettings},
    v1::{
        Annotations, NetworkAttachmentConfig, ServiceSpec, endpoint_spec::ResolutionMode,
        port_config::Protocol,
    },
};

use crate::{
    compose,
    labels::{
        DOMAIN, DOMAIN_PORT, STACK,
        address::{Address, unquote},
        scoped::Scope,
    },
    resource::Kind,
    service::is_job,
    team::proxies::{self, Claim, labelled},
};
pub use crate::{labels::domain::Domain, team::proxies::domains};

/// The name of the proxy's service, and that of its network.
pub const PROXY: &str = "skep-https";

/// The network that the doctor of release 0.2.0 suggests when that of the proxy is full. It isolates nothing.
pub const UNSAFE_NETWORK: &str = "skep-https-2";

/// The name of the only [`HttpsSettings`].
pub const SETTINGS: &str = "settings";

/// The directory in which each manager keeps the configuration of its proxy. It is in memory.
pub const DIRECTORY: &str = "/run/skep-https";

/// The port at which each node answers the proxy with the path of its request.
pub const ECHO_PORT: u16 = 7948;

/// The largest number of domains in the labels [`DOMAIN`] of a cluster.
const MAX_DOMAINS: usize = 1000;

/// The ports of well-known servers that a browser cannot use: ssh, mail, names, databases and queues.
pub const NOT_HTTP: [u32; 14] = [
    22, 25, 53, 465, 587, 993, 1433, 1883, 3306, 5432, 5672, 6379, 11211, 27017,
];

/// The ports on which servers usually expect TLS.
pub const TLS_PORTS: [u32; 2] = [443, 8443];

/// The refusal of a domain in a cluster without the proxy.
pub const NOT_ENABLED: &str =
    "the cluster has no proxy for domains; an admin starts it with `swarmctl https enable`";

impl Kind for HttpsSettings {
    const NAME: &'static str = "skep.https";
    const VERSION: u32 = 1;
}

impl Kind for DomainRecord {
    const NAME: &'static str = "skep.domain";
    const VERSION: u32 = 1;
}

/// Whether a service is the proxy, or a network is its network. The objects of teams always have a stack.
pub fn is_proxy(object: &Annotations) -> bool {
    object.name == PROXY && !object.labels.contains_key(STACK)
}

/// Whether a port of the proxy's containers is published. It is not while the user's own proxy has that port.
pub fn publishes(proxy: &ServiceSpec, target_port: u32) -> bool {
    let mut ports = proxy.endpoint.iter().flat_map(|endpoint| &endpoint.ports);
    ports.any(|port| port.target_port == target_port && port.protocol() == Protocol::Tcp)
}

/// Returns the addresses in the label of a service.
pub fn addresses(spec: &ServiceSpec) -> Vec<Address> {
    DOMAIN.get(&spec.annotations().labels).unwrap_or_default()
}

/// Returns the port on which a program with these TCP ports speaks plain HTTP, if that is evident.
pub fn choose_port(ports: impl Iterator<Item = u32>) -> Option<NonZeroU16> {
    let ports = ports.filter(|port| !NOT_HTTP.contains(port) && !TLS_PORTS.contains(port));
    let ports = BTreeSet::from_iter(ports);
    let only = ports.first().filter(|_| ports.len() == 1);
    u16::try_from(*only.or(ports.get(&80))?)
        .ok()
        .and_then(NonZeroU16::new)
}

/// As [`choose_port`], for the texts of `expose` and `EXPOSE`, such as `80/tcp`.
pub fn choose_exposed(texts: &[String]) -> Option<NonZeroU16> {
    let numbers = texts.iter().map(|text| text.trim_end_matches("/tcp"));
    choose_port(numbers.filter_map(|number| number.parse().ok()))
}

/// Returns the port to which the proxy sends the requests of a scope.
pub fn port(spec: &ServiceSpec, scope: &Scope) -> Option<NonZeroU16> {
    let published = spec.endpoint.iter().flat_map(|endpoint| &endpoint.ports);
    let published = published.filter(|port| port.protocol() == Protocol::Tcp);
    let ports = DOMAIN_PORT.get(&spec.annotations().labels);
    let chosen = ports.and_then(|ports| Some(ports.at(scope)?.0));
    chosen.or_else(|| choose_port(published.map(|port| port.target_port)))
}

/// Gives a port to the requests that have none in the label [`DOMAIN_PORT`].
pub fn set_default_port(spec: &mut ServiceSpec, port: NonZeroU16) {
    let labels = &mut spec.annotations_mut().labels;
    let text = match labels.get(DOMAIN_PORT.name) {
        Some(scoped) if DOMAIN_PORT.get(labels).is_some() => format!("{port}; {}", unquote(scoped)),
        Some(_) => return,
        None => port.to_string(),
    };
    labels.insert(DOMAIN_PORT.name.to_owned(), text);
}

/// Returns the refusal of a service whose port is not known.
pub fn no_port() -> String {
    format!("its HTTP port is unknown; add the label {DOMAIN_PORT}, such as {DOMAIN_PORT}=8000")
}

/// Adds the network of the proxy to a service. `network` is its name or its ID.
///
/// # Errors
/// Says why the proxy could not reach the service.
pub fn connect(spec: &mut ServiceSpec, network: &str) -> Result<(), String> {
    let (task, mode) = (
        spec.task(),
        spec.endpoint.as_ref().map(|endpoint| endpoint.mode()),
    );
    let has = |target: &str| task.networks.iter().any(|own| own.target == target);
    if is_job(spec) {
        return Err("a job cannot have a domain".to_owned());
    } else if mode == Some(ResolutionMode::Dnsrr) && !domains(spec).is_empty() {
        return Err("a domain needs a virtual IP; remove the endpoint mode dnsrr".to_owned());
    } else if let Some(owner) = compose::network_owner(task) {
        return Err(format!(
            "it uses the network of {owner}; give the domain to that service"
        ));
    } else if task.networks.is_empty() || has("host") {
        // The network of the proxy has no way out.
        return Err(
            "a domain needs an overlay network; add one, and remove `network_mode`".to_owned(),
        );
    } else if !has(network) {
        spec.task_mut().networks.push(NetworkAttachmentConfig {
            target: network.to_owned(),
            ..Default::default()
        });
    }
    Ok(())
}

/// Checks the domains that a service gets. A domain in the label [`DOMAIN`] belongs to one stack, also against the labels
/// of Traefik. `others` are all other services.
///
/// # Errors
/// Names the first domain that is taken, but not its owner.
pub fn check_free<'a>(
    spec: &ServiceSpec,
    stored: Option<&ServiceSpec>,
    others: impl Iterator<Item = &'a ServiceSpec>,
) -> Result<(), String> {
    let added = |claims: fn(&ServiceSpec) -> BTreeSet<Claim>| {
        &claims(spec) - &stored.map(claims).unwrap_or_default()
    };
    let (new_labelled, new_claims) = (added(labelled), added(proxies::claims));
    if new_labelled.is_empty() && new_claims.is_empty() {
        return Ok(());
    }
    let (stack, mut count) = (spec.annotations().labels.get(STACK), domains(spec).len());
    for other in others {
        let theirs = labelled(other);
        count += theirs.len();
        if stack.is_some() && other.annotations().labels.get(STACK) == stack {
            continue;
        }
        let taken = &(&theirs & &new_claims) | &(&proxies::claims(other) & &new_labelled);
        if let Some(Claim::Domain(domain)) = taken.first() {
            return Err(format!(
                "another stack has the domain {domain}; choose another domain"
            ));
        }
    }
    match count > MAX_DOMAINS && !new_labelled.is_empty() {
        true => Err(format!("a cluster has at most {MAX_DOMAINS} domains")),
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::v1::PortConfig;

    use super::*;

    const RULE: &str = "traefik.http.routers.a.rule";

    fn spec(stack: &str, label: &str, value: &str) -> ServiceSpec {
        let mut spec = ServiceSpec::default();
        let labels = [(STACK, stack), (label, value), ("traefik.enable", "true")];
        let labels = labels.into_iter().filter(|(_, value)| !value.is_empty());
        spec.annotations_mut().labels = labels
            .map(|(key, value)| (key.into(), value.into()))
            .collect();
        spec
    }

    #[test]
    fn a_domain_belongs_to_one_stack_in_each_spelling() {
        let (label, rule) = ((DOMAIN.name, "A.example"), (RULE, "Host(`a.example`)"));
        for (new, old, stacks, is_free) in [
            (label, label, ["shop", "bank"], false),
            (label, rule, ["shop", "bank"], false),
            (rule, label, ["shop", "bank"], false),
            (label, label, ["", ""], false),
            (rule, label, ["shop", "shop"], true),
            (rule, rule, ["shop", "bank"], true),
            (label, (DOMAIN.name, "b.example"), ["shop", "bank"], true),
        ] {
            let (new, old) = (spec(stacks[0], new.0, new.1), spec(stacks[1], old.0, old.1));
            let check = |stored| check_free(&new, stored, [&old].into_iter());
            assert_eq!(check(None).is_ok(), is_free, "{new:?} {old:?}");
            assert_eq!(check(Some(&new)), Ok(()));
        }
    }

    #[test]
    fn a_port_is_chosen_only_if_it_is_evident() {
        for (ports, chosen) in [
            (&[8000][..], Some(8000)),
            (&[22, 3000, 3000], Some(3000)),
            (&[80, 443, 9090], Some(80)),
            (&[3000, 9090], None),
            (&[443], None),
            (&[], None),
        ] {
            let mut spec = ServiceSpec::default();
            let ports = ports.iter().map(|&target_port| PortConfig {
                target_port,
                ..Default::default()
            });
            spec.endpoint.get_or_insert_default().ports = ports.collect();
            assert_eq!(port(&spec, &Scope::default()).map(u16::from), chosen);
        }
        let exposed = ["53/udp", "8080/tcp"].map(str::to_owned);
        assert_eq!(choose_exposed(&exposed).map(u16::from), Some(8080));
    }
}
