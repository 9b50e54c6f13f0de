//! Orders the routes, so that each request has one route, and no protected request reaches another one.
//!
//! Traefik drops a router that it cannot build, and gives its requests to the next one that matches. So a [`Barrier`]
//! stands directly below each protected route.

use std::collections::{BTreeMap, BTreeSet, btree_map::Entry};

use super::{
    fault::Fault,
    guards,
    proxy::{HTTP, HTTPS, Proxies},
    route::{Barrier, Check, Origin, Route},
    rule::{MAX_LENGTH, Match, Matcher, Protocol, Rule},
};
use crate::{
    https::{self, Domain},
    team::{middlewares::stack, proxies},
};

/// Traefik drops a router whose priority is near the limit of 64 bits.
const MAX_PRIORITY: i64 = i64::MAX / 2;

/// The routes of a cluster.
#[derive(Debug, Default)]
pub struct Table<'a> {
    /// All routes, also those with a fault. Of the routes that match a request, the first one gets it.
    pub routes: Vec<Route<'a>>,
    /// The routes that get the requests of protected ones that are not served.
    pub barriers: Vec<Barrier>,
}

impl<'a> Table<'a> {
    /// Returns the routes without those that are evidently not meant for the cluster's proxy.
    pub fn listed(&self) -> impl Iterator<Item = &Route<'a>> {
        self.routes.iter().filter(|route| {
            route.is_protected() || !matches!(route.fault, Some(Fault::Disabled | Fault::Unread))
        })
    }

    /// Whether a domain of an unprotected router's own service would get its requests if the router were not served.
    pub fn falls_back_to_own_domain(&self, router: &Route<'_>) -> bool {
        let mut lower = self.routes.iter().filter(|route| {
            route.fault.is_none()
                && route.priority < router.priority
                && !route.hosts.is_disjoint(&router.hosts)
        });
        let next = lower.find(|route| match route.address() {
            Some(_) => route.has_target_of(router),
            None => route.rule == router.rule,
        });
        !router.is_protected() && next.is_some_and(|route| route.address().is_some())
    }

    /// Returns each router or address that has a fault, once.
    pub fn faults(&self) -> impl Iterator<Item = (&Route<'a>, &Fault)> {
        let mut seen = BTreeSet::new();
        let faulty = self
            .listed()
            .filter_map(|route| Some((route, route.fault.as_ref()?)));
        faulty.filter(move |(route, _)| {
            seen.insert((&route.service.annotations().name, route.origin.to_string()))
        })
    }
}

/// Returns the table of routes whose services are ordered by age.
pub(super) fn arrange<'a>(mut routes: Vec<Route<'a>>, proxies: &Proxies<'_>) -> Table<'a> {
    close_plain_http(&mut routes, proxies);
    confine_closed(&mut routes);
    // Among equal priorities, a protected route wins, and then the oldest.
    routes.reverse();
    routes.sort_by_key(|route| (route.priority, route.is_protected(), route.is_router()));
    close_duplicates(&mut routes);
    exclude_protected(&mut routes);

    let (mut table, mut priorities) = (Table::default(), Priorities::default());
    for mut route in routes.into_iter().flat_map(guards::apply) {
        let barrier = route.rule.clone().filter(|_| route.needs_barrier());
        // A proxy that still reads labels itself has a copy of each router, with the original priority.
        let wanted = route.priority.clamp(-MAX_PRIORITY, MAX_PRIORITY);
        if let Some(rule) = barrier {
            table.barriers.push(Barrier {
                protocol: route.protocol,
                entry_points: route.entry_points.clone(),
                has_tls: route.options.has("tls"),
                priority: priorities.next(&route, wanted + 1),
                rule: without_tls_options(&route, rule).to_string(),
            });
        }
        route.priority = priorities.next(&route, wanted);
        table.routes.push(route);
    }
    table.routes.reverse();
    table
}

