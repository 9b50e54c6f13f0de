//! Workers that run containers without Docker, in a cluster that also has Docker engines.

use std::sync::Arc;

use skep_agent::executor::{
    oci::{OciExecutor, Settings},
    process::{Launcher, ProcessExecutor},
};
use skep_images::Store;
use skep_proto::v1::{Task, node_status::State, task_status::RuntimeStatus};
use skep_tests::cluster::eventually;

use crate::fixture::Fixture;

#[tokio::test(flavor = "multi_thread")]
async fn one_service_runs_on_engines_and_on_a_worker_without_one() {
    let Some(mut fixture) = Fixture::start().await else {
        return;
    };
    let dir = tempfile::tempdir().unwrap();
    let images = Store::open(dir.path(), skep_images::Settings::default());
    let images = images.await.unwrap();
    images.load(fixture.lab.archive()).await.unwrap();
    let settings = Settings {
        plugin_dirs: Vec::new(),
        launcher: Launcher {
            program: env!("CARGO_BIN_EXE_monitor").into(),
            args: Vec::new(),
        },
        runtime: None,
        criu: None,
        state_dir: dir.path().to_owned(),
        subnet: None,
    };
    let executor = OciExecutor::new(settings, images.clone(), ProcessExecutor::default());
    fixture.cluster.run_by(Arc::new(executor.unwrap()));
    fixture.cluster.add("worker-1", false).await;
    fixture.cluster.node_is("worker-1", State::Ready).await;
    let node = fixture.cluster.node_object("worker-1").await.id;

    let count = 2 * (fixture.engines.len() + 1);
    let web = fixture.sleepers("web", count as u64, |_| ()).await;
    let tasks = fixture.cluster.running(&web.id, count).await;
    for engine in &fixture.engines {
        assert_eq!(engine.containers_of(&web.id).len(), 2, "tasks are spread");
    }
    let own = |tasks: &[Task]| {
        let own = tasks.iter().filter(|task| task.node_id == node);
        let pid = |task: &Task| match &task.status().runtime_status {
            Some(RuntimeStatus::Container(container)) => container.pid,
            _ => 0,
        };
        let mut pids: Vec<_> = own.map(pid).collect();
        pids.sort_unstable();
        pids
    };
    let pids = own(&tasks);
    assert_eq!(pids.len(), 2);
    for pid in &pids {
        let line = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap();
        assert_eq!(line, "sleep\x00100000\x00");
    }

    // The containers keep running while the daemon is down.
    fixture.cluster.kill("worker-1").await;
    fixture.cluster.restart("worker-1").await;
    fixture.cluster.node_is("worker-1", State::Ready).await;
    let tasks = fixture.cluster.running(&web.id, count).await;
    assert_eq!(own(&tasks), pids);

    fixture.cluster.scale(&web.id, 0).await;
    eventually("no container", async || {
        images.roots().await.unwrap().is_empty().then_some(())
    })
    .await;
    let runs = |pid: &i32| std::path::Path::new("/proc").join(pid.to_string()).exists();
    assert!(!pids.iter().any(runs));
    // The bridge belongs to this directory, not to that of the node.
    fixture.cluster.kill("worker-1").await;
    skep_agent::end_leftovers(dir.path()).unwrap();
}
