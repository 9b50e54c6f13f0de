//! The files that the start of a manager depends on, each empty and cut short.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use skep_client::Client;
use skep_proto::v1::UpdateClusterRequest;
use tokio::process::Command;

use super::{Manager, contents, eventually, node, refused, socket};

/// The result of a start with a damaged file.
#[derive(Clone, Copy)]
enum Outcome {
    /// The manager runs and has lost nothing.
    Mended,
    /// The error names the file, and has this remedy.
    Named(&'static str),
}
use Outcome::{Mended, Named};

/// The beginnings of the paths in a state directory.
const FILES: [(&str, Outcome); 20] = [
    ("addresses.json", Named("delete it")),
    ("advertised", Mended),
    ("audit/", Mended),
    ("certificates/swarm-node.crt", Named("restore")),
    ("certificates/swarm-node.key", Named("restore")),
    ("certificates/swarm-node.spare.crt", Mended),
    ("certificates/swarm-root-ca.crt", Named("another node")),
    ("docker-host", Mended),
    ("engine", Mended),
    ("executor", Mended),
    ("format", Mended),
    ("joined", Mended),
    ("joining", Mended),
    ("paired-engine.json", Mended),
    ("raft/db", Named("restore")),
    ("raft/format", Named("restore")),
    ("raft/segment-", Named("restore")),
    ("raft/snapshot-", Named("restore")),
    ("raft/spare", Mended),
    ("swarmd.lock", Mended),
];

/// The files that this manager does not write by itself.
const OTHERS: [(&str, &str); 8] = [
    (
        "addresses.json",
        r#"{"listen":"127.0.0.1:0","advertise":""}"#,
    ),
    (
        "certificates/swarm-node.spare.crt",
        "-----BEGIN CERTIFICATE-----\n",
    ),
    ("docker-host", "unix:///no/such/engine.sock"),
    (
        "engine",
        r#"{"host":"unix:///no/such/engine.sock","node_id":"e1"}"#,
    ),
    ("executor", "process\n"),
    ("format", "3\n"),
    ("joining", "127.0.0.1:4242"),
    ("paired-engine.json", "{}"),
];

/// The last setting that the manager has acknowledged.
const HISTORY_LIMIT: i64 = 42;

fn command(dir: &Path, log: &str) -> Command {
    let mut command = node(dir);
    command.args([
        "--join-once",
        "--raft-log",
        log,
        "--docker-host",
        "unix:///no/such/engine.sock",
    ]);
    command
}

/// Returns the files of a stopped manager whose log has a snapshot and later entries.
async fn intact(dir: &Path, log: &str) -> BTreeMap<PathBuf, Vec<u8>> {
    let manager = Manager::spawn(dir, command(dir, log)).await;
    let update = async |interval: u64, history_limit: i64| {
        eventually("the update", async || {
            let cluster = manager.cluster().await;
            let mut spec = cluster.spec().clone();
            spec.raft_mut().snapshot_interval = interval;
            spec.orchestration_mut().task_history_retention_limit = history_limit;
            let request = UpdateClusterRequest {
                cluster_version: cluster.meta().version,
                cluster_id: cluster.id,
                spec: Some(spec),
                ..Default::default()
            };
            let client = Client::connect(&socket(dir)).await.ok()?;
            client.control().update_cluster(request).await.ok()
        })
        .await;
    };
    eventually("a snapshot", async || {
        update(1, 1).await;
        let is_snapshot = |path: &PathBuf| path.to_string_lossy().contains("raft/snapshot-");
        contents(dir).keys().any(is_snapshot).then_some(())
    })
    .await;
    update(10_000, HISTORY_LIMIT).await;
    manager.stop().await;
    // `contents` leaves out the files with this name.
    let format = dir.join("raft/format");
    let written = contents(dir)
        .into_iter()
        .chain([(format.clone(), fs::read(format).unwrap())]);
    let written = written.map(|(path, bytes)| (path.strip_prefix(dir).unwrap().to_owned(), bytes));
    let others = OTHERS.into_iter().chain([("swarmd.lock", "4711")]);
    written
        .chain(others.map(|(name, text)| (name.into(), text.into())))
        .collect()
}

/// Returns the identity and the log in a state directory.
fn precious(dir: &Path) -> [BTreeMap<PathBuf, Vec<u8>>; 2] {
    ["certificates", "raft"].map(|name| contents(&dir.join(name)))
}

async fn check(dir: &Path, log: &str, file: &Path, outcome: Outcome) {
    let mut command = command(dir, log);
    if file == Path::new("executor") {
        command.env("SWARM_EXECUTOR", "auto");
    }
    match outcome {
        Mended => {
            let manager = Manager::spawn(dir, command).await;
            let cluster = manager.cluster().await;
            assert_eq!(
                cluster.spec().orchestration().task_history_retention_limit,
                HISTORY_LIMIT
            );
            manager.stop().await;
        }
        Named(remedy) => {
            let before = precious(dir);
            let name = file.file_name().unwrap().to_str().unwrap();
            refused(command, &[dir.to_str().unwrap(), name, remedy]).await;
            assert!(precious(dir) == before, "the start has changed files");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_damaged_file_is_mended_or_named() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path().join("damaged");
    // Most of the file of sled is unused space.
    for (log, part, divisor) in [("segments", "", 2), ("sled", "raft/db", 10_000)] {
        let files = intact(&temporary.path().join(log), log).await;
        // The agent has its own tests for its files.
        let tried = files.iter().filter(|(file, bytes)| {
            file.starts_with(part)
                && !["worker", "state.json"]
                    .iter()
                    .any(|name| file.starts_with(name))
                && !bytes.is_empty()
        });
        for (file, bytes) in tried {
            let mut rows = FILES.iter();
            let row = rows.find(|(start, _)| file.to_str().unwrap().starts_with(start));
            let (_, outcome) = row.unwrap_or_else(|| panic!("{} has no row", file.display()));
            for length in [0, bytes.len() / divisor] {
                eprintln!("{log}: {} with {length} bytes", file.display());
                for (name, content) in &files {
                    fs::create_dir_all(dir.join(name).parent().unwrap()).unwrap();
                    fs::write(dir.join(name), content).unwrap();
                }
                fs::write(dir.join(file), &bytes[..length]).unwrap();
                check(&dir, log, file, *outcome).await;
                fs::remove_dir_all(&dir).unwrap();
            }
        }
    }
}
