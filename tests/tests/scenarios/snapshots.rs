//! Managers that are new or far behind receive a snapshot, even a large one over a slow link.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use skep_proto::v1::Config;
use skep_tests::cluster::{Cluster, eventually};

#[tokio::test(flavor = "multi_thread")]
async fn r07_a_manager_restarts_from_the_snapshot_that_it_has_received() {
    let mut cluster = Cluster::start(3, 0).await;
    cluster.set_snapshots(20, 2).await;
    let late = cluster.follower().await;
    let before = cluster.index_at(&late);
    cluster.kill(&late).await;
    for number in 0..100 {
        cluster.create_config(&format!("c-{number}"), 100).await;
    }
    cluster.restart(&late).await;
    eventually("the late manager to catch up", async || {
        (cluster.configs_at(&late) == 100).then_some(())
    })
    .await;
    // An isolated manager only has the data on its own disk, which is the snapshot.
    cluster.kill(&late).await;
    cluster.isolate(&late);
    cluster.restart(&late).await;
    let (index, configs) = (cluster.index_at(&late), cluster.configs_at(&late));
    assert!(
        index >= before + 50,
        "index {index} is too close to {before}"
    );
    assert!(configs >= 50, "{configs} configs");
    cluster.heal();
    cluster.create_config("last", 100).await;
    eventually("the late manager to catch up again", async || {
        (cluster.configs_at(&late) == 101).then_some(())
    })
    .await;
}

/// Checks that a manager can join over a slow link if the state has `configs` configs of 500 kB.
async fn joins_over_a_slow_link(configs: usize, bytes_per_second: u32) {
    const SIZE: usize = 500_000;
    let mut cluster = Cluster::start(1, 0).await;
    cluster.set_snapshots(3, 1).await;
    for number in 0..configs {
        cluster.create_config(&format!("c-{number}"), SIZE).await;
    }
    cluster
        .links()
        .slow("manager-1", "manager-2", bytes_per_second);
    let start = Instant::now();
    cluster.add("manager-2", true).await;
    eventually("the new manager to catch up", async || {
        (cluster.configs_at("manager-2") == configs).then_some(())
    })
    .await;
    // This checks that the link was really slow.
    let least = Duration::from_secs((configs * SIZE) as u64) / bytes_per_second;
    assert!(
        start.elapsed() >= least,
        "{:?} < {least:?}",
        start.elapsed()
    );
    // The new manager takes part in the quorum, so writes are possible with its vote.
    cluster.create_config("last", 10).await;
    eventually("the last write on the new manager", async || {
        (cluster.configs_at("manager-2") == configs + 1).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn r08_a_state_of_5_mib_joins_over_half_a_mbyte_a_second() {
    joins_over_a_slow_link(11, 500_000).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes; the full run of CI includes it"]
async fn r08_a_state_of_50_mib_joins_over_5_mbyte_a_second() {
    joins_over_a_slow_link(106, 5_000_000).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_manager_frees_a_removed_object() {
    let cluster = Cluster::start(1, 0).await;
    cluster.create_config("old", 100).await;
    // This makes parts of the manager take a snapshot that has the config.
    cluster
        .configure(|it| {
            it.annotations_mut()
                .labels
                .extend([("a".into(), "b".into())])
        })
        .await;
    let store = cluster.node("manager-1").manager().unwrap().store();
    let id = store.snapshot().all::<Config>().next().unwrap().id.clone();
    let removed = store.update(|tx| tx.remove::<Config>(&id)).await.unwrap();
    eventually("the last other reference to go", async || {
        (Arc::strong_count(&removed) == 1).then_some(())
    })
    .await;
}
