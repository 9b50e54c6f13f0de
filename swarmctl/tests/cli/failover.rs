//! A context of `swarmctl cluster setup` uses any manager. A script takes the place of ssh.

use std::{
    fs,
    os::unix::fs::PermissionsExt as _,
    path::PathBuf,
    process::{Command, Output},
    time::{Duration, Instant},
};

use serde_json::{Value, json};
use skep_proto::{
    skep::{GetRaftStatusResponse, RaftStatusMember},
    v1::{Cluster, Node},
};

use crate::fake::{Fake, World, node};

const PROGRAM: &str = env!("CARGO_BIN_EXE_swarmctl");

/// A user whose context has the servers `n1`, `n2` and so on, as version 0.2.0 has stored it.
struct User(tempfile::TempDir);

impl User {
    fn new(urls: &[&str]) -> Self {
        let user = Self(tempfile::tempdir().unwrap());
        let servers = urls.iter().zip(1..);
        let servers = Value::from_iter(servers.map(|(url, number)| (format!("n{number}"), *url)));
        let context = json!({ "host": urls[0], "clusterId": "ours", "servers": servers });
        let contexts = json!({ "format": 1, "current": "prod", "contexts": { "prod": context } });
        fs::create_dir(user.0.path().join("swarmctl")).unwrap();
        fs::write(user.file(), contexts.to_string()).unwrap();
        // The last two arguments are the host and the command for its shell.
        let script = format!(
            r#"for word; do host=$last; last=$word; done
            echo "$host" >>"$XDG_CONFIG_HOME/logins"
            [ "$host" != dead ] || exec sleep 100
            exec sh -c "exec {PROGRAM} ${{last#swarmctl}}""#
        );
        let ssh = user.0.path().join("ssh");
        fs::write(&ssh, format!("#!/bin/sh\n{script}\n")).unwrap();
        fs::set_permissions(&ssh, fs::Permissions::from_mode(0o755)).unwrap();
        user
    }

    fn file(&self) -> PathBuf {
        self.0.path().join("swarmctl/contexts.json")
    }

    fn contexts(&self) -> Value {
        serde_json::from_slice(&fs::read(self.file()).unwrap()).unwrap()
    }

    /// Lists the nodes. This returns only after all processes have closed the standard error.
    async fn list(&self) -> Output {
        let mut command = Command::new(PROGRAM);
        command.args(["node", "ls", "--format", "{{.Hostname}}"]);
        command.env_clear().env("PATH", "/usr/bin:/bin");
        command.env("XDG_CONFIG_HOME", self.0.path());
        command.env("SWARM_SSH", self.0.path().join("ssh"));
        let run = tokio::task::spawn_blocking(move || command.output().unwrap());
        run.await.unwrap()
    }

    /// Returns the name of the manager that answers.
    async fn manager(&self) -> String {
        let output = self.list().await;
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    }
}

/// Starts the manager `id`, and returns its URL.
fn manager(id: &str, cluster_id: &str, leader_raft_id: u64) -> (Fake, String) {
    serve(&node(id, id), cluster_id, leader_raft_id)
}

/// Starts the manager of a cluster that was restored from a backup of the node `original`.
fn restored(id: &str, original: &str) -> (Fake, String) {
    let mut node = node(id, id);
    let labels = &mut node.spec_mut().annotations_mut().labels;
    labels.insert("skep.replaces".to_owned(), original.to_owned());
    serve(&node, "ours", 1)
}

fn serve(node: &Node, cluster_id: &str, leader_raft_id: u64) -> (Fake, String) {
    let id = &node.id;
    let mut cluster = Cluster {
        id: cluster_id.to_owned(),
        ..Default::default()
    };
    cluster.spec_mut().annotations_mut().name = "default".to_owned();
    let member = RaftStatusMember {
        node_id: id.to_owned(),
        ..Default::default()
    };
    let fake = Fake::new(World {
        nodes: vec![node.clone()],
        clusters: vec![cluster],
        raft: Some(GetRaftStatusResponse {
            leader_raft_id,
            members: vec![member],
            ..Default::default()
        }),
        ..Default::default()
    });
    let url = format!("ssh://{id}{}", fake.socket.display());
    (fake, url)
}

const DEAD: &str = "ssh://dead";
const WORKER: &str = "ssh://worker/no/such.sock";

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_server_is_passed_over_and_the_context_keeps_its_format() {
    let (_fake, url) = manager("n3", "ours", 1);
    let user = User::new(&[DEAD, WORKER, &url]);
    let (mut expected, start) = (user.contexts(), Instant::now());
    assert_eq!(user.manager().await, "n3");
    assert!(start.elapsed() < Duration::from_secs(20));
    expected["contexts"]["prod"]["host"] = url.into();
    assert_eq!(user.contexts(), expected);

    let logins = user.0.path().join("logins");
    fs::remove_file(&logins).unwrap();
    assert_eq!(user.manager().await, "n3");
    assert!(fs::read_to_string(logins).unwrap().starts_with("n3\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_manager_without_a_leader_is_the_last_choice() {
    let ((_first, cut_off), (_second, led)) = (manager("n1", "ours", 0), manager("n2", "ours", 1));
    assert_eq!(User::new(&[&cut_off, &led]).manager().await, "n2");
    assert_eq!(User::new(&[&cut_off, DEAD]).manager().await, "n1");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_manager_of_another_cluster_gets_no_command() {
    let (stranger, url) = manager("x1", "theirs", 1);
    for urls in [[&url, WORKER], [WORKER, &url]] {
        let output = User::new(&urls).list().await;
        let error = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(3), "{error}");
        assert!(
            error.contains("another cluster") && error.contains(WORKER),
            "{error}"
        );
    }
    assert_eq!(stranger.count("list_nodes"), 0);
    // This server has joined the same cluster again, as a new node.
    let (_fake, rejoined) = manager("x2", "ours", 1);
    assert_eq!(User::new(&[&url, &rejoined]).manager().await, "x2");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mixed_context_never_fails_over_to_the_restored_cluster() {
    let (_fake, rehearsal) = restored("n2", "n1");
    let output = User::new(&[WORKER, &rehearsal]).list().await;
    assert_eq!(output.status.code(), Some(3), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("restored"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mixed_context_does_not_choose_between_two_running_clusters() {
    let (_production, production) = manager("n2", "ours", 1);
    let ((_first, first), (_third, third)) = (restored("n1", "n2"), restored("n3", "n2"));
    for urls in [
        [&*first, &production, WORKER],
        [WORKER, &production, &third],
    ] {
        let user = User::new(&urls);
        let (before, output) = (user.contexts(), user.list().await);
        assert_eq!(output.status.code(), Some(1), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains("mixes two clusters"));
        assert_eq!(user.contexts(), before);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mixed_context_is_split_if_the_original_cluster_is_gone() {
    let (_fake, url) = restored("n1", "n2");
    let user = User::new(&[&url, WORKER]);
    assert_eq!(user.manager().await, "n1");
    let contexts = &user.contexts()["contexts"];
    assert_eq!(contexts["prod"]["servers"], json!({ "n1": url }));
    assert_eq!(
        contexts["prod-original"]["servers"],
        json!({ "n2": WORKER })
    );
}
