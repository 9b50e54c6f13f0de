//! The configuration that Traefik reads from a file. This module does no I/O.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use skep_model::{
    https::ECHO_PORT,
    protection::{Barrier, Protection, domain_priority},
};

use crate::world::World;

/// The start of the paths at which an authority asks.
pub(crate) const CHALLENGES: &str = "/.well-known/acme-challenge/";

/// Above that of the redirection to HTTPS.
const CHALLENGE_PRIORITY: u32 = 2_000_000;

/// A service without servers, for which Traefik answers 503.
const CLOSED: &str = "skep-closed";

fn service(urls: impl IntoIterator<Item = String>) -> Value {
    let servers = Vec::from_iter(urls.into_iter().map(|url| json!({ "url": url })));
    json!({ "loadBalancer": { "servers": servers, "serversTransport": "skep" } })
}

/// Returns the file, in JSON, which is also YAML.
pub(crate) fn configuration(world: &World, protection: &Protection) -> String {
    // The health check needs this route. So a replica gets no client before it has read the file.
    let ping =
        json!({ "entryPoints": ["ping"], "rule": "Path(`/ping`)", "service": "ping@internal" });
    let (mut routers, mut services) = (BTreeMap::from([("skep-ping", ping)]), BTreeMap::new());
    // Traefik repeats only requests of which it has sent nothing.
    let mut middlewares = BTreeMap::from([("skep-retry", json!({ "retry": { "attempts": 4 } }))]);
    for (domain, site) in &world.sites {
        if let Some(backend) = site.backend
            && let Some(rule) = protection.open_rule(domain, site.stack.as_deref())
        {
            let name = domain.as_str();
            routers.insert(name, json!({ "rule": rule, "priority": domain_priority(domain), "service": name, "middlewares": ["skep-retry"] }));
            services.insert(name, service([format!("http://{backend}")]));
        }
    }
    let names =
        Vec::from_iter((0..protection.barriers.len()).map(|number| format!("{CLOSED}-{number}")));
    for (name, Barrier { rule, priority }) in names.iter().zip(&protection.barriers) {
        routers.insert(
            name,
            json!({ "rule": rule, "priority": priority, "service": CLOSED }),
        );
        services.insert(
            CLOSED,
            json!({ "loadBalancer": { "passHostHeader": true } }),
        );
    }
    if let Some(account) = world
        .account
        .as_ref()
        .filter(|_| !world.balancers.is_empty())
    {
        let name = "skep-challenges";
        let thumbprint = account.thumbprint.replace(
            |letter: char| !letter.is_ascii_alphanumeric() && !"-_".contains(letter),
            "",
        );
        let answer = json!({ "regex": format!("^{CHALLENGES}(.*)$"), "replacement": format!("/${{1}}.{thumbprint}") });
        middlewares.insert(name, json!({ "replacePathRegex": answer }));
        services.insert(
            name,
            service(
                world
                    .balancers
                    .iter()
                    .map(|ip| format!("http://{ip}:{ECHO_PORT}")),
            ),
        );
        routers.insert(name, json!({
            "entryPoints": ["web"], "rule": format!("PathPrefix(`{CHALLENGES}`)"), "priority": CHALLENGE_PRIORITY,
            "service": name, "middlewares": [name, "skep-retry"],
        }));
    }
    // The labels of Traefik can match domains that no rule names.
    let own = world
        .certificates
        .iter()
        .filter(|stored| stored.server.is_none() && stored.certificate.expires > world.now);
    let shown = world
        .sites
        .keys()
        .filter_map(|domain| world.certificate(domain))
        .chain(own);
    let shown = BTreeMap::from_iter(shown.map(|stored| (&stored.secret_id, &stored.certificate)));
    let certificates = Vec::from_iter(
        shown
            .values()
            .map(|shown| json!({ "certFile": shown.chain, "keyFile": shown.key })),
    );
    // A kept connection would stay with a task that stops, or whose node has failed.
    let transport =
        json!({ "maxIdleConnsPerHost": -1, "forwardingTimeouts": { "dialTimeout": "1500ms" } });
    let mut whole = json!({ "http": { "routers": routers, "middlewares": middlewares, "serversTransports": { "skep": transport } } });
    // Traefik refuses a file with an empty section.
    if !services.is_empty() {
        whole["http"]["services"] = json!(services);
    }
    if !certificates.is_empty() {
        whole["tls"] = json!({ "certificates": certificates });
    }
    // Traefik expands the file as a Go template, and a path in a rule can have braces.
    format!("{whole:#}\n").replace("{{", r"\u007b\u007b")
}

#[cfg(test)]
mod tests {
    use expect_test::expect_file;

    use super::*;
    use crate::world::Account;

    #[test]
    fn the_file_has_each_route_and_only_the_chosen_certificates() {
        let mut world = World::with(&["a.example", "b.wild.example", "labels.example"]);
        world.sites.values_mut().last().unwrap().backend = None;
        world.account = Some(Account {
            thumbprint: "thumb_print-{{".to_owned(),
            ..Default::default()
        });
        world.balancers = vec![[10, 0, 1, 3].into()];
        world.add("a.example", 0..1500, Some("ca"));
        world.add("a.example", 900..2400, Some("ca"));
        world.add("b.wild.example", 900..9000, Some("ca"));
        world.add("*.wild.example", 0..2000, None);
        world.add("*.old.example", 0..500, None);
        world.add("gone.example", 900..2400, Some("ca"));
        let mut spec = skep_proto::v1::ServiceSpec::default();
        let labels = [
            ("traefik.enable", "true"),
            (
                "traefik.http.routers.a.rule",
                "Host(`a.example`) && Path(`/{{{a}}`)",
            ),
            ("traefik.http.routers.a.middlewares", "password"),
        ];
        spec.annotations_mut().labels = labels
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .into();
        let protection = Protection::of(&[&spec], |_| false);
        expect_file!["snapshots/routes.json"].assert_eq(&configuration(&world, &protection));
    }
}
