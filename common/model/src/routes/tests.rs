use proptest::prelude::*;
use skep_proto::v1::{ContainerSpec, Mount, NetworkAttachmentConfig, task_spec::Runtime};

use super::{
    rule::{Matcher, Rule, Syntax},
    *,
};
use crate::{labels::STACK, team::middlewares::Foreign};

const HOST: &str = "Host(`a.example`)";
const ADMIN: &str = "Host(`a.example`) && PathPrefix(`/admin`)";
const PASSWORD: &str = ".middlewares.m.basicAuth.users=a:b";

/// `labels` are separated by `|`, so a rule has no `||`. A leading dot stands for `traefik.http.`.
fn spec(name: &str, labels: &str) -> ServiceSpec {
    let stack = name.split('_').next().unwrap();
    let text = format!("{STACK}={stack}|traefik.enable=true|skep.domain.port=80|{labels}");
    let text = text.replace("|.", "|traefik.http.");
    let pairs = text.split('|').filter_map(|label| label.split_once('='));
    let mut spec = ServiceSpec::default();
    spec.annotations_mut().name = name.to_owned();
    spec.annotations_mut().labels = pairs
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .collect();
    spec.task_mut().networks.push(NetworkAttachmentConfig {
        target: https::PROXY.to_owned(),
        ..Default::default()
    });
    spec
}

fn with_proxy(services: &[(&str, &str)]) -> Vec<ServiceSpec> {
    let mut proxy = spec(https::PROXY, "");
    proxy.annotations_mut().labels.clear();
    proxy.task_mut().runtime = Some(Runtime::Container(ContainerSpec {
        env: vec![
            "TRAEFIK_ENTRYPOINTS_WEB_HTTP_REDIRECTIONS_ENTRYPOINT_PRIORITY=1000000".to_owned(),
        ],
        ..Default::default()
    }));
    let specs = services.iter().map(|(name, labels)| spec(name, labels));
    specs.chain([proxy]).collect()
}

fn table(specs: &[ServiceSpec]) -> Table<'_> {
    Table::of(&Vec::from_iter(specs), &())
}

/// Matches as Traefik does, for a GET request from an address that no rule names.
fn is_match(rule: &Rule, host: &str, path: &str) -> bool {
    match rule {
        Rule::Call(Matcher::PathRegexp, pattern) => {
            regex_lite::Regex::new(&pattern[0]).unwrap().is_match(path)
        }
        Rule::Call(Matcher::HostRegexp, pattern) => {
            regex_lite::Regex::new(&pattern[0]).unwrap().is_match(host)
        }
        Rule::Call(..) => rule.matches(&host.parse().unwrap(), Some(path)) == rule::Match::Always,
        Rule::Not(rule) => !is_match(rule, host, path),
        Rule::All(rules) => rules.iter().all(|rule| is_match(rule, host, path)),
        Rule::Any(rules) => rules.iter().any(|rule| is_match(rule, host, path)),
    }
}

/// Returns the target of a request and its protection, or its status. Traefik has dropped some routes.
fn visit_without(table: &Table<'_>, page: &str, is_dropped: impl Fn(&Route<'_>) -> bool) -> String {
    let (name, path) = page.split_at(page.find('/').unwrap());
    let served = table.routes.iter().filter(|route| {
        route.fault.is_none() && route.entry_points.contains(proxy::HTTPS) && !is_dropped(route)
    });
    let served = served.map(|route| {
        let target = match &route.target {
            Target::Backend(backend) => Vec::from_iter(backend.members.iter().map(|member| {
                format!(
                    "{}:{}",
                    member.spec.annotations().name,
                    backend.port(member.spec).unwrap()
                )
            }))
            .join("+"),
            _ => String::new(),
        };
        let steps = route.middlewares.iter().map(|middleware| match middleware {
            Middleware::Labelled { name, .. }
            | Middleware::External(name)
            | Middleware::Password(name) => {
                format!(" {name}")
            }
            Middleware::Allow(subnets) => format!(" {}", subnets[0]),
            Middleware::Redirect(address) => format!("to {address}"),
        });
        (
            route.priority,
            route.rule(),
            target + &String::from_iter(steps),
        )
    });
    let barriers = table
        .barriers
        .iter()
        .filter(|barrier| barrier.entry_points.contains(proxy::HTTPS));
    let barriers =
        barriers.map(|barrier| (barrier.priority, barrier.rule.clone(), "503".to_owned()));
    let mut matching = Vec::from_iter(served.chain(barriers).filter(|(_, rule, _)| {
        let rule = Rule::parse(rule, Protocol::Http, Syntax::V3).unwrap();
        is_match(&rule, &format!("{name}.example"), path)
    }));
    matching.sort();
    assert!(
        matching.windows(2).all(|pair| pair[0].0 != pair[1].0),
        "a tie: {matching:?}"
    );
    matching
        .pop()
        .map_or("404".to_owned(), |(.., answer)| answer)
}

