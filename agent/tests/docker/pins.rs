//! The container that keeps volumes from a prune.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use bollard::{
    models::{ContainerSummary, VolumeCreateRequest},
    query_parameters::{ListContainersOptionsBuilder, RemoveVolumeOptions},
};
use skep_agent::{
    executor::{Executor as _, docker::unpin_volumes},
    volumes::{VolumeDriver, Volumes},
};
use skep_volumes::{TaskUse, Tasks};

use crate::support::{Bench, bench, with};

fn driver(bench: &Bench) -> Arc<dyn VolumeDriver> {
    bench.executor.volumes(bench.dir.path()).unwrap()
}

fn owner(bench: &Bench) -> String {
    let path = bench.dir.path().canonicalize().unwrap();
    path.display().to_string()
}

async fn new_volume(bench: &Bench) -> String {
    let request = VolumeCreateRequest {
        name: Some(skep_proto::id::random()),
        driver: Some("local".to_owned()),
        ..Default::default()
    };
    bench.docker.create_volume(request).await.unwrap().name
}

async fn pins(bench: &Bench) -> Vec<ContainerSummary> {
    let label = format!("skep.volume-pin={}", owner(bench));
    let filters = HashMap::from([("label", vec![label])]);
    let options = ListContainersOptionsBuilder::new()
        .all(true)
        .filters(&filters);
    bench
        .docker
        .list_containers(Some(options.build()))
        .await
        .unwrap()
}

async fn is_removable(bench: &Bench, name: &str) -> bool {
    let removed = bench
        .docker
        .remove_volume(name, None::<RemoveVolumeOptions>);
    removed.await.is_ok()
}

#[tokio::test]
async fn one_pin_follows_the_volumes() {
    let Some(bench) = bench().await else { return };
    let driver = driver(&bench);
    let (kept, dropped) = (new_volume(&bench).await, new_volume(&bench).await);
    let missing = skep_proto::id::random();
    let all = BTreeSet::from([kept.clone(), dropped.clone(), missing.clone()]);
    driver.pin(all.clone()).await.unwrap();
    assert!(!is_removable(&bench, &kept).await && !is_removable(&bench, &dropped).await);
    assert!(driver.list(missing).await.unwrap().is_empty());
    assert_eq!(driver.container_on(kept.clone()).await.unwrap(), None);
    assert!(driver.writers(&kept).await.unwrap().is_empty());

    let first = pins(&bench).await.remove(0).id.unwrap();
    driver.pin(all).await.unwrap();
    assert_eq!(pins(&bench).await.remove(0).id.unwrap(), first);

    driver.pin([kept.clone()].into()).await.unwrap();
    assert_eq!(pins(&bench).await.len(), 1);
    assert!(!is_removable(&bench, &kept).await && is_removable(&bench, &dropped).await);

    driver.pin(BTreeSet::new()).await.unwrap();
    assert!(pins(&bench).await.is_empty() && is_removable(&bench, &kept).await);
}

#[tokio::test]
async fn a_stopped_pin_is_replaced() {
    let Some(bench) = bench().await else { return };
    let (driver, volume) = (driver(&bench), new_volume(&bench).await);
    driver.pin([volume.clone()].into()).await.unwrap();
    let stopped = pins(&bench).await.remove(0).id.unwrap();
    bench.docker.stop_container(&stopped, None).await.unwrap();
    driver.pin([volume.clone()].into()).await.unwrap();
    let [pin] = pins(&bench).await.try_into().unwrap();
    assert_ne!(pin.id.unwrap(), stopped);
    driver.remove(volume).await.unwrap();
    assert!(pins(&bench).await.is_empty());
}

#[tokio::test]
async fn the_removal_of_a_volume_leaves_the_others_pinned() {
    let Some(bench) = bench().await else { return };
    let driver = driver(&bench);
    let (kept, removed) = (new_volume(&bench).await, new_volume(&bench).await);
    driver
        .pin([kept.clone(), removed.clone()].into())
        .await
        .unwrap();
    driver.remove(removed.clone()).await.unwrap();
    assert!(driver.list(removed).await.unwrap().is_empty());
    assert!(!is_removable(&bench, &kept).await);

    let host = bench.executor.docker_host().unwrap();
    unpin_volumes(host, bench.dir.path()).await.unwrap();
    assert!(is_removable(&bench, &kept).await);
}

#[tokio::test]
async fn a_task_with_the_label_is_no_pin() {
    let Some(bench) = bench().await else { return };
    let task = with(bench.shell("sleep 600"), |spec| {
        spec.labels.insert("skep.volume-pin".into(), owner(&bench));
    });
    let mut controller = bench.started(&task).await;
    driver(&bench).pin(BTreeSet::new()).await.unwrap();
    assert_eq!(bench.containers(&task).await.len(), 1);
    controller.remove().await.unwrap();
}

struct NoTasks;

impl Tasks for NoTasks {
    fn all(&self) -> Vec<TaskUse> {
        Vec::new()
    }
}

#[tokio::test]
async fn only_current_installed_content_awaits_its_first_task() {
    let Some(bench) = bench().await else { return };
    let with_state = async |generation: u64, outdated: bool| {
        let name = new_volume(&bench).await;
        let dir = bench.docker.inspect_volume(&name).await.unwrap().mountpoint;
        let state =
            serde_json::json!({"generation": generation, "staging_id": "", "outdated": outdated});
        std::fs::write(format!("{dir}~state"), state.to_string()).unwrap();
        name
    };
    let moved = with_state(1, false).await;
    let others = [with_state(1, true).await, with_state(0, false).await];
    let volumes = Volumes::new(driver(&bench), Arc::new(NoTasks));
    volumes.remember("").await;
    let awaiting = volumes.awaiting_first_task().await.unwrap();
    assert!(
        awaiting.contains(&moved),
        "also after a start of the daemon"
    );
    assert!(!others.iter().any(|name| awaiting.contains(name)));

    volumes.remember(&moved).await;
    assert!(
        !volumes
            .awaiting_first_task()
            .await
            .unwrap()
            .contains(&moved)
    );
    for name in others.into_iter().chain([moved]) {
        volumes.remove(&name).await.unwrap();
    }
}
