//! Writes the table of routes as Traefik's routers, middlewares and services. This module does no I/O.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use serde_json::{Value, json};
use skep_model::routes::{
    Backend, Barrier, Middleware, Protocol, Route, Table, Target,
    passwords::{self, Password},
    proxy::Proxies,
};
use skep_proto::v1::{Secret, Service};
use skep_store::{By, Snapshot};

use crate::{
    backends::{Backends, Server, Transport},
    front::Front,
    history::Revisions,
};

/// Repeats only the requests of which the proxy has sent nothing.
pub(crate) const RETRY: &str = "skep-retry";
/// The transport that opens a connection for each request.
pub(crate) const SINGLE: &str = "skep";
/// A service without servers, for which Traefik answers 503.
const CLOSED: &str = "skep-closed";

const DIAL_TIMEOUT: &str = "1500ms";
/// Shorter than that of any usual server, which could otherwise close a connection just as a request arrives. A task
/// that stops also waits for this time.
const IDLE_TIMEOUT: &str = "500ms";
const MAX_IDLE_CONNECTIONS: u32 = 200;

struct Writer<'s> {
    file: Value,
    snapshot: &'s Snapshot,
    backends: Backends<'s>,
    front: Option<Front>,
}

/// Returns the sections `http`, `tcp` and `udp` of the routes file. Traefik refuses an empty section, so there is none.
pub(crate) fn sections(snapshot: &Snapshot) -> Value {
    let services = || snapshot.all::<Service>().map(|service| &**service);
    let table = Table::of_services(services(), &Revisions(snapshot));
    let proxies = Proxies::of(&Vec::from_iter(services().map(Service::spec)));
    let single = json!({ "maxIdleConnsPerHost": -1, "forwardingTimeouts": { "dialTimeout": DIAL_TIMEOUT, "idleConnTimeout": IDLE_TIMEOUT } });
    let retry = json!({ "retry": { "attempts": 4 } });
    let mut writer = Writer {
        file: json!({ "http": { "middlewares": { RETRY: retry }, "serversTransports": { SINGLE: single } } }),
        snapshot,
        backends: Backends::of(snapshot, &proxies),
        front: Front::of(&proxies),
    };
    for route in table.routes.iter().filter(|route| route.fault.is_none()) {
        if !writer.gives_way(route, &table) {
            writer.add_route(route);
        }
    }
    for (number, barrier) in table.barriers.iter().enumerate() {
        writer.add_barrier(number, barrier);
    }
    if let Some(front) = &writer.front {
        writer.file["http"]["services"][CLOSED] = closed();
        front.serve_port_80(&mut writer.file["http"], CLOSED);
    }
    writer.file
}

fn closed() -> Value {
    json!({ "loadBalancer": { "servers": [] } })
}

