//! Checks the labels with which a service asks a reverse proxy for routes: Traefik, caddy-docker-proxy or nginx-proxy.
//!
//! A proxy obeys all stacks alike. So a stack must name its domains, and gets only those that no other one has.

use std::collections::BTreeSet;

use skep_proto::v1::ServiceSpec;

use crate::{
    labels::{DOMAIN, DOMAIN_REDIRECT, OWN_NAMES, domain::Domain},
    service::container,
};

/// The length of the longest rule that is read.
const MAX_RULE: usize = 2000;

/// The functions of Traefik's rules that take domains.
const MATCHERS: [&str; 3] = ["host(", "hostsni(", "hostheader("];

/// The middleware in the routes file that every stack may use.
pub const RETRY: &str = "skep-retry@file";

/// Something that only one stack can have.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Claim {
    /// A domain.
    Domain(String),
    /// The name of one of Traefik's objects, such as `routers.web`.
    Name(String),
}

/// A label or a variable for a proxy. Proxies ignore the case of both parts.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Setting {
    /// Its name, in lower case.
    pub key: String,
    value: String,
}

/// Returns the settings of a service and of its containers.
pub fn settings(spec: &ServiceSpec) -> BTreeSet<Setting> {
    let container = container(spec.task());
    let labels = container
        .into_iter()
        .flat_map(|container| &container.labels);
    let labels = labels
        .chain(&spec.annotations().labels)
        .map(|(key, value)| (&**key, &**value));
    let variables = container.into_iter().flat_map(|container| &container.env);
    let variables = variables.filter_map(|variable| variable.split_once('='));
    let all = labels.chain(variables.filter(|(name, _)| name.starts_with("VIRTUAL_HOST")));
    let all = all.map(|(key, value)| Setting {
        key: key.to_lowercase(),
        value: value.to_lowercase(),
    });
    all.filter(|setting| setting.key.starts_with("traefik.") || setting.has_sites())
        .collect()
}

/// Returns all that a service claims.
pub fn claims(spec: &ServiceSpec) -> BTreeSet<Claim> {
    let settings = settings(spec);
    let mut claims = BTreeSet::from_iter(settings.iter().flat_map(Setting::claims));
    if !settings.is_empty() {
        // Traefik gives this name to what the labels leave out.
        let name = spec.annotations().name.to_lowercase();
        let name = name.split(|letter: char| !letter.is_ascii_alphanumeric());
        let name = Vec::from_iter(name.filter(|word| !word.is_empty())).join("-");
        claims.extend(["routers", "services"].map(|kind| Claim::Name(format!("{kind}.{name}"))));
    }
    claims.extend(labelled(spec));
    claims
}

/// Returns the domains in the labels [`DOMAIN`] and [`DOMAIN_REDIRECT`].
pub fn domains(spec: &ServiceSpec) -> Vec<Domain> {
    let labels = &spec.annotations().labels;
    let addresses = DOMAIN.get(labels).unwrap_or_default();
    let named = addresses.into_iter().map(|address| address.domain);
    let mut domains = Vec::from_iter(named.chain(DOMAIN_REDIRECT.get(labels).unwrap_or_default()));
    let mut seen = BTreeSet::new();
    domains.retain(|domain| seen.insert(domain.clone()));
    domains
}

/// Returns the claims of these [`domains`].
pub fn labelled(spec: &ServiceSpec) -> BTreeSet<Claim> {
    domains(spec)
        .iter()
        .map(|domain| Claim::Domain(domain.to_string()))
        .collect()
}

/// Returns the domains in the rules of Traefik's HTTP routers.
pub fn hosts(spec: &ServiceSpec) -> Vec<Domain> {
    let settings = settings(spec);
    let routers = settings
        .iter()
        .filter(|setting| setting.key.starts_with("traefik.http.routers."));
    routers
        .flat_map(Setting::domains)
        .filter_map(|name| name.parse().ok())
        .collect()
}

