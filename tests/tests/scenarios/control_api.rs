//! The control API gives the same answers on all managers.

use skep_proto::{
    skep::{ExplainServiceRequest, explain_client::ExplainClient},
    v1::{
        CreateServiceRequest, GetServiceRequest, ListServicesRequest, Placement,
        RemoveServiceRequest, UpdateServiceRequest, service_spec::Mode,
    },
    warnings,
};
use skep_tests::{
    cluster::{Cluster, eventually, spec},
    control::channel,
};
use tonic::Code;

#[tokio::test(flavor = "multi_thread")]
async fn every_manager_creates_lists_updates_and_removes_objects() {
    let cluster = Cluster::start(3, 1).await;
    for name in cluster.managers() {
        let mut control = cluster.control_of(&name).await;
        let service = format!("by-{name}");
        let request = CreateServiceRequest {
            spec: Some(spec(&service, 2, &["sleep", "1000"])),
        };
        let created = control
            .create_service(request)
            .await
            .unwrap()
            .into_inner()
            .service
            .unwrap();
        for other in cluster.managers() {
            let mut control = cluster.control_of(&other).await;
            let request = GetServiceRequest {
                service_id: created.id.clone(),
                ..Default::default()
            };
            let seen = control
                .get_service(request)
                .await
                .unwrap()
                .into_inner()
                .service
                .unwrap();
            assert_eq!(
                seen.spec().annotations().name,
                service,
                "{other} sees it at once"
            );
        }
        cluster.running(&created.id, 2).await;

        let request = GetServiceRequest {
            service_id: created.id.clone(),
            ..Default::default()
        };
        let current = control
            .get_service(request)
            .await
            .unwrap()
            .into_inner()
            .service
            .unwrap();
        let mut changed = current.spec().clone();
        let Some(Mode::Replicated(mode)) = &mut changed.mode else {
            panic!("not replicated")
        };
        mode.replicas = 1;
        let update = UpdateServiceRequest {
            service_id: created.id.clone(),
            service_version: current.meta().version,
            spec: Some(changed),
            ..Default::default()
        };
        control.update_service(update.clone()).await.unwrap();
        let stale = control.update_service(update).await.unwrap_err();
        assert_eq!(
            (stale.code(), stale.message()),
            (Code::Unknown, "update out of sequence")
        );
        cluster.running(&created.id, 1).await;

        let request = RemoveServiceRequest {
            service_id: created.id.clone(),
        };
        control.remove_service(request).await.unwrap();
        let listed = control
            .list_services(ListServicesRequest::default())
            .await
            .unwrap();
        assert!(listed.into_inner().services.is_empty());
        eventually("no task left", async || {
            cluster
                .tasks(&created.id)
                .await
                .ok()?
                .is_empty()
                .then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn names_are_checked_and_unique_on_every_manager() {
    let cluster = Cluster::start(3, 0).await;
    cluster.create("web", 0, &["sleep", "1"]).await;
    for name in cluster.managers() {
        let mut control = cluster.control_of(&name).await;
        let request = CreateServiceRequest {
            spec: Some(spec("WEB", 1, &["sleep", "1"])),
        };
        let taken = control.create_service(request).await.unwrap_err();
        assert_eq!(taken.code(), Code::AlreadyExists);
        assert_eq!(
            taken.message(),
            "name conflicts with an existing object: service WEB already exists"
        );
        let request = CreateServiceRequest {
            spec: Some(spec("no spaces", 1, &["sleep", "1"])),
        };
        let invalid = control.create_service(request).await.unwrap_err();
        assert_eq!(invalid.code(), Code::InvalidArgument);
        assert_eq!(
            invalid.message(),
            "name must be valid as a DNS name component"
        );
        let request = GetServiceRequest {
            service_id: "nothere".to_owned(),
            ..Default::default()
        };
        let missing = control.get_service(request).await.unwrap_err();
        assert_eq!(
            (missing.code(), missing.message()),
            (Code::NotFound, "service nothere not found")
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn r49_a_follower_forwards_a_list_of_more_than_4_mib() {
    use skep_proto::v1::{Annotations, ConfigSpec, CreateConfigRequest, ListConfigsRequest};

    let cluster = Cluster::start(3, 0).await;
    let control = cluster.control_of(&cluster.follower().await).await;
    for number in 0..8 {
        let spec = ConfigSpec {
            annotations: Some(Annotations {
                name: format!("big-{number}"),
                ..Default::default()
            }),
            data: vec![b'x'; 900_000].into(),
            ..Default::default()
        };
        // On a busy machine, entries of this size can delay the heartbeats until another manager leads.
        eventually("the config", async || {
            let request = CreateConfigRequest {
                spec: Some(spec.clone()),
            };
            let error = control.clone().create_config(request).await.err();
            error
                .is_none_or(|it| it.code() == Code::AlreadyExists)
                .then_some(())
        })
        .await;
    }
    let listed = eventually("the list", async || {
        control
            .clone()
            .list_configs(ListConfigsRequest::default())
            .await
            .ok()
    });
    let listed = listed.await.into_inner();
    assert_eq!(listed.configs.len(), 8);
    assert!(
        listed
            .configs
            .iter()
            .all(|config| config.spec().data.len() == 900_000)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn tasks_that_an_update_does_not_replace_are_up_to_date() {
    use skep_proto::v1::{ListTasksRequest, list_tasks_request::Filters};

    let cluster = Cluster::start(1, 1).await;
    let web = cluster.create("web", 2, &["sleep", "1000"]).await;
    let before = cluster.running(&web.id, 2).await;
    // All nodes match this constraint, so no task must be replaced.
    cluster
        .update(&web.id, |spec| {
            spec.task_mut()
                .placement
                .get_or_insert_default()
                .constraints = vec!["node.platform.os==linux".to_owned()];
        })
        .await;
    let filters = Filters {
        service_ids: vec![web.id.clone()],
        up_to_date: true,
        ..Default::default()
    };
    let mut control = cluster.control().await;
    let request = ListTasksRequest {
        filters: Some(filters),
    };
    let listed = control.list_tasks(request).await.unwrap().into_inner();
    let ids = |tasks: &[skep_proto::v1::Task]| {
        let mut ids: Vec<_> = tasks.iter().map(|task| task.id.clone()).collect();
        ids.sort();
        ids
    };
    assert_eq!(ids(&listed.tasks), ids(&before));
}

#[tokio::test(flavor = "multi_thread")]
async fn every_manager_forwards_warnings_and_explains_what_a_task_waits_for() {
    let cluster = Cluster::start(2, 0).await;
    for name in cluster.managers() {
        let mut late = spec(&format!("by-{name}"), 1, &["sleep", "1000"]);
        late.task_mut().placement = Some(Placement {
            constraints: vec!["node.labels.disk==ssd".to_owned()],
            ..Default::default()
        });
        let mut control = cluster.control_of(&name).await;
        let request = CreateServiceRequest { spec: Some(late) };
        let created = control.create_service(request).await.unwrap();
        let texts = warnings::read(created.metadata());
        assert!(texts[0].contains("node.labels.disk==ssd"), "{texts:?}");

        let web = format!("web-{name}");
        let web = cluster.create(&web, 1, &["sleep", "1000"]).await;
        cluster.running(&web.id, 1).await;
        cluster
            .update(&web.id, |spec| spec.task_mut().force_update += 1)
            .await;
        let socket = cluster.state_dir(&name).join("s.sock");
        let explain = ExplainClient::new(channel(&socket, false).await.unwrap());
        let reason = eventually("the reason why the update waits", async || {
            let service_id = web.id.clone();
            let request = ExplainServiceRequest { service_id };
            let answer = explain.clone().explain_service(request).await.unwrap();
            let wait = answer.into_inner().update.into_iter().next()?;
            wait.until.map(|_| wait.reason)
        })
        .await;
        assert!(reason.contains("the monitor period"), "{reason}");
    }
}
