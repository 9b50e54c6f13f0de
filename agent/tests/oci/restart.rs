//! Containers while the daemon is restarted.

use std::fs;

use skep_agent::{
    end_leftovers,
    executor::{Adopted, Executor as _},
};
use skep_proto::v1::TaskState;
use tokio::time::timeout;

use crate::support::{Bench, TIMEOUT, benches, executor, scripted_bench, until};

#[tokio::test]
async fn a_running_container_is_adopted() {
    for bench in benches().await {
        let task = bench.shell("sleep 1; echo later; exit 6");
        let first = bench.started(&task).await;
        let status = first.container();
        drop(first);
        let mut second = bench.controller(&task);
        assert_eq!(second.adopt(TaskState::Running).await, Ok(Adopted::Running));
        assert_eq!(second.container(), status, "the container is the same");
        let exit = timeout(TIMEOUT, second.wait()).await.unwrap().unwrap();
        assert_eq!(exit.code, Some(6), "the monitor has its exit code");
        assert_eq!(bench.logs(&task).await, "later\n");
        second.remove().await.unwrap();
        bench.assert_clean(&task);
    }
}

#[tokio::test]
async fn the_exit_code_is_known_after_an_end_without_the_daemon() {
    for bench in benches().await {
        let task = bench.shell("exit 7");
        let first = bench.started(&task).await;
        drop(first);
        let end = task.dir.join("end.json");
        until("the container has ended", async || end.exists()).await;
        let mut second = bench.controller(&task);
        assert_eq!(second.adopt(TaskState::Running).await, Ok(Adopted::Running));
        let exit = timeout(TIMEOUT, second.wait()).await.unwrap().unwrap();
        assert_eq!(exit.code, Some(7));
        assert_eq!(second.container().unwrap().exit_code, 7);
        second.remove().await.unwrap();
        bench.assert_clean(&task);
    }
}

#[tokio::test]
async fn a_task_that_never_started_is_not_found() {
    for bench in benches().await {
        let task = bench.shell("true");
        let mut controller = bench.controller(&task);
        assert_eq!(
            controller.adopt(TaskState::Ready).await,
            Ok(Adopted::Absent)
        );
        controller.remove().await.unwrap();
    }
}

#[tokio::test]
async fn containers_of_unknown_tasks_are_removed() {
    for bench in benches().await {
        an_unknown_container_is_removed(&bench).await;
    }
}

#[tokio::test]
async fn an_unknown_container_is_removed_although_its_monitor_has_deleted_it_first() {
    // A real runtime fails in this way if the monitor removes the container's state at the same time.
    let script = r#"
        case "$*" in *" delete "*) if mkdir "$0.failed"; then $runc "$@"; exit 1; fi ;; esac
        exec $runc "$@""#;
    let dir = tempfile::tempdir().unwrap();
    if let Some(bench) = scripted_bench(dir.path(), script).await {
        an_unknown_container_is_removed(&bench).await;
        assert!(dir.path().join("runc.failed").exists());
    }
}

async fn an_unknown_container_is_removed(bench: &Bench) {
    let task = bench.shell("sleep 1000");
    drop(bench.started(&task).await);
    let next = executor(bench.dir.path(), None).await;
    next.resume("node", bench.dir.path(), &[]);
    let id = task.task.id.as_str();
    let mounts = || fs::read_to_string("/proc/self/mountinfo").unwrap();
    until("the container is removed", async || !mounts().contains(id)).await;
    bench.assert_clean(&task);
}

#[tokio::test]
async fn nothing_prevents_the_deletion_of_a_state_directory() {
    for bench in benches().await {
        let task = bench.shell("sleep 1000");
        drop(bench.started(&task).await);
        let id = task.task.id.as_str();
        let is_mounted = || {
            fs::read_to_string("/proc/self/mountinfo")
                .unwrap()
                .contains(id)
        };
        assert!(is_mounted());
        end_leftovers(bench.dir.path()).unwrap();
        assert!(!is_mounted());
        for dir in ["images", "worker"] {
            fs::remove_dir_all(bench.dir.path().join(dir)).unwrap();
        }
        bench.assert_clean(&task);
    }
}