/// Splits a list of Traefik's objects. A name keeps its provider only if that provider does not read labels.
fn names(list: &str) -> impl Iterator<Item = &str> {
    let names = list
        .split(',')
        .map(str::trim)
        .filter(|name| !name.is_empty());
    names.map(|name| match name.split_once('@') {
        Some((name, "swarm" | "docker")) => name,
        _ => name,
    })
}

/// Returns the middlewares and services that a service names. It would get those that another stack defines later.
pub fn references(spec: &ServiceSpec) -> BTreeSet<Claim> {
    let mut found = BTreeSet::new();
    for setting in settings(spec) {
        let services = names(&setting.value).filter(|_| setting.key.ends_with(".service"));
        found.extend(services.map(|name| Claim::Name(format!("services.{name}"))));
        found.extend(
            setting
                .middlewares()
                .map(|name| Claim::Name(format!("middlewares.{name}"))),
        );
    }
    found
}

/// Returns the [`references`] that the cluster's proxy looks up only in the stack of a service.
pub fn own_names(spec: &ServiceSpec) -> BTreeSet<Claim> {
    let names = OWN_NAMES
        .get(&spec.annotations().labels)
        .unwrap_or_default();
    names.into_iter().map(Claim::Name).collect()
}

impl Setting {
    /// Returns the middlewares that a router, a service or a chain names.
    pub(super) fn middlewares(&self) -> impl Iterator<Item = &str> {
        let is_list = match Vec::from_iter(self.key.split('.'))[..] {
            [_, _, "routers" | "services", _, option]
            | [_, _, "middlewares", _, "chain", option] => option.starts_with("middlewares"),
            _ => false,
        };
        names(if is_list { &self.value } else { "" })
    }

    /// Returns the host that Traefik would ask before each request. Empty if its URL is not plain.
    pub fn asked_host(&self) -> Option<&str> {
        let rest = self
            .key
            .ends_with(".forwardauth.address")
            .then(|| self.value.split_once("://"))?;
        let authority = rest.and_then(|(_, rest)| rest.split('/').next());
        let authority = authority.filter(|authority| is_domain(&authority.replacen(':', "", 1)));
        Some(
            authority
                .and_then(|authority| authority.split(':').next())
                .unwrap_or_default(),
        )
    }

    /// Whether its value is a list of addresses.
    fn has_sites(&self) -> bool {
        let number = self.key.strip_prefix("caddy_");
        number.is_some_and(|number| number.parse::<u64>().is_ok())
            || self.key == "caddy"
            || self.key.starts_with("virtual_host")
    }

    fn domains(&self) -> Vec<&str> {
        if self.has_sites() {
            let sites = self.value.split([',', ' ']).filter(|site| !site.is_empty());
            let sites = sites.map(|site| site.split_once("://").map_or(site, |(_, rest)| rest));
            return sites
                .filter_map(|site| site.split([':', '/']).next())
                .collect();
        }
        let calls = MATCHERS.iter().filter(|_| self.key.ends_with(".rule"));
        let calls = calls.flat_map(|matcher| self.value.split(matcher).skip(1));
        let arguments = calls.filter_map(|call| call.split(')').next());
        arguments
            .flat_map(|list| list.split(['`', '"']).skip(1).step_by(2))
            .collect()
    }

    fn claims(&self) -> Vec<Claim> {
        let domains = self
            .domains()
            .into_iter()
            .map(|domain| domain.trim_end_matches('.'));
        let mut claims = Vec::from_iter(domains.map(|domain| Claim::Domain(domain.to_owned())));
        if let ["traefik", "http" | "tcp", kind, name, ..] = Vec::from_iter(self.key.split('.'))[..]
        {
            claims.push(Claim::Name(format!("{kind}.{name}")));
        }
        claims
    }

