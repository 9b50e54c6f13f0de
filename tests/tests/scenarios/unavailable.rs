//! Nodes whose executor is unavailable.

use std::{sync::Arc, time::Duration};

use skep_agent::executor::null::UnreliableExecutor;
use skep_proto::v1::{Task, TaskState, node_spec::Availability, node_status::State};
use skep_tests::cluster::{Cluster, eventually};

const REASON: &str = "the engine does not answer";

fn ids(tasks: &[Task]) -> Vec<&str> {
    let mut ids: Vec<_> = tasks.iter().map(|task| task.id.as_str()).collect();
    ids.sort_unstable();
    ids
}

#[tokio::test(flavor = "multi_thread")]
async fn n03_a_node_without_its_engine_gets_no_tasks_and_loses_them_after_the_grace_period() {
    let mut cluster = Cluster::start(1, 1).await;
    let engine = UnreliableExecutor::default();
    cluster.run_by(Arc::new(engine.clone()));
    cluster.add("worker-2", false).await;
    cluster.all_ready().await;
    cluster
        .set_availability("manager-1", Availability::Drain)
        .await;
    let web = cluster.create("web", 4, &["sleep", "1000"]).await;
    let before = cluster.running(&web.id, 4).await;
    let (well, ill) = (cluster.id("worker-1"), cluster.id("worker-2"));
    let on = |tasks: &[Task], node: &str| tasks.iter().filter(|it| it.node_id == node).count();
    assert_eq!(on(&before, &ill), 2, "tasks are spread");

    // The engine is unavailable for less than the grace period, as during an upgrade.
    cluster.set_heartbeat(Duration::from_secs(60)).await;
    engine.fail(REASON);
    cluster.node_is("worker-2", State::Disconnected).await;
    let node = cluster.node_object("worker-2").await;
    assert_eq!(node.status().message, REASON);
    cluster.scale(&web.id, 7).await;
    let more = cluster.running(&web.id, 7).await;
    assert_eq!(
        (on(&more, &well), on(&more, &ill)),
        (5, 2),
        "new tasks go to other nodes"
    );
    engine.recover();
    cluster.node_is("worker-2", State::Ready).await;
    assert_eq!(cluster.node_object("worker-2").await.status().message, "");
    let after = cluster.running(&web.id, 7).await;
    assert_eq!(ids(&after), ids(&more), "nothing moved");

    // The engine is unavailable for more than the grace period.
    cluster.set_heartbeat(Duration::from_millis(500)).await;
    engine.fail(REASON);
    cluster.node_is("worker-2", State::Down).await;
    let node = cluster.node_object("worker-2").await;
    assert_eq!(node.status().message, REASON);
    eventually("all tasks elsewhere", async || {
        (on(&cluster.running(&web.id, 7).await, &well) == 7).then_some(())
    })
    .await;

    // The status of a task that waits for this node contains the reason.
    cluster
        .set_availability("worker-1", Availability::Drain)
        .await;
    eventually("the reason", async || {
        let tasks = cluster.tasks(&web.id).await.ok()?;
        let waiting = tasks
            .iter()
            .find(|it| it.status().state() == TaskState::Pending)?;
        let reason = "no answer from the container engine on 1 node";
        waiting.status().err.contains(reason).then_some(())
    })
    .await;
    engine.recover();
    eventually("tasks on the node that is back", async || {
        (on(&cluster.running(&web.id, 7).await, &ill) == 7).then_some(())
    })
    .await;
}
