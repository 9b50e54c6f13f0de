//! The parts of a route.

use std::{collections::BTreeSet, fmt, num::NonZeroU16};

use skep_proto::v1::ServiceSpec;

use super::{
    fault::Fault,
    options::Options,
    proxy::HTTPS,
    rule::{Match, Protocol, Rule},
    settings::Guards,
};
use crate::{
    https::{self, Domain},
    labels::{
        address::Address,
        scoped::{Scope, Subnet},
    },
    service::container,
};

/// The label from which a route comes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// An address in `skep.domain`.
    Address(Address),
    /// A domain in `skep.domain.redirect`.
    Redirect(Domain),
    /// The Traefik router with this name.
    Router(String),
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address(address) => address.fmt(f),
            Self::Redirect(domain) => domain.fmt(f),
            Self::Router(name) => f.write_str(name),
        }
    }
}

/// Something that may deny a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Check {
    /// Basic or digest authentication.
    Password,
    /// A list of client addresses.
    AllowList,
    /// Another service decides.
    ForwardAuth,
    /// TLS options, which can ask for a client certificate.
    TlsOptions,
    /// The route serves nobody.
    Denial,
    /// A plugin, or a middleware that Skep cannot read.
    Unknown,
}

impl Check {
    /// Returns its name in `https status`.
    pub fn word(self) -> &'static str {
        match self {
            Self::Password => "password",
            Self::AllowList => "allow-list",
            Self::ForwardAuth => "forward-auth",
            Self::TlsOptions => "tls-options",
            Self::Denial => "denied",
            Self::Unknown => "unknown",
        }
    }
}

/// A step between a router and its target.
#[derive(Clone, Debug)]
pub enum Middleware<'a> {
    /// One that only Traefik knows, with its provider.
    External(String),
    /// One from Traefik's labels.
    Labelled {
        /// Its name in the routes file.
        name: String,
        /// Its options.
        options: Options<'a>,
        /// The service of an `errors` middleware.
        error_pages: Option<Target<'a>>,
    },
    /// Asks for a password from the secret with this name.
    Password(String),
    /// Denies all other clients.
    Allow(Vec<Subnet>),
    /// Redirects to this address, and keeps the path.
    Redirect(Address),
}

/// The receiver of a route's requests.
#[derive(Clone, Debug)]
pub enum Target<'a> {
    /// The tasks of services.
    Backend(Backend<'a>),
    /// A service that only Traefik knows, such as `api@internal`.
    External(String),
    /// A mistake has left the route without one.
    None,
}

/// The services whose tasks share some requests.
#[derive(Clone, Debug)]
pub struct Backend<'a> {
    /// Its name in the routes file.
    pub name: String,
    /// At least one. All have the same protection.
    pub members: Vec<Member<'a>>,
    /// The options of a Traefik service, without those of its servers.
    pub options: Options<'a>,
    /// Whether its labels ask for the virtual IP.
    pub uses_virtual_ip: bool,
    pub(super) guards: Result<Guards, String>,
    pub(super) port_label: PortLabel,
}

/// A service in a backend.
#[derive(Clone, Debug)]
pub struct Member<'a> {
    /// The service.
    pub spec: &'a ServiceSpec,
    /// Has its options below `loadbalancer.server`.
    pub server: Options<'a>,
    /// The network that its labels name.
    pub network: Option<&'a str>,
}

/// The label that has the port of a backend.
#[derive(Clone, Debug)]
pub(super) enum PortLabel {
    Domain(Address),
    /// The port label of the Traefik service with this name.
    Traefik(Protocol, String),
}

impl Backend<'_> {
    /// Whether it is a service in Traefik's labels.
    pub fn is_from_traefik_labels(&self) -> bool {
        matches!(self.port_label, PortLabel::Traefik(..))
    }

    /// Returns the port of a member's containers. `spec` can also be an earlier spec of that member.
    pub fn port(&self, spec: &ServiceSpec) -> Option<NonZeroU16> {
        let (protocol, name) = match &self.port_label {
            PortLabel::Domain(address) => return https::port(spec, &address.into()),
            PortLabel::Traefik(protocol, name) => (*protocol, name),
        };
        let wanted = format!(
            "traefik.{}.services.{name}.loadbalancer.server.port",
            protocol.word()
        );
        let of_container = container(spec.task()).map(|container| &container.labels);
        let mut labels = [&spec.annotations().labels]
            .into_iter()
            .chain(of_container)
            .flatten();
        match labels.find(|(key, _)| key.eq_ignore_ascii_case(&wanted)) {
            Some((_, value)) => value.parse().ok(),
            None if protocol == Protocol::Http => https::port(spec, &Scope::default()),
            None => None,
        }
    }
}

