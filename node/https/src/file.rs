//! The configuration that Traefik reads from a file. This module does no I/O.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use skep_model::{
    https::ECHO_PORT,
    reachability::{LOADED_LABELS, UNUSED_HOST, USER_AGENT},
    routes::proxy::{HTTP, HTTPS},
};

use crate::{
    routers::{RETRY, SINGLE},
    world::World,
};

/// The start of the paths at which an authority asks.
pub(crate) const CHALLENGES: &str = "/.well-known/acme-challenge/";

/// Higher than the priority of the redirect to HTTPS.
const CHALLENGE_PRIORITY: u32 = 2_000_000;

/// Above the priority of each route in the table.
const FIRST: i64 = i64::MAX / 4 * 3;

/// Returns the file, in JSON, which is also YAML. `whole` has the routes of the services.
pub(crate) fn configuration(world: &World, mut whole: Value) -> String {
    let http = &mut whole["http"];
    // The health check needs this route. So a replica gets no client before it has read the file.
    http["routers"]["skep-ping"] =
        json!({ "entryPoints": ["ping"], "rule": "Path(`/ping`)", "service": "ping@internal" });
    // These two tell the leader's checks that the proxy answers, and that it has no route for a page.
    for (name, rule, priority) in [
        ("skep-check", format!("Host(`{UNUSED_HOST}`)"), FIRST),
        (
            "skep-no-route",
            format!("Header(`User-Agent`, `{USER_AGENT}`)"),
            -FIRST,
        ),
    ] {
        http["routers"][name] = json!({ "entryPoints": [HTTPS], "rule": rule, "priority": priority, "service": "noop@internal" });
    }
    // The first also tells them whether the proxy has loaded the latest file.
    http["routers"]["skep-check"]["middlewares"] = json!(["skep-check"]);
    http["middlewares"]["skep-check"] =
        json!({ "headers": { "customResponseHeaders": { LOADED_LABELS: world.labels } } });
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
        let servers = world.balancers.iter();
        let servers =
            Vec::from_iter(servers.map(|ip| json!({ "url": format!("http://{ip}:{ECHO_PORT}") })));
        http["middlewares"][name] = json!({ "replacePathRegex": answer });
        http["services"][name] =
            json!({ "loadBalancer": { "servers": servers, "serversTransport": SINGLE } });
        http["routers"][name] = json!({
            "entryPoints": [HTTP], "rule": format!("PathPrefix(`{CHALLENGES}`)"), "priority": CHALLENGE_PRIORITY,
            "service": name, "middlewares": [name, RETRY],
        });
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
    if !certificates.is_empty() {
        whole["tls"] = json!({ "certificates": certificates });
    }
    escape(&format!("{whole:#}\n"))
}

/// Escapes the characters that JSON allows in a text, and that would not stay text for Traefik.
fn escape(json: &str) -> String {
    let mut text = String::with_capacity(json.len());
    for letter in json.chars() {
        match letter {
            // YAML forbids some of these, and takes others for line breaks.
            '\u{7f}'..='\u{ffff}' => text += &format!(r"\u{:04x}", u32::from(letter)),
            // Traefik expands the file as a Go template. The structure of the file never has two braces in a row.
            '{' if text.ends_with('{') => text += r"\u007b",
            _ => text.push(letter),
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use expect_test::expect_file;

    use super::*;
    use crate::world::Account;

    #[test]
    fn the_file_has_the_challenges_and_only_the_chosen_certificates() {
        let mut world = World::with(&["a.example", "b.wild.example", "labels.example"]);
        world.account = Some(Account {
            thumbprint: "thumb_print-{{".to_owned(),
            ..Default::default()
        });
        world.labels = "0123abcd".to_owned();
        world.balancers = vec![[10, 0, 1, 3].into()];
        world.add("a.example", 0..1500, Some("ca"));
        world.add("a.example", 900..2400, Some("ca"));
        world.add("b.wild.example", 900..9000, Some("ca"));
        world.add("*.wild.example", 0..2000, None);
        world.add("*.old.example", 0..500, None);
        world.add("gone.example", 900..2400, Some("ca"));
        let odd =
            json!({ "http": { "routers": { "a": { "rule": "Path(`/{{{a}}\u{85}\u{e9}`)" } } } });
        expect_file!["snapshots/file.json"].assert_eq(&configuration(&world, odd));
    }
}
