//! Services with domains.

use skep_model::https::{self, PROXY};

use super::{compose::World, *};

fn with_proxy() -> Cluster {
    let (mut cluster, mut network) = (Cluster::new().with_nodes(), Network::default());
    network.id = "proxy".to_owned();
    network.spec_mut().annotations_mut().name = PROXY.to_owned();
    cluster.0.networks.push(network);
    cluster
}

fn file(settings: &str) -> String {
    format!("services: {{a: {{labels: [skep.domain=a.example], {settings}}}}}")
}

#[test]
fn a_deploy_finds_the_port_connects_the_service_and_then_changes_nothing() {
    for (settings, port) in [
        ("image: web", 3000),
        ("image: web, expose: [4000]", 4000),
        (
            "image: web, expose: [4000], ports: ['8080:5000', '2222:22']",
            5000,
        ),
        (
            "image: web, ports: ['8080:5000'], deploy: {labels: [skep.domain.port=6000]}",
            6000,
        ),
    ] {
        let (mut cluster, world) = (with_proxy(), World::default());
        let spec = cluster.deploy(&file(settings), &world).steps.remove(0).spec;
        assert_eq!(
            https::port(&spec, &Default::default()).map(u16::from),
            Some(port),
            "{settings}"
        );
        assert_eq!(spec.task().networks.last().unwrap().target, PROXY);
        assert!(
            cluster.deploy(&file(settings), &world).changes_nothing(),
            "{settings}"
        );
    }
}

#[test]
fn a_domain_that_would_not_work_is_refused_with_its_remedy() {
    let twice = "services: {a: &a {image: web, labels: [skep.domain=a.example]}, b: *a}";
    for (cluster, file, remedy) in [
        (
            Cluster::new().with_nodes(),
            file("image: web"),
            "swarmctl https enable",
        ),
        (with_proxy(), file("image: db"), "skep.domain.port"),
        (
            with_proxy(),
            file("image: web, network_mode: host"),
            "overlay network",
        ),
        (
            with_proxy(),
            file("image: web, deploy: {endpoint_mode: dnsrr}"),
            "virtual IP",
        ),
        (
            with_proxy(),
            file("image: web, deploy: {mode: replicated-job}"),
            "a job",
        ),
        (with_proxy(), twice.to_owned(), "give it to one service"),
    ] {
        let error = cluster
            .ruled(&file, &World::default())
            .unwrap_err()
            .to_string();
        assert!(error.contains(remedy), "{file}: {error}");
    }
}

#[test]
fn labels_of_traefik_connect_a_service_only_to_a_proxy_that_they_allow() {
    for (mut cluster, more, is_connected) in [
        (with_proxy(), "", true),
        (with_proxy(), "traefik.docker.network=other", false),
        (Cluster::new().with_nodes(), "", false),
    ] {
        let file = format!(
            "services: {{a: {{image: web, deploy: {{labels: [traefik.enable=true, {more}]}}}}}}"
        );
        let spec = cluster
            .deploy(&file, &World::default())
            .steps
            .remove(0)
            .spec;
        assert_eq!(
            spec.task().networks.len(),
            1 + usize::from(is_connected),
            "{file}"
        );
    }
}

#[test]
fn neither_a_rename_nor_a_rollback_leaves_a_domain_with_another_service() {
    let (mut cluster, world) = (with_proxy(), World::default());
    cluster.deploy(&file("image: web"), &world);
    let renamed = file("image: web").replace("{a:", "{b:");
    let error = cluster.ruled(&renamed, &world).unwrap_err().to_string();
    assert!(error.contains("shop_a would keep the domain"), "{error}");

    let mut other = cluster.0.services[0].clone();
    cluster.deploy("services: {a: {image: web}}", &world);
    let annotations = other.spec_mut().annotations_mut();
    annotations.name = "wiki".to_owned();
    annotations.labels.remove(skep_model::labels::STACK);
    cluster.0.services.push(other);
    let first = &cluster.0.history[0];
    let error = Plan::rollback(&cluster.0, first, first.spec().clone(), false).unwrap_err();
    assert!(error.to_string().contains("another stack has"), "{error}");
}

