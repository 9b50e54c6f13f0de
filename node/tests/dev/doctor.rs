//! `swarmctl doctor` in a cluster whose managers are killed.

use swarmctl::Exit;

use crate::{cluster::Dev, command_line::swarmctl, wait::eventually};

#[tokio::test(flavor = "multi_thread")]
async fn the_doctor_finds_lost_managers() {
    let dir = tempfile::tempdir().unwrap();
    let mut dev = Dev::start(dir.path(), &["--workers", "0"]).await;
    // The disk of this machine may be nearly full, so the report need not be empty.
    eventually("a report without lost managers", async || {
        let (_, text) = swarmctl(dir.path(), &["doctor"]).await;
        (text.contains("Checked:") && !text.contains("are reachable")).then_some(())
    })
    .await;
    for (lost, problem) in [
        ("manager-3", "2 of 3 managers are reachable"),
        ("manager-2", "--force-new-cluster"),
    ] {
        dev.kill(lost).await;
        let exit = eventually(problem, async || {
            let (exit, text) = swarmctl(dir.path(), &["doctor"]).await;
            text.contains(problem).then_some(exit)
        });
        assert_eq!(exit.await, Exit::Critical);
    }
    dev.interrupt().await;
}
