use skep_model::{features, https::PROXY, overlay::STOPPING};
use skep_proto::v1::{
    self, Network, NetworkAttachmentConfig, Node, ServiceSpec, TaskState, endpoint::VirtualIp,
};
use skep_store::{Task, testing::leading};

use super::*;

const VIRTUAL_IP: &str = "http://10.0.0.2:80";

fn spec(labels: &str) -> ServiceSpec {
    let mut spec = ServiceSpec::default();
    let text = format!("skep.domain=a.example|skep.domain.port=80|{labels}");
    let pairs = text.split('|').filter_map(|label| label.split_once('='));
    spec.annotations_mut().name = "web".to_owned();
    spec.annotations_mut().labels = pairs
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .collect();
    spec.task_mut().networks.push(NetworkAttachmentConfig {
        target: "net".to_owned(),
        ..Default::default()
    });
    spec
}

/// Returns the section `http` for a service with the tasks 10.0.0.3 and 10.0.0.4, after `change` to it and to the first.
fn http(labels: &str, change: fn(&mut Service, &mut v1::Task)) -> Value {
    let (mut network, mut service) = (Network::default(), Service::default());
    (network.id, network.spec_mut().annotations_mut().name) = ("net".to_owned(), PROXY.to_owned());
    (service.id, service.spec) = ("s".to_owned(), Some(spec(labels)));
    service.endpoint.get_or_insert_default().virtual_ips = vec![VirtualIp {
        network_id: "net".to_owned(),
        addr: "10.0.0.2/24".to_owned(),
    }];
    let mut node = Node {
        id: "new".to_owned(),
        ..Default::default()
    };
    let engine = node
        .description
        .get_or_insert_default()
        .engine
        .get_or_insert_default();
    engine
        .labels
        .insert(features::FEATURES.to_owned(), features::of_this_version());
    let mut secret = Secret {
        id: "x".to_owned(),
        ..Default::default()
    };
    (
        secret.spec_mut().annotations_mut().name,
        secret.spec_mut().data,
    ) = ("staff".to_owned(), "bee:honey".into());
    let mut tasks = [3, 4].map(|number| {
        let mut task = v1::Task {
            id: format!("t{number}"),
            service_id: "s".to_owned(),
            node_id: "new".to_owned(),
            spec: Some(service.spec().task().clone().into()),
            desired_state: TaskState::Running.into(),
            networks: vec![v1::NetworkAttachment {
                network: Some(network.clone()),
                addresses: vec![format!("10.0.0.{number}/24")],
                ..Default::default()
            }],
            ..Default::default()
        };
        task.status_mut().set_state(TaskState::Running);
        task
    });
    change(&mut service, &mut tasks[0]);
    let store = leading(Default::default);
    let stored = store.update(|tx| {
        tx.create(network)?;
        tx.create(node)?;
        tx.create(secret)?;
        tx.create(service)?;
        tasks
            .into_iter()
            .try_for_each(|task| tx.create(Task::from(task)).map(drop))
    });
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(Box::pin(stored)).unwrap();
    sections(&store.snapshot())["http"].take()
}

fn backend(http: &Value) -> (Vec<&str>, &str) {
    let balancer = &http["services"]["web::a.example"]["loadbalancer"];
    let servers = balancer["servers"].as_array().unwrap().iter();
    (
        servers
            .map(|server| server["url"].as_str().unwrap())
            .collect(),
        balancer["serverstransport"].as_str().unwrap(),
    )
}

#[test]
fn connections_are_reused_only_while_each_task_stays_and_its_node_would_wait() {
    let steady = http("", |_, _| {});
    let (servers, pool) = backend(&steady);
    assert_eq!((servers, pool == SINGLE), (vec![VIRTUAL_IP], false));
    let changes: [fn(&mut Service, &mut v1::Task); 3] = [
        |_, task| task.set_desired_state(TaskState::Shutdown),
        |_, task| task.status_mut().message = STOPPING.to_owned(),
        |_, task| task.node_id = "old".to_owned(),
    ];
    for change in changes {
        assert_eq!(backend(&http("", change)), (vec![VIRTUAL_IP], SINGLE));
    }
    let fewer = http("", |_, task| {
        task.status_mut().set_state(TaskState::Pending)
    });
    assert!(![SINGLE, pool].contains(&backend(&fewer).1));
}

#[test]
fn grpc_and_a_changing_port_go_to_single_tasks() {
    let grpc = http("skep.domain.protocol=grpc", |_, task| {
        task.set_desired_state(TaskState::Shutdown)
    });
    assert_eq!(backend(&grpc).0, ["h2c://10.0.0.4:80"]);
    let updating = http("", |service, task| {
        let mut previous = spec("skep.domain.port=79");
        previous.task_mut().force_update = 1;
        task.spec = Some(previous.task().clone().into());
        service.previous_spec = Some(previous);
    });
    assert_eq!(
        backend(&updating).0,
        ["http://10.0.0.3:79", "http://10.0.0.4:80"]
    );
    let relabelled = http("", |service, _| {
        service.previous_spec = Some(spec("skep.domain.port=79"))
    });
    assert_eq!(backend(&relabelled).0, [VIRTUAL_IP]);
}

#[test]
fn a_password_is_hashed_and_a_missing_one_leaves_the_barrier() {
    let name = "web:a.example:password";
    let found = http("skep.domain.password=staff", |_, _| {});
    assert_eq!(
        found["middlewares"][name]["basicAuth"]["users"],
        json!(["bee:{SHA}nXU0LBA6BQz7CbBZYLuV1twTNbY="])
    );
    let missing = http("skep.domain.password=gone", |_, _| {});
    assert_eq!(missing["routers"]["web:a.example"]["middlewares"][0], name);
    assert_eq!(missing["middlewares"][name], Value::Null);
    assert_eq!(
        missing["routers"]["skep-closed-0"]["rule"],
        "Host(`a.example`)"
    );
}

#[test]
fn a_router_without_tasks_gives_way_except_to_the_domain_of_its_service() {
    let is_served = |host: &str, more: &str| {
        let labels = format!(
            "traefik.enable=true|traefik.http.services.app.loadbalancer.server.port=80|\
             traefik.http.routers.app.rule=Host(`{host}`)|traefik.http.routers.app.priority=100|{more}"
        );
        assert!(http(&labels, |_, _| {})["routers"]["web:app"].is_object());
        let idle = http(&labels, |service, _| service.id = "idle".to_owned());
        idle["routers"]["web:app"].is_object()
    };
    let page =
        "traefik.http.routers.page.rule=Host(`a.example`)|traefik.http.routers.page.priority";
    assert!(is_served("a.example", ""));
    assert!(is_served("a.example", &format!("{page}=1")));
    assert!(!is_served(
        "a.example",
        &format!("{page}=50|traefik.http.routers.page.service=noop@internal")
    ));
    assert!(!is_served("b.example", ""));
}
