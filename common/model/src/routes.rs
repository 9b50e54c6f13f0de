//! The table of the proxy's routes, from the labels `skep.domain` and from Traefik's labels.
//!
//! # Rules
//! - Each request has one route. Its priority differs from that of each other route that can match the request.
//! - A route with a [`Fault`] is not served, and affects no other route. If it is protected, its requests get 503.
//! - A protected request never reaches another route, also if Traefik drops the protected one.
//! - The names in Traefik's labels belong to their stack.
//! - The table has only parsed rules, and options that Traefik accepts. One bad option would stop all changes.

mod addresses;
mod bypass;
mod definitions;
mod fault;
mod guards;
pub mod labels;
mod names;
mod nesting;
mod options;
mod order;
mod pages;
pub mod passwords;
pub mod proxy;
pub mod rollback;
mod route;
mod rule;
pub mod settings;
#[cfg(test)]
mod tests;
mod traefik;

use std::collections::BTreeMap;

use skep_proto::v1::{Service, ServiceSpec};

pub use self::{
    bypass::Bypass,
    fault::{Fault, Kind},
    names::History,
    options::{Options, Rejection},
    order::Table,
    pages::Page,
    route::{Backend, Barrier, Check, Member, Middleware, Origin, Route, Target},
    rule::Protocol,
};
use self::{definitions::Definitions, proxy::Proxies};
use crate::{
    https::{self, Domain},
    team::proxies::hosts,
};

impl<'a> Table<'a> {
    /// Builds the table. `specs` has the oldest service first, and names all networks in the same way.
    pub fn of(specs: &[&'a ServiceSpec], history: &dyn History) -> Self {
        let proxies = Proxies::of(specs);
        let mut routes = addresses::routes(specs, history);
        routes.extend(traefik::routes(specs, &proxies, history));
        nesting::inherit(&mut routes);
        order::arrange(routes, &proxies)
    }

    /// Builds the table of stored services.
    pub fn of_services(services: impl Iterator<Item = &'a Service>, history: &dyn History) -> Self {
        let specs = oldest_first(services).into_iter().map(Service::spec);
        Self::of(&Vec::from_iter(specs), history)
    }
}

fn oldest_first<'a>(services: impl Iterator<Item = &'a Service>) -> Vec<&'a Service> {
    let mut services = Vec::from_iter(services);
    services.sort_by_key(|service| {
        let created = service.meta().created_at;
        (created.map(|time| (time.seconds, time.nanos)), &service.id)
    });
    services
}

/// Returns the domains for which the proxy needs certificates, each with its main service.
pub fn sites<'a>(services: impl Iterator<Item = &'a Service>) -> BTreeMap<Domain, &'a Service> {
    let services = oldest_first(services);
    let proxies = Proxies::of(&Vec::from_iter(
        services.iter().map(|service| service.spec()),
    ));
    let whole = services.iter().map(|service| {
        let addresses = https::addresses(service.spec()).into_iter();
        let whole = addresses.filter(|address| address.path.is_root());
        (whole.map(|address| address.domain).collect(), service)
    });
    let labelled = whole.chain(
        services
            .iter()
            .map(|service| (https::domains(service.spec()), service)),
    );
    let routed = services
        .iter()
        .filter(|service| has_traefik_labels(service.spec(), &proxies));
    let mut sites = BTreeMap::new();
    for (domains, service) in labelled.chain(routed.map(|service| (hosts(service.spec()), service)))
    {
        for domain in domains {
            sites.entry(domain).or_insert(*service);
        }
    }
    sites
}

/// Whether a service has Traefik labels that are meant for the cluster's proxy.
pub fn has_traefik_labels(spec: &ServiceSpec, proxies: &Proxies<'_>) -> bool {
    Definitions::of(spec, proxies)
        .iter()
        .any(|labels| labels.is_read)
}

/// Whether an HTTP route of a service has no port, so that `expose` or the image must tell it.
pub fn lacks_port(spec: &ServiceSpec) -> bool {
    let table = Table::of(&[spec], &());
    let mut routes = table.routes.iter();
    routes.any(|route| route.protocol == Protocol::Http && route.fault == Some(Fault::NoPort))
}