#[track_caller]
fn expect(services: &[(&str, &str)], answers: &[(&str, &str)]) {
    let specs = with_proxy(services);
    for (page, answer) in answers {
        assert_eq!(
            visit_without(&table(&specs), page, |_| false),
            *answer,
            "{page} of {services:?}"
        );
    }
}

fn fault(services: &[(&str, &str)]) -> Option<Fault> {
    table(&with_proxy(services))
        .faults()
        .next()
        .map(|(_, fault)| fault.clone())
}

#[test]
fn paths_ports_and_redirects_come_from_the_labels_of_domains() {
    let web = "skep.domain=a.example, b.example|skep.domain.port=80; 81 for b.example|skep.domain.redirect=www.example";
    expect(
        &[("shop_web", web), ("shop_api", "skep.domain=a.example/api")],
        &[
            ("a/", "shop_web:80"),
            ("b/api", "shop_web:81"),
            ("a/api", "shop_api:80"),
            ("a/api/orders", "shop_api:80"),
            ("a/apiary", "shop_web:80"),
            ("www/x", "to a.example"),
            ("c/", "404"),
        ],
    );
}

#[test]
fn a_password_covers_each_spelling_of_its_path_and_an_exemption_only_one() {
    let web = "skep.domain=a.example|skep.domain.password=staff for /admin; none for /admin/hook";
    let (open, locked) = ("shop_web:80", "shop_web:80 staff");
    expect(
        &[("shop_web", web)],
        &[
            ("a/", open),
            ("a/administrator", open),
            ("a/projects/a%2Fb", open),
            ("a/admin", locked),
            ("a/ADMIN/", locked),
            ("a/admin.php", locked),
            ("a/admin;a=b/c", locked),
            ("a/;a/admin", locked),
            ("a/%2Fadmin", locked),
            ("a/admin/hook/a", open),
            ("a/admin/HOOK", locked),
            ("a/admin/hook.php", locked),
            ("a/a%2F..%2Fadmin", "404"),
            ("a/admin/hook/..;/a", "404"),
        ],
    );
}

#[test]
fn a_password_and_an_allow_list_apply_to_each_route_to_their_service() {
    let web = "skep.domain=a.example|skep.domain.password=staff|skep.domain.allow=::1 for b.example; ::2 for /x|\
               .routers.b.rule=Host(`b.example`, `c.example`)|.services.s.loadbalancer.server.port=81";
    let other = format!(".routers.o.rule={ADMIN}|.routers.o.service=s");
    expect(
        &[("shop_web", web), ("shop_other", &other)],
        &[
            ("a/", "shop_web:80 staff"),
            ("a/admin", "shop_web:81 staff"),
            ("b/", "shop_web:81 ::1 staff"),
            ("b/x", "shop_web:81 ::2 staff"),
            ("c/", "shop_web:81 staff"),
        ],
    );
}

