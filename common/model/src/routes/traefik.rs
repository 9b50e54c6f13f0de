//! Turns the routers in Traefik's labels into routes.

use std::collections::BTreeSet;

use skep_proto::v1::ServiceSpec;

use super::{
    definitions::{Definitions, Enable, Key, Object},
    fault::{Fault, Kind},
    names::{Defined, Found, History, Names},
    options::Rejection,
    proxy::{HTTPS, Proxies},
    route::{Backend, Check, Member, Middleware, Origin, PortLabel, Route, Target},
    rule::{Matcher, Protocol, Rule, Syntax},
    settings::Guards,
};
use crate::{
    https::Domain,
    team::{middlewares::OPEN, proxies::RETRY},
};

/// The most middlewares of one router, with the members of chains.
const MAX_MIDDLEWARES: usize = 64;

/// The options of a router that become other parts of a route.
const INTERPRETED: [&str; 6] = [
    "entrypoints",
    "middlewares",
    "priority",
    "rule",
    "rulesyntax",
    "service",
];

fn items(list: &str) -> impl Iterator<Item = &str> {
    let items = list.split(',').map(str::trim);
    items.filter(|item| !item.is_empty())
}

/// Returns a route for each router of these services.
pub(super) fn routes<'a>(
    specs: &[&'a ServiceSpec],
    proxies: &Proxies<'a>,
    history: &dyn History,
) -> Vec<Route<'a>> {
    let all = Vec::from_iter(specs.iter().flat_map(|spec| Definitions::of(spec, proxies)));
    let names = Names::of(&all, proxies, history);
    let routers = all.iter().flat_map(|by| {
        by.routers()
            .map(move |(key, object)| Defined { by, key, object })
    });
    routers.map(|router| route(router, &names)).collect()
}

fn route<'d, 'a>(router: Defined<'d, 'a>, names: &Names<'d, 'a>) -> Route<'a> {
    let Defined { by, key, object } = router;
    let (options, protocol) = (&object.options, key.protocol);
    let syntax = match options.get("rulesyntax") {
        "v2" => Syntax::V2,
        _ => Syntax::V3,
    };
    let (text, priority) = (options.get("rule"), options.get("priority").parse().ok());
    let mut route = Route::new(by.spec, Origin::Router(key.name.clone()));
    route.protocol = protocol;
    route.rule = Rule::parse(text, protocol, syntax);
    route.written_rule = route
        .rule
        .iter()
        .flat_map(|_| text.split_whitespace())
        .collect::<Vec<_>>()
        .join(" ");
    // Traefik's default is the length of the rule.
    route.priority = priority
        .filter(|chosen| *chosen != 0)
        .unwrap_or(text.len() as i64);
    route.options = options.without(&INTERPRETED);
    route.hosts = hosts(&route, text);

    if !by.is_read {
        route.close(match by.enable {
            Enable::No => Fault::Disabled,
            Enable::Absent if !names.proxies.has_other_for(by.spec) => Fault::NotEnabled,
            _ => Fault::Unread,
        });
    }
    choose_entry_points(&mut route, options.get("entrypoints"), names.proxies);
    for fault in by.fault.iter().chain(&object.fault) {
        // An unknown option may be a mistyped `middlewares`.
        if matches!(fault, Fault::Label(_, Rejection::Unknown)) {
            route.checks.insert(Check::Unknown);
        }
        route.close(fault.clone());
    }
    if route.rule.is_none() && protocol != Protocol::Udp {
        route.checks.extend(
            text.to_lowercase()
                .contains("clientip")
                .then_some(Check::AllowList),
        );
        route.close(Fault::Rule);
    }
    if !["", "default"].contains(&options.get("tls.options")) {
        route.checks.insert(Check::TlsOptions);
    }
    add_middlewares(&mut route, by, options.get("middlewares"), names);
    if let Err(fault) = choose_target(&mut route, by, options.get("service"), names) {
        route.close(fault);
    }
    if route.entry_points.is_empty() {
        route.checks.clear();
    }
    route
}

