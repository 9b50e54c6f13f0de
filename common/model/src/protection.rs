//! Keeps the requests of a protected Traefik router away from open routes.
//!
//! Traefik drops a router while its service has no task or a middleware is broken, and reads labels only every 15
//! seconds. The next matching route then gets the request. So the route of `skep.domain` excludes each protected rule,
//! and a [`Barrier`] just below the router keeps other routers from taking over.

mod bypass;
mod routers;
mod rule;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::v1::ServiceSpec;

pub use self::bypass::Bypass;
use self::{
    routers::Router,
    rule::{Match, Matcher, Rule},
};
use crate::{
    https::{self, Domain},
    service::container,
    team::{
        middlewares::{Foreign, Middlewares, stack},
        proxies,
    },
};

/// The priority of a barrier that closes a route for everyone.
const CLOSED: i64 = 2_000_000_000;

/// These limits bound the search for overlapping rules, whose time is quadratic.
const MAX_RIVALS: usize = 200;
const MAX_PATHS: usize = 16;

/// A route that serves nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Barrier {
    /// In Traefik's syntax.
    pub rule: String,
    /// Never 0, which Traefik takes for its default.
    pub priority: i64,
}

/// The reason why the protection of a router cannot work.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Cause {
    /// Its labels are those of the container, or not enabled.
    #[error("Traefik does not read its labels")]
    Unread,
    /// Its rule cannot be parsed.
    #[error("its rule is missing or not valid")]
    Rule,
    /// It does not listen on port 443.
    #[error("it does not have the entry point websecure")]
    EntryPoint,
    /// No barrier fits between it and this router.
    #[error("the router {0} matches the same requests with nearly the same priority")]
    Rival(String),
}

impl Cause {
    /// Returns the change of the labels that opens the route again.
    pub fn remedy(&self) -> &'static str {
        match self {
            Self::Unread => {
                "put its labels under `deploy.labels` with traefik.enable=true, or remove them"
            }
            Self::Rule => "give it a rule such as Host(`shop.example.com`) && PathPrefix(`/admin`)",
            Self::EntryPoint => "set its `entrypoints` to websecure, or remove the router",
            Self::Rival(_) => {
                "set the `priority` of these routers to numbers that differ by at least 2"
            }
        }
    }
}

/// A protected router whose requests the proxy refuses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Closed {
    /// The name of its service.
    pub service: String,
    /// Its name in the labels.
    pub router: String,
    /// The mistake.
    pub cause: Cause,
}

/// The requests that one router protects.
struct Scope {
    rule: Rule,
    hosts: BTreeSet<Domain>,
    stack: Option<String>,
    priority: i64,
}

/// The protection of all routes of a cluster.
#[derive(Default)]
pub struct Protection {
    /// The routes to add to those of the domains.
    pub barriers: Vec<Barrier>,
    /// The routers with a mistake.
    pub closed: Vec<Closed>,
    scopes: Vec<Scope>,
}

/// Returns the priority of the route of `skep.domain`. A Traefik router for the same host goes first.
pub fn domain_priority(domain: &Domain) -> i64 {
    Rule::of_hosts([domain]).to_string().len() as i64 - 1
}

