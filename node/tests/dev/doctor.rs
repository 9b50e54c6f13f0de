//! `swarmctl doctor` in a cluster whose managers are killed.

use std::{fs, path::Path};

use swarmctl::{Exit, Io, run_with};

use crate::{cluster::Dev, wait::eventually};

/// Runs the doctor on the first manager. Returns its result and its output.
async fn doctor(dir: &Path) -> (Exit, String) {
    let report = dir.join("report");
    let mut io = Io {
        out: Box::new(fs::File::create(&report).unwrap()),
        err: Box::new(std::io::sink()),
        out_is_terminal: false,
        err_is_terminal: false,
        columns: None,
        colours: false,
        input: None,
    };
    let socket = format!("--socket={}/manager-1/swarmd.sock", dir.display());
    let words = ["swarmctl", &socket, "doctor"].map(Into::into);
    let exit = Box::pin(run_with(words, &mut io)).await;
    (exit, fs::read_to_string(report).unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_doctor_finds_lost_managers() {
    let dir = tempfile::tempdir().unwrap();
    let mut dev = Dev::start(dir.path(), &["--workers", "0"]).await;
    // The disk of this machine may be nearly full, so the report need not be empty.
    eventually("a report without lost managers", async || {
        let (_, text) = doctor(dir.path()).await;
        (text.contains("Checked:") && !text.contains("are reachable")).then_some(())
    })
    .await;
    for (lost, problem) in [
        ("manager-3", "2 of 3 managers are reachable"),
        ("manager-2", "--force-new-cluster"),
    ] {
        dev.kill(lost).await;
        let exit = eventually(problem, async || {
            let (exit, text) = doctor(dir.path()).await;
            text.contains(problem).then_some(exit)
        });
        assert_eq!(exit.await, Exit::Critical);
    }
    dev.interrupt().await;
}