/// Returns the domains that a router names. Without a valid rule, these are the words that look like one.
fn hosts(route: &Route<'_>, text: &str) -> BTreeSet<Domain> {
    let names = match &route.rule {
        Some(rule) => rule.arguments(&[Matcher::Host, Matcher::HostSNI]),
        None => {
            let is_plain = |letter: char| letter.is_ascii_alphanumeric() || ".-".contains(letter);
            let words = text.split(|letter| !is_plain(letter));
            words.map(|word| word.trim_end_matches('.')).collect()
        }
    };
    let hosts = names.into_iter().filter_map(|name| name.parse().ok());
    hosts.filter(|host| route.may_match(host)).collect()
}

fn choose_entry_points(route: &mut Route<'_>, list: &str, proxies: &Proxies<'_>) {
    let known = BTreeSet::from_iter(items(list).filter_map(|name| proxies.entry_point(name)));
    match items(list).next() {
        _ if !known.is_empty() => route.entry_points = known,
        Some(name) => {
            route.close(Fault::EntryPoint(name.chars().take(100).collect()));
            // Only a router for HTTP can be meant for port 443.
            route
                .entry_points
                .retain(|_| route.protocol == Protocol::Http);
        }
        // Traefik gives a router for UDP all entry points for UDP.
        None if route.protocol == Protocol::Udp => route.entry_points.clear(),
        None => {}
    }
}

/// Adds the middlewares in a list. It replaces a chain by its members.
fn add_middlewares<'d, 'a>(
    route: &mut Route<'a>,
    user: &'d Definitions<'a>,
    list: &str,
    names: &Names<'d, 'a>,
) {
    let reversed = |user, list: &str| {
        let entries = Vec::from_iter(items(list).map(|name| (user, name.to_owned())));
        entries.into_iter().rev()
    };
    let mut pending = Vec::from_iter(reversed(user, list));
    for _ in 0..MAX_MIDDLEWARES {
        let Some((user, name)) = pending.pop() else {
            return;
        };
        let wanted = Key {
            protocol: route.protocol,
            kind: Kind::Middleware,
            name: name.clone(),
        };
        let found = names.find(user, wanted).and_then(|found| match found {
            Found::Labels(all) => choose(user, &all).map(Some),
            Found::External(name) => {
                route
                    .checks
                    .extend((name != RETRY).then_some(Check::Unknown));
                route.middlewares.push(Middleware::External(name));
                Ok(None)
            }
        });
        match found {
            Ok(None) => {}
            Ok(Some(Defined { by, object, .. })) if object.options.has("chain") => {
                pending.extend(reversed(by, object.options.get("chain.middlewares")));
            }
            Ok(Some(defined)) => add_middleware(route, defined, names),
            Err(fault) => {
                route.checks.insert(Check::Unknown);
                route.close(match (&fault, names.similar(user.spec, &name)) {
                    (Fault::Missing(..), Some(meant)) => Fault::Mistyped { name, meant },
                    _ => fault,
                });
            }
        }
    }
    if !pending.is_empty() {
        route.checks.insert(Check::Unknown);
        route.close(Fault::LongChain);
    }
}

/// Chooses among the definitions of a middleware. The copies in a stack differ while a deploy changes them.
fn choose<'d, 'a>(
    user: &Definitions<'_>,
    all: &[Defined<'d, 'a>],
) -> Result<Defined<'d, 'a>, Fault> {
    let own = all
        .iter()
        .find(|found| std::ptr::eq(found.by.spec, user.spec));
    let chosen = *own.unwrap_or(&all[0]);
    let Object { options, fault } = chosen.object;
    let types = BTreeSet::from_iter(options.groups());
    let is_unique = own.is_some() || all.iter().all(|other| other.object == chosen.object);
    match fault.as_ref().or(chosen.by.fault.as_ref()) {
        Some(fault) => Err(fault.clone()),
        None if is_unique && types.len() == 1 => Ok(chosen),
        None => Err(Fault::Ambiguous(Kind::Middleware, chosen.key.name.clone())),
    }
}

