//! Turns the addresses in `skep.domain` and `skep.domain.redirect` into routes.

use std::collections::BTreeMap;

use skep_proto::v1::ServiceSpec;

use super::{
    fault::Fault,
    guards::any_spelling,
    names::History,
    options::Options,
    route::{Backend, Member, Middleware, Origin, PortLabel, Route, Target},
    rule::Rule,
    settings::Guards,
};
use crate::{
    https,
    labels::{DOMAIN_PROTOCOL, DOMAIN_REDIRECT, address::Address, scoped::Scheme},
    team::middlewares::stack,
};

/// Returns the routes of all services, which are ordered by age.
pub(super) fn routes<'a>(specs: &[&'a ServiceSpec], history: &dyn History) -> Vec<Route<'a>> {
    let (mut claims, mut routes) = (BTreeMap::<_, Vec<_>>::new(), Vec::new());
    for spec in specs.iter().copied() {
        let addresses = https::addresses(spec);
        for domain in DOMAIN_REDIRECT
            .get(&spec.annotations().labels)
            .unwrap_or_default()
        {
            let path = Default::default();
            let from = Address { domain, path };
            routes.extend(addresses.first().map(|to| Route {
                middlewares: vec![Middleware::Redirect(to.clone())],
                target: Target::External("noop@internal".to_owned()),
                ..matching(spec, &from, Origin::Redirect(from.domain.clone()))
            }));
        }
        for address in addresses {
            let claimants = claims.entry(address).or_default();
            claimants.push(spec);
            claimants.dedup_by_key(|spec| &spec.annotations().name);
        }
    }
    for (address, claimants) in claims {
        // The oldest stack keeps the address. In that stack, a service with protection goes first.
        let is_protected = |spec: &ServiceSpec| Guards::of(spec) != Ok(Guards::default());
        let mut of_stack = claimants
            .iter()
            .filter(|spec| stack(spec) == stack(claimants[0]));
        let owner = *of_stack
            .find(|spec| is_protected(spec))
            .unwrap_or(&claimants[0]);
        let (members, others): (Vec<_>, Vec<_>) = claimants.iter().partition(|spec| {
            std::ptr::eq(**spec, owner) || is_renamed([owner, spec], &address, history)
        });
        routes.push(route(owner, &address, &members));
        for spec in others {
            let mut taken = route(spec, &address, &[spec]);
            taken.close(Fault::Shadowed(owner.annotations().name.clone()));
            routes.push(taken);
        }
    }
    routes
}

/// Whether a deploy is replacing one of two services by the other. Both serve meanwhile, so that no request fails.
fn is_renamed([old, new]: [&ServiceSpec; 2], address: &Address, history: &dyn History) -> bool {
    let own = stack(old).filter(|own| stack(new) == Some(own));
    let declared = own.map(|own| history.declared(own)).unwrap_or_default();
    let is_declared = |spec: &ServiceSpec| declared.contains(&spec.annotations().name);
    is_declared(new)
        && !is_declared(old)
        && Guards::of(old) == Guards::of(new)
        && scheme(old, address) == scheme(new, address)
}

fn scheme(spec: &ServiceSpec, address: &Address) -> Scheme {
    let schemes = DOMAIN_PROTOCOL
        .get(&spec.annotations().labels)
        .unwrap_or_default();
    schemes.at(&address.into()).copied().unwrap_or(Scheme::Http)
}

/// Returns a route without a target.
fn matching<'a>(spec: &'a ServiceSpec, address: &Address, origin: Origin) -> Route<'a> {
    let Address { domain, path } = address;
    let mut route = Route::new(spec, origin);
    let (mut rule, mut usual_rule) = (Rule::of_hosts([domain]), format!("Host(`{domain}`)"));
    if !path.is_root() {
        usual_rule += &format!(" && PathPrefix(`{}`)", path.as_str());
        // The service of the domain may forward another spelling of the path to this one.
        let is_open = Guards::of(spec).is_ok_and(|guards| guards.is_open(&address.into()));
        rule = rule.and(if is_open {
            Rule::of_path(path)
        } else {
            any_spelling(path)
        });
    }
    // A Traefik router for the same requests goes first.
    route.priority = usual_rule.len() as i64 - 1;
    route.rule = Some(rule);
    route.hosts.insert(domain.clone());
    route
}

fn route<'a>(owner: &'a ServiceSpec, address: &Address, members: &[&'a ServiceSpec]) -> Route<'a> {
    let mut server = Options::default();
    if scheme(owner, address) == Scheme::Grpc {
        server.set("loadbalancer.server.scheme", "h2c");
    }
    let members = members.iter().map(|spec| Member {
        spec,
        server: server.clone(),
        network: None,
    });
    let backend = Backend {
        name: format!("{}::{address}", owner.annotations().name),
        members: members.collect(),
        options: Options::default(),
        uses_virtual_ip: false,
        guards: Guards::of(owner),
        port_label: PortLabel::Domain(address.clone()),
    };
    let mut route = matching(owner, address, Origin::Address(address.clone()));
    if backend.port(owner).is_none() {
        route.close(Fault::NoPort);
    }
    route.target = Target::Backend(backend);
    route
}
