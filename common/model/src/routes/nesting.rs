//! Compares the protection of services that share a domain. One has a path, and the other has the rest.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    fault::Fault,
    order::Table,
    route::{Backend, Route, Target},
    rule::Matcher,
    settings::Guards,
};
use crate::{
    labels::{
        DOMAIN_ALLOW, DOMAIN_PASSWORD,
        scoped::{Allow, Password, Scope},
    },
    team::middlewares::stack,
};

/// A domain and a path whose requests a route gives to a service.
struct Part<'t> {
    service: &'t str,
    scope: Scope,
    guards: &'t Guards,
    route: &'t Route<'t>,
    position: usize,
}

fn parts<'t>(position: usize, route: &'t Route<'t>) -> Option<Vec<Part<'t>>> {
    // A deploy may still have to find the port in the image.
    let is_served = matches!(route.fault, None | Some(Fault::NoPort));
    let backend = route
        .backend()
        .filter(|_| is_served && route.scope.is_none())?;
    let (spec, guards) = (backend.members[0].spec, backend.guards.as_ref().ok()?);
    let named = route
        .rule
        .as_ref()?
        .arguments(&[Matcher::Path, Matcher::PathPrefix]);
    let mut paths = match route.address() {
        Some(address) => BTreeSet::from([address.path.clone()]),
        None => named
            .iter()
            .map(|path| path.parse().unwrap_or_default())
            .collect(),
    };
    if paths.is_empty() {
        paths.insert(Default::default());
    }
    let scopes = route.hosts.iter().flat_map(|host| {
        paths.iter().map(|path| Scope {
            domain: Some(host.clone()),
            path: path.clone(),
        })
    });
    let service = &spec.annotations().name;
    Some(
        scopes
            .map(|scope| Part {
                service,
                scope,
                guards,
                route,
                position,
            })
            .collect(),
    )
}

impl Part<'_> {
    /// Returns its own scope, and those inside of it that `guards` name.
    fn divided_by(&self, guards: &Guards) -> BTreeSet<Scope> {
        let named = guards.scopes().filter(|scope| {
            (scope.domain.is_none() || scope.domain == self.scope.domain)
                && self.scope.path.covers(&scope.path)
        });
        let paths = named.map(|scope| &scope.path).chain([&self.scope.path]);
        paths
            .map(|path| Scope {
                path: path.clone(),
                ..self.scope.clone()
            })
            .collect()
    }
}

/// Calls `visit` with an outer and an inner part, for each pair of a stack's services that have such parts.
fn for_each_nested<'t>(
    routes: &'t [Route<'t>],
    name: &str,
    mut visit: impl FnMut(&Part<'t>, &Part<'t>),
) {
    let mut by_domain = BTreeMap::<_, Vec<_>>::new();
    let own = routes
        .iter()
        .enumerate()
        .filter(|(_, route)| stack(route.service) == Some(name));
    for part in own
        .filter_map(|(position, route)| parts(position, route))
        .flatten()
    {
        by_domain
            .entry(part.scope.domain.clone())
            .or_default()
            .push(part);
    }
    for parts in by_domain.values() {
        for outer in parts {
            let inside = parts
                .iter()
                .filter(|inner| inner.service != outer.service && outer.scope.covers(&inner.scope));
            inside.for_each(|inner| visit(outer, inner));
        }
    }
}

/// Some requests that a second service would take out of the protection of their domain.
struct Gap {
    /// The position of the second service's route.
    position: usize,
    scope: Scope,
    /// Whether the route names a path of this scope.
    is_evident: bool,
    password: Option<Password>,
    allow: Option<Allow>,
    /// The service that protects the domain, and the length of its path.
    outer: String,
    depth: usize,
}

