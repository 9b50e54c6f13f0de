//! Tests of the calls for networks.

use skep_proto::v1::control_server::Control as _;
use tonic::Code;

use super::*;
use crate::control::testing::*;

fn new(name: &str) -> CreateNetworkRequest {
    CreateNetworkRequest {
        spec: Some(NetworkSpec {
            annotations: named(name),
            ..Default::default()
        }),
    }
}

async fn created(swarm: &Swarm, request: CreateNetworkRequest) -> Network {
    let answer = swarm.control.create_network(ask(request)).await;
    reply(answer).network.unwrap()
}

async fn refused(swarm: &Swarm, request: CreateNetworkRequest) -> (Code, String) {
    refusal(swarm.control.create_network(ask(request)).await)
}

async fn remove(swarm: &Swarm, id: &str) -> Result<(), (Code, String)> {
    let request = RemoveNetworkRequest {
        network_id: id.to_owned(),
        ..Default::default()
    };
    let answer = swarm.control.remove_network(ask(request)).await;
    answer
        .map(drop)
        .map_err(|status| (status.code(), status.message().to_owned()))
}

#[tokio::test]
async fn a_network_is_created_found_and_removed() {
    let swarm = Swarm::new();
    let front = created(&swarm, new("front")).await;
    assert!(id::is_valid(&front.id));
    assert_eq!(front.spec, new("front").spec);
    let get = ask(GetNetworkRequest {
        network_id: front.id.clone(),
        ..Default::default()
    });
    let found = reply(swarm.control.get_network(get).await).network;
    assert_eq!(found.as_ref(), Some(&front));
    let list = ask(ListNetworksRequest::default());
    assert_eq!(
        reply(swarm.control.list_networks(list).await).networks,
        std::slice::from_ref(&front)
    );

    let conflict = "name conflicts with an existing object".to_owned();
    assert_eq!(
        refused(&swarm, new("FRONT")).await,
        (Code::Unknown, conflict)
    );
    let (code, _) = refused(&swarm, CreateNetworkRequest::default()).await;
    assert_eq!(code, Code::InvalidArgument);

    assert_eq!(remove(&swarm, &front.id).await, Ok(()));
    let gone = format!("network {} not found", front.id);
    assert_eq!(remove(&swarm, &front.id).await, Err((Code::NotFound, gone)));
    let (code, text) = remove(&swarm, "").await.unwrap_err();
    assert_eq!(
        (code, text.as_str()),
        (Code::InvalidArgument, "invalid argument")
    );
    // The name is free at once.
    created(&swarm, new("front")).await;
}

#[tokio::test]
async fn there_is_one_ingress_network_and_it_stays_while_it_is_needed() {
    let swarm = Swarm::new();
    let mut ingress = new("mesh");
    ingress.spec.as_mut().unwrap().ingress = true;
    let mesh = created(&swarm, ingress.clone()).await;
    ingress
        .spec
        .as_mut()
        .unwrap()
        .annotations_mut()
        .name
        .push('2');
    let present = format!("ingress network ({}) is already present", mesh.id);
    assert_eq!(
        refused(&swarm, ingress).await,
        (Code::AlreadyExists, present)
    );

    let mut service = Service {
        id: "s1".to_owned(),
        spec: Some(service_spec("web")),
        ..Default::default()
    };
    let endpoint = service.spec_mut().endpoint.get_or_insert_default();
    endpoint.ports = vec![PortConfig::default()];
    swarm.put(service).await;
    let (code, text) = remove(&swarm, &mesh.id).await.unwrap_err();
    assert_eq!(code, Code::FailedPrecondition);
    let expected = "ingress network cannot be removed because service s1 depends on it";
    assert!(text.starts_with(expected), "{text}");
    let removed = swarm.store.update(|tx| tx.remove::<Service>("s1")).await;
    removed.unwrap();
    assert_eq!(remove(&swarm, &mesh.id).await, Ok(()));
}

#[tokio::test]
async fn networks_of_the_nodes_cannot_be_removed() {
    let swarm = Swarm::new();
    for network in crate::networks::predefined() {
        let network = swarm.put(network).await;
        let name = &network.spec().annotations().name;
        let text = format!(
            "network {} ({name}) is a swarm predefined network and cannot be removed",
            network.id
        );
        assert_eq!(
            remove(&swarm, &network.id).await,
            Err((Code::FailedPrecondition, text))
        );
    }
}