#[test]
fn a_mistyped_label_of_protection_is_refused_and_closes_its_routes() {
    for label in [
        "skep.domain.pasword=a",
        "skep.domain.passwords=a",
        "skep.password=a",
        "skep.domain.auth=a",
        "Skep.Domain.Password=a",
        "skep_domain_allow=::1",
        "skep.domain.alow=::1",
        "skpe.domain.allow=::1",
        "skep.domain.allow-list=::1",
        "skep.domain.allow=office",
        "skep.domain.password=a for b.example",
    ] {
        let labels = format!("skep.domain=a.example|{label}");
        assert!(
            settings::mistake(&spec("shop_web", &labels)).is_some(),
            "{label}"
        );
        expect(
            &[("shop_web", &labels), ("blog_web", "skep.domain=b.example")],
            &[("a/", "503"), ("b/", "blog_web:80")],
        );
    }
    for label in [
        "skep.domain.prot=80",
        "app.domain.password=a",
        "skep.domain.password=none",
    ] {
        let labels = format!("skep.domain=a.example|{label}");
        assert_eq!(
            settings::mistake(&spec("shop_web", &labels)),
            None,
            "{label}"
        );
    }
}

#[test]
fn a_second_service_takes_no_path_out_of_a_password_unnoticed() {
    for (outer, inner, count) in [
        ("password=a", "", 1),
        ("password=a", "password=none", 0),
        ("password=a for /admin", "", 0),
        ("allow=::1 for /api/admin", "password=a", 1),
        ("allow=::1 for /api/admin", "allow=::1", 0),
    ] {
        let web = spec(
            "shop_web",
            &format!("skep.domain=a.example|skep.domain.{outer}"),
        );
        let api = spec(
            "shop_api",
            &format!("skep.domain=a.example/api|skep.domain.{inner}"),
        );
        assert_eq!(
            table(&[web, api]).gaps("shop").len(),
            count,
            "{outer} {inner}"
        );
    }
}

#[test]
fn a_second_service_inherits_the_protection_of_its_path() {
    let web = "skep.domain=a.example, b.example|skep.domain.password=staff for a.example; none for a.example/api/open";
    let router = format!(".routers.r.rule={ADMIN}");
    expect(
        &[
            ("shop_web", web),
            ("shop_api", "skep.domain=a.example/api, b.example/api"),
            ("shop_admin", &router),
            (
                "shop_blog",
                "skep.domain=a.example/blog|skep.domain.password=none",
            ),
        ],
        &[
            ("a/api/x", "shop_api:80 staff"),
            ("a/api/open", "shop_api:80"),
            ("b/api", "shop_api:80"),
            ("a/admin", "shop_admin:80 staff"),
            ("a/administer", "shop_admin:80 staff"),
            ("a/blog", "shop_blog:80"),
        ],
    );
}

#[test]
fn a_check_for_no_address_is_refused() {
    for (labels, is_valid) in [
        ("skep.check=off", true),
        ("skep.check=/up", false),
        (
            "skep.domain=a.example/api|skep.check=/api/up for /api",
            true,
        ),
        ("skep.domain=a.example|skep.check=/up for /api", false),
        ("skep.domain=a.example|skep.check=off for b.example", false),
    ] {
        assert_eq!(
            settings::mistake(&spec("shop_web", labels)).is_none(),
            is_valid,
            "{labels}"
        );
    }
}

