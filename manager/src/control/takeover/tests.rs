use skep_proto::{
    skep::{TakeoverFinding, takeover_finding::Severity},
    v1::*,
};

use super::*;
use crate::{control::testing::*, gossip_relay::node};

async fn check(swarm: &Swarm) -> CheckTakeoverResponse {
    reply(
        swarm
            .control
            .check_takeover(ask(CheckTakeoverRequest {}))
            .await,
    )
}

fn line(finding: &TakeoverFinding) -> String {
    assert!(!finding.remedy.is_empty() || finding.severity() == Severity::Notice);
    format!("{} {}: {}", finding.kind, finding.name, finding.problem)
}

fn service(id: &str, spec: ServiceSpec) -> Service {
    Service {
        id: id.to_owned(),
        spec: Some(spec),
        ..Default::default()
    }
}

fn container(spec: &mut ServiceSpec) -> &mut ContainerSpec {
    match &mut spec.task_mut().runtime {
        Some(task_spec::Runtime::Container(container)) => container,
        other => panic!("not a container: {other:?}"),
    }
}

/// The ingress network as an engine creates it.
fn ingress() -> Network {
    let unnamed = Some(Driver::default());
    Network {
        id: "ingress".to_owned(),
        spec: Some(NetworkSpec {
            annotations: named("ingress"),
            ingress: true,
            driver_config: unnamed.clone(),
            ipam: Some(IpamOptions {
                driver: unnamed,
                ..Default::default()
            }),
            ..Default::default()
        }),
        ..Default::default()
    }
}

#[tokio::test]
async fn a_swarm_that_skep_supports_has_no_findings() {
    let swarm = Swarm::new();
    swarm.put(ingress()).await;
    for network in crate::networks::predefined() {
        swarm.put(network).await;
    }
    let mut cluster = Cluster {
        id: "c".to_owned(),
        ..Default::default()
    };
    cluster.spec_mut().annotations = named("default");
    cluster.spec_mut().dispatcher_mut().heartbeat_period = Some(skep_proto::Duration {
        seconds: 30,
        nanos: 0,
    });
    swarm.put(cluster).await;
    let mut web = service_spec("web");
    web.endpoint = Some(EndpointSpec {
        ports: vec![PortConfig {
            target_port: 80,
            published_port: 8080,
            ..Default::default()
        }],
        ..Default::default()
    });
    swarm.put(service("s1", web)).await;
    swarm.put(node("n1", "10.0.0.1", 1, "overlay")).await;
    let found = check(&swarm).await;
    assert_eq!(found.findings, []);
    assert_eq!(found.checked, 5);
}

#[tokio::test]
async fn every_setting_that_the_control_api_refuses_is_found() {
    let swarm = Swarm::new();
    let mut cluster = Cluster {
        id: "c".to_owned(),
        ..Default::default()
    };
    cluster.spec_mut().annotations = named("default");
    cluster.spec_mut().raft_mut().keep_old_snapshots = 3;
    cluster.spec_mut().raft_mut().heartbeat_tick = 1;
    cluster.spec_mut().raft_mut().election_tick = 10;
    swarm.put(cluster).await;
    let mut weave = Network {
        id: "n".to_owned(),
        ..Default::default()
    };
    weave.spec_mut().annotations = named("mesh");
    weave.spec_mut().driver_config = Some(Driver {
        name: "weave".to_owned(),
        ..Default::default()
    });
    swarm.put(weave).await;
    swarm
        .put(Volume {
            id: "v".to_owned(),
            spec: Some(VolumeSpec {
                annotations: named("data"),
                ..Default::default()
            }),
            ..Default::default()
        })
        .await;

    let mut spec = service_spec("db");
    container(&mut spec).mounts = vec![Mount {
        r#type: mount::Type::Cluster.into(),
        source: "data".to_owned(),
        target: "/data".to_owned(),
        ..Default::default()
    }];
    // Two mistakes in different parts of the spec, and a secret that does not exist.
    spec.task_mut().restart = Some(RestartPolicy {
        delay: Some(skep_proto::Duration {
            seconds: -1,
            nanos: 0,
        }),
        ..Default::default()
    });
    container(&mut spec).secrets = vec![SecretReference {
        secret_id: "x".to_owned(),
        secret_name: "key".to_owned(),
        target: Some(secret_reference::Target::File(FileTarget {
            name: "key".to_owned(),
            ..Default::default()
        })),
    }];
    swarm.put(service("s1", spec)).await;

    let found = check(&swarm).await;
    let problems = found.findings.iter();
    let problems = problems.filter(|it| it.severity() == Severity::Problem);
    let lines: Vec<_> = problems.map(line).collect();
    let has = |text: &str| {
        assert!(
            lines.iter().any(|line| line.contains(text)),
            "{text}: {lines:#?}"
        );
    };
    has("cluster default: RaftConfig: keeping old snapshots is not supported yet");
    has("network mesh: plugin weave not supported");
    has("volume data: updating volumes is not supported yet");
    has("service db: ContainerSpec: mounts of cluster volumes are not supported yet");
    has("service db: TaskSpec: restart-delay");
    has("service db: secret not found: key");
    assert_eq!(lines.len(), 6, "{lines:#?}");
}

#[tokio::test]
async fn a_constraint_that_only_managers_satisfy_is_found() {
    let swarm = Swarm::new();
    let mut engine = node("n1", "10.0.0.1", 1, "overlay");
    engine.set_role(skep_proto::v1::NodeRole::Manager);
    swarm.put(engine).await;
    for (id, constraint) in [
        ("a", "node.role == manager"),
        ("b", "node.role!=worker"),
        ("c", "node.role==worker"),
        ("d", "node.hostname==x"),
    ] {
        let mut spec = service_spec(id);
        spec.task_mut().placement = Some(Placement {
            constraints: vec![constraint.to_owned()],
            ..Default::default()
        });
        spec.mode = Some(skep_proto::v1::service_spec::Mode::Global(
            Default::default(),
        ));
        swarm.put(service(id, spec)).await;
    }
    let found = check(&swarm).await;
    let starting = found
        .findings
        .iter()
        .filter(|it| it.problem.contains("also starts on n1"));
    assert_eq!(Vec::from_iter(starting.map(|it| &it.name)), ["c"]);
    let problems = found.findings.iter();
    let problems = problems.filter(|it| it.severity() == Severity::Problem);
    let names: Vec<_> = problems.map(|it| it.name.as_str()).collect();
    assert_eq!(names, ["a", "b"], "{:#?}", found.findings);
}