#[tokio::test]
async fn a_network_in_use_is_kept_and_its_user_is_named() {
    let swarm = Swarm::new();
    let front = created(&swarm, new("front")).await;
    let mut spec = service_spec("web");
    spec.task_mut().networks = vec![NetworkAttachmentConfig {
        // The service stores the ID.
        target: "front".to_owned(),
        ..Default::default()
    }];
    let request = ask(CreateServiceRequest {
        spec: Some(spec.clone()),
    });
    let service = reply(swarm.control.create_service(request).await).service;
    let service = service.unwrap();
    assert_eq!(service.spec().task().networks[0].target, front.id);
    let (code, text) = remove(&swarm, &front.id).await.unwrap_err();
    assert_eq!(code, Code::FailedPrecondition);
    let expected = format!("network {} is in use by service {}", front.id, service.id);
    assert!(text.starts_with(&expected), "{text}");

    // A task of this service still runs when the service is removed.
    let task = |id: &str, service_id: &str, desired: TaskState| Task {
        id: id.to_owned(),
        service_id: service_id.to_owned(),
        spec: Some(service.spec().task().clone().into()),
        status: Some(TaskStatus {
            state: TaskState::Running.into(),
            ..Default::default()
        }),
        desired_state: desired.into(),
        ..Default::default()
    };
    swarm.put(task("t1", &service.id, TaskState::Running)).await;
    swarm.put(task("t2", "", TaskState::Remove)).await;
    swarm.put(task("t3", "", TaskState::Running)).await;
    let request = RemoveServiceRequest {
        service_id: service.id.clone(),
    };
    reply(swarm.control.remove_service(ask(request)).await);
    let (code, text) = remove(&swarm, &front.id).await.unwrap_err();
    assert_eq!(code, Code::FailedPrecondition);
    let expected = format!("network {} is in use by task t3", front.id);
    assert!(text.starts_with(&expected), "{text}");
    let removed = swarm.store.update(|tx| tx.remove::<Task>("t3")).await;
    removed.unwrap();
    assert_eq!(remove(&swarm, &front.id).await, Ok(()));
}

#[tokio::test]
async fn overlapping_subnets_are_refused_and_nothing_is_created() {
    let swarm = Swarm::new();
    let with_subnet = |name: &str, subnet: &str| {
        let mut request = new(name);
        request.spec.as_mut().unwrap().ipam = Some(IpamOptions {
            driver: None,
            configs: vec![IpamConfig {
                subnet: subnet.to_owned(),
                ..Default::default()
            }],
        });
        request
    };
    let front = created(&swarm, with_subnet("front", "10.7.0.0/16")).await;
    let (code, text) = refused(&swarm, with_subnet("back", "10.7.1.0/24")).await;
    assert_eq!(code, Code::InvalidArgument);
    assert!(text.contains("front") && text.contains(&front.id), "{text}");
    let (code, _) = refused(&swarm, with_subnet("back", "10.8")).await;
    assert_eq!(code, Code::InvalidArgument);
    assert_eq!(swarm.store.snapshot().all::<Network>().count(), 1);
    created(&swarm, with_subnet("back", "10.8.1.0/24")).await;
}

#[tokio::test]
async fn invalid_and_taken_vxlan_ids_are_refused() {
    let with = |name: &str, ids: &str| {
        let option = "com.docker.network.driver.overlay.vxlanid_list";
        let mut request = new(name);
        request.spec.as_mut().unwrap().driver_config = Some(Driver {
            name: "overlay".to_owned(),
            options: [(option.to_owned(), ids.to_owned())].into(),
        });
        request
    };
    let swarm = Swarm::new();
    created(&swarm, with("front", "5000")).await;
    for (ids, reason) in [
        ("16777216", "from 1 to 16777215"),
        ("7,7", "given twice"),
        ("7,5000", "belongs to network front"),
    ] {
        let (code, text) = refused(&swarm, with("back", ids)).await;
        assert!(
            code == Code::InvalidArgument && text.contains(reason),
            "{text}"
        );
    }
    created(&swarm, with("back", "5001")).await;
}