#[test]
fn each_address_has_one_check_that_stays_in_the_cluster() {
    let (admin, outside) = (
        format!(".routers.r.rule={ADMIN}"),
        ".services.s.loadbalancer.server.url=http://x",
    );
    for (labels, expected) in [
        (
            "skep.domain=a.example, a.example/api",
            "a.example /, a.example/api /api",
        ),
        (
            "skep.domain=a.example|skep.domain.redirect=b.example|skep.domain.password=a",
            "a.example / protected, b.example /",
        ),
        (
            "skep.domain=a.example|skep.domain.password=a for /admin",
            "a.example /",
        ),
        (
            "skep.domain=a.example, a.example/api|skep.check=/up?a=b",
            "a.example /up?a=b, a.example/api /up?a=b unrouted",
        ),
        (
            "skep.domain=a.example, b.example|skep.check=off for a.example",
            "b.example /",
        ),
        (&admin, "a.example/admin /admin"),
        (
            &format!("{admin} && Method(`POST`)"),
            "a.example/admin /admin unrouted",
        ),
        (
            &format!(".routers.r.rule={HOST} && ClientIP(`::1`)|skep.domain=a.example"),
            "a.example / unrouted",
        ),
        (&format!("{admin}|{outside}"), ""),
    ] {
        let specs = with_proxy(&[("shop_web", labels)]);
        let table = table(&specs);
        let texts = table.pages().into_iter().map(|page| {
            let protected = if page.is_protected { " protected" } else { "" };
            let unrouted = if page.is_routed { "" } else { " unrouted" };
            format!("{} {}{protected}{unrouted}", page.address, page.path)
        });
        assert_eq!(Vec::from_iter(texts).join(", "), expected, "{labels}");
    }
}

#[test]
fn a_router_takes_no_path_out_of_a_password_unnoticed() {
    let (domain, router) = ("skep.domain=a.example", &*format!(".routers.r.rule={HOST}"));
    let (path, path_router) = (
        "skep.domain=a.example/admin",
        &*format!(".routers.r.rule={ADMIN}"),
    );
    let own_password = format!("{path_router}|.routers.r.middlewares=m|{PASSWORD}");
    for (outer, inner, count) in [
        (domain, path_router, 1),
        (router, path, 1),
        (domain, &own_password, 0),
    ] {
        let specs = with_proxy(&[
            ("shop_web", &format!("{outer}|skep.domain.password=a")),
            ("shop_api", inner),
        ]);
        assert_eq!(table(&specs).gaps("shop").len(), count, "{outer} {inner}");
    }
}

#[test]
fn no_other_route_of_a_service_reaches_a_protected_path() {
    let password = "skep.domain.password=staff for /admin";
    let sibling = format!("skep.domain=a.example, a.example/api|{password}");
    expect(
        &[("shop_web", &sibling)],
        &[("a/api/..%2Fadmin", "404"), ("a/api", "shop_web:80")],
    );
    let absent = "skep.domain=a.example|skep.domain.except=a.example/admin";
    expect(
        &[("shop_web", absent)],
        &[("a/Admin", "404"), ("a/", "shop_web:80")],
    );
    for (service, answer) in [("api@internal", " staff"), ("missing", "503")] {
        let labels = format!(".routers.r.rule={ADMIN}|.routers.r.service={service}|{password}");
        expect(
            &[
                ("shop_web", &labels),
                ("shop_open", "skep.domain=a.example"),
            ],
            &[("a/admin", answer)],
        );
    }
}

#[test]
fn labels_that_traefik_ignores_or_drops_leave_a_domain_alone() {
    let ssh = "traefik.tcp.routers.ssh.rule=HostSNI(`*`)|traefik.tcp.routers.ssh.entrypoints=ssh|\
               traefik.tcp.routers.ssh.middlewares=m|traefik.tcp.middlewares.m.ipallowlist.sourcerange=::1";
    let ignored = format!(
        ".routers.r.rule={HOST}|.serversTransports.x.insecureSkipVerify=true|.services.s.weighted.sticky=true"
    );
    for labels in [ssh, &ignored] {
        expect(
            &[("shop_web", &format!("skep.domain=a.example|{labels}"))],
            &[("a/", "shop_web:80")],
        );
    }
    let other = format!(
        ".routers.r.rule=HostRegexp(`^[a-Z]+[.]previews[.]example$`)|.routers.r.middlewares=m|{PASSWORD}"
    );
    let specs = with_proxy(&[("shop_web", "skep.domain=a.example"), ("blog_web", &other)]);
    assert!(
        table(&specs)
            .routes
            .iter()
            .any(|route| route.rule() == HOST)
    );
}

