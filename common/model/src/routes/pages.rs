//! Chooses the requests with which the routes are checked.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::v1::ServiceSpec;

use super::{
    fault::Fault,
    order::Table,
    proxy::HTTPS,
    route::{Check, Origin, Route},
    rule::{Match, Matcher, Protocol, Rule, Syntax},
};
use crate::{
    https::Domain,
    labels::{
        CHECK,
        address::{Address, Path},
        scoped::{CheckPath, Scope},
    },
};

/// The number of addresses that are checked for one Traefik router.
const MAX_PER_ROUTER: usize = 20;

/// An address of a route, and the request that checks it.
#[derive(Debug)]
pub struct Page<'t, 'a> {
    /// The route.
    pub route: &'t Route<'a>,
    /// The service that answers it.
    pub service: &'a ServiceSpec,
    /// The address as users know it.
    pub address: Address,
    /// The path of the request, with its query.
    pub path: String,
    /// Whether the label [`CHECK`] has chosen that path.
    pub has_chosen_path: bool,
    /// Whether the proxy gives this request to the route. Otherwise only the node of a task can check it.
    pub is_routed: bool,
    /// Whether the proxy may deny the request.
    pub is_protected: bool,
}

impl Page<'_, '_> {
    /// Returns the name of the address in the results of checks.
    pub fn url(&self) -> String {
        format!("https://{}", self.address)
    }
}

impl<'a> Table<'a> {
    /// Returns each address that leads to the cluster's own tasks, once for each service.
    pub fn pages(&self) -> Vec<Page<'_, 'a>> {
        let public = self
            .routes
            .iter()
            .filter(|route| route.protocol == Protocol::Http && route.entry_points.contains(HTTPS));
        let mut by_host = BTreeMap::<&Domain, Vec<&Route<'a>>>::new();
        for route in public.clone() {
            for host in &route.hosts {
                by_host.entry(host).or_default().push(route);
            }
        }
        let mut pages = BTreeMap::new();
        for route in public.filter(|route| route.scope.is_none() && is_checked(route)) {
            for address in addresses(route) {
                let neighbours = by_host.get(&address.domain).map_or(&[][..], Vec::as_slice);
                if let Some(page) = page(route, address, neighbours) {
                    let key = (&page.service.annotations().name, page.address.clone());
                    pages.entry(key).or_insert(page);
                }
            }
        }
        pages.into_values().collect()
    }
}

fn is_checked(route: &Route<'_>) -> bool {
    let is_meant = route.fault.as_ref().is_none_or(|fault| {
        !fault.may_be_for_another_proxy() && !matches!(fault, Fault::Shadowed(_))
    });
    let stays_in_cluster = match route.backend() {
        Some(backend) => {
            let mut members = backend.members.iter();
            members.all(|member| !member.server.has("loadbalancer.server.url"))
        }
        None => route.fault.is_some() || matches!(route.origin, Origin::Redirect(_)),
    };
    is_meant && stays_in_cluster
}

/// Returns the rule of a Traefik router, without the parts that the table has added.
fn written(route: &Route<'_>) -> Option<Rule> {
    Rule::parse(&route.written_rule, Protocol::Http, Syntax::V3)
}

fn addresses(route: &Route<'_>) -> Vec<Address> {
    let whole = |domain: &Domain| Address {
        domain: domain.clone(),
        path: Path::default(),
    };
    match &route.origin {
        Origin::Address(address) => vec![address.clone()],
        Origin::Redirect(domain) => vec![whole(domain)],
        Origin::Router(_) => {
            let rule = written(route);
            let paths = rule
                .iter()
                .flat_map(|rule| rule.arguments(&[Matcher::Path, Matcher::PathPrefix]));
            let mut paths = BTreeSet::<Path>::from_iter(paths.filter_map(|path| path.parse().ok()));
            paths.insert(Path::default());
            let first_match = |domain: &Domain| {
                let mut candidates = paths.iter().map(|path| Address {
                    domain: domain.clone(),
                    path: path.clone(),
                });
                candidates.find(|address| own_path(route, address).is_some())
            };
            route
                .hosts
                .iter()
                .filter_map(first_match)
                .take(MAX_PER_ROUTER)
                .collect()
        }
    }
}

/// Returns a spelling of the path of an address that the route can match.
fn own_path(route: &Route<'_>, address: &Address) -> Option<String> {
    let path = address.path.as_str();
    let mut spellings = [path.to_owned(), format!("{path}/")].into_iter();
    spellings
        .find(|path| !path.is_empty() && matching(route, &address.domain, path) != Match::Never)
}

fn matching(route: &Route<'_>, host: &Domain, path: &str) -> Match {
    let is_below = |parent: &Path| {
        let rest = path.strip_prefix(parent.as_str());
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    match &route.origin {
        _ if route
            .scope
            .as_ref()
            .is_some_and(|scope| !is_below(&scope.path)) =>
        {
            Match::Never
        }
        Origin::Router(_) => {
            written(route).map_or(Match::Maybe, |rule| rule.matches(host, Some(path)))
        }
        Origin::Redirect(_) => Match::Always,
        Origin::Address(address) if is_below(&address.path) => Match::Always,
        Origin::Address(_) => Match::Never,
    }
}

/// `neighbours` are all routes of the domain. Returns `None` if a label turns the checks off.
fn page<'t, 'a>(
    route: &'t Route<'a>,
    address: Address,
    neighbours: &[&Route<'a>],
) -> Option<Page<'t, 'a>> {
    let service = route
        .backend()
        .map_or(route.service, |backend| backend.members[0].spec);
    let settings = CHECK.get(&service.annotations().labels).unwrap_or_default();
    let chosen = match settings.at(&Scope::from(&address)) {
        Some(CheckPath(path)) => Some(path.clone()?),
        None => None,
    };
    let path = chosen.clone().or_else(|| own_path(route, &address))?;
    let (host, bare) = (&address.domain, path.split('?').next().unwrap_or_default());
    let mut matches = neighbours
        .iter()
        .filter(|other| matching(other, host, bare) != Match::Never);
    let is_taken = |other: &&Route<'_>| {
        other.priority > route.priority
            && other.fault.is_none()
            && !other.has_target_of(route)
            && matching(other, host, bare) == Match::Always
    };
    // The answer to a check would depend on the address and the certificate of the leader.
    let depends_on_client =
        |other: &&Route<'_>| other.filters_clients() || other.checks.contains(&Check::TlsOptions);
    let is_routed = matching(route, host, bare) == Match::Always
        && !neighbours
            .iter()
            .any(|other| is_taken(other) || depends_on_client(other));
    Some(Page {
        route,
        service,
        has_chosen_path: chosen.is_some(),
        is_routed,
        is_protected: route.is_protected() || matches.any(|other| other.is_protected()),
        address,
        path,
    })
}
