//! A daemon that waits for `docker swarm init` or `docker swarm join`, like a new engine.

use std::path::Path;

use skep_security::ReservedPort;

use super::{Daemon, Docker, has_client};

const NO_MANAGER: &str = "This node is not a swarm manager. Use \"docker swarm init\" or \"docker swarm join\" to \
                          connect this node to swarm and try again.";

async fn idle(dir: &Path) -> (Daemon, Docker) {
    let daemon = Daemon::start(dir, &["--idle"]).await;
    let docker = daemon.docker();
    (daemon, docker)
}

/// Returns the only word in a text that has the given prefix.
fn word<'a>(text: &'a str, start: &str) -> &'a str {
    let mut words = text.split_whitespace().filter(|it| it.starts_with(start));
    let word = words.next().unwrap_or_else(|| panic!("no {start}: {text}"));
    assert_eq!(words.next(), None);
    word
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_daemon_founds_joins_leaves_and_starts_anew() {
    if !has_client() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let (manager, docker) = idle(&dir.path().join("one")).await;
    docker.is("inactive false").await;
    docker.refuses("node ls", NO_MANAGER).await;
    docker
        .refuses("swarm leave", "This node is not part of a swarm")
        .await;
    docker.refuses("swarm unlock", "not part of a swarm").await;
    docker
        .refuses("swarm init --default-addr-pool 10.0.0.0/33", "10.0.0.0/33")
        .await;
    docker.is("inactive false").await;

    let addr = ReservedPort::on_loopback().unwrap();
    let init = format!(
        "swarm init --listen-addr {addr} --advertise-addr {addr} --task-history-limit 3 --default-addr-pool \
         10.77.0.0/16 --default-addr-pool-mask-length 26 --data-path-port 7777"
    );
    let told = docker.prints(&init, "Swarm initialized").await;
    docker.is("active true").await;
    docker.prints("node ls", "Leader").await;
    docker.refuses(&init, "already part of a swarm").await;
    docker
        .prints(
            "info -f '{{.Swarm.Cluster.Spec.Orchestration.TaskHistoryRetentionLimit}} \
             {{.Swarm.Cluster.DefaultAddrPool}} {{.Swarm.Cluster.SubnetSize}} {{.Swarm.Cluster.DataPathPort}}'",
            "3 [10.77.0.0/16] 26 7777",
        )
        .await;

    let (worker, second) = idle(&dir.path().join("two")).await;
    let token = word(&told, "SWMTKN-").to_owned();
    let other = format!(
        "{}{}",
        &token[..token.len() - 1],
        if token.ends_with('0') { 1 } else { 0 }
    );
    second
        .refuses(&format!("swarm join --token {other} {addr}"), "token")
        .await;
    second.is("inactive false").await;
    // Others reach this worker at its own address after a promotion.
    let listen = ReservedPort::on_loopback().unwrap();
    let join = format!("swarm join --listen-addr {listen} --token {token} {addr}");
    second.prints(&join, "joined a swarm as a worker").await;
    second.is("active false").await;
    second
        .refuses("node ls", "Worker nodes can't be used")
        .await;
    docker
        .eventually_prints("node inspect -f '{{.Status.State}}' two", "ready")
        .await;
    docker.prints("node promote two", "promoted").await;
    second
        .eventually_prints("info -f '{{.Swarm.ControlAvailable}}'", "true")
        .await;
    let seen = second
        .prints("node inspect -f '{{.ManagerStatus.Addr}}' two", "")
        .await;
    assert_eq!(seen, listen.to_string());
    second.refuses("swarm leave", "--force").await;
    second
        .prints("swarm leave --force", "Node left the swarm")
        .await;
    second.is("inactive false").await;
    worker.stop().await;

    // The next start reuses the address given to `docker swarm init`.
    manager.stop().await;
    let (manager, docker) = idle(&dir.path().join("one")).await;
    let nodes = docker
        .prints("node inspect -f '{{.ManagerStatus.Addr}}' self", "")
        .await;
    assert_eq!(nodes, addr.to_string());
    docker
        .refuses(
            "swarm leave",
            "Removing the last manager erases all current state",
        )
        .await;
    docker
        .prints("swarm leave --force", "Node left the swarm")
        .await;
    docker.is("inactive false").await;
    docker.refuses("node ls", NO_MANAGER).await;
    docker
        .prints("swarm init --listen-addr 127.0.0.1:0", "Swarm initialized")
        .await;
    let nodes = docker.prints("node ls -q", "").await;
    assert_eq!(nodes.lines().count(), 1);
    manager.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_manager_forms_a_new_cluster_on_request() {
    if !has_client() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let (manager, docker) = idle(&dir.path().join("one")).await;
    let addr = ReservedPort::on_loopback().unwrap();
    let init = format!("swarm init --listen-addr {addr}");
    docker.prints(&init, "Swarm initialized").await;
    docker
        .prints("service create -d --name web process sleep 1000", "")
        .await;
    let (other, second) = idle(&dir.path().join("two")).await;
    let token = docker
        .prints("swarm join-token -q manager", "SWMTKN-")
        .await;
    let join = format!("swarm join --listen-addr 127.0.0.1:0 --token {token} {addr}");
    second.prints(&join, "joined a swarm as a manager").await;
    crate::wait::eventually("two managers", async || {
        let (_, found) = docker.run("info -f '{{.Swarm.Managers}}'", "").await;
        (found == "2").then_some(())
    })
    .await;
    // One manager out of two is not a quorum.
    other.kill().await;

    docker.refuses(&init, "already part of a swarm").await;
    docker
        .prints(&format!("{init} --force-new-cluster"), "Swarm initialized")
        .await;
    docker.prints("service ls", "web").await;
    let managers = docker.prints("info -f '{{.Swarm.Managers}}'", "").await;
    assert_eq!(managers, "1");
    manager.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_locked_manager_is_unlocked_or_leaves() {
    if !has_client() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let state = dir.path().join("one");
    let (manager, docker) = idle(&state).await;
    let told = docker
        .prints("swarm init --autolock --listen-addr 127.0.0.1:0", "SWMKEY-")
        .await;
    let key = word(&told, "SWMKEY-").to_owned();
    docker.prints("swarm unlock-key -q", &key).await;
    // The manager encrypts its key after it has answered.
    crate::wait::eventually("a locked key", async || {
        let file = std::fs::read_to_string(state.join("state/certificates/swarm-node.key"));
        file.unwrap().contains("ENCRYPTED").then_some(())
    })
    .await;
    manager.stop().await;

    let (manager, docker) = idle(&state).await;
    docker.is("locked false").await;
    docker.refuses("node ls", "Swarm is encrypted").await;
    docker.refuses("swarm leave", "Swarm is encrypted").await;
    let (unlocked, told) = docker
        .run(
            "swarm unlock",
            "SWMKEY-1-AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA",
        )
        .await;
    assert!(!unlocked && told.contains("invalid key provided"), "{told}");
    let (unlocked, told) = docker.run("swarm unlock", &key).await;
    assert!(unlocked, "{told}");
    docker.is("active true").await;
    docker.prints("swarm unlock-key -q", &key).await;
    manager.stop().await;

    let (manager, docker) = idle(&state).await;
    docker.is("locked false").await;
    docker
        .prints("swarm leave --force", "Node left the swarm")
        .await;
    docker.is("inactive false").await;
    docker
        .prints("swarm init --listen-addr 127.0.0.1:0", "Swarm initialized")
        .await;
    docker.is("active true").await;
    manager.stop().await;
}

/// Without `--idle`, the daemon founds a cluster by itself and exits after leaving, as with `swarmd leave`.
#[tokio::test(flavor = "multi_thread")]
async fn a_daemon_that_cannot_be_idle_ends_after_it_has_answered() {
    if !has_client() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let daemon = Daemon::start(&dir.path().join("one"), &[]).await;
    let docker = daemon.docker();
    docker.is("active true").await;
    docker.prints("swarm leave -f", "Node left the swarm").await;
    daemon.ends().await;
}