#[test]
fn only_a_router_that_may_deny_keeps_its_requests_from_the_domain() {
    for (more, is_protected) in [
        ("", true),
        (PASSWORD, true),
        (".middlewares.m.plugin.a.b=c", true),
        (".middlewares.m.chain.middlewares=m", true),
        (
            ".middlewares.m.chain.middlewares=n@swarm|.middlewares.n.ipallowlist.sourcerange=::1",
            true,
        ),
        (
            ".middlewares.m.chain.middlewares=n@swarm|.middlewares.n.compress=true",
            false,
        ),
        (".middlewares.m.basicauth.user=a:b", true),
        (".routers.r.middlewares=", false),
        (".routers.r.middlewares=|.routers.r.middleware=m", true),
        (".routers.r.middlewares=|.router.r.middlewares=m", true),
        (
            ".routers.r.middlewares=|treafik.http.routers.r.middlewares=m",
            true,
        ),
        (".routers.r.middlewares=|.services.s.middlewares=m", true),
        (
            ".routers.r.middlewares=|.routers.r.tls.options=clients@file",
            true,
        ),
        (
            ".routers.r.middlewares=|.routers.r.service=noop@internal",
            true,
        ),
        (
            ".routers.r.entrypoints=web|.middlewares.m.redirectscheme.scheme=https",
            false,
        ),
        (
            ".routers.r.entrypoints=web|.middlewares.m.basicauth.users=a:b",
            true,
        ),
        (".routers.r.entrypoints=other", true),
        (".routers.r.priority=1", true),
        (".routers.r.rule=Host('a.example')", true),
        (".routers.r.rule=", true),
        ("traefik.enable=false", true),
    ] {
        let labels =
            format!("skep.domain=a.example|.routers.r.rule={HOST}|.routers.r.middlewares=m|{more}");
        let specs = with_proxy(&[("shop_web", &labels)]);
        let answer = visit_without(&table(&specs), "a/", |route| route.address().is_none());
        assert_eq!(
            answer,
            if is_protected { "503" } else { "shop_web:80" },
            "{more}"
        );
    }
}

#[test]
fn a_client_that_a_rule_denies_cannot_use_the_route_of_the_domain() {
    let labels =
        |filter: &str| format!("skep.domain=a.example|.routers.r.rule={ADMIN} && {filter}");
    for filter in [
        "ClientIP(`::1`)",
        "!(Method(`GET`) && !ClientIP(`::1`)) && ClientIP(`::2`)",
        "ClientIP(`::1`)|traefik.enable=false",
        "ClientIP(`::1`)|.routers.r.entrypoints=web",
        "ClientIP(`::1`)|.routers.r.service=missing",
    ] {
        expect(
            &[("shop_web", &labels(filter))],
            &[("a/admin", "404"), ("a/", "shop_web:80")],
        );
    }
    expect(
        &[("shop_web", &labels("ClientIP(`office`)"))],
        &[("a/admin", "503")],
    );
}

#[test]
fn a_broken_route_closes_only_itself() {
    let public = format!("{PASSWORD}|.routers.p.rule={HOST} && PathPrefix(`/admin/public`)");
    for (more, expected) in [
        (
            ".routers.r.middlewares=x",
            Fault::Missing(Kind::Middleware, "x".to_owned()),
        ),
        (
            ".routers.r.middlewares=bank_web:m@file",
            Fault::Missing(Kind::Middleware, "bank_web:m@file".to_owned()),
        ),
        (
            ".routers.r.service=x",
            Fault::Missing(Kind::Service, "x".to_owned()),
        ),
        (
            ".routers.r.entrypoints=x",
            Fault::EntryPoint("x".to_owned()),
        ),
        (".routers.r.entrypoints=web", Fault::PlainHttp),
        (
            ".middlewares.m.basicAuth.users=",
            Fault::NoUsers("m".to_owned()),
        ),
        (
            ".routers.r.priority=x",
            Fault::Label(
                "traefik.http.routers.r.priority".to_owned(),
                Rejection::Value,
            ),
        ),
    ] {
        let labels = format!(
            "skep.domain=a.example|.routers.r.rule={ADMIN}|.routers.r.middlewares=m|{public}|{more}"
        );
        let services = [("shop_web", &*labels)];
        expect(
            &services,
            &[
                ("a/admin", "503"),
                ("a/admin/public", "shop_web:80"),
                ("a/", "shop_web:80"),
            ],
        );
        assert_eq!(fault(&services), Some(expected));
    }
}