impl Writer<'_> {
    /// Whether the next route gets the requests of this one for now. For a protected route, that is its barrier.
    fn gives_way(&self, route: &Route<'_>, table: &Table<'_>) -> bool {
        match (route.address(), route.backend()) {
            // The service of the domain keeps a path until the new service for that path runs.
            (Some(address), Some(backend)) => {
                !address.path.is_root() && self.backends.is_starting(backend)
            }
            // Traefik drops the router of a service without tasks. Users rely on that for a maintenance page.
            (None, Some(backend)) => {
                let found = self.backends.servers(backend, route.protocol);
                found.task_ids.is_empty()
                    && found.servers.iter().all(|server| server.address.is_some())
                    // The virtual IP of the domain reaches a new task before this file does, without the middlewares.
                    && !table.falls_back_to_own_domain(route)
            }
            (_, None) => false,
        }
    }

    fn add_route(&mut self, route: &Route<'_>) {
        let (protocol, mut router) = (route.protocol, route.options.to_json());
        router["service"] = self.add_target(&route.target, protocol).into();
        if protocol != Protocol::Udp {
            (router["rule"], router["priority"]) = (route.rule().into(), route.priority.into());
        }
        if !route.entry_points.is_empty() {
            router["entryPoints"] = json!(route.entry_points);
        }
        let service = &route.service.annotations().name;
        let mut name = format!("{service}:{}", route.origin);
        // The parts of a route have the same origin, and different priorities.
        if route.scope.is_some() {
            name += &format!(":{}", route.priority);
        }
        let middlewares = route.middlewares.iter();
        let mut middlewares =
            Vec::from_iter(middlewares.map(|own| self.add_middleware(own, &name, protocol)));
        if protocol == Protocol::Http && route.backend().is_some() {
            middlewares.push(RETRY.to_owned());
        }
        if !middlewares.is_empty() {
            router["middlewares"] = middlewares.into();
        }
        self.file[protocol.word()]["routers"][&name] = router;
        if let (Some(front), Some(Middleware::Allow(_))) = (&self.front, route.middlewares.first())
        {
            front.split(&mut self.file["http"], &name, &format!("{name}:allow"));
        }
    }

    fn add_barrier(&mut self, number: usize, barrier: &Barrier) {
        let mut router = json!({
            "rule": barrier.rule, "priority": barrier.priority, "entryPoints": barrier.entry_points, "service": CLOSED,
        });
        if barrier.has_tls {
            router["tls"] = json!({});
        }
        let section = &mut self.file[barrier.protocol.word()];
        section["routers"][format!("{CLOSED}-{number}")] = router;
        section["services"][CLOSED] = closed();
    }

    /// Returns its name.
    fn add_middleware(
        &mut self,
        middleware: &Middleware<'_>,
        router: &str,
        protocol: Protocol,
    ) -> String {
        let (name, options) = match middleware {
            Middleware::External(name) => return name.clone(),
            Middleware::Labelled {
                name,
                options,
                error_pages,
            } => {
                let mut options = options.to_json();
                if let Some(pages) = error_pages {
                    options["errors"]["service"] = self.add_target(pages, protocol).into();
                }
                (name.clone(), options)
            }
            Middleware::Password(secret) => {
                let name = format!("{router}:password");
                // Traefik drops a router whose middleware is missing, and its barrier answers.
                let Some(users) = self.users(secret) else {
                    return name;
                };
                (
                    name,
                    json!({ "basicAuth": { "users": users, "realm": "Restricted", "removeHeader": true } }),
                )
            }
            Middleware::Allow(subnets) => {
                let subnets = Vec::from_iter(subnets.iter().map(ToString::to_string));
                (
                    format!("{router}:allow"),
                    json!({ "ipAllowList": { "sourceRange": subnets } }),
                )
            }
            Middleware::Redirect(address) => {
                let replacement = format!("https://{address}${{1}}");
                let options = json!({ "regex": "^https?://[^/]*(.*)$", "replacement": replacement, "permanent": true });
                (
                    format!("{router}:redirect"),
                    json!({ "redirectRegex": options }),
                )
            }
        };
        self.file[protocol.word()]["middlewares"][&name] = options;
        name
    }

    /// Returns the lines of a secret as Traefik needs them.
    fn users(&self, name: &str) -> Option<Vec<String>> {
        let secret = self.snapshot.find::<Secret>(By::name(name)).next()?;
        let users = passwords::users(&secret.spec().data).ok()?.into_iter();
        // Traefik checks the hash for each request, and the file is as secret as the password. So a fast hash is right.
        let lines = users.map(|user| match user.password {
            Password::Hashed(hash) => format!("{}:{hash}", user.name),
            Password::Plain(text) => {
                let hash = digest(&SHA1_FOR_LEGACY_USE_ONLY, text.as_bytes());
                format!("{}:{{SHA}}{}", user.name, STANDARD.encode(hash))
            }
        });
        Some(lines.collect())
    }

    /// Returns the name of its service.
    fn add_target(&mut self, target: &Target<'_>, protocol: Protocol) -> String {
        match target {
            Target::Backend(backend) => {
                self.add_backend(backend, protocol);
                backend.name.clone()
            }
            Target::External(name) => name.clone(),
            Target::None => CLOSED.to_owned(),
        }
    }

    fn add_backend(&mut self, backend: &Backend<'_>, protocol: Protocol) {
        let (found, mut service) = (
            self.backends.servers(backend, protocol),
            backend.options.to_json(),
        );
        let balancer = &mut service["loadbalancer"];
        balancer["servers"] = found
            .servers
            .iter()
            .map(|server| entry(server, protocol))
            .collect();
        match found.transport {
            Transport::Custom => {}
            Transport::Single => balancer["serverstransport"] = SINGLE.into(),
            Transport::Pooled => {
                // Other tasks get another pool, so that a new task gets its share of the connections.
                let mut tasks = DefaultHasher::new();
                found.task_ids.hash(&mut tasks);
                let name = format!("skep-pool:{:x}", tasks.finish());
                let timeouts =
                    json!({ "dialTimeout": DIAL_TIMEOUT, "idleConnTimeout": IDLE_TIMEOUT });
                self.file["http"]["serversTransports"][&name] = json!({ "maxIdleConnsPerHost": MAX_IDLE_CONNECTIONS, "forwardingTimeouts": timeouts });
                balancer["serverstransport"] = name.into();
            }
        }
        self.file[protocol.word()]["services"][&backend.name] = service;
    }
}

fn entry(Server { member, address }: &Server<'_>, protocol: Protocol) -> Value {
    let mut entry = member.server.to_json()["loadbalancer"]["server"].take();
    if let Some(options) = entry.as_object_mut() {
        options.retain(|key, _| !["port", "scheme"].contains(&key.as_str()));
    }
    match (
        address,
        protocol,
        member.server.get("loadbalancer.server.scheme"),
    ) {
        (None, ..) => {}
        (Some(address), Protocol::Http, "") => entry["url"] = format!("http://{address}").into(),
        (Some(address), Protocol::Http, scheme) => {
            entry["url"] = format!("{scheme}://{address}").into()
        }
        (Some(address), ..) => entry["address"] = address.to_string().into(),
    }
    entry
}

#[cfg(test)]
mod tests;
