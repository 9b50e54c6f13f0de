use super::*;
use crate::labels::STACK;

const HOST: &str = "Host(`a.example`)";
const ADMIN: &str = "Host(`a.example`) && PathPrefix(`/admin`)";

/// `labels` are separated by `;`. A leading dot stands for `traefik.http.`.
fn spec(stack: &str, labels: &str) -> ServiceSpec {
    let text =
        format!("{STACK}={stack};traefik.enable=true;{labels}").replace(";.", ";traefik.http.");
    let pairs = text.split(';').filter_map(|label| label.split_once('='));
    let mut spec = ServiceSpec::default();
    spec.annotations_mut()
        .labels
        .extend(pairs.map(|(key, value)| (key.to_owned(), value.to_owned())));
    spec
}

fn site(rule: &str, more: &str) -> Protection {
    let labels =
        format!("skep.domain=a.example;.routers.r.rule={rule};.routers.r.middlewares=m;{more}");
    Protection::of(&[&spec("shop", &labels)], |_| false)
}

fn open(protection: &Protection) -> Option<String> {
    protection.open_rule(&"a.example".parse().unwrap(), Some("shop"))
}

#[test]
fn only_a_router_that_may_deny_takes_the_route_of_the_domain() {
    for (more, is_open) in [
        ("", false),
        (".middlewares.m.basicAuth.users=a:b", false),
        (".middlewares.m.plugin.a.b=c", false),
        (
            ".middlewares.m.chain.middlewares=m, n@swarm;.middlewares.n.ipallowlist.sourcerange=::1",
            false,
        ),
        (
            ".middlewares.m.chain.middlewares=m, n@swarm;.middlewares.n.compress=true",
            true,
        ),
        (".routers.r.middlewares=", true),
        (".routers.r.middlewares=;.routers.r.middleware=m", false),
        (".routers.r.middlewares=;.services.s.middlewares=m", false),
        (
            ".routers.r.middlewares=;.routers.r.tls.options=clients@file",
            false,
        ),
        (
            ".routers.r.middlewares=;.routers.r.service=noop@internal",
            false,
        ),
        (
            ".routers.r.entrypoints=web;.middlewares.m.redirectscheme.scheme=https",
            true,
        ),
    ] {
        let protection = site(HOST, more);
        assert_eq!(open(&protection).is_some(), is_open, "{more}");
        assert_eq!(protection.barriers.is_empty(), is_open, "{more}");
    }
}

#[test]
fn a_client_that_a_rule_denies_cannot_use_the_route_of_the_domain() {
    let domain = "a.example".parse().unwrap();
    for filter in [
        "ClientIP(`::1`)",
        "!ClientIP(`::1`)",
        "!(ClientIP(`::1`) || ClientIP(`::2`))",
        "ClientIP(`10.0.0.0/8`) && !ClientIP(`10.0.0.1`)",
        "!(Method(`POST`) && !ClientIP(`::1`))",
    ] {
        for more in [".routers.r.middlewares=", ""] {
            let whole = open(&site(&format!("{HOST} && {filter}"), more));
            assert_eq!(whole, None, "{filter}");
            let rest = open(&site(&format!("{ADMIN} && {filter}"), more)).unwrap();
            let rest = Rule::parse(&rest).unwrap();
            assert_eq!(rest.matches(&domain, Some("/admin")), Match::Never);
            assert_eq!(rest.matches(&domain, Some("/shop")), Match::Always);
        }
    }
}

#[test]
fn a_protected_path_is_excluded_and_has_a_barrier_below_its_router() {
    for (chosen, priority) in [(0, ADMIN.len() as i64 - 1), (1, -1), (50, 49)] {
        let protection = site(ADMIN, &format!(".routers.r.priority={chosen}"));
        assert_eq!(open(&protection), Some(format!("{HOST} && !({ADMIN})")));
        assert_eq!(
            protection.barriers,
            [Barrier {
                rule: format!("({ADMIN})"),
                priority
            }]
        );
    }
}

#[test]
fn a_router_whose_protection_cannot_work_is_closed() {
    let other = |rule: &str, priority| {
        format!(".routers.r.priority=9;.routers.o.rule={rule};.routers.o.priority={priority}")
    };
    let rival = Some(Cause::Rival("o".to_owned()));
    for (rule, more, cause) in [
        (ADMIN, "traefik.enable=false", Some(Cause::Unread)),
        (
            ADMIN,
            ".routers.r.entrypoints=https",
            Some(Cause::EntryPoint),
        ),
        ("", "", Some(Cause::Rule)),
        ("Host('a.example')", "", Some(Cause::Rule)),
        (ADMIN, &other(HOST, 9), rival.clone()),
        (ADMIN, &other(HOST, 8), rival),
        (ADMIN, &other(HOST, 7), None),
        (ADMIN, &other(&ADMIN.replace("admin", "files"), 9), None),
    ] {
        let mut protection = site(rule, more);
        assert_eq!(
            protection.barriers[0].priority == CLOSED,
            cause.is_some(),
            "{rule} {more}"
        );
        assert_eq!(protection.closed.pop().map(|closed| closed.cause), cause);
    }
}

