//! Tests of managers that return with a new address, and of groups that have lost their quorum.

use std::time::Duration;

use skep_raft::Error;
use tokio::time::timeout;

use crate::support::Cluster;

async fn ends_as_removed(cluster: &Cluster, manager: usize) {
    let raft = cluster.managers[manager].raft();
    let end = timeout(Duration::from_secs(20), raft.stopped()).await;
    let end = end.expect("the member ends").unwrap_err();
    assert!(matches!(*end, Error::Removed), "{end}");
}

/// Writes two entries. After that, every member knows all other members directly after a restart, because the
/// commit index of an entry is stored together with the next entry.
///
/// These tests need this, because nothing here forwards calls to the leader.
async fn store_the_members(cluster: &mut Cluster) {
    for name in ["one", "two"] {
        cluster.write(name).await;
        cluster.everyone_has(name).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn r25_a_manager_that_comes_back_elsewhere_is_found() {
    let mut cluster = Cluster::start(3).await;
    store_the_members(&mut cluster).await;
    let leader = cluster.leader().await;
    for manager in [leader, (leader + 1) % 3] {
        cluster.kill(manager);
        let name = format!("without{manager}");
        cluster.write(&name).await;
        cluster.restart_elsewhere(manager, None).await;
        cluster.all_know_the_addresses().await;
        cluster.everyone_has(&name).await;
    }
    cluster.write("after").await;
    cluster.everyone_has("after").await;
}

/// Without the manager that has moved, there is no quorum to write its new address to the log.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn r25_the_quorum_needs_the_manager_that_has_moved() {
    let mut cluster = Cluster::start(2).await;
    for manager in [0, 1] {
        cluster.write(&format!("write{manager}")).await;
        cluster.kill(manager);
        cluster.restart_elsewhere(manager, None).await;
        cluster.all_know_the_addresses().await;
    }
    cluster.everyone_has("write1").await;
    cluster.write("after").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn r25_all_managers_come_back_elsewhere_and_find_each_other_through_one() {
    let mut cluster = Cluster::start(5).await;
    store_the_members(&mut cluster).await;
    // Manager 0 is the contact for all others. It lacks an entry, so it cannot become the leader itself.
    cluster.kill(0);
    cluster.write("last").await;
    for manager in 1..5 {
        cluster.kill(manager);
    }
    cluster.restart_elsewhere(0, None).await;
    let contact = cluster.addr(0);
    for manager in 1..5 {
        cluster.restart_elsewhere(manager, Some(contact)).await;
    }
    cluster.all_know_the_addresses().await;
    cluster.everyone_has("last").await;
    cluster.write("after").await;
    cluster.everyone_has("after").await;
    // The log contains the new addresses now, so the next start needs no contact.
    for manager in 0..5 {
        cluster.kill(manager);
    }
    for manager in 0..5 {
        cluster.restart(manager).await;
    }
    cluster.write("again").await;
    cluster.everyone_has("again").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn r26_a_manager_is_reached_where_it_says_and_not_where_its_calls_come_from() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let manager = (leader + 1) % 3;
    cluster.kill(manager);
    // The other members only know the address of a forwarder in front of the manager.
    cluster.restart_behind_forwarder(manager).await;
    cluster.all_know_the_addresses().await;
    cluster.kill(manager);
    cluster.restart(manager).await;
    cluster.write("after").await;
    cluster.everyone_has("after").await;
    cluster.all_know_the_addresses().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_was_removed_meanwhile_is_not_taken_in_anew_elsewhere() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let victim = (leader + 1) % 3;
    cluster.wait_reachable(leader).await;
    let raft_id = cluster.managers[victim].status().raft_id;
    cluster.kill(victim);
    let raft = cluster.managers[leader].raft();
    raft.remove(raft_id).await.unwrap();
    cluster.restart_elsewhere(victim, None).await;
    ends_as_removed(&cluster, victim).await;
    cluster.write("after").await;
    let status = cluster.managers[leader].status();
    assert_eq!(status.members.len(), 2);
    assert!(status.removed.contains(&raft_id));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn r32_a_survivor_goes_on_alone_and_the_others_cannot_come_back() {
    let mut cluster = Cluster::start(3).await;
    cluster.set_raft_config(20, 0).await;
    for i in 0..45 {
        cluster.write(&format!("write{i}")).await;
    }
    cluster.everyone_has("write44").await;
    for manager in 0..3 {
        cluster.kill(manager);
    }
    cluster.force(1).await;
    assert_eq!(cluster.leader().await, 1);
    for i in 0..45 {
        assert!(cluster.has(1, &format!("write{i}")));
    }
    cluster.write("alone").await;
    let status = cluster.managers[1].status();
    assert_eq!(status.members.len(), 1);
    assert_eq!(status.members[0].addr, cluster.addr(1).to_string());
    assert_eq!(status.removed.len(), 2);
    // A member that comes back and contacts the survivor learns that it was removed. The survivor does not change.
    let contact = cluster.addr(1);
    cluster.restart_elsewhere(0, Some(contact)).await;
    ends_as_removed(&cluster, 0).await;
    cluster.kill(0);
    assert_eq!(cluster.managers[1].status().term, status.term);
    // The new group can restart and grow again.
    cluster.kill(1);
    cluster.restart(1).await;
    cluster.add().await;
    cluster.write("grown").await;
    cluster.everyone_has("grown").await;
    cluster.everyone_has("alone").await;
}
