//! Reads Traefik's routers from the labels of a service.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::v1::ServiceSpec;

use super::rule::{Match, Matcher, Rule};
use crate::{
    https::Domain,
    service::container,
    team::{middlewares::Middlewares, proxies},
};

/// The entry point of the routes that the label `skep.domain` creates.
const HTTPS: &str = "websecure";

/// The options of a router. Any other one may be a mistyped `middlewares`.
const OPTIONS: [&str; 8] = [
    "entrypoints",
    "middlewares",
    "observability",
    "priority",
    "rule",
    "rulesyntax",
    "service",
    "tls",
];

pub(super) struct Router<'a> {
    pub spec: &'a ServiceSpec,
    pub name: String,
    /// `None` if it is missing or not valid.
    pub rule: Option<Rule>,
    /// Whether Traefik reads all of its labels.
    pub is_read: bool,
    /// Includes the members of chains.
    pub middlewares: BTreeSet<String>,
    /// The middlewares and options that may deny a request.
    pub checks: BTreeSet<String>,
    is_tcp: bool,
    options: BTreeMap<String, &'a str>,
}

/// Returns the value of `traefik.enable`. Without it, the proxy's `exposedByDefault` decides.
pub(super) fn enable_label(spec: &ServiceSpec) -> Option<bool> {
    let labels = spec.annotations().labels.iter();
    labels
        .filter(|(key, _)| key.eq_ignore_ascii_case("traefik.enable"))
        .map(|(_, value)| ["true", "t", "1"].contains(&&*value.to_lowercase()))
        .max()
}

/// Returns the routers of a service, including those that Traefik ignores.
pub(super) fn read<'a>(spec: &'a ServiceSpec, known: &Middlewares<'_>) -> Vec<Router<'a>> {
    let labels = &spec.annotations().labels;
    let is_enabled = enable_label(spec) == Some(true);
    let of_container = container(spec.task())
        .into_iter()
        .flat_map(|container| &container.labels);
    let (mut routers, mut of_services) = (BTreeMap::new(), BTreeMap::new());
    for (key, value) in of_container.chain(labels) {
        let lower = key.to_lowercase();
        match Vec::from_iter(lower.splitn(5, '.'))[..] {
            ["traefik", "http", "services", name, "middlewares"] => {
                of_services.insert(name.to_owned(), value.as_str());
            }
            [
                "traefik",
                protocol @ ("http" | "tcp"),
                "routers" | "router",
                name,
                option,
            ] => {
                let router = routers
                    .entry(format!("{protocol}.{name}"))
                    .or_insert_with(|| Router {
                        spec,
                        name: name.to_owned(),
                        rule: None,
                        is_read: is_enabled,
                        middlewares: BTreeSet::new(),
                        checks: BTreeSet::new(),
                        is_tcp: protocol == "tcp",
                        options: BTreeMap::new(),
                    });
                router.is_read &= labels.contains_key(key);
                router.options.insert(option.to_owned(), value.as_str());
            }
            _ => {}
        }
    }
    for router in routers.values_mut() {
        let of_service = match router.option("service") {
            "" => of_services.values().next(),
            name => of_services.get(&name.to_lowercase()),
        };
        let list = format!(
            "{},{}",
            router.option("middlewares"),
            of_service.unwrap_or(&"")
        );
        router.middlewares = known.expand(proxies::names(&list.to_lowercase()));
        let has_templates =
            router.option("rulesyntax") == "v2" && router.option("rule").contains('{');
        router.rule = Rule::parse(router.option("rule")).filter(|_| !has_templates);
        router.checks = router.find_checks(known);
    }
    routers.into_values().collect()
}

impl<'a> Router<'a> {
    fn option(&self, name: &str) -> &'a str {
        self.options.get(name).copied().unwrap_or_default()
    }

    fn find_checks(&self, known: &Middlewares<'_>) -> BTreeSet<String> {
        let options = self
            .options
            .iter()
            .filter(|(option, value)| match option.as_str() {
                "tls.options" => self.has_own_tls(),
                "service" => **value == "noop@internal" && self.serves_https(),
                option => !OPTIONS.contains(&option.split('.').next().unwrap_or(option)),
            });
        let middlewares = self.middlewares.iter().filter(|name| known.may_deny(name));
        options
            .map(|(option, _)| option)
            .chain(middlewares)
            .cloned()
            .collect()
    }

    /// Whether it decides during the TLS handshake. Another router with `Host` for its domain would turn that off.
    pub fn has_own_tls(&self) -> bool {
        self.is_tcp || !["", "default"].contains(&self.option("tls.options"))
    }

    /// Whether its rule matches only some client addresses.
    pub fn filters_clients(&self) -> bool {
        self.rule.iter().any(|rule| rule.for_any_client() != *rule)
    }

    /// Returns the container port of this service that gets the router's requests.
    pub fn backend_port(&self, spec: &ServiceSpec) -> Option<u32> {
        let wanted = proxies::names(self.option("service")).next();
        let prefix = if self.is_tcp {
            "traefik.tcp.services."
        } else {
            "traefik.http.services."
        };
        spec.annotations().labels.iter().find_map(|(key, value)| {
            let key = key.to_lowercase();
            let name = key
                .strip_prefix(prefix)?
                .strip_suffix(".loadbalancer.server.port")?;
            let is_backend = match wanted {
                Some(wanted) => wanted.eq_ignore_ascii_case(name),
                None => spec.annotations().name == self.spec.annotations().name,
            };
            value.parse().ok().filter(|_| is_backend)
        })
    }

    pub fn entry_points(&self) -> impl Iterator<Item = &'a str> {
        self.option("entrypoints").split(',').map(str::trim)
    }

    pub fn serves_https(&self) -> bool {
        self.option("entrypoints").is_empty() || self.entry_points().any(|name| name == HTTPS)
    }

    /// Whether it competes for the requests of port 443.
    pub fn is_active(&self) -> bool {
        self.is_read && self.serves_https()
    }

    /// Whether it is for another protocol than HTTP, on another port.
    pub fn is_other_protocol(&self) -> bool {
        self.is_tcp && !self.serves_https()
    }

    /// Traefik's default is the length of the rule.
    pub fn priority(&self) -> i64 {
        let chosen = self
            .option("priority")
            .parse()
            .ok()
            .filter(|priority| *priority != 0);
        chosen.unwrap_or(self.option("rule").len() as i64)
    }

    /// Returns the domains that a valid rule names and can match.
    pub fn hosts(&self) -> BTreeSet<Domain> {
        let names = self
            .rule
            .iter()
            .flat_map(|rule| rule.arguments(&[Matcher::Host]));
        let hosts = names.filter_map(|name| name.parse().ok());
        hosts.filter(|host| self.may_match(host)).collect()
    }

    pub fn may_match(&self, host: &Domain) -> bool {
        self.rule
            .iter()
            .all(|rule| rule.matches(host, None) != Match::Never)
    }

    /// Returns all words of the rule that look like a domain.
    pub fn mentioned_hosts(&self) -> impl Iterator<Item = Domain> {
        let words = self
            .option("rule")
            .split(|letter: char| !letter.is_ascii_alphanumeric() && !".-".contains(letter));
        words.filter_map(|word| word.trim_end_matches('.').parse().ok())
    }
}
