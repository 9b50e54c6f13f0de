//! The commands that a user types beside `swarmd dev`.

use std::{fs, path::Path};

use swarmctl::{Exit, Io, run_with};

use crate::{cluster::Dev, wait::eventually};

/// Runs `swarmctl` with the sockets of three managers. Returns its result and its output, which is also in the file `out`.
/// Its error output is in the file `err`.
pub async fn swarmctl(dir: &Path, words: &[&str]) -> (Exit, String) {
    swarmctl_reading(dir, words, "").await
}

/// As [`swarmctl`], with this standard input.
pub async fn swarmctl_reading(dir: &Path, words: &[&str], input: &'static str) -> (Exit, String) {
    let out = dir.join("out");
    let mut io = Io {
        out: Box::new(fs::File::create(&out).unwrap()),
        err: Box::new(fs::File::create(dir.join("err")).unwrap()),
        out_is_terminal: false,
        err_is_terminal: false,
        columns: None,
        colours: false,
        input: Some(Box::new(input.as_bytes())),
    };
    let sockets = [1, 2, 3].map(|it| format!("{}/manager-{it}/swarmd.sock", dir.display()));
    let socket = format!("--socket={}", sockets.join(":"));
    let words = [&["swarmctl", &socket], words].concat();
    let exit = Box::pin(run_with(words.into_iter().map(Into::into), &mut io)).await;
    (exit, fs::read_to_string(out).unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn logs_continue_through_the_next_manager_without_a_gap() {
    let dir = tempfile::tempdir().unwrap();
    let mut dev = Dev::start(dir.path(), &["--workers", "1"]).await;
    let create = "service create --detach --name count --constraint node.role==worker -- sh -c";
    let mut create = Vec::from_iter(create.split(' '));
    create.push("i=0; while :; do echo $i; i=$((i + 1)); sleep 0.1; done");
    assert_eq!(swarmctl(dir.path(), &create).await.0, Exit::Ok);
    dev.task_processes("count", 1).await;
    let printed = || fs::read_to_string(dir.path().join("out")).unwrap();
    let more = async |lines| {
        let wanted = printed().lines().count() + lines;
        let has_arrived = async || (printed().lines().count() >= wanted).then_some(());
        eventually("more lines", has_arrived).await;
    };
    let kill = async {
        more(5).await;
        dev.kill("manager-1").await;
        more(10).await;
    };
    tokio::select! {
        biased;
        ended = swarmctl(dir.path(), &["service", "logs", "-f", "--raw", "count"]) => panic!("{ended:?}"),
        () = kill => {}
    }
    for (number, line) in printed().lines().enumerate() {
        assert_eq!(line, number.to_string());
    }
    dev.interrupt().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_nodes_of_the_cluster_are_offered_for_images() {
    let dir = tempfile::tempdir().unwrap();
    let mut dev = Dev::start(dir.path(), &["--managers", "1", "--workers", "1"]).await;
    let mut list = std::process::Command::new(env!("CARGO_BIN_EXE_swarmd"));
    let list = list.args(["image", "ls"]).env_remove("SWARM_STATE_DIR");
    let said = String::from_utf8(list.current_dir(dir.path()).output().unwrap().stderr).unwrap();
    let offered = said.split([' ', ',', '\n']).map(Path::new);
    let offered = Vec::from_iter(offered.filter(|it| it.starts_with(dir.path())));
    assert_eq!(
        offered,
        ["manager-1", "worker-1"].map(|it| dir.path().join(it)),
        "{said}"
    );
    dev.interrupt().await;
}
