//! Crashes, draining and restarts of workers.

use std::{collections::BTreeSet, time::Duration};

use rustix::process::{Pid, test_kill_process};
use skep_model::executor::STOP_WHEN_ISOLATED;
use skep_proto::v1::{
    Task, TaskState, node_spec::Availability, node_status::State, task_spec::Runtime,
    task_status::RuntimeStatus,
};
use skep_tests::cluster::{Cluster, eventually, spec};

fn pid(task: &Task) -> Pid {
    let Some(RuntimeStatus::Container(container)) = &task.status().runtime_status else {
        panic!("task {} has no process", task.id)
    };
    Pid::from_raw(container.pid).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_tasks_of_a_dead_worker_move_and_it_restarts_without_them() {
    let mut cluster = Cluster::of_processes(1, 2).await;
    cluster.set_heartbeat(Duration::from_secs(1)).await;
    cluster
        .set_availability("manager-1", Availability::Drain)
        .await;
    let web = cluster.create("web", 4, &["sleep", "1000"]).await;
    let dead = cluster.id("worker-1");
    let first = cluster.running(&web.id, 4).await;
    let left: Vec<_> = first
        .iter()
        .filter(|task| task.node_id == dead)
        .map(pid)
        .collect();
    assert_eq!(left.len(), 2, "tasks are spread");
    cluster.kill("worker-1").await;
    cluster.node_is("worker-1", State::Down).await;
    let survivor = cluster.id("worker-2");
    let moved = eventually("all tasks on the survivor", async || {
        let tasks = cluster.running(&web.id, 4).await;
        let have_moved = tasks.iter().all(|task| task.node_id == survivor);
        have_moved.then_some(tasks)
    })
    .await;
    assert!(
        left.iter().all(|&pid| test_kill_process(pid).is_ok()),
        "the processes must survive the crash"
    );

    cluster.restart("worker-1").await;
    cluster.node_is("worker-1", State::Ready).await;
    eventually("no stray process", async || {
        left.iter()
            .all(|&pid| test_kill_process(pid).is_err())
            .then_some(())
    })
    .await;
    let still = cluster.running(&web.id, 4).await;
    let ids = |tasks: &[Task]| {
        let mut ids: Vec<_> = tasks.iter().map(|task| task.id.clone()).collect();
        ids.sort();
        ids
    };
    assert_eq!(ids(&still), ids(&moved), "running tasks are not moved");
}

#[tokio::test(flavor = "multi_thread")]
async fn r64_tasks_of_an_isolated_node_run_once_after_it_returns_and_may_stop_before() {
    let mut cluster = Cluster::of_processes(1, 0).await;
    // The first session of a worker uses this period from the start.
    cluster.set_heartbeat(Duration::from_millis(500)).await;
    cluster
        .set_availability("manager-1", Availability::Drain)
        .await;
    for worker in ["worker-1", "worker-2"] {
        cluster.add(worker, false).await;
    }
    cluster.all_ready().await;
    let mut db = spec("db", 2, &["sleep", "1000"]);
    let labels = &mut db.annotations_mut().labels;
    labels.insert(STOP_WHEN_ISOLATED.to_owned(), "3s".to_owned());
    let db = cluster.create_service(db).await;
    let web = cluster.create("web", 2, &["sleep", "1000"]).await;
    let isolated = cluster.id("worker-1");
    let on_isolated = async |service: &str| {
        let mut tasks = cluster.running(service, 2).await;
        tasks.retain(|task| task.node_id == isolated);
        assert_eq!(tasks.len(), 1, "tasks are spread");
        tasks.remove(0)
    };
    let (old_db, old_web) = (on_isolated(&db.id).await, on_isolated(&web.id).await);
    let runs = |task: &Task| test_kill_process(pid(task)).is_ok();

    cluster.isolate("worker-1");
    eventually("the end of the task that must not run twice", async || {
        (!runs(&old_db)).then_some(())
    })
    .await;
    assert!(runs(&old_web), "the task of web must keep running");
    cluster.node_is("worker-1", State::Down).await;
    // The tasks are replaced in a later commit than the one that marks the node as down.
    let moved = eventually("all tasks on the other worker", async || {
        let tasks = [
            cluster.running(&db.id, 2).await,
            cluster.running(&web.id, 2).await,
        ];
        let have_moved = tasks.iter().flatten().all(|task| task.node_id != isolated);
        have_moved.then_some(tasks)
    })
    .await;

    cluster.heal();
    cluster.node_is("worker-1", State::Ready).await;
    eventually("the end of the task that ran twice", async || {
        (!runs(&old_web)).then_some(())
    })
    .await;
    let message = eventually("the report of the isolated node", async || {
        let task = cluster.task(&old_db.id).await.ok()?;
        (task.status().state() == TaskState::Shutdown).then(|| task.status().message.clone())
    })
    .await;
    assert_eq!(message, "stopped because the node reached no manager");
    let after = [
        cluster.running(&db.id, 2).await,
        cluster.running(&web.id, 2).await,
    ];
    let ids = |tasks: &[Vec<Task>; 2]| {
        let ids = tasks.iter().flatten().map(|task| task.id.clone());
        ids.collect::<BTreeSet<_>>()
    };
    assert_eq!(ids(&after), ids(&moved), "nothing moves back");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drained_node_loses_its_tasks_and_an_active_one_gets_new_ones() {
    let cluster = Cluster::start(1, 2).await;
    cluster
        .set_availability("manager-1", Availability::Drain)
        .await;
    let web = cluster.create("web", 4, &["sleep", "1000"]).await;
    cluster.running(&web.id, 4).await;
    cluster
        .set_availability("worker-1", Availability::Drain)
        .await;
    let other = cluster.id("worker-2");
    eventually("all tasks on the other worker", async || {
        let tasks = cluster.running(&web.id, 4).await;
        tasks.iter().all(|task| task.node_id == other).then_some(())
    })
    .await;
    cluster
        .set_availability("worker-1", Availability::Active)
        .await;
    cluster.scale(&web.id, 8).await;
    let tasks = cluster.running(&web.id, 8).await;
    let back = cluster.id("worker-1");
    assert_eq!(tasks.iter().filter(|task| task.node_id == back).count(), 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_status_of_a_waiting_task_has_a_reason() {
    let cluster = Cluster::start(1, 1).await;
    let web = cluster.create("web", 0, &["sleep", "1000"]).await;
    cluster
        .update(&web.id, |spec| {
            spec.task_mut()
                .placement
                .get_or_insert_default()
                .constraints = vec!["node.labels.disk==ssd".to_owned()];
            let replicas = skep_proto::v1::ReplicatedService { replicas: 1 };
            spec.mode = Some(skep_proto::v1::service_spec::Mode::Replicated(replicas));
        })
        .await;
    let err = eventually("a reason", async || {
        let tasks = cluster.tasks(&web.id).await.ok()?;
        let err = tasks.first()?.status().err.clone();
        (!err.is_empty()).then_some(err)
    })
    .await;
    assert!(
        err.starts_with("no suitable node (scheduling constraints not satisfied on 2 nodes): no"),
        "{err}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failing_command_is_restarted_and_its_exit_code_is_reported() {
    let cluster = Cluster::of_processes(1, 0).await;
    let web = cluster.create("web", 1, &["sh", "-c", "exit 3"]).await;
    let failed = eventually("a failed task", async || {
        let tasks = cluster.tasks(&web.id).await.ok()?;
        tasks
            .into_iter()
            .find(|task| task.status().state() == skep_proto::v1::TaskState::Failed)
    })
    .await;
    let Some(RuntimeStatus::Container(container)) = &failed.status().runtime_status else {
        panic!("no container status")
    };
    assert_eq!(container.exit_code, 3);
    eventually("another try in the same slot", async || {
        let tasks = cluster.tasks(&web.id).await.ok()?;
        tasks
            .into_iter()
            .find(|task| task.id != failed.id && task.slot == failed.slot)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_image_waits_for_a_node_that_runs_it() {
    let cluster = Cluster::of_processes(1, 0).await;
    let mut spec = spec("web", 1, &[]);
    if let Some(Runtime::Container(container)) = &mut spec.task_mut().runtime {
        container.image = "nginx:1.27".to_owned();
    }
    let web = cluster.create_service(spec).await;
    let err = eventually("a reason", async || {
        let tasks = cluster.tasks(&web.id).await.ok()?;
        let err = tasks.first()?.status().err.clone();
        (!err.is_empty()).then_some(err)
    })
    .await;
    assert_eq!(
        err,
        "no suitable node (no executor for the image on 1 node)"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn n06_of_two_machines_with_one_certificate_only_one_has_a_session() {
    let mut cluster = Cluster::start(1, 0).await;
    // The cluster distinguishes the two machines by their heartbeats.
    cluster.set_heartbeat(Duration::from_millis(500)).await;
    cluster.add("worker-1", false).await;
    cluster.all_ready().await;
    cluster
        .set_availability("manager-1", Availability::Drain)
        .await;
    let web = cluster.create("web", 2, &["sleep", "1000"]).await;
    let before = cluster.running(&web.id, 2).await;
    cluster.duplicate("worker-1", "copy").await;
    assert_eq!(cluster.id("copy"), cluster.id("worker-1"));
    let message = eventually("a message", async || {
        let message = cluster
            .node_object("worker-1")
            .await
            .status()
            .message
            .clone();
        (!message.is_empty()).then_some(message)
    })
    .await;
    for part in [
        "two machines",
        "\"worker-1\" (127.0.0.1) has",
        "\"copy\"",
        "delete its state",
    ] {
        assert!(message.contains(part), "{message}");
    }
    cluster.node_is("worker-1", State::Ready).await;
    assert!(!*cluster.node("copy").agent().ready().borrow());
    assert_eq!(cluster.running(&web.id, 2).await, before, "nothing moved");
}