impl Protection {
    /// Examines all services. A router is closed if it uses a middleware for which `is_forbidden` holds.
    pub fn of(specs: &[&ServiceSpec], is_forbidden: impl Fn(&Foreign<'_>) -> bool) -> Self {
        let middlewares = Middlewares::of(specs.iter().copied());
        let foreign = specs.iter().flat_map(|spec| middlewares.foreign(spec));
        let forbidden = Vec::from_iter(foreign.filter(is_forbidden));
        let routers = Vec::from_iter(
            specs
                .iter()
                .flat_map(|spec| routers::read(spec, &middlewares)),
        );
        let (routes, mut protection) = (Routes::of(specs, &routers), Self::default());
        for router in routers
            .iter()
            .filter(|router| !routes.is_on_other_port(router))
        {
            let is_forbidden = forbidden.iter().any(|foreign| {
                stack(foreign.user) == stack(router.spec)
                    && router.middlewares.contains(&foreign.name)
            });
            protection.add_client_filter(router);
            if is_forbidden || !router.checks.is_empty() {
                protection.add(router, &routes, is_forbidden);
            }
        }
        protection
    }

    fn exclude(&mut self, router: &Router<'_>, rule: Rule, hosts: BTreeSet<Domain>) {
        self.scopes.push(Scope {
            rule,
            hosts,
            stack: stack(router.spec).map(str::to_owned),
            priority: router.priority(),
        });
    }

    /// `ClientIP` in a rule is an allow-list or a deny-list. A denied client must not reach the same service through
    /// its `skep.domain`.
    fn add_client_filter(&mut self, router: &Router<'_>) {
        let hosts = BTreeSet::from_iter(https::domains(router.spec));
        if let Some(rule) = &router.rule
            && router.filters_clients()
            && !hosts.is_empty()
        {
            self.exclude(
                router,
                Rule::All(vec![Rule::of_hosts(&hosts), rule.for_any_client()]),
                hosts,
            );
        }
    }

    fn add(&mut self, router: &Router<'_>, routes: &Routes<'_>, is_forbidden: bool) {
        let mut hosts = routes.intended_hosts(router);
        let (mut rule, cause) = match &router.rule {
            Some(rule) if router.is_active() => (rule.clone(), routes.rival(router)),
            rule => {
                // The labels may be for another proxy. They matter only where another route would answer.
                hosts.retain(|host| is_forbidden || routes.active.contains_key(host));
                if hosts.is_empty() {
                    return;
                }
                let cause = match rule {
                    _ if !router.is_read => Some(Cause::Unread),
                    None => Some(Cause::Rule),
                    Some(_) => (!routes.has_twin(router)).then_some(Cause::EntryPoint),
                };
                let terms = [Rule::of_hosts(&hosts)].into_iter().chain(rule.clone());
                (Rule::All(terms.collect()), cause)
            }
        };
        if router.has_own_tls() && !hosts.is_empty() {
            self.exclude(router, Rule::of_hosts(&hosts), hosts);
            rule = rule.replace(Matcher::Host, |host| {
                let pattern = host.replace('.', r"\.").replace('*', ".*");
                Rule::Call(Matcher::HostRegexp, vec![format!(r"^{pattern}\.?$")])
            });
        } else {
            self.exclude(router, rule.clone(), hosts);
        }
        let priority = match router.priority() {
            priority if is_forbidden || cause.is_some() => priority.saturating_add(1).max(CLOSED),
            priority => below(priority),
        };
        self.barriers.push(Barrier {
            rule: rule.to_string(),
            // Traefik drops a router with a higher priority.
            priority: priority.min(i64::MAX - 1000),
        });
        self.closed.extend(cause.map(|cause| Closed {
            service: router.spec.annotations().name.clone(),
            router: router.name.clone(),
            cause,
        }));
    }

    /// Returns the rule for the route of `skep.domain`, or `None` if the whole domain is protected.
    pub fn open_rule(&self, domain: &Domain, stack: Option<&str>) -> Option<String> {
        let (mut rule, priority) = (
            Rule::of_hosts([domain]).to_string(),
            domain_priority(domain),
        );
        // The catch-all router of another stack gets only the requests that its priority gives it.
        let scopes = self.scopes.iter().filter(|scope| {
            scope.hosts.contains(domain)
                || scope.stack.as_deref() == stack
                || is_near(scope.priority, priority)
        });
        for scope in scopes {
            match scope.rule.matches(domain, None) {
                Match::Never => {}
                Match::Maybe => rule += &format!(" && !{}", scope.rule),
                Match::Always => return None,
            }
        }
        Some(rule)
    }
}

fn below(priority: i64) -> i64 {
    match priority {
        1 => -1,
        _ => priority.saturating_sub(1),
    }
}

/// Whether a route ties with a protected router or with its barrier. Traefik decides a tie anew at each reload.
fn is_near(protected: i64, other: i64) -> bool {
    (below(protected)..=protected).contains(&other)
}

/// The routes that could take the requests of a protected router.
#[derive(Default)]
struct Routes<'a> {
    /// The routers of each domain that has any route.
    active: BTreeMap<Domain, Vec<&'a Router<'a>>>,
    /// The domains of each stack.
    claimed: BTreeMap<Option<&'a str>, BTreeSet<Domain>>,
    /// The variables and arguments of the proxy in lower case, with `_` for each dot.
    proxy_settings: String,
}