    /// Whether it affects only the domains that it names. `own` has the claims of its service.
    pub fn is_contained(&self, own: &BTreeSet<Claim>) -> bool {
        if self.has_sites() {
            let domains = self.domains();
            return !domains.is_empty() && domains.into_iter().all(is_domain);
        }
        match Vec::from_iter(self.key.split('.'))[1..] {
            // The stack would then seem to own an object of another provider.
            _ if self.key.contains('@') => false,
            // Traefik folds the case of Unicode, so such a key can be another spelling of a checked one.
            _ if !self.key.is_ascii() => false,
            // The objects of other providers are an admin's, and can hold credentials.
            _ if self
                .middlewares()
                .any(|name| name.contains('@') && name != RETRY) =>
            {
                false
            }
            ["http" | "tcp", "services", .., "serverstransport"] => self.value == "skep@file",
            ["http" | "tcp", .., "rule"] => is_bound(&self.value),
            ["http" | "tcp", .., "service"] => {
                self.value == "noop@internal"
                    || own.contains(&Claim::Name(format!("services.{}", self.value)))
            }
            // The files of the proxy are an admin's, and an empty one stops it from loading routes.
            ["http", "middlewares", .., "usersfile"] => false,
            // These would lead the proxy to others.
            ["http", "middlewares", _, "ratelimit", "redis", ..] => false,
            [
                "http" | "tcp",
                "services",
                _,
                "loadbalancer",
                ..,
                "url" | "address",
            ] => false,
            ["http", "services", _, "loadbalancer", "healthcheck", "path"] => {
                self.value.starts_with('/') && !self.value.starts_with("//")
            }
            ["http" | "tcp", "services", _, "loadbalancer", ..] => true,
            ["http" | "tcp", "routers" | "middlewares", ..] => true,
            ["enable" | "constraint-label" | "docker" | "swarm", ..] => true,
            _ => false,
        }
    }
}

fn is_domain(text: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
    !text.is_empty() && text.bytes().all(is_plain)
}

/// Whether a rule matches only requests for the domains that it names.
fn is_bound(rule: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b" (),!&|".contains(&byte);
    // Other quotes and comments would be read differently by Traefik.
    let mut code = rule.split('`').step_by(2);
    rule.len() <= MAX_RULE && code.all(|part| part.bytes().all(is_plain)) && has_domains(rule)
}

fn has_domains(expression: &str) -> bool {
    let is_domain_list = |list: &str| {
        let mut arguments = list.split(',').map(str::trim);
        arguments.all(|argument| {
            argument
                .strip_prefix('`')
                .and_then(|rest| rest.strip_suffix('`'))
                .is_some_and(is_domain)
        })
    };
    let binds = |term: &str| {
        let Some(term) = term.trim().strip_suffix(')') else {
            return false;
        };
        let mut lists = MATCHERS
            .iter()
            .filter_map(|matcher| term.strip_prefix(matcher));
        lists.any(is_domain_list) || term.strip_prefix('(').is_some_and(has_domains)
    };
    operands(expression, "||")
        .into_iter()
        .all(|choice| operands(choice, "&&").into_iter().any(binds))
}

