//! Compares the protection of services that share a domain. One has a path, and the other has the rest.

use std::collections::{BTreeMap, BTreeSet};

use super::{fault::Fault, order::Table, route::Route, rule::Matcher, settings::Guards};
use crate::{
    labels::{DOMAIN_ALLOW, DOMAIN_PASSWORD, scoped::Scope},
    team::middlewares::stack,
};

/// A domain and a path whose requests a route gives to a service.
struct Part<'t> {
    service: &'t str,
    scope: Scope,
    guards: &'t Guards,
    route: &'t Route<'t>,
}

fn parts<'t>(route: &'t Route<'t>) -> Option<Vec<Part<'t>>> {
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

impl Table<'_> {
    /// Calls `visit` with an outer and an inner part, for each pair of a stack's services that have such parts.
    fn for_each_nested(&self, name: &str, mut visit: impl FnMut(&Part<'_>, &Part<'_>)) {
        let mut by_domain = BTreeMap::<_, Vec<_>>::new();
        let own = self
            .routes
            .iter()
            .filter(|route| stack(route.service) == Some(name));
        for part in own.filter_map(parts).flatten() {
            by_domain
                .entry(part.scope.domain.clone())
                .or_default()
                .push(part);
        }
        for parts in by_domain.values() {
            for outer in parts {
                let inside = parts.iter().filter(|inner| {
                    inner.service != outer.service && outer.scope.covers(&inner.scope)
                });
                inside.for_each(|inner| visit(outer, inner));
            }
        }
    }

    /// Returns an error for each path of a stack that another service takes out of a password or an allow-list.
    pub fn gaps(&self, stack: &str) -> BTreeSet<String> {
        let mut errors = BTreeSet::new();
        self.for_each_nested(stack, |outer, inner| {
            let has_own_middleware = inner.route.is_protected() && inner.guards.is_open(&inner.scope);
            for scope in inner.divided_by(outer.guards).iter().filter(|_| !has_own_middleware) {
                let (theirs, own) = (outer.guards, inner.guards);
                let has_password = theirs.password.at(scope).is_some_and(|found| found.0.is_some());
                let has_list = theirs.allow.at(scope).is_some_and(|found| found.0.is_some());
                for (label, is_lost, open) in [
                    (DOMAIN_PASSWORD.name, has_password && own.password.at(scope).is_none(), "none"),
                    (DOMAIN_ALLOW.name, has_list && own.allow.at(scope).is_none(), "all"),
                ] {
                    errors.extend(is_lost.then(|| format!(
                        "{} serves {scope} without the label {label} of {}; give it that label too, or {label}={open}",
                        inner.service, outer.service
                    )));
                }
            }
        });
        errors
    }

    /// Returns the protected paths of other services that each service of a stack would get while those are absent.
    pub fn protected_by_others(&self, stack: &str) -> BTreeMap<String, BTreeSet<Scope>> {
        let mut found = BTreeMap::<_, BTreeSet<_>>::new();
        self.for_each_nested(stack, |outer, inner| {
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