impl<'a> Routes<'a> {
    fn of(specs: &[&'a ServiceSpec], routers: &'a [Router<'a>]) -> Self {
        let mut routes = Self::default();
        for spec in specs {
            let domains = https::domains(spec);
            routes
                .active
                .extend(domains.iter().map(|domain| (domain.clone(), Vec::new())));
            let claimed = routes.claimed.entry(stack(spec)).or_default();
            claimed.extend(domains.into_iter().chain(proxies::hosts(spec)));
            if let Some(proxy) =
                container(spec.task()).filter(|_| https::is_proxy(spec.annotations()))
            {
                let settings = [proxy.env.join(" "), proxy.args.join(" ")].join(" ");
                routes.proxy_settings = settings.to_lowercase().replace('.', "_");
            }
        }
        for router in routers.iter().filter(|router| router.is_active()) {
            for host in router.hosts() {
                routes.active.entry(host).or_default().push(router);
            }
        }
        routes
    }

    /// Whether a router has only entry points that an admin has added to the proxy.
    fn is_on_other_port(&self, router: &Router<'_>) -> bool {
        let is_added = |name: &str| {
            name != "web"
                && self
                    .proxy_settings
                    .contains(&format!("entrypoints_{name}_address="))
        };
        router.is_other_protocol() || !router.serves_https() && router.entry_points().all(is_added)
    }

    /// Returns the domains that a router is meant for. A broken rule never closes the domain of another stack.
    fn intended_hosts(&self, router: &Router<'_>) -> BTreeSet<Domain> {
        let mut hosts = router.hosts();
        if let (None, Some(claimed)) = (&router.rule, self.claimed.get(&stack(router.spec))) {
            hosts.extend(
                router
                    .mentioned_hosts()
                    .filter(|host| claimed.contains(host)),
            );
        }
        if hosts.is_empty() {
            hosts.extend(https::domains(router.spec));
            hosts.retain(|host| router.may_match(host));
        }
        hosts
    }

    fn on(&self, host: &Domain) -> impl Iterator<Item = &'a Router<'a>> {
        self.active.get(host).into_iter().flatten().copied()
    }

    /// Whether an active router has the same rule. Many files have one router for each entry point.
    fn has_twin(&self, router: &Router<'_>) -> bool {
        router
            .hosts()
            .iter()
            .any(|host| self.on(host).any(|other| other.rule == router.rule))
    }

    fn rival(&self, router: &Router<'_>) -> Option<Cause> {
        let priority = router.priority();
        router.hosts().iter().find_map(|host| {
            let near = self
                .on(host)
                .filter(|other| is_near(priority, other.priority()));
            let rival = near.take(MAX_RIVALS).find(|other| {
                let rules = router.rule.as_ref().zip(other.rule.as_ref());
                !other.checks.is_superset(&router.checks)
                    && rules.is_some_and(|(own, other)| overlap(own, other, host))
            });
            Some(Cause::Rival(rival?.name.clone()))
        })
    }
}

/// Whether two rules evidently share a request. Two conditions on methods, headers or patterns count as distinct.
fn overlap(first: &Rule, second: &Rule, host: &Domain) -> bool {
    let paths = [first, second].into_iter().flat_map(|rule| {
        rule.arguments(&[Matcher::Path, Matcher::PathPrefix])
            .into_iter()
            .take(MAX_PATHS)
    });
    first == second
        || paths.chain(["/"]).any(|path| {
            let both = [first, second].map(|rule| rule.matches(host, Some(path)));
            both.contains(&Match::Always) && !both.contains(&Match::Never)
        })
}
