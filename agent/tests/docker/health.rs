//! Health checks.

use skep_agent::executor::{Adopted, Failure};
use skep_proto::v1::{self, TaskState};
use tokio::time::timeout;

use crate::support::{Bench, TIMEOUT, bench, with};

/// A task that runs `line`. It is healthy as long as the file `/ok` exists.
fn checked(bench: &Bench, line: &str) -> v1::Task {
    with(bench.shell(line), |spec| {
        spec.healthcheck = Some(v1::HealthConfig {
            test: ["CMD", "cat", "/ok"].map(str::to_owned).into(),
            interval: Some(skep_proto::Duration {
                seconds: 0,
                nanos: 200_000_000,
            }),
            retries: 2,
            ..Default::default()
        });
    })
}

#[tokio::test]
async fn a_start_waits_until_the_container_is_healthy_and_an_unhealthy_one_is_stopped() {
    let Some(bench) = bench().await else { return };
    let line = "trap 'exit 0' TERM; touch /ok; while :; do sleep 0.1; done";
    let task = checked(&bench, line);
    let mut controller = bench.prepared(&task).await;
    timeout(TIMEOUT, controller.start()).await.unwrap().unwrap();
    let id = controller.container().unwrap().container_id;
    let found = bench.docker.inspect_container(&id, None).await.unwrap();
    let health = found.state.unwrap().health.unwrap().status.unwrap();
    assert_eq!(health.to_string(), "healthy");

    let exec = bollard::exec::StartExecOptions::default();
    let config = bollard::models::ExecConfig {
        cmd: Some(vec!["rm".into(), "/ok".into()]),
        ..Default::default()
    };
    let created = bench.docker.create_exec(&id, config).await.unwrap();
    let _running = bench
        .docker
        .start_exec(&created.id, Some(exec))
        .await
        .unwrap();
    let exit = timeout(TIMEOUT, controller.wait()).await.unwrap().unwrap();
    assert!(
        !exit.is_success(),
        "an unhealthy task fails even with exit code 0: {exit:?}"
    );
    assert!(exit.reason.contains("unhealthy"), "{}", exit.reason);
    assert_eq!(
        controller.wait().await.unwrap(),
        exit,
        "a second wait returns the same exit"
    );
    controller.remove().await.unwrap();
}

#[tokio::test]
async fn a_container_that_is_never_healthy_fails_at_the_start() {
    let Some(bench) = bench().await else { return };
    let task = checked(&bench, "trap 'exit 0' TERM; while :; do sleep 0.1; done");
    let mut controller = bench.prepared(&task).await;
    let result = timeout(TIMEOUT, controller.start()).await.unwrap();
    let Err(Failure::Fatal(why)) = result else {
        panic!("the start should fail: {result:?}")
    };
    assert!(why.contains("unhealthy container"), "{why}");
    controller.remove().await.unwrap();
}

#[tokio::test]
async fn a_start_that_waits_for_health_can_be_resumed_and_stopped() {
    let Some(bench) = bench().await else { return };
    let mut task = checked(
        &bench,
        "trap 'exit 0' TERM; echo ready; while :; do sleep 0.1; done",
    );
    task = with(task, |spec| {
        spec.healthcheck.as_mut().unwrap().retries = 1_000_000;
    });
    let mut first = bench.prepared(&task).await;
    let brief = std::time::Duration::from_secs(1);
    assert!(
        timeout(brief, first.start()).await.is_err(),
        "the start waits for the health check"
    );
    bench.has_printed(&task).await;
    drop(first);
    let mut second = bench.controller(&task);
    let adopted = second.adopt(TaskState::Starting).await;
    assert_eq!(adopted, Ok(Adopted::Absent), "the task is still starting");
    assert!(
        timeout(brief, second.start()).await.is_err(),
        "the start waits for the health check"
    );
    second.shutdown().await.unwrap();
    assert_eq!(second.container().unwrap().exit_code, 0);
    second.remove().await.unwrap();
}

#[tokio::test]
async fn a_start_tells_that_the_container_has_ended_before_it_was_healthy() {
    let Some(bench) = bench().await else { return };
    for line in ["exit 3", "sleep 0.1; exit 3"] {
        let mut controller = bench.prepared(&checked(&bench, line)).await;
        timeout(TIMEOUT, controller.start()).await.unwrap().unwrap();
        assert!(controller.has_ended_before_health(), "{line}");
        assert_eq!(controller.wait().await.unwrap().code, Some(3));
        controller.remove().await.unwrap();
    }
}
