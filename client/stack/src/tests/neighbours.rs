//! Proxies that discover their backends, and anonymous volumes that get a new content.

use skep_model::{
    labels::{AFFINITIES, NEAR},
    volume,
};

use super::{compose::World, *};
use crate::rules::Wishes;

#[test]
fn a_proxy_with_the_socket_runs_beside_its_backends() {
    const SOCKET: &str = "/var/run/docker.sock:/tmp/docker.sock";
    let (found, with_data) = (
        "environment: [VIRTUAL_HOST=a]",
        "environment: [VIRTUAL_HOST=a], volumes: [data:/d]",
    );
    for (proxy, backend, homes, expected) in [
        (
            format!("volumes: [{SOCKET}]"),
            found,
            [""; 2],
            ("service==~shop_proxy", ""),
        ),
        ("volumes: []".to_owned(), found, [""; 2], ("", "")),
        (
            format!("volumes: [{SOCKET}], deploy: {{mode: global}}"),
            found,
            [""; 2],
            ("", ""),
        ),
        (
            format!("volumes: [{SOCKET}]"),
            "labels: [traefik.enable=true]",
            [""; 2],
            ("", ""),
        ),
        (
            format!("volumes: [{SOCKET}], ports: ['80:80']"),
            "labels: [caddy=a]",
            [""; 2],
            ("service==~shop_proxy", ""),
        ),
        (
            format!("volumes: [{SOCKET}], ports: ['80:80'], command: --providers.swarm"),
            "labels: [traefik.enable=true]",
            [""; 2],
            ("", ""),
        ),
        (
            format!("volumes: [{SOCKET}, certs:/c]"),
            with_data,
            ["", "n2"],
            ("service==~shop_proxy", "shop_data"),
        ),
        (
            format!("volumes: [{SOCKET}, certs:/c]"),
            with_data,
            ["n1", "n2"],
            ("service==~shop_proxy", ""),
        ),
    ] {
        let mut cluster = Cluster::new().with_nodes();
        for (name, node) in ["shop_certs", "shop_data"]
            .into_iter()
            .zip(homes)
            .filter(|(_, node)| !node.is_empty())
        {
            cluster.record(name, node);
        }
        let file = format!(
            "services: {{app: {{image: a, {backend}}}, proxy: {{image: p, {proxy}}}}}\nvolumes: {{data: {{}}, certs: {{}}}}"
        );
        let plan = cluster.deploy(&file, &World::default());
        let labels = &plan
            .steps
            .iter()
            .find(|step| step.name() == "shop_app")
            .unwrap()
            .spec
            .annotations()
            .labels;
        let label = |name| labels.get(name).map_or("", String::as_str);
        assert_eq!(
            (label(AFFINITIES.name), label(NEAR.name)),
            expected,
            "{file}"
        );
        let again = cluster.ruled(&file, &World::default()).unwrap();
        assert!(
            again.steps.iter().all(|step| step.action == Action::Keep),
            "{file}"
        );
        assert_eq!(
            again
                .warnings
                .iter()
                .any(|text| text.contains("different nodes")),
            homes[0] == "n1",
            "{file}"
        );
    }
}

#[test]
fn an_anonymous_volume_is_renewed_on_request_and_the_new_one_stays() {
    let mut cluster = Cluster::new().with_nodes();
    let deploy = |cluster: &mut Cluster, image: &str, renew_volumes| {
        let world = World {
            wishes: Wishes {
                renew_volumes,
                ..Default::default()
            },
            ..Default::default()
        };
        let plan = cluster.deploy(
            &format!("services: {{app: {{image: {image}, volumes: [/modules]}}}}"),
            &world,
        );
        let name = volume::named(plan.steps[0].spec.task())
            .next()
            .unwrap()
            .source
            .replace("{{.Task.Slot}}", "1");
        if cluster.0.primary(&name).is_none() {
            cluster.record(&name, "n1");
        }
        (
            name.replace("shop_app.modules.", ""),
            plan.warnings
                .iter()
                .any(|text| text.contains("--renew-anon-volumes")),
        )
    };
    for (image, renews, expected) in [
        ("a", false, ("1", false)),
        ("a", false, ("1", false)),
        ("b", false, ("1", true)),
        ("c", true, ("renewed-1.1", false)),
        ("c", false, ("renewed-1.1", false)),
        ("c", true, ("renewed-2.1", false)),
    ] {
        let (name, is_warned) = deploy(&mut cluster, image, renews);
        assert_eq!((&*name, is_warned), expected, "{image}");
    }
    cluster.0.services.clear();
    assert_eq!(
        deploy(&mut cluster, "c", false),
        ("renewed-2.1".to_owned(), true)
    );
}