#[test]
fn only_the_deploy_that_opens_a_bypass_needs_consent() {
    let protected = |ports: &str| {
        format!(
            "services: {{a: {{image: web, ports: [{ports}], deploy: {{labels: [traefik.enable=true, \
             'traefik.http.routers.a.rule=Host(`a.example`)', traefik.http.routers.a.middlewares=login, \
             traefik.http.services.a.loadbalancer.server.port=3000]}}}}}}"
        )
    };
    let (public, local) = ("'8080:3000'", "'127.0.0.1:8080:3000'");
    for (before, after, count) in [
        ("", public, 1),
        (local, public, 1),
        (public, public, 0),
        ("", local, 0),
        (public, "", 0),
    ] {
        // The cluster has no proxy of Skep. Its own Traefik may be in a stack that the user cannot see.
        let [mut earlier, mut cluster] = [(); 2].map(|()| Cluster::new().with_nodes());
        let world = World::default();
        earlier.deploy(&protected(before), &world);
        cluster.deploy(&protected(before), &world);
        let plan = cluster.deploy(&protected(after), &world);
        let opened = crate::bypasses::opened(&earlier.0, &plan);
        assert_eq!(opened.len(), count, "{before} to {after}");
    }
}

#[test]
fn a_new_password_gets_the_next_version_and_replaces_no_task() {
    let file = |name: &str| {
        format!(
            "services: {{a: {{image: web, labels: [skep.domain=a.example, skep.domain.password=staff for /admin]}}}}\n\
             secrets: {{staff: {{file: {name}}}}}"
        )
    };
    let (mut cluster, world) = (with_proxy(), World::default());
    let first = cluster.deploy(&file("honey"), &world).steps.remove(0).spec;
    let second = cluster.deploy(&file("wax"), &world).steps.remove(0).spec;
    let labels = [&first, &second].map(|spec| &*spec.annotations().labels["skep.domain.password"]);
    assert_eq!(
        labels,
        ["shop_staff for /admin", "shop_staff-v2 for /admin"]
    );
    assert_eq!(first.task, second.task);
    assert!(crate::versions::unneeded(&cluster.0).is_empty());
}

#[test]
fn a_service_keeps_a_name_of_its_stack_after_the_stack_has_lost_it() {
    let file = |more: &str| {
        format!(
            "services: {{a: {{image: web, labels: [traefik.enable=true, 'traefik.http.routers.a.rule=Host(`a.example`)', \
             'traefik.http.routers.a.middlewares=own, shared', {more}]}}}}"
        )
    };
    let (mut cluster, world) = (with_proxy(), World::default());
    for more in ["traefik.http.middlewares.own.basicauth.users=a:b", ""] {
        let spec = cluster.deploy(&file(more), &world).steps.remove(0).spec;
        assert_eq!(
            spec.annotations().labels["skep.traefik.own-names"],
            "middlewares.own"
        );
    }
}

#[test]
fn only_a_renamed_service_that_may_run_twice_serves_until_it_is_replaced() {
    let starts_first = "image: web, deploy: {update_config: {order: start-first}}";
    for (settings, is_serving) in [
        (starts_first.to_owned(), true),
        (format!("{starts_first}, ports: ['8080:3000']"), false),
        (starts_first.replace("start-", "stop-"), false),
    ] {
        let (mut old, mut new, world) = (with_proxy(), with_proxy(), World::default());
        let old = old.deploy(&file(&settings), &world).steps.remove(0).spec;
        let steps = new
            .deploy(&file(&settings).replace("{a:", "{b:"), &world)
            .steps;
        assert_eq!(
            crate::routes::serves_until_replaced(&old, &steps),
            is_serving,
            "{settings}"
        );
    }
}

#[test]
fn a_service_never_gets_the_path_that_another_one_protects() {
    let file = "services: {a: {image: web, labels: [skep.domain=a.example]}, \
                b: {image: web, labels: [skep.domain=a.example/admin, 'skep.domain.allow=::1']}}";
    let (mut cluster, world) = (with_proxy(), World::default());
    let steps = cluster.deploy(file, &world).steps;
    let labels = steps
        .iter()
        .map(|step| step.spec.annotations().labels.get("skep.domain.except"));
    assert_eq!(
        Vec::from_iter(labels),
        [Some(&"a.example/admin".to_owned()), None]
    );
    assert!(cluster.deploy(file, &world).changes_nothing());
}
