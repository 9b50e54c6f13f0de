//! Crashes and isolation of managers. Acknowledged writes must not be lost, and tasks must not be restarted.

use std::{collections::BTreeMap, time::Duration};

use skep_proto::v1::{
    CreateServiceRequest, GetServiceRequest, ListServicesRequest, Node, Task,
    node_spec::Availability, node_status::State, update_status::UpdateState,
};
use skep_tests::cluster::{Cluster, eventually, spec};
use tonic::Code;

/// Returns the process ID of each task. It must not change unless the task is restarted.
fn processes(tasks: &[Task]) -> BTreeMap<String, i32> {
    let pid = |task: &Task| match &task.status().runtime_status {
        Some(skep_proto::v1::task_status::RuntimeStatus::Container(container)) => container.pid,
        None => 0,
    };
    tasks
        .iter()
        .map(|task| (task.id.clone(), pid(task)))
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn after_the_loss_of_the_leader_a_service_scales_without_restarts() {
    let mut cluster = Cluster::of_processes(3, 2).await;
    for manager in cluster.managers() {
        cluster
            .set_availability(&manager, Availability::Drain)
            .await;
    }
    let web = cluster.create("web", 3, &["sleep", "1000"]).await;
    let before = processes(&cluster.running(&web.id, 3).await);
    let leader = cluster.leader().await;
    cluster.kill(&leader).await;
    cluster.scale(&web.id, 5).await;
    let after = processes(&cluster.running(&web.id, 5).await);
    for (task, pid) in &before {
        assert_eq!(after.get(task), Some(pid), "task {task} was restarted");
    }
    cluster.restart(&leader).await;
    cluster.all_ready().await;
}

/// Cuts off the manager through which the worker has joined. Only the task on that manager may be replaced.
async fn lose_the_manager_of_the_worker(mut cluster: Cluster) {
    let web = cluster.create("web", 4, &["sleep", "1000"]).await;
    let mut healthy = cluster.running(&web.id, 4).await;
    healthy.retain(|task| task.node_id != cluster.id("manager-1"));
    assert_eq!(healthy.len(), 3);
    cluster.isolate("manager-1");
    eventually("the replacement", async || {
        let manager = cluster.node("manager-2").manager()?;
        let snapshot = manager.store().snapshot();
        let lost = snapshot.get::<Node>(&cluster.id("manager-1"))?;
        (lost.status().state() == State::Down).then_some(())
    })
    .await;
    cluster.kill("manager-1").await;
    // Each healthy node gets one of these tasks, and needs a session for it.
    let proof = cluster.create("proof", 3, &["sleep", "1000"]).await;
    cluster.running(&proof.id, 3).await;
    let after = processes(&cluster.running(&web.id, 4).await);
    for task in &healthy {
        assert!(after.contains_key(&task.id), "{} was replaced", task.id);
    }
}

/// Returns three managers and a worker whose sessions use a short heartbeat period. `manager-1` does not lead.
async fn with_another_leader() -> Cluster {
    let cluster = Cluster::start(3, 1).await;
    cluster.set_heartbeat(Duration::from_secs(1)).await;
    eventually("another leader", async || {
        cluster.transfer().await.ok()?;
        (cluster.leader().await != "manager-1").then_some(())
    })
    .await;
    cluster.all_ready().await;
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn a_silent_follower_costs_only_its_own_tasks() {
    lose_the_manager_of_the_worker(with_another_leader().await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_silent_leader_costs_only_its_own_tasks() {
    let cluster = Cluster::start(3, 1).await;
    cluster.set_heartbeat(Duration::from_secs(1)).await;
    lose_the_manager_of_the_worker(cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn r58_an_update_goes_on_after_the_loss_of_the_leader() {
    let mut cluster = Cluster::start(3, 1).await;
    for manager in cluster.managers() {
        cluster
            .set_availability(&manager, Availability::Drain)
            .await;
    }
    let web = cluster.create("web", 4, &["sleep", "1000"]).await;
    cluster.running(&web.id, 4).await;
    cluster
        .update(&web.id, |spec| {
            spec.task_mut().force_update = 1;
            let update = spec.update.get_or_insert_default();
            update.parallelism = 1;
            update.monitor = Duration::from_secs(2).try_into().ok();
        })
        .await;
    eventually("the first new task", async || {
        let tasks = cluster.tasks(&web.id).await.ok()?;
        let is_new = |task: &Task| task.spec().force_update == 1;
        tasks.iter().any(is_new).then_some(())
    })
    .await;
    let leader = cluster.leader().await;
    cluster.kill(&leader).await;
    eventually("the end of the update", async || {
        let request = GetServiceRequest {
            service_id: web.id.clone(),
            insert_defaults: false,
        };
        let answer = cluster.control().await.get_service(request).await.ok()?;
        let status = answer.into_inner().service?.update_status?;
        (status.state() == UpdateState::Completed).then_some(())
    })
    .await;
    let tasks = cluster.running(&web.id, 4).await;
    assert!(tasks.iter().all(|task| task.spec().force_update == 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_crash_of_all_managers_loses_no_acknowledged_write() {
    let mut cluster = Cluster::of_processes(3, 2).await;
    for manager in cluster.managers() {
        cluster
            .set_availability(&manager, Availability::Drain)
            .await;
    }
    let web = cluster.create("web", 3, &["sleep", "1000"]).await;
    let before = processes(&cluster.running(&web.id, 3).await);
    let scaled = cluster.scale(&web.id, 4).await;
    for manager in cluster.managers() {
        cluster.kill(&manager).await;
    }
    for manager in cluster.managers() {
        cluster.restart(&manager).await;
    }
    cluster.leader().await;
    cluster.all_ready().await;
    let after = cluster.running(&web.id, 4).await;
    assert_eq!(
        after
            .iter()
            .map(|task| &task.service_id)
            .filter(|id| **id == scaled.id)
            .count(),
        4
    );
    let after = processes(&after);
    for (task, pid) in &before {
        assert_eq!(after.get(task), Some(pid), "task {task} was restarted");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn r13_an_isolated_leader_stops_answering() {
    let cluster = Cluster::start(3, 0).await;
    let old = cluster.leader().await;
    let mut control = cluster.control_of(&old).await;
    cluster.isolate(&old);
    eventually("another leader", async || {
        let others = cluster.managers().into_iter().filter(|name| *name != old);
        others.into_iter().find(|name| {
            cluster
                .node(name)
                .manager()
                .unwrap()
                .status()
                .borrow()
                .leading
        })
    })
    .await;
    eventually("the old leader to step down", async || {
        (!cluster
            .node(&old)
            .manager()
            .unwrap()
            .status()
            .borrow()
            .leading)
            .then_some(())
    })
    .await;
    // It must refuse reads too, because its store can be outdated.
    let read = control
        .list_services(ListServicesRequest::default())
        .await
        .unwrap_err();
    assert!(
        matches!(read.code(), Code::Unknown | Code::Unavailable),
        "{read}"
    );
    cluster.heal();
    eventually("the old leader to forward calls", async || {
        control
            .clone()
            .list_services(ListServicesRequest::default())
            .await
            .ok()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn r13_an_isolated_leader_never_returns_old_data() {
    let cluster = Cluster::start(3, 0).await;
    let old = cluster.leader().await;
    let mut control = cluster.control_of(&old).await;
    let list = ListServicesRequest::default;
    control.list_services(list()).await.unwrap();
    cluster.isolate(&old);
    // The isolated manager has not noticed yet that it is no longer the leader.
    let refused = control.list_services(list()).await.unwrap_err();
    assert_eq!(refused.code(), Code::Unknown);
    assert_eq!(
        refused.message(),
        "raft: failed to process the request: node lost leader status"
    );
    let other = eventually("another leader", async || {
        let mut others = cluster.managers().into_iter().filter(|name| *name != old);
        others.find(|name| {
            let manager = cluster.node(name).manager().unwrap();
            manager.status().borrow().leading
        })
    })
    .await;
    let request = CreateServiceRequest {
        spec: Some(spec("web", 0, &["sleep", "1"])),
    };
    let mut elsewhere = cluster.control_of(&other).await;
    elsewhere.create_service(request).await.unwrap();
    let refused = control.list_services(list()).await.unwrap_err();
    assert!(
        matches!(refused.code(), Code::Unknown | Code::Unavailable),
        "{refused}"
    );
    cluster.heal();
    let listed = eventually("the old leader to forward calls", async || {
        control.clone().list_services(list()).await.ok()
    })
    .await;
    assert_eq!(listed.into_inner().services.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn r14_the_error_without_a_quorum_says_so_and_disappears_with_the_quorum() {
    let mut cluster = Cluster::start(3, 0).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let last = cluster
        .managers()
        .into_iter()
        .find(|m| *m != leader && *m != follower)
        .unwrap();
    cluster.kill(&leader).await;
    cluster.kill(&follower).await;
    let mut control = cluster.control_of(&last).await;
    let refused = eventually("a refusal that names the cause", async || {
        let status = control
            .clone()
            .list_services(ListServicesRequest::default())
            .await
            .err()?;
        status
            .message()
            .starts_with("The swarm does not have a leader.")
            .then_some(status)
    })
    .await;
    assert_eq!(refused.code(), Code::Unknown);
    cluster.restart(&leader).await;
    cluster.leader().await;
    control
        .list_services(ListServicesRequest::default())
        .await
        .unwrap();
}
