//! The nodes that check a release, and the answers that stop it.

use skep_proto::skep::TaskForecast;
use skep_proto_internal::preflight::CheckServiceResponse;

use super::{compose::World, *};
use crate::preflight::{Answer, Survey};

/// Changes a service that is forecast to run on `n1`. Returns the checks, and what follows if the nodes in `failing`
/// give the `answer`.
fn run(old: &str, new: &str, failing: &str, answer: &CheckServiceResponse) -> String {
    let file = |settings| format!("services: {{app: {{{settings}}}}}\nvolumes: {{data: {{}}}}");
    let mut cluster = Cluster::new().with_nodes();
    cluster.record("shop_data", "n1");
    let mut forecasts = BTreeMap::new();
    if !old.is_empty() {
        cluster.deploy(&file(old), &World::default());
        forecasts.insert(
            "shop_app".to_owned(),
            vec![TaskForecast {
                node_after: "n1".into(),
                ..Default::default()
            }],
        );
    }
    let plan = cluster.ruled(&file(new), &World::default()).unwrap();
    let survey = Survey {
        state: &cluster.0,
        plan: &plan,
        adopted: None,
        forecasts,
    };
    let checks = survey.checks();
    let answers = checks
        .iter()
        .map(|check| match failing.contains(&check.request.node_id) {
            true => Answer::Checked(answer.clone()),
            false => Answer::Checked(Default::default()),
        });
    let verdict = survey.judge(&checks, &Vec::from_iter(answers));
    let parts = Vec::from_iter(checks.iter().map(|check| format!("{:?}", check.part))).join(" ");
    match (verdict.obstacles.is_empty(), verdict.warnings.is_empty()) {
        (false, _) => parts + ": stop",
        (_, false) => parts + ": warn",
        _ => parts,
    }
}

#[test]
fn an_obstacle_stops_a_release_on_a_node_that_will_run_it() {
    let obstacle = CheckServiceResponse {
        obstacle: "no".into(),
        ..Default::default()
    };
    for (old, new, failing, expected) in [
        ("image: a", "image: a", "n1", ""),
        (
            "image: a",
            "image: a, deploy: {labels: [a=b]}, restart: on-failure",
            "n1",
            "",
        ),
        ("image: a", "image: b", "", "Certain Possible Possible"),
        (
            "image: a",
            "image: b",
            "n1",
            "Certain Possible Possible: stop",
        ),
        (
            "image: a",
            "image: b",
            "n3",
            "Certain Possible Possible: warn",
        ),
        (
            "image: a, volumes: [data:/d]",
            "image: b, volumes: [data:/d]",
            "n3",
            "Certain",
        ),
        ("", "image: a", "n1 n2", "Possible Possible Possible: warn"),
        (
            "",
            "image: a",
            "n1 n2 n3",
            "Possible Possible Possible: stop",
        ),
        (
            "",
            "image: a, deploy: {mode: global}",
            "n3",
            "Certain Certain Certain: stop",
        ),
        ("", "image: a, scale: 0", "n1", ""),
    ] {
        assert_eq!(run(old, new, failing, &obstacle), expected, "{new}");
    }
}

#[test]
fn a_new_udp_port_does_not_check_the_services_own_tcp_port() {
    let file = |ports| format!("services: {{app: {{image: a, ports: [{ports}]}}}}");
    let mut cluster = Cluster::new().with_nodes();
    cluster.deploy(&file("'443:443'"), &World::default());
    let plan = cluster.ruled(&file("'443:443', '443:443/udp'"), &World::default());
    let survey = Survey {
        state: &cluster.0,
        plan: &plan.unwrap(),
        adopted: None,
        forecasts: BTreeMap::new(),
    };
    let request = survey.checks().remove(0).request;
    assert_eq!(request.ports, [443]);
    let ports = request.spec.unwrap().endpoint.unwrap().ports;
    let protocols = Vec::from_iter(ports.iter().map(|port| port.protocol().as_str_name()));
    assert_eq!(protocols, ["UDP"]);
}

#[test]
fn a_new_port_must_be_free_and_its_address_must_exist() {
    let taken = CheckServiceResponse {
        taken_ports: vec!["80/tcp".into()],
        ..Default::default()
    };
    let missing = CheckServiceResponse {
        missing_addresses: vec!["192.0.2.1".into()],
        ..Default::default()
    };
    let (plain, open, limited) = (
        "image: a",
        "image: a, ports: ['80:80']",
        "image: a, ports: ['192.0.2.1:80:80']",
    );
    for (old, new, failing, answer, expected) in [
        (plain, open, "n3", &taken, "Ports Ports Ports: stop"),
        (open, "image: a, ports: ['80:81']", "n3", &taken, ""),
        ("", open, "n3", &taken, "Possible Possible Possible"),
        (
            "",
            open,
            "n1 n2 n3",
            &taken,
            "Possible Possible Possible: stop",
        ),
        (open, limited, "n1 n2", &missing, "Ports Ports Ports"),
        (
            open,
            limited,
            "n1 n2 n3",
            &missing,
            "Ports Ports Ports: stop",
        ),
    ] {
        assert_eq!(run(old, new, failing, answer), expected, "{new}");
    }
}