#[test]
fn the_usual_labels_for_another_traefik_work() {
    let labels = ".routers.r.rule=Host(`a.example`, `b.example`)|.routers.r.entrypoints=https|\
                  .routers.r.tls.certresolver=le|.routers.plain.rule=Host(`a.example`)|.routers.plain.entrypoints=http";
    expect(
        &[("shop_web", labels)],
        &[("a/", "shop_web:80"), ("b/", "shop_web:80")],
    );
    assert_eq!(fault(&[("shop_web", labels)]), None);
}

#[test]
fn the_labels_of_a_container_count_unless_the_stack_has_its_own_traefik() {
    let mut specs = with_proxy(&[
        ("shop_web", &format!(".routers.r.rule={HOST}")),
        ("shop_traefik", ""),
    ]);
    let mut labels = std::mem::take(&mut specs[0].annotations_mut().labels);
    specs[0]
        .annotations_mut()
        .labels
        .extend(labels.extract_if(.., |key, _| !key.starts_with("traefik")));
    specs[0].task_mut().runtime = Some(Runtime::Container(ContainerSpec {
        labels,
        ..Default::default()
    }));
    assert_eq!(
        visit_without(&table(&specs), "a/", |_| false),
        "shop_web:80"
    );
    specs[1].task_mut().runtime = Some(Runtime::Container(ContainerSpec {
        image: "traefik:3".to_owned(),
        mounts: vec![Mount {
            source: "/var/run/docker.sock".to_owned(),
            target: "/var/run/docker.sock".to_owned(),
            ..Default::default()
        }],
        ..Default::default()
    }));
    assert_eq!(visit_without(&table(&specs), "a/", |_| false), "404");
    assert_eq!(table(&specs).listed().count(), 0);
}

#[test]
fn a_name_belongs_to_its_stack_and_can_be_shared() {
    let user = format!(".routers.r.rule={HOST}|.routers.r.middlewares=M@swarm");
    let (other, bound) = (
        ".middlewares.m.compress=true",
        format!("{user}|skep.traefik.own-names=middlewares.m"),
    );
    for (user, definitions, answer) in [
        (
            &user,
            &[("bank_web", other), ("shop_login", PASSWORD)][..],
            "shop_web:80 shop_login:m",
        ),
        (
            &user,
            &[("bank_web", PASSWORD), ("blog_web", PASSWORD)],
            "shop_web:80 bank_web:m",
        ),
        (&user, &[("bank_web", PASSWORD), ("blog_web", other)], "503"),
        (&user, &[("shop_a", PASSWORD), ("shop_b", other)], "503"),
        (&bound, &[("bank_web", other)], "503"),
    ] {
        expect(
            &[&[("shop_web", &**user)], definitions].concat(),
            &[("a/", answer)],
        );
    }
}

#[test]
fn the_routers_of_another_stack_do_not_close_a_domain() {
    for labels in [
        ".routers.r.rule=Host(`b.example`) && Path(`a.example`)",
        ".routers.r.rule=Host(`b.example`) && Host (`a.example`)|.routers.r.tls.options=a|.routers.r.priority=1",
        ".routers.r.rule=HostRegexp(`.+`)|.routers.r.priority=1",
    ] {
        let other = format!(".routers.r.middlewares=m|{labels}");
        expect(
            &[("shop_web", "skep.domain=a.example"), ("blog_web", &other)],
            &[("a/", "shop_web:80")],
        );
    }
}

/// The last deploy has only the service `shop_new`, and a deployer has added all shared middlewares.
struct Renaming;

impl History for Renaming {
    fn declared(&self, _: &str) -> Vec<String> {
        vec!["shop_new".to_owned()]
    }

