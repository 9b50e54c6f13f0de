//! Skep workers together with stock Docker engines.

use std::collections::BTreeSet;

use skep_proto::v1::{
    EndpointSpec, NetworkAttachmentConfig, Placement, PortConfig, ServiceSpec, Task, TaskState,
    TaskStatus,
    port_config::{Protocol, PublishMode},
};
use skep_tests::cluster::eventually;

use crate::fixture::{Fixture, container};

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_that_drives_an_engine_and_a_stock_one_run_the_same_service() {
    let Some(mut fixture) = Fixture::start().await else {
        return;
    };
    let driven = fixture.drive().await;
    let node = fixture.cluster.node_object("worker-1").await;
    let description = node.description.unwrap();
    assert_eq!(
        description.engine.unwrap().engine_version,
        driven.docker(&["version", "--format", "{{.Server.Version}}"])
    );

    let count = 2 * (fixture.engines.len() + 1);
    let web = fixture.sleepers("web", count as u64, |_| ()).await;
    let tasks = fixture.cluster.running(&web.id, count).await;
    for engine in fixture.engines.iter().chain([&driven]) {
        assert_eq!(engine.containers_of(&web.id).len(), 2, "tasks are spread");
    }
    // Skep names its containers in the same way as Docker.
    for task in tasks.iter().filter(|task| task.node_id == node.id) {
        let name = format!("web.{}.{}", task.slot, task.id);
        let label = "{{index .Config.Labels \"com.docker.swarm.service.name\"}}";
        assert_eq!(driven.inspect(&name, label).unwrap(), "web");
    }
    fixture.cluster.scale(&web.id, 0).await;
    eventually("no container", async || {
        let mut engines = fixture.engines.iter().chain([&driven]);
        engines
            .all(|engine| engine.containers_of(&web.id).is_empty())
            .then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tasks_report_their_published_ports() {
    let Some(mut fixture) = Fixture::start().await else {
        return;
    };
    let driven = fixture.drive().await;
    let count = fixture.engines.len() + 1;
    let port = |protocol: Protocol, target_port, published_port| PortConfig {
        protocol: protocol.into(),
        target_port,
        published_port,
        publish_mode: PublishMode::Host.into(),
        ..Default::default()
    };
    let web = fixture
        .sleepers("web", count as u64, |spec| {
            spec.endpoint = Some(EndpointSpec {
                ports: vec![
                    port(Protocol::Tcp, 80, 8080),
                    port(Protocol::Udp, 53, 8053),
                    // The engine chooses a free port.
                    port(Protocol::Tcp, 9000, 0),
                ],
                ..Default::default()
            });
        })
        .await;
    let tasks = fixture.cluster.running(&web.id, count).await;
    let hosts: BTreeSet<_> = tasks.iter().map(|task| &task.node_id).collect();
    assert_eq!(
        hosts.len(),
        count,
        "only one task on each host can publish the port"
    );
    for engine in fixture.engines.iter().chain([&driven]) {
        let name = match engine.node_id() {
            id if id.is_empty() => fixture.cluster.node_object("worker-1").await.id,
            id => id,
        };
        let task = tasks.iter().find(|task| task.node_id == name).unwrap();
        let told = task.status().port_status.as_ref().unwrap().ports.iter();
        let told: BTreeSet<_> = told
            .map(|port| {
                assert_eq!(port.publish_mode(), PublishMode::Host);
                let protocol = port.protocol().as_str_name().to_lowercase();
                (
                    format!("{}/{protocol}", port.target_port),
                    port.published_port,
                )
            })
            .collect();
        // The format is `80/tcp -> 0.0.0.0:8080`.
        let container = format!("web.{}.{}", task.slot, task.id);
        let listed = engine.docker(&["port", &container]);
        let real: BTreeSet<_> = listed
            .lines()
            .map(|line| {
                let (target, bound) = line.split_once(" -> ").unwrap();
                let port = bound.rsplit_once(':').unwrap().1;
                (target.to_owned(), port.parse::<u32>().unwrap())
            })
            .collect();
        assert_eq!(told, real);
        let published = |target: &str| {
            let of_target = told.iter().filter(|(it, _)| it == target);
            of_target.map(|(_, port)| *port).collect::<Vec<_>>()
        };
        assert_eq!(published("80/tcp"), [8080]);
        assert_eq!(published("53/udp"), [8053]);
        assert!(published("9000/tcp").iter().all(|port| *port > 1024));
    }

    // An ended task has no published ports.
    fixture
        .cluster
        .update(&web.id, |spec| {
            container(spec).env = vec!["COLOUR=blue".to_owned()];
        })
        .await;
    eventually("tasks that have been shut down", async || {
        let tasks = fixture.cluster.tasks(&web.id).await.ok()?;
        let shut = tasks.iter().map(Task::status);
        let shut = shut.filter(|status| status.state() == TaskState::Shutdown);
        let none = |status: &TaskStatus| {
            let ports = status.port_status.as_ref();
            ports.is_none_or(|status| status.ports.is_empty())
        };
        let shut: Vec<_> = shut.map(none).collect();
        assert!(shut.iter().all(|none| *none), "{tasks:?}");
        (shut.len() == count).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_that_drives_an_engine_has_the_networks_of_its_host() {
    let Some(mut fixture) = Fixture::start().await else {
        return;
    };
    let driven = fixture.drive().await;
    let front = fixture.cluster.create_network("front").await;
    let on_driven = |network: String| {
        move |spec: &mut ServiceSpec| {
            let task = spec.task_mut();
            task.networks = vec![NetworkAttachmentConfig {
                target: network.clone(),
                ..Default::default()
            }];
            task.placement = Some(Placement {
                constraints: vec!["node.hostname==worker-1".to_owned()],
                ..Default::default()
            });
        }
    };
    for name in ["host", "bridge"] {
        let network = fixture.cluster.network_id(name).await;
        let service = fixture.sleepers(name, 1, on_driven(network)).await;
        let task = fixture.cluster.running(&service.id, 1).await.remove(0);
        let container = format!("{name}.1.{}", task.id);
        let mode = driven.inspect(&container, "{{.HostConfig.NetworkMode}}");
        assert_eq!(mode.unwrap(), name);
    }

    let service = fixture.sleepers("overlay", 1, on_driven(front.id)).await;
    let reason = eventually("the reason why the task waits", async || {
        let tasks = fixture.cluster.tasks(&service.id).await.ok()?;
        let reason = tasks.first()?.status().err.clone();
        (!reason.is_empty()).then_some(reason)
    })
    .await;
    assert!(reason.contains("missing plugin"), "{reason}");
    // Without the constraint, the task runs on an engine that is a member.
    let change = |spec: &mut ServiceSpec| spec.task_mut().placement = None;
    fixture.cluster.update(&service.id, change).await;
    fixture.runs(&service, 1).await;
    assert!(driven.containers_of(&service.id).is_empty());
}
