//! Compares the protection of a service's routes with that of an earlier spec.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::v1::{PortConfig, ServiceSpec, task_spec::Runtime};

use super::{Route, Table, labels::is_routing, settings::Guards};
use crate::{
    labels::DOMAIN,
    service::container,
    team::{
        middlewares::OPEN,
        proxies::{self, Setting},
    },
};

/// Whether the present spec has a password or an allow-list in Skep's labels, and the old spec has other ones.
pub fn has_other_guards(present: &ServiceSpec, old: &ServiceSpec) -> bool {
    let guards = |spec| Guards::of(spec).map(|guards| (guards.password, guards.allow));
    guards(present) != guards(old) && guards(present) != Ok(Default::default())
}

/// Whether the return to an old spec may admit a client that the present one denies.
pub fn may_weaken(present: &ServiceSpec, old: &ServiceSpec) -> bool {
    let (present_settings, old_settings) = (routing(present), routing(old));
    let table = Table::of(&[present], &());
    if table.routes.iter().any(Route::is_protected) {
        let has_more_ports = ports(old).iter().any(|port| !ports(present).contains(port));
        has_other_guards(present, old) || present_settings != old_settings || has_more_ports
    } else {
        // The routers of other services can use its middlewares.
        let mut added = present_settings.difference(&old_settings);
        added.any(may_deny_requests)
    }
}

/// Returns the spec to which a failed update returns.
///
/// The result is the `old` spec, with the routes and the published ports of the `present` one if the old ones could weaken
/// the protection. But a service that had no routes loses them again, because its old tasks are not behind the proxy.
pub fn after_failure(present: &ServiceSpec, mut old: ServiceSpec) -> ServiceSpec {
    let had_routes =
        old.annotations().labels.contains_key(DOMAIN.name) || !proxies::settings(&old).is_empty();
    if !had_routes || !may_weaken(present, &old) {
        return old;
    }
    copy_routing_labels(
        &present.annotations().labels,
        &mut old.annotations_mut().labels,
    );
    if let (Some(from), Some(Runtime::Container(to))) =
        (container(present.task()), &mut old.task_mut().runtime)
    {
        copy_routing_labels(&from.labels, &mut to.labels);
    }
    old.endpoint.clone_from(&present.endpoint);
    old
}

fn copy_routing_labels(from: &BTreeMap<String, String>, to: &mut BTreeMap<String, String>) {
    to.retain(|label, _| !is_routing(label));
    let copied = from.iter().filter(|(label, _)| is_routing(label));
    to.extend(copied.map(|(label, value)| (label.clone(), value.clone())));
}

/// Returns the settings for proxies, without those of Traefik's services. Those only choose among the tasks and their ports.
fn routing(spec: &ServiceSpec) -> BTreeSet<Setting> {
    let mut settings = proxies::settings(spec);
    settings.retain(|setting| setting.key.split('.').nth(2) != Some("services"));
    settings
}

fn may_deny_requests(setting: &Setting) -> bool {
    match Vec::from_iter(setting.key.split('.'))[..] {
        ["traefik", _, "middlewares", _, group, ..] => group == "chain" || !OPEN.contains(&group),
        _ => false,
    }
}

fn ports(spec: &ServiceSpec) -> &[PortConfig] {
    spec.endpoint
        .as_ref()
        .map_or(&[], |endpoint| &endpoint.ports)
}

#[cfg(test)]
mod tests {
    use skep_proto::v1::ContainerSpec;

    use super::*;

    const SITE: &str = "skep.domain=a.example skep.domain.port=80";
    const ROUTER: &str = "traefik.enable=true .routers.a.rule=Host(`a.example`) .services.a.loadbalancer.server.port=80";
    const LOGIN: &str = ".routers.a.middlewares=m .middlewares.m.basicauth.users=a:b";

    /// A leading dot stands for `traefik.http.`.
    fn labels(text: &str) -> BTreeMap<String, String> {
        let text = format!(" {text}").replace(" .", " traefik.http.");
        let pairs = text.split(' ').filter_map(|label| label.split_once('='));
        pairs
            .map(|(label, value)| (label.into(), value.into()))
            .collect()
    }

    fn spec(image: &str, of_service: &str, of_container: &str) -> ServiceSpec {
        let mut spec = ServiceSpec::default();
        spec.annotations_mut().name = "web".into();
        spec.annotations_mut().labels = labels(&format!("{of_service} version={image}"));
        spec.task_mut().runtime = Some(Runtime::Container(ContainerSpec {
            image: image.into(),
            labels: labels(of_container),
            ..Default::default()
        }));
        spec
    }

    #[test]
    fn a_failed_update_keeps_a_new_protection() {
        let password = |secret| format!("{SITE} skep.domain.password={secret}");
        let users = |users| format!(".middlewares.m.basicauth.users={users}");
        for (old, new) in [
            (SITE.to_owned(), password("staff")),
            (password("staff-1"), password("staff-2")),
            (SITE.into(), format!("{SITE} skep.domain.allow=192.0.2.1")),
            (ROUTER.into(), format!("{ROUTER} {LOGIN}")),
            (users("a:b,c:d"), users("a:b")),
        ] {
            let restored = after_failure(&spec("v2", &new, ""), spec("v1", &old, ""));
            assert_eq!(restored, spec("v1", &new, ""));
        }
        let new = format!("{ROUTER} {LOGIN}");
        let restored = after_failure(&spec("v2", "", &new), spec("v1", "", ROUTER));
        assert_eq!(restored, spec("v1", "", &new));
    }

    #[test]
    fn a_failed_update_does_not_publish_a_protected_port_again() {
        let protected = format!("{ROUTER} {LOGIN}");
        let mut old = spec("v1", &protected, "");
        let ports = &mut old.endpoint.get_or_insert_default().ports;
        ports.push(PortConfig::default());
        let restored = after_failure(&spec("v2", &protected, ""), old);
        assert_eq!(restored, spec("v1", &protected, ""));
    }

    #[test]
    fn each_other_failed_update_is_undone_completely() {
        let (with_password, with_login) = (
            format!("{SITE} skep.domain.password=staff"),
            format!("{ROUTER} {LOGIN}"),
        );
        for (old, new) in [
            ("", &*with_password),
            (&with_password, SITE),
            (&with_password, &format!("{SITE} skep.domain.password=none")),
            (&with_password, &with_password.replace("80", "81")),
            (
                &with_login,
                &format!("{ROUTER} .middlewares.n.compress=true"),
            ),
            (&with_login, &with_login.replace("80", "81")),
            (ROUTER, &ROUTER.replace("a.example", "b.example")),
        ] {
            let restored = after_failure(&spec("v2", new, ""), spec("v1", old, ""));
            assert_eq!(restored, spec("v1", old, ""), "{new}");
        }
    }
}