/// Some requests, and what the proxy does with them.
#[derive(Clone, Debug)]
pub struct Route<'a> {
    /// The service that has its label.
    pub service: &'a ServiceSpec,
    /// The address or the router from which it comes.
    pub origin: Origin,
    /// The part of the origin's requests that it has, if a password or an allow-list divides them.
    pub scope: Option<Scope>,
    /// Its protocol.
    pub protocol: Protocol,
    /// The domains that it names.
    pub hosts: BTreeSet<Domain>,
    /// The entry points of the proxy at which it gets requests.
    pub entry_points: BTreeSet<String>,
    /// Of the routes that match a request, that with the highest priority gets it.
    pub priority: i64,
    /// The further options of a Traefik router.
    pub options: Options<'a>,
    /// Its middlewares, in their order.
    pub middlewares: Vec<Middleware<'a>>,
    /// Its receiver.
    pub target: Target<'a>,
    /// Its protection.
    pub checks: BTreeSet<Check>,
    /// The reason why the proxy does not serve it.
    pub fault: Option<Fault>,
    /// The rule of a Traefik router, on one line.
    pub written_rule: String,
    pub(super) rule: Option<Rule>,
    /// A sentence for each label of protection that it has inherited from its domain.
    pub(super) gaps: Vec<String>,
}

impl<'a> Route<'a> {
    pub(super) fn new(service: &'a ServiceSpec, origin: Origin) -> Self {
        Self {
            service,
            origin,
            scope: None,
            protocol: Protocol::Http,
            hosts: BTreeSet::new(),
            entry_points: [HTTPS.to_owned()].into(),
            priority: 0,
            options: Options::default(),
            middlewares: Vec::new(),
            target: Target::None,
            checks: BTreeSet::new(),
            fault: None,
            written_rule: String::new(),
            rule: None,
            gaps: Vec::new(),
        }
    }

    /// Records a mistake. The first one stays.
    pub(super) fn close(&mut self, fault: Fault) {
        self.fault.get_or_insert(fault);
    }

    /// Returns its rule in the syntax of Traefik 3. It is empty for UDP, and for a rule that is not valid.
    pub fn rule(&self) -> String {
        self.rule.iter().map(Rule::to_string).collect()
    }

    /// Returns its address, if it comes from `skep.domain`.
    pub fn address(&self) -> Option<&Address> {
        match &self.origin {
            Origin::Address(address) => Some(address),
            _ => None,
        }
    }

    /// Returns its backend, if it leads to tasks.
    pub fn backend(&self) -> Option<&Backend<'a>> {
        match &self.target {
            Target::Backend(backend) => Some(backend),
            _ => None,
        }
    }

    /// Whether it may deny a request. If it also has a fault, the proxy answers its requests with 503.
    pub fn is_protected(&self) -> bool {
        !self.checks.is_empty()
    }

    /// Whether its rule matches only some client addresses.
    pub fn filters_clients(&self) -> bool {
        self.rule.iter().any(|rule| rule.for_any_client() != *rule)
    }

    /// Returns a sentence that names the route and its fault.
    pub fn problem(&self, fault: &Fault) -> String {
        let (origin, service) = (&self.origin, &self.service.annotations().name);
        let (noun, effect) = match origin {
            Origin::Router(_) if self.is_protected() => ("router", "cannot protect its route"),
            Origin::Router(_) => ("router", "is not served"),
            _ => ("route", "is not served"),
        };
        format!("the {noun} {origin} of {service} {effect}: {fault}")
    }

    pub(super) fn may_match(&self, host: &Domain) -> bool {
        self.rule
            .iter()
            .all(|rule| rule.matches(host, None) != Match::Never)
    }

    /// Returns its domain, if it matches no other.
    pub(super) fn only_host(&self) -> Option<&Domain> {
        let is_bound = self.rule.as_ref().is_some_and(Rule::is_bound);
        self.hosts
            .first()
            .filter(|_| is_bound && self.hosts.len() == 1)
    }

    /// Whether the other route leads to its service.
    pub(super) fn has_target_of(&self, other: &Self) -> bool {
        let mut members = other
            .backend()
            .into_iter()
            .flat_map(|backend| &backend.members);
        members.any(|member| std::ptr::eq(member.spec, self.service))
    }
}

/// A route that serves nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Barrier {
    /// Its protocol.
    pub protocol: Protocol,
    /// The entry points of the route that it stands in for.
    pub entry_points: BTreeSet<String>,
    /// Whether that route turns TLS on.
    pub has_tls: bool,
    /// In Traefik's syntax.
    pub rule: String,
    /// Its priority.
    pub priority: i64,
}
