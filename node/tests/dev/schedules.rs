//! Scheduled jobs with real tasks.

use std::{fs, path::Path};

use swarmctl::Exit;

use crate::{cluster::Dev, command_line::swarmctl, wait::eventually};

async fn run(dir: &Path, line: &str) -> (Exit, String) {
    let words = shlex::split(line).unwrap();
    let (exit, out) = swarmctl(dir, &Vec::from_iter(words.iter().map(String::as_str))).await;
    (exit, out + &fs::read_to_string(dir.join("err")).unwrap())
}

async fn prints(dir: &Path, line: &str, exit: Exit, expected: &str) {
    let result = run(dir, line).await;
    assert!(
        result.0 == exit && result.1.contains(expected),
        "{line}: {result:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scheduled_job_runs_once_for_each_run_while_its_leader_is_killed() {
    let dir = tempfile::tempdir().unwrap();
    let (path, file) = (dir.path(), dir.path().join("ticks"));
    let mut dev = Dev::start(path, &["--workers", "1"]).await;
    let create = format!(
        "service create --name tick --schedule '@every 1s' --constraint node.role==worker -- sh -c 'echo >> {}'",
        file.display()
    );
    prints(path, &create, Exit::Ok, "Next run: ").await;
    let ticks = || fs::read(&file).map_or(0, |it| it.len() as u64);
    let reach = |count| {
        eventually("further runs", async move || {
            (ticks() >= count).then_some(())
        })
    };
    reach(2).await;
    let leader = dev.leader().await;
    dev.kill(&leader).await;
    reach(ticks() + 3).await;
    dev.start_again(&leader).await;
    let update = "service update --schedule '0 0 29 2 *' tick";
    eventually("the update", async || {
        (run(path, update).await.0 == Exit::Ok).then_some(())
    })
    .await;
    eventually("the end of the last run", async || {
        let (_, text) = run(path, "service ls").await;
        (text.contains("Succeeded") && text.contains("-02-29 00:00:00 UTC")).then_some(())
    })
    .await;
    let status = dev.service("tick").await.job_status.unwrap();
    assert_eq!(ticks(), status.job_iteration().index);
    dev.interrupt().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_run_on_request_ends_with_its_result() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path();
    let mut dev = Dev::start(path, &["--managers", "1", "--workers", "0"]).await;
    let create = "service create --name report --schedule '0 9 29 2 *' --schedule-timezone Asia/Tokyo \
                  --restart-condition none -- false";
    for (line, exit, expected) in [
        (create, Exit::Ok, "-02-29 09:00:00 JST"),
        (
            "service run report",
            Exit::NotConverged,
            "run 1 of report has failed",
        ),
        ("service update report -- sleep 1000", Exit::Ok, "Next run"),
        (
            "service ls --format '{{.Name}} {{.LastRun}}'",
            Exit::Ok,
            "report Failed",
        ),
        (
            "service run --timeout 1s report",
            Exit::NotConverged,
            "run 2 of report has not ended",
        ),
        ("service run report", Exit::Failed, "--replace"),
        ("service update report -- true", Exit::Ok, "Next run"),
        ("service run --replace report", Exit::Ok, "job complete"),
        (
            "service runs --format '{{.Run}} {{.Result}}' report",
            Exit::Ok,
            "3 Succeeded\n2 Replaced\n1 Failed\n",
        ),
        (
            "service runs --format json report",
            Exit::Ok,
            "\"timeZone\": \"Asia/Tokyo\"",
        ),
        (
            "service update --schedule @daily demo",
            Exit::Failed,
            "only a job",
        ),
        (
            "service update --schedule '' report",
            Exit::Ok,
            "job complete",
        ),
        ("service runs report", Exit::Failed, "has no schedule"),
    ] {
        prints(path, line, exit, expected).await;
    }
    dev.interrupt().await;
}