fn add_middleware<'d, 'a>(route: &mut Route<'a>, found: Defined<'d, 'a>, names: &Names<'d, 'a>) {
    let options = &found.object.options;
    // Traefik stops loading routes after such a middleware.
    let has_users = |key| !options.get(key).trim().is_empty();
    if options.has("basicauth")
        && !has_users("basicauth.users")
        && !has_users("basicauth.usersfile")
    {
        route.close(Fault::NoUsers(found.key.name.clone()));
    }
    let checks = options.groups().filter(|group| !OPEN.contains(group));
    route.checks.extend(checks.map(|group| match group {
        "basicauth" | "digestauth" => Check::Password,
        "ipallowlist" | "ipwhitelist" => Check::AllowList,
        "forwardauth" => Check::ForwardAuth,
        _ => Check::Unknown,
    }));
    let pages = options.has("errors").then(|| {
        let name = options.get("errors.service");
        find_target(found.by, route.protocol, name, names).map(|(target, _)| target)
    });
    match pages.transpose() {
        Ok(error_pages) => route.middlewares.push(Middleware::Labelled {
            name: found.name_in_file(),
            options: options.clone(),
            error_pages,
        }),
        Err(fault) => route.close(fault),
    }
}

fn choose_target<'d, 'a>(
    route: &mut Route<'a>,
    user: &'d Definitions<'a>,
    name: &str,
    names: &Names<'d, 'a>,
) -> Result<(), Fault> {
    let own = Vec::from_iter(user.all(route.protocol, Kind::Service));
    let name = match (name.trim(), &own[..]) {
        ("", [(only, _)]) => &only.name,
        ("", _) => return Err(Fault::SeveralServices),
        (name, _) => name,
    };
    let (target, defined) = find_target(user, route.protocol, name, names)?;
    if name == "noop@internal" && route.entry_points.contains(HTTPS) && route.middlewares.is_empty()
    {
        route.checks.insert(Check::Denial);
    }
    route.target = target;
    let (Some(Defined { by, object, .. }), Target::Backend(backend)) = (defined, &route.target)
    else {
        return Ok(());
    };
    let fault = match &backend.members[0] {
        _ if object.fault.is_some() => object.fault.clone(),
        member if member.server.has("loadbalancer.server.url") => None,
        member if !names.proxies.reaches(member.spec) => Some(Fault::NotAttached),
        member => backend.port(member.spec).is_none().then_some(Fault::NoPort),
    };
    if matches!(fault, Some(Fault::Label(_, Rejection::Unknown))) {
        route.checks.insert(Check::Unknown);
    }
    add_middlewares(route, by, object.options.get("middlewares"), names);
    fault.map_or(Ok(()), Err)
}

/// Returns the target for the name of a Traefik service, and its definition.
fn find_target<'d, 'a>(
    user: &Definitions<'a>,
    protocol: Protocol,
    name: &str,
    names: &Names<'d, 'a>,
) -> Result<(Target<'a>, Option<Defined<'d, 'a>>), Fault> {
    let wanted = Key {
        protocol,
        kind: Kind::Service,
        name: name.to_owned(),
    };
    let all = match names.find(user, wanted)? {
        Found::Labels(all) => all,
        Found::External(name) => return Ok((Target::External(name), None)),
    };
    let shared = |found: &Defined<'d, 'a>| found.object.options.without(&["loadbalancer.server"]);
    // Services share a backend only if they have the same protection.
    let protected = all
        .iter()
        .find(|found| found.by.guards != Ok(Guards::default()));
    let first = *protected.unwrap_or(&all[0]);
    let equal = all
        .iter()
        .filter(|found| shared(found) == shared(&first) && found.by.guards == first.by.guards);
    let members = equal.map(|found| Member {
        spec: found.by.spec,
        server: found.object.options.clone(),
        network: found.by.network,
    });
    let backend = Backend {
        name: first.name_in_file(),
        members: members.collect(),
        options: shared(&first).without(&["middlewares"]),
        uses_virtual_ip: first.by.uses_virtual_ip,
        guards: first.by.guards.clone(),
        port_label: PortLabel::Traefik(protocol, first.key.name.clone()),
    };
    Ok((Target::Backend(backend), Some(first)))
}

impl Defined<'_, '_> {
    fn name_in_file(&self) -> String {
        format!("{}:{}", self.by.spec.annotations().name, self.key.name)
    }
}
