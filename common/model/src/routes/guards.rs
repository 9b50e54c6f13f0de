//! Applies the password and the allow-list of a service to each route that leads to it.

use std::collections::BTreeSet;

use super::{
    fault::Fault,
    route::{Check, Middleware, Origin, Route, Target},
    rule::{Matcher, Protocol, Rule},
    settings::Guards,
};
use crate::labels::{
    address::Path,
    scoped::{Scope, Subnet},
};

/// The texts that some servers take for a slash, although Traefik does not.
const SLASHES: &str = r"(;[^/]*)?(/|%2f|%5c|\\)";

/// The protection of one scope.
#[derive(Clone, Default, PartialEq)]
struct Guard {
    secret: Option<String>,
    subnets: Option<Vec<Subnet>>,
}

impl Guard {
    fn at(guards: &Guards, scope: &Scope) -> Self {
        Self {
            secret: guards.password.at(scope).and_then(|found| found.0.clone()),
            subnets: guards.allow.at(scope).and_then(|found| found.0.clone()),
        }
    }
}

/// Matches each spelling of a path that a server may accept for it, such as `/Admin`, `/admin.php` or `/%2Fadmin`.
pub(super) fn any_spelling(path: &Path) -> Rule {
    let segments = path
        .as_str()
        .replace('.', r"\.")
        .replace('/', &format!("({SLASHES})+"));
    Rule::Call(
        Matcher::PathRegexp,
        vec![format!("(?i)^{segments}([^a-z0-9_-]|$)")],
    )
}

/// Matches the paths that lead elsewhere in some servers, such as `/a%2F..%2Fadmin`. Traefik resolves plain `..` itself.
fn dot_segments() -> Rule {
    Rule::Call(
        Matcher::PathRegexp,
        vec![format!(r"(?i){SLASHES}\.\.?({SLASHES}|;|$)")],
    )
}

/// Returns the routes that replace this one, the least specific first.
pub(super) fn apply(mut route: Route<'_>) -> Vec<Route<'_>> {
    let guards = match (&route.target, route.protocol) {
        (Target::Backend(backend), Protocol::Http) => backend.guards.clone(),
        // A redirect shows nothing of the service.
        (Target::External(name), _) if name == "noop@internal" => return vec![route],
        (_, Protocol::Http) => Guards::of(route.service),
        _ => return vec![route],
    };
    let guards = guards.unwrap_or_else(|why| {
        route.checks.insert(Check::Unknown);
        route.close(Fault::Settings(why));
        Guards::default()
    });
    let whole = match &route.origin {
        Origin::Address(address) => Scope::from(address),
        _ => Scope {
            domain: route.only_host().cloned(),
            path: Path::default(),
        },
    };
    let scopes = inner_scopes(&route, &guards, &whole);
    let is_inside = |scope: &&Scope| {
        whole.path.covers(&scope.path) && scope.domain.iter().all(|host| route.may_match(host))
    };
    let mut excluded = Vec::from_iter(guards.except.iter().filter(is_inside).map(|scope| {
        let host = scope.domain.iter().map(|host| Rule::of_hosts([host]));
        host.fold(any_spelling(&scope.path), Rule::and)
    }));
    if guards
        .scopes()
        .chain(&guards.except)
        .any(|scope| !scope.path.is_root())
    {
        excluded.push(dot_segments());
    }
    route.rule = route
        .rule
        .map(|rule| excluded.into_iter().fold(rule, Rule::except));
    let mut routes = vec![protect(route.clone(), Guard::at(&guards, &whole))];
    for scope in &scopes {
        let guard = Guard::at(&guards, scope);
        let mut narrow = |path_rule: Option<Rule>, guard: Guard| {
            let host = scope.domain.iter().filter(|_| whole.domain.is_none());
            let terms = host.map(|host| Rule::of_hosts([host])).chain(path_rule);
            let mut part = route.clone();
            part.rule = part.rule.map(|rule| terms.fold(rule, Rule::and));
            part.scope = Some(scope.clone());
            routes.push(protect(part, guard));
        };
        if scope.path.is_root() {
            narrow(None, guard);
            continue;
        }
        // Another spelling gets the protection of this path, but not its exemptions.
        let mut parents = scopes
            .iter()
            .filter(|other| other.covers(scope) && other.path != scope.path);
        let parent = Guard::at(&guards, parents.next_back().unwrap_or(&whole));
        let strictest = Guard {
            secret: guard.secret.clone().or(parent.secret),
            subnets: guard.subnets.clone().or(parent.subnets),
        };
        let has_exemption = strictest != guard;
        narrow(Some(any_spelling(&scope.path)), strictest);
        if has_exemption {
            narrow(Some(Rule::of_path(&scope.path)), guard);
        }
    }
    routes
}

/// Returns the parts of a route that can have another protection than the whole route, the least specific first.
fn inner_scopes(route: &Route<'_>, guards: &Guards, whole: &Scope) -> Vec<Scope> {
    let named = guards.scopes().filter_map(|scope| scope.domain.as_ref());
    let named = named.filter(|host| whole.domain.is_none() && route.may_match(host));
    let mut scopes = BTreeSet::new();
    for domain in named.map(Some).chain([whole.domain.as_ref()]) {
        let fitting = guards.scopes().filter(|scope| {
            (scope.domain.is_none() || scope.domain.as_ref() == domain)
                && whole.path.covers(&scope.path)
        });
        scopes.extend(fitting.map(|scope| Scope {
            domain: domain.cloned(),
            path: scope.path.clone(),
        }));
    }
    scopes.remove(whole);
    let mut scopes = Vec::from_iter(scopes);
    scopes.sort_by_key(Scope::specificity);
    scopes
}

fn protect(mut route: Route<'_>, Guard { secret, subnets }: Guard) -> Route<'_> {
    if let Some(secret) = secret {
        route.checks.insert(Check::Password);
        route.middlewares.insert(0, Middleware::Password(secret));
    }
    if let Some(subnets) = subnets {
        route.checks.insert(Check::AllowList);
        route.middlewares.insert(0, Middleware::Allow(subnets));
    }
    route
}