    fn is_forbidden(&self, foreign: &Foreign<'_>) -> bool {
        foreign.is_private
    }
}

#[test]
fn an_address_has_one_owner_except_during_a_rename() {
    let (open, locked) = (
        "skep.domain=a.example",
        "skep.domain=a.example|skep.domain.password=staff",
    );
    for (old, new, answer) in [
        (
            ("shop_old", open),
            ("shop_new", open),
            "shop_old:80+shop_new:80",
        ),
        (("shop_old", open), ("shop_other", open), "shop_old:80"),
        (("blog_old", open), ("shop_new", locked), "blog_old:80"),
        (
            ("shop_old", open),
            ("shop_new", locked),
            "shop_new:80 staff",
        ),
        (
            ("shop_old", locked),
            ("shop_new", open),
            "shop_old:80 staff",
        ),
    ] {
        let specs = with_proxy(&[old, new]);
        let table = Table::of(&Vec::from_iter(&specs), &Renaming);
        assert_eq!(visit_without(&table, "a/", |_| false), answer);
        assert_eq!(table.faults().count(), usize::from(!answer.contains('+')));
    }
}

#[test]
fn a_router_with_a_forbidden_middleware_is_closed() {
    let specs = with_proxy(&[
        (
            "bank_web",
            ".middlewares.key.headers.customrequestheaders.a=b",
        ),
        ("shop_chain", ".middlewares.m.chain.middlewares=key@swarm"),
        (
            "shop_web",
            &format!(".routers.r.rule={HOST}|.routers.r.middlewares=m"),
        ),
    ]);
    assert_eq!(
        visit_without(&table(&specs), "a/", |_| false),
        "shop_web:80 bank_web:key"
    );
    let table = Table::of(&Vec::from_iter(&specs), &Renaming);
    assert_eq!(visit_without(&table, "a/", |_| false), "503");
}

proptest! {
    #[test]
    fn no_priorities_give_a_tie_or_let_a_protected_request_fall_through(
        routers in prop::collection::vec((0..5_usize, -2..20_i64, any::<bool>()), 1..6),
    ) {
        let rules = [HOST, ADMIN, "Host(`a.example`, `b.example`)", "PathPrefix(`/admin`)", "PathRegexp(`^/a`)"];
        let mut labels = format!("skep.domain=a.example, b.example/admin|{PASSWORD}");
        for (number, (rule, priority, is_protected)) in routers.into_iter().enumerate() {
            let (router, list) = (format!("|.routers.r{number}"), if is_protected { "m" } else { "" });
            labels += &format!("{router}.rule={}{router}.priority={priority}{router}.middlewares={list}", rules[rule]);
        }
        let specs = with_proxy(&[("shop_web", &labels)]);
        let table = table(&specs);
        for page in ["a/", "a/admin", "b/", "b/admin"] {
            if visit_without(&table, page, |_| false).ends_with(":m") {
                prop_assert_eq!(visit_without(&table, page, |route| route.is_protected()), "503");
            }
        }
    }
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
        "shop_web",
        &format!(".services.s.loadBalancer.server.port=80|{labels}"),
    );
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
        (".routers.r.middlewares=|skep.domain.allow=::1", 1),
        (
            ".routers.r.middlewares=|.routers.r.rule=ClientIP(`10.0.0.0/8`)",
            1,
        ),
        (
            ".routers.r.middlewares=|.routers.r.rule=!ClientIP(`10.0.0.0/8`)",
            1,
        ),
        (".middlewares.m.compress=true", 0),
        (".routers.r.service=api@internal", 0),
        ("traefik.enable=false", 0),
    ] {
        let labels = format!(".routers.r.rule={HOST}|.routers.r.middlewares=m|{more}");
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
            "shop_router",
            &format!(".routers.r.middlewares=m|.routers.r.service={name}"),
        );
        let found = Bypass::find(&[&router, &backend("", 80, None)]);
        assert_eq!(
            Vec::from_iter(found.iter().map(|it| &it.service)),
            expected,
            "{name}"
        );
    }
}