/// Splits an expression at an operator outside of quotes and parentheses.
fn operands<'a>(expression: &'a str, operator: &str) -> Vec<&'a str> {
    let (mut parts, mut start, mut depth, mut is_quoted) = (Vec::new(), 0, 0, false);
    for (at, letter) in expression.char_indices() {
        match letter {
            '`' => is_quoted = !is_quoted,
            _ if is_quoted => {}
            '(' => depth += 1,
            ')' => depth -= 1,
            _ if depth <= 0 && at >= start && expression[at..].starts_with(operator) => {
                parts.push(&expression[start..at]);
                start = at + operator.len();
            }
            _ => {}
        }
    }
    parts.push(&expression[start..]);
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(key: &str, value: &str) -> ServiceSpec {
        let mut spec = ServiceSpec::default();
        spec.annotations_mut().name = "shop_web".to_owned();
        spec.annotations_mut()
            .labels
            .insert(key.to_owned(), value.to_owned());
        spec
    }

    #[test]
    fn a_setting_must_stay_with_its_domains() {
        let rule = "traefik.http.routers.a.rule";
        for (key, value, is_contained) in [
            (rule, "Host(`a.example`)", true),
            (
                rule,
                "Host(`a.example`, `b.example`) && !PathPrefix(`/x||y`)",
                true,
            ),
            (
                rule,
                "(Host(`a`) || Host(`b`)) && (Path(`/`) || Method(`GET`))",
                true,
            ),
            (rule, "Host(`a`) || PathPrefix(`/`)", false),
            (rule, "Host(`a`) && Path(`/`) || Path(`/x`)", false),
            (rule, "(Host(`a`) || Path(`/`)) && Method(`GET`)", false),
            (rule, "Host(`a`)) || (Path(`/`)", false),
            (rule, "!Host(`a`)", false),
            (rule, "Path(\"`\") /* ` && Host(`a`) */", false),
            (rule, "HostRegexp(`.+`)", false),
            (rule, "|||", false),
            ("TRAEFIK.tcp.routers.a.RULE", "HostSNI(`*`)", false),
            ("traefik.http.routers.a.service", "shop-web", true),
            ("traefik.http.routers.a.service", "api@internal", false),
            ("traefik.http.routers.a.service", "bank-web", false),
            (
                "traefik.http.services.a.loadbalancer.server.port",
                "80",
                true,
            ),
            (
                "traefik.http.services.a.loadbalancer.server.url",
                "http://bank_web",
                false,
            ),
            (
                "traefik.tls.stores.default.defaultgeneratedcert.resolver",
                "a",
                false,
            ),
            (
                "traefik.http.services.bank-web@swarm.loadbalancer.server.port",
                "80",
                false,
            ),
            (
                "traefik.http.services.a.loadbalancer.healthcheck.path",
                "/health",
                true,
            ),
            (
                "traefik.http.services.a.loadbalancer.healthcheck.path",
                "//bank_web/",
                false,
            ),
            ("caddy_1", "https://a.example:443, b.example", true),
            (
                "traefik.http.routers.a.middlewares",
                "a@swarm, skep-retry@file",
                true,
            ),
            ("traefik.http.routers.a.middlewares", "a, b@file", false),
            ("traefik.http.routers.a.middleware\u{17f}", "a", false),
            (
                "traefik.http.services.a.loadbalancer.serversTransport",
                "bank@file",
                false,
            ),
            (
                "traefik.http.middlewares.a.basicauth.usersFile",
                "/dev/null",
                false,
            ),
            ("caddy", ":80", false),
            ("caddy", "*.example", false),
            ("caddy", "", false),
        ] {
            let spec = spec(key, value);
            let setting = settings(&spec).pop_first().unwrap();
            assert_eq!(
                setting.is_contained(&claims(&spec)),
                is_contained,
                "{key}={value}"
            );
        }
    }

    #[test]
    fn the_host_of_a_forwarded_request_is_read_only_from_a_plain_url() {
        for (url, host) in [
            ("http://shop_auth:9091/verify?a=b", "shop_auth"),
            ("http://shop_auth:x@bank_web/", ""),
            ("http://shop_auth@bank_web", ""),
            ("shop_auth", ""),
        ] {
            let spec = spec("traefik.http.middlewares.a.forwardAuth.address", url);
            assert_eq!(
                settings(&spec).first().unwrap().asked_host(),
                Some(host),
                "{url}"
            );
        }
    }

    #[test]
    fn a_domain_is_the_same_in_each_spelling() {
        for (key, value) in [
            (
                "traefik.http.routers.a.rule",
                "Path(`/`) && Host(`b`, `A.example.`)",
            ),
            ("traefik.tcp.routers.a.rule", "HostSNI(\"a.example\")"),
            ("caddy", "b, http://a.example/x"),
        ] {
            let claimed = claims(&spec(key, value));
            assert!(
                claimed.contains(&Claim::Domain("a.example".to_owned())),
                "{claimed:?}"
            );
        }
        assert_eq!(claims(&spec("other", "Host(`a`)")), BTreeSet::new());
    }
}