/// Finds the routers whose requests port 80 redirects to port 443, where they have no counterpart.
fn close_plain_http(routes: &mut [Route<'_>], proxies: &Proxies<'_>) {
    let secure = routes.iter().filter(|route| route.is_served_on(HTTPS));
    let rules = BTreeSet::from_iter(
        secure
            .clone()
            .filter(|route| route.is_router())
            .map(Route::rule),
    );
    let hosts = BTreeSet::from_iter(secure.flat_map(|route| route.hosts.clone()));
    let is_plain = |route: &Route<'_>| route.is_served_on(HTTP) && !route.is_served_on(HTTPS);
    for route in routes.iter_mut().filter(|route| is_plain(route)) {
        let is_replaced = match route.is_protected() {
            true => rules.contains(&route.rule()),
            false => !route.is_bound() || !route.hosts.is_disjoint(&hosts),
        };
        let is_bypassed = route.is_protected() && !route.hosts.is_disjoint(&hosts);
        if !is_replaced && (proxies.redirects(route.priority) || is_bypassed) {
            route.entry_points.insert(HTTPS.to_owned());
            route.close(Fault::PlainHttp);
        }
    }
}

/// Decides which requests a protected router closes if its rule is broken, or may be meant for another proxy.
fn confine_closed(routes: &mut [Route<'_>]) {
    let (mut served, mut claimed) = (BTreeSet::new(), BTreeMap::<_, BTreeSet<_>>::new());
    for route in routes.iter() {
        served.extend(
            route
                .hosts
                .iter()
                .filter(|_| route.is_served_on(HTTPS))
                .cloned(),
        );
        let own = claimed.entry(stack(route.service)).or_default();
        own.extend(route.hosts.iter().filter(|_| route.rule.is_some()).cloned());
        own.extend(
            route
                .rule
                .is_none()
                .then(|| proxies::hosts(route.service))
                .into_iter()
                .flatten(),
        );
    }
    for route in routes
        .iter_mut()
        .filter(|route| route.protocol != Protocol::Udp)
    {
        let is_elsewhere = route
            .fault
            .as_ref()
            .is_some_and(Fault::may_be_for_another_proxy);
        if route.rule.is_none() {
            // A broken rule never closes the domain of another stack.
            let own = &claimed[&stack(route.service)];
            route.hosts.retain(|host| own.contains(host));
            route.priority = MAX_PRIORITY;
        } else if !is_elsewhere {
            continue;
        }
        if !route.is_protected() {
            continue;
        }
        let mut hosts = route.hosts.clone();
        if hosts.is_empty() {
            hosts.extend(
                https::domains(route.service)
                    .into_iter()
                    .filter(|host| route.may_match(host)),
            );
        }
        hosts.retain(|host| !is_elsewhere || served.contains(host));
        if hosts.is_empty() {
            route.checks.clear();
        } else if route.protocol == Protocol::Http {
            route.rule = Some(
                route
                    .rule
                    .take()
                    .into_iter()
                    .fold(Rule::of_hosts(&hosts), Rule::and),
            );
        }
        route.hosts.append(&mut hosts);
    }
}

/// Finds the routes that never get a request, because a higher one has the same rule.
fn close_duplicates(routes: &mut [Route<'_>]) {
    let mut owners = BTreeMap::new();
    let is_served = |route: &Route<'_>| route.fault.is_none() && route.protocol == Protocol::Http;
    for route in routes.iter_mut().rev().filter(|route| is_served(route)) {
        match owners.entry((route.rule(), route.entry_points.clone())) {
            Entry::Vacant(free) => _ = free.insert(&*route),
            Entry::Occupied(taken) => {
                let owner = taken.get();
                // A route with a lower priority is a fallback, for the time in which the other one has no task.
                let is_rival = route.priority == owner.priority && !route.has_target_of(owner);
                if is_rival || route.is_protected() && !owner.is_protected() {
                    route.close(Fault::Shadowed(owner.service.annotations().name.clone()));
                }
            }
        }
    }
}

/// Takes the requests of protected routers out of the routes that a barrier would not stop.
fn exclude_protected(routes: &mut Vec<Route<'_>>) {
    let protected = routes.iter().cloned().enumerate().filter(|(_, route)| {
        let has = |entry_point| route.entry_points.contains(entry_point);
        route.is_router()
            && (has(HTTPS) && route.is_protected()
                || (has(HTTPS) || has(HTTP)) && route.filters_clients())
    });
    let protected = Vec::from_iter(protected);
    let mut position = 0;
    routes.retain_mut(|route| {
        position += 1;
        if route.protocol != Protocol::Http || !route.is_served_on(HTTPS) {
            return true;
        }
        for (rank, router) in &protected {
            let Some(excluded) = excluded(route, router, *rank >= position) else {
                continue;
            };
            let is_covered = route.only_host().is_some_and(|host| {
                let path = route.address().map(|address| address.path.as_str());
                excluded.matches(host, None) == Match::Always
                    || path.is_some_and(|path| excluded.has_prefix(host, path))
            });
            route.rule = route.rule.take().map(|rule| rule.except(excluded));
            if is_covered || route.rule().len() > MAX_LENGTH {
                route.close(Fault::Shadowed(router.service.annotations().name.clone()));
                return route.is_protected() || !is_covered || !route.has_target_of(router);
            }
        }
        true
    });
}

/// Returns the requests of `router` that `route` must not match.
fn excluded(route: &Route<'_>, router: &Route<'_>, is_router_higher: bool) -> Option<Rule> {
    let rule = router.rule.as_ref()?;
    let is_named = !router.hosts.is_disjoint(&route.hosts);
    // The catch-all router of another stack gets only the requests that its priority gives it.
    if !is_named && stack(router.service) != stack(route.service) {
        return None;
    }
    if route.is_router() {
        // If a regular expression is not valid, Traefik drops the barrier too. It then also drops this route.
        let may_overlap = is_named
            || !route.is_bound()
            || !router.is_bound() && route.hosts.iter().any(|host| router.may_match(host));
        let is_needed =
            router.protocol == Protocol::Http && router.is_protected() && rule.has_regexp();
        return (is_router_higher && is_needed && may_overlap).then(|| rule.clone());
    }
    // A protected router goes before a domain with any priority.
    let host = route.only_host()?;
    if !router.may_match(host) {
        None
    } else if router.protocol == Protocol::Tcp || router.checks.contains(&Check::TlsOptions) {
        // Such a router decides during the TLS handshake. Another route for its domain would turn that off.
        (is_named && router.is_protected()).then(|| Rule::of_hosts([host]))
    } else if router.filters_clients() && std::ptr::eq(router.service, route.service) {
        // A client that `ClientIP` denies must not reach the same service through its domain.
        Some(rule.for_any_client())
    } else {
        router.is_protected().then(|| rule.clone())
    }
}

/// Keeps a barrier from giving the domains of a route the default TLS options.
fn without_tls_options(route: &Route<'_>, rule: Rule) -> Rule {
    if !route.checks.contains(&Check::TlsOptions) {
        return rule;
    }
    rule.replace(Matcher::Host, |host| {
        let pattern = host.replace('.', r"\.").replace('*', ".*");
        Rule::Call(Matcher::HostRegexp, vec![format!(r"^{pattern}\.?$")])
    })
}

/// Gives rising priorities to the routes that can match the same request. Traefik decides a tie anew at each reload.
///
/// A priority changes no more than that needs, because the proxy also has routers of its own.
#[derive(Default)]
struct Priorities {
    of_hosts: BTreeMap<Domain, i64>,
    of_catch_alls: Option<i64>,
    highest: Option<i64>,
}

impl Priorities {
    fn next(&mut self, route: &Route<'_>, wanted: i64) -> i64 {
        let of_hosts = route
            .hosts
            .iter()
            .filter_map(|host| self.of_hosts.get(host).copied());
        let below = match route.is_bound() {
            true => of_hosts.chain(self.of_catch_alls).max(),
            false => self.highest,
        };
        let priority = match below.map_or(wanted, |below| wanted.max(below + 1)) {
            // Traefik takes 0 for its default.
            0 => 1,
            priority => priority,
        };
        self.highest = self.highest.max(Some(priority));
        if route.is_bound() {
            self.of_hosts
                .extend(route.hosts.iter().map(|host| (host.clone(), priority)));
        } else {
            self.of_catch_alls = Some(priority);
        }
        priority
    }
}

impl Route<'_> {
    fn is_router(&self) -> bool {
        matches!(self.origin, Origin::Router(_))
    }

    fn is_served_on(&self, entry_point: &str) -> bool {
        self.fault.is_none()
            && self.protocol == Protocol::Http
            && self.entry_points.contains(entry_point)
    }

    fn is_bound(&self) -> bool {
        self.rule.as_ref().is_some_and(Rule::is_bound)
    }

    /// A service that has lost its address must not close that address.
    fn needs_barrier(&self) -> bool {
        let is_taken = matches!(self.fault, Some(Fault::Shadowed(_))) && !self.is_router();
        self.is_protected() && !is_taken
    }
}
