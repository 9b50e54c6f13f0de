//! The routes in `swarmctl https status`. This module does no I/O.

use serde::Serialize;
use skep_client::reachability::AddressCheck;
use skep_model::{
    https::Domain,
    routes::{Fault, Middleware, Origin, Page, Route, Table as Routes, Target},
};

use crate::output::Table;

/// One route, as users read it.
#[derive(Serialize)]
pub(super) struct Row {
    /// An address, or the rule of a Traefik router.
    route: String,
    service: String,
    target: String,
    protection: Vec<&'static str>,
    status: &'static str,
    problem: Option<String>,
    remedy: Option<String>,
}

impl Row {
    fn of(route: &Route<'_>, failure: Option<&AddressCheck>) -> Self {
        let name = match (&route.origin, &route.scope) {
            (Origin::Router(name), _) if route.written_rule.is_empty() => format!("router {name}"),
            (Origin::Router(_), None) => route.written_rule.clone(),
            (Origin::Router(_), Some(scope)) => format!("{}, for {scope}", route.written_rule),
            (_, Some(scope)) => scope.to_string(),
            (origin, None) => origin.to_string(),
        };
        let mut protection = Vec::from_iter(route.checks.iter().map(|check| check.word()));
        protection.extend(route.filters_clients().then_some("client-ip"));
        Self {
            route: name,
            service: route.service.annotations().name.clone(),
            target: target(route),
            protection,
            status: match route.fault {
                None if failure.is_some() => "failing",
                None => "served",
                Some(_) if route.is_protected() => "closed",
                Some(_) => "not served",
            },
            problem: route
                .fault
                .as_ref()
                .map(Fault::to_string)
                .or(failure.map(|check| check.problem.clone())),
            remedy: route
                .fault
                .as_ref()
                .map(Fault::remedy)
                .or(failure.map(|check| check.remedy.clone())),
        }
    }
}

fn target(route: &Route<'_>) -> String {
    match (&route.target, route.middlewares.last()) {
        (_, Some(Middleware::Redirect(address))) => format!("redirect to {address}"),
        (Target::Backend(backend), _) => {
            let members = backend.members.iter().map(|member| {
                let name = &member.spec.annotations().name;
                match backend.port(member.spec) {
                    Some(port) => format!("{name}:{port}"),
                    None => name.clone(),
                }
            });
            Vec::from_iter(members).join(", ")
        }
        (Target::External(name), _) => name.clone(),
        (Target::None, _) => String::new(),
    }
}

/// Returns the routes of one domain, or all of them. Among those of a domain, the first match gets a request.
pub(super) fn rows(
    routes: &Routes<'_>,
    failing: &[AddressCheck],
    domain: Option<&Domain>,
) -> Vec<Row> {
    let listed = routes
        .listed()
        .filter(|route| domain.is_none_or(|domain| route.hosts.contains(domain)));
    let mut listed = Vec::from_iter(listed);
    // A path with an exemption has a second route, for its other spellings.
    listed.dedup_by_key(|route| {
        (
            &route.service.annotations().name,
            &route.origin,
            &route.scope,
        )
    });
    listed.sort_by_key(|route| route.hosts.first().filter(|_| domain.is_none()));
    let pages = if failing.is_empty() {
        Vec::new()
    } else {
        routes.pages()
    };
    let failure = |route: &Route<'_>| {
        let own = pages.iter().filter(|page| {
            std::ptr::eq(page.route.service, route.service) && page.route.origin == route.origin
        });
        own.map(Page::url)
            .find_map(|url| failing.iter().find(|check| check.address == url))
    };
    listed
        .into_iter()
        .map(|route| Row::of(route, failure(route)))
        .collect()
}

pub(super) fn table(rows: Vec<Row>) -> Table {
    let mut table = Table::new(["ROUTE", "TARGET", "PROTECTION", "STATUS"]);
    for row in rows {
        let protection = match row.protection.is_empty() {
            true => "none".to_owned(),
            false => row.protection.join(", "),
        };
        table.row([row.route, row.target, protection, row.status.to_owned()]);
    }
    table
}