#[test]
fn the_routers_of_another_stack_do_not_close_a_domain() {
    for labels in [
        ".routers.r.rule=Host(`b.example`) && Path(`a.example`)",
        ".routers.r.rule=Host(`b.example`) && Host (`a.example`);.routers.r.tls.options=a;.routers.r.priority=1",
        ".routers.r.rule=HostRegexp(`.+`);.routers.r.priority=1",
        ".routers.r.rule=PathPrefix(`/dashboard`);.routers.r.entrypoints=traefik",
    ] {
        let other = spec("blog", &format!(".routers.r.middlewares=m;{labels}"));
        let protection =
            Protection::of(&[&spec("shop", "skep.domain=a.example"), &other], |_| false);
        assert_eq!(open(&protection).as_deref(), Some(HOST));
        assert!(
            protection
                .barriers
                .iter()
                .all(|barrier| barrier.priority < 0),
            "{labels}"
        );
    }
}

#[test]
fn a_router_with_a_forbidden_middleware_is_closed() {
    let bank = spec("bank", ".middlewares.key.headers.customrequestheaders.a=b");
    let chain = spec("shop", ".middlewares.m.chain.middlewares=key@swarm");
    let shop = spec(
        "shop",
        &format!(".routers.r.rule={HOST};.routers.r.middlewares=m"),
    );
    let specs = [&bank, &chain, &shop];
    assert_eq!(Protection::of(&specs, |_| false).barriers, []);
    assert_eq!(
        Protection::of(&specs, |foreign| foreign.is_private).barriers[0].priority,
        CLOSED
    );
}

/// A service with the backend `s` on its port 80, and one published port.
fn backend(labels: &str, target_port: u32, address: Option<&str>) -> ServiceSpec {
    let mut port = skep_proto::v1::PortConfig {
        target_port,
        ..Default::default()
    };
    if let Some(address) = address {
        crate::compose::limit_port(&mut port, [address.parse().unwrap()]);
    }
    let mut spec = spec(
        "shop",
        &format!(".services.s.loadBalancer.server.port=80;{labels}"),
    );
    spec.annotations_mut().name = "shop_web".to_owned();
    spec.endpoint.get_or_insert_default().ports.push(port);
    spec
}

#[test]
fn only_a_port_of_the_backend_that_other_machines_reach_is_a_bypass() {
    for (port, address, count) in [
        (80, None, 1),
        (80, Some("0.0.0.0"), 1),
        (80, Some("203.0.113.7"), 1),
        (80, Some("10.0.0.7"), 1),
        (80, Some("127.0.0.1"), 0),
        (80, Some("::1"), 0),
        (22, None, 0),
    ] {
        let spec = backend(".routers.r.middlewares=m", port, address);
        assert_eq!(Bypass::find(&[&spec]).len(), count, "{port} {address:?}");
    }
}

#[test]
fn only_a_router_that_denies_some_clients_can_be_bypassed() {
    for (more, count) in [
        (".routers.r.service=s@swarm", 1),
        (
            ".routers.r.middlewares=;.routers.r.rule=ClientIP(`10.0.0.0/8`)",
            1,
        ),
        (
            ".routers.r.middlewares=;.routers.r.rule=!ClientIP(`10.0.0.0/8`)",
            1,
        ),
        (".middlewares.m.compress=true", 0),
        (".routers.r.service=api@internal", 0),
        ("traefik.enable=false", 0),
    ] {
        let labels = format!(".routers.r.rule={HOST};.routers.r.middlewares=m;{more}");
        assert_eq!(
            Bypass::find(&[&backend(&labels, 80, None)]).len(),
            count,
            "{more}"
        );
    }
}

#[test]
fn a_bypass_is_found_if_traefik_exposes_services_by_default() {
    let mut spec = backend(".routers.r.middlewares=m", 80, None);
    spec.annotations_mut().labels.remove("traefik.enable");
    assert_eq!(Bypass::find(&[&spec]).len(), 1);
}

#[test]
fn a_bypass_is_found_in_the_service_that_a_router_names() {
    for (name, expected) in [("S@swarm", &["shop_web"][..]), ("", &[]), ("s@file", &[])] {
        let router = spec(
            "shop",
            &format!(".routers.r.middlewares=m;.routers.r.service={name}"),
        );
        let found = Bypass::find(&[&router, &backend("", 80, None)]);
        assert_eq!(
            Vec::from_iter(found.iter().map(|it| &it.service)),
            expected,
            "{name}"
        );
    }
}