fn find_gaps(routes: &[Route<'_>], stack: &str) -> Vec<Gap> {
    let mut gaps = Vec::new();
    for_each_nested(routes, stack, |outer, inner| {
        if inner.route.is_protected() && inner.guards.is_open(&inner.scope) {
            // It has a middleware of its own.
            return;
        }
        let (theirs, own) = (outer.guards, inner.guards);
        let mut scopes = inner.divided_by(theirs);
        // A router can match more than its paths tell. PathPrefix(`/api`) also matches /apiv2.
        if inner.route.address().is_none() {
            scopes.extend(outer.divided_by(theirs));
        }
        gaps.extend(scopes.into_iter().map(|scope| {
            Gap {
                is_evident: inner.scope.covers(&scope),
                position: inner.position,
                password: theirs
                    .password
                    .at(&scope)
                    .filter(|_| own.password.at(&scope).is_none())
                    .cloned(),
                allow: theirs
                    .allow
                    .at(&scope)
                    .filter(|_| own.allow.at(&scope).is_none())
                    .cloned(),
                outer: outer.service.to_owned(),
                depth: outer.scope.path.as_str().len(),
                scope,
            }
        }));
    });
    gaps
}

/// Gives each path of a second service the password and the allow-list of its domain, unless it has its own.
pub(super) fn inherit(routes: &mut [Route<'_>]) {
    let is_guarded = |route: &&Route<'_>| {
        let guards = route
            .backend()
            .and_then(|backend| backend.guards.as_ref().ok());
        guards.is_some_and(|guards| guards.scopes().next().is_some())
    };
    let stacks = BTreeSet::from_iter(
        routes
            .iter()
            .filter(is_guarded)
            .filter_map(|route| stack(route.service)),
    );
    let mut gaps = Vec::from_iter(stacks.iter().flat_map(|name| find_gaps(routes, name)));
    // The nearest of several outer services comes last, and decides.
    gaps.sort_by_key(|gap| gap.depth);
    for Gap {
        position,
        scope,
        is_evident,
        password,
        allow,
        outer,
        ..
    } in gaps
    {
        let route = &mut routes[position];
        let Target::Backend(Backend {
            guards: Ok(guards),
            members,
            ..
        }) = &mut route.target
        else {
            continue;
        };
        let inner = &members[0].spec.annotations().name;
        for (label, is_restricted, open) in [
            (
                DOMAIN_PASSWORD.name,
                password.as_ref().is_some_and(|found| found.0.is_some()),
                "none",
            ),
            (
                DOMAIN_ALLOW.name,
                allow.as_ref().is_some_and(|found| found.0.is_some()),
                "all",
            ),
        ] {
            route.gaps.extend((is_restricted && is_evident).then(|| format!(
                "{inner} serves {scope} without the label {label} of {outer}; give it that label too, or {label}={open}"
            )));
        }
        password
            .into_iter()
            .for_each(|password| guards.password.set(scope.clone(), password));
        allow
            .into_iter()
            .for_each(|allow| guards.allow.set(scope.clone(), allow));
    }
}

impl Table<'_> {
    /// Returns an error for each path of a stack that has only inherited its protection. It would be open while the
    /// service of its domain is absent.
    pub fn gaps(&self, name: &str) -> BTreeSet<String> {
        let own = self
            .routes
            .iter()
            .filter(|route| stack(route.service) == Some(name));
        let served = own.filter(|route| matches!(route.fault, None | Some(Fault::NoPort)));
        served.flat_map(|route| route.gaps.clone()).collect()
    }

    /// Returns the protected paths of other services that each service of a stack would get while those are absent.
    pub fn protected_by_others(&self, stack: &str) -> BTreeMap<String, BTreeSet<Scope>> {
        let mut found = BTreeMap::<_, BTreeSet<_>>::new();
        for_each_nested(&self.routes, stack, |outer, inner| {
            let scopes = inner.divided_by(inner.guards).into_iter();
            let is_inside = inner.route.address().is_some() && inner.scope != outer.scope;
            for scope in scopes.filter(|scope| is_inside && !inner.guards.is_open(scope)) {
                found
                    .entry(outer.service.to_owned())
                    .or_default()
                    .insert(scope);
            }
        });
        found
    }
}
