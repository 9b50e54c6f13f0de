//! Managers that restart with new addresses, in any order, or as a new single-member cluster.

use std::path::{Path, PathBuf};

use skep_proto::v1::{RemoveNodeRequest, UpdateClusterRequest, node_status::State};
use skep_tests::cluster::Cluster;

#[tokio::test(flavor = "multi_thread")]
async fn r10_managers_can_crash_and_restart_in_any_order() {
    let mut cluster = Cluster::start(3, 0).await;
    let web = cluster.create("web", 0, &["sleep", "1"]).await;
    let managers = cluster.managers();
    let orders = [
        [0, 1, 2],
        [0, 2, 1],
        [1, 0, 2],
        [1, 2, 0],
        [2, 0, 1],
        [2, 1, 0],
    ];
    for (round, order) in (0..).zip(orders) {
        // At the restart, no manager knows whether this write is committed.
        cluster.scale(&web.id, round % 3).await;
        for manager in [round, round + 1, round + 2] {
            let manager = &managers[manager as usize % managers.len()];
            match round % 2 {
                0 => cluster.kill(manager).await,
                _ => cluster.stop(manager).await,
            }
        }
        for manager in order {
            cluster.restart(&managers[manager]).await;
        }
        cluster.leader().await;
        cluster.all_ready().await;
    }
    cluster.scale(&web.id, 3).await;
    cluster.running(&web.id, 3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn r25_managers_can_restart_with_new_addresses() {
    let mut cluster = Cluster::start(3, 0).await;
    let web = cluster.create("web", 1, &["sleep", "1"]).await;
    // The managers move one after the other, including the leader.
    for manager in [cluster.leader().await, cluster.follower().await] {
        cluster.kill(&manager).await;
        cluster.restart_elsewhere(&manager, None).await;
        cluster.managers_are_known().await;
    }
    // All managers move at the same time. Only the address of the first one is known.
    let managers = cluster.managers();
    for manager in &managers {
        cluster.stop(manager).await;
    }
    cluster.restart_elsewhere(&managers[0], None).await;
    let contact = cluster.addr(&managers[0]);
    for manager in &managers[1..] {
        let contact = Some(contact.clone());
        cluster.restart_elsewhere(manager, contact).await;
    }
    cluster.managers_are_known().await;
    cluster.all_ready().await;
    cluster.scale(&web.id, 2).await;
    cluster.running(&web.id, 2).await;
    // The addresses that clients see.
    for node in cluster.node_objects().await.unwrap() {
        let name = &node.description.as_ref().unwrap().hostname;
        assert_eq!(node.manager_status.unwrap().addr, cluster.addr(name));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn r32_a_single_manager_can_form_a_new_cluster() {
    let mut cluster = Cluster::start(3, 1).await;
    let web = cluster.create("web", 2, &["sleep", "1"]).await;
    cluster.running(&web.id, 2).await;
    cluster
        .set_heartbeat(std::time::Duration::from_secs(1))
        .await;
    let managers = cluster.managers();
    for manager in &managers {
        cluster.kill(manager).await;
    }
    cluster.force("manager-2").await;
    assert_eq!(cluster.leader().await, "manager-2");
    cluster.managers_are_known().await;
    // The worker reconnects by itself. The lost managers get the state DOWN.
    cluster.node_is("worker-1", State::Ready).await;
    cluster.node_is("manager-1", State::Down).await;
    cluster.node_is("manager-3", State::Down).await;
    cluster.scale(&web.id, 4).await;
    cluster.running(&web.id, 4).await;
    // If a lost manager starts again, it gets an error and changes nothing.
    cluster.restart("manager-1").await;
    cluster.steps_down("manager-1").await;
    cluster.stop("manager-1").await;
    cluster.managers_are_known().await;
    // It can be removed from the list of nodes.
    let lost = cluster.node_object("manager-3").await.id;
    let mut control = cluster.control().await;
    let removed = control.remove_node(RemoveNodeRequest {
        node_id: lost,
        force: true,
    });
    removed.await.unwrap();
    // The manager resumes the same cluster when it restarts, with or without `--force-new-cluster`.
    cluster.stop("manager-2").await;
    cluster.force("manager-2").await;
    cluster.leader().await;
    cluster.kill("manager-2").await;
    cluster.restart("manager-2").await;
    cluster.running(&web.id, 4).await;
    // New managers can join.
    cluster.add("manager-4", true).await;
    cluster.managers_are_known().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_election_timeout_applies_after_a_restart() {
    let mut cluster = Cluster::start(3, 0).await;
    let object = cluster.object().await;
    let mut spec = object.spec().clone();
    spec.raft_mut().heartbeat_tick = 2;
    spec.raft_mut().election_tick = 30;
    let update = |spec| UpdateClusterRequest {
        cluster_id: object.id.clone(),
        cluster_version: object.meta().version,
        spec: Some(spec),
        rotation: None,
    };
    let mut refused = spec.clone();
    refused.raft_mut().heartbeat_tick = 30;
    let mut control = cluster.control().await;
    let refused = control.update_cluster(update(refused));
    let refused = refused.await.unwrap_err();
    assert!(
        refused.message().contains("greater than heartbeat tick"),
        "{refused}"
    );
    control.update_cluster(update(spec)).await.unwrap();
    let managers = cluster.managers();
    for manager in &managers {
        cluster.stop(manager).await;
    }
    let started = std::time::Instant::now();
    for manager in &managers {
        cluster.restart(manager).await;
    }
    cluster.leader().await;
    // The election timeout is at least 30 ticks of 100 ms now. Before it was 10 to 15.
    let waited = started.elapsed();
    assert!(waited >= std::time::Duration::from_secs(2), "{waited:?}");
    cluster.all_ready().await;
}

/// Returns the newest segment of a manager's log.
fn newest_segment(raft: &Path) -> PathBuf {
    let files = std::fs::read_dir(raft).unwrap().map(|file| file.unwrap());
    let files = files.map(|file| file.path());
    let is_segment = |file: &PathBuf| file.display().to_string().contains("/segment-");
    files.filter(is_segment).max().unwrap()
}

/// Follows the advice in the error, with and without other managers.
#[tokio::test(flavor = "multi_thread")]
async fn the_error_for_a_truncated_log_says_what_to_do() {
    let mut cluster = Cluster::start(3, 0).await;
    let follower = cluster.follower().await;
    cluster.kill(&follower).await;
    let raft = cluster.state_dir(&follower).join("raft");
    let segment = newest_segment(&raft);
    std::fs::remove_file(&segment).unwrap();
    let refused = cluster.refuses_to_start(&follower).await;
    let name = segment.file_name().unwrap().to_str().unwrap();
    for part in [raft.to_str().unwrap(), name, "is missing", "--join-addr"] {
        assert!(refused.contains(part), "no {part} in {refused}");
    }
    cluster.wipe(&follower);
    let contact = cluster.addr(&cluster.leader().await);
    cluster.restart_elsewhere(&follower, Some(contact)).await;
    cluster.voters_are(3).await;

    // Without other managers, only a backup of the state directory helps.
    let managers = cluster.managers();
    for manager in &managers {
        cluster.kill(manager).await;
    }
    let left = &managers[0];
    let raft = cluster.state_dir(left).join("raft");
    let segment = newest_segment(&raft);
    let copy = std::fs::read(&segment).unwrap();
    std::fs::write(&segment, &copy[..copy.len() / 2]).unwrap();
    let refused = cluster.refuses_to_start(left).await;
    assert!(refused.contains("--force-new-cluster"), "{refused}");
    std::fs::write(&segment, copy).unwrap();
    cluster.force(left).await;
    cluster.voters_are(1).await;
}

/// A failed start must release all resources before it returns the error.
#[tokio::test(flavor = "multi_thread")]
async fn r34_a_manager_that_cannot_start_leaves_nothing_running() {
    let mut cluster = Cluster::start(2, 0).await;
    let (first, second) = ("manager-1", "manager-2");
    cluster.stop(second).await;
    // The log belongs to another manager.
    let raft = cluster.state_dir(second).join("raft");
    let aside = raft.with_file_name("aside");
    std::fs::rename(&raft, &aside).unwrap();
    let mut stranger = Cluster::start(1, 0).await;
    stranger.stop(first).await;
    std::fs::rename(stranger.state_dir(first).join("raft"), &raft).unwrap();
    for _ in 0..2 {
        let refused = cluster.refuses_to_start(second).await;
        assert!(refused.contains("the raft log belongs to"), "{refused}");
    }
    // The port, the socket, the log and the directory are free again.
    std::fs::remove_dir_all(&raft).unwrap();
    std::fs::rename(&aside, &raft).unwrap();
    cluster.restart(second).await;
    cluster.leader().await;
    cluster.all_ready().await;
}
