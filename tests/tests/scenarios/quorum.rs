//! Tests of how managers report their quorum, before and after it is lost.

use skep_proto::{skep::Quorum, v1::ListServicesRequest};
use skep_tests::cluster::{Cluster, eventually};
use tonic::Code;

#[tokio::test(flavor = "multi_thread")]
async fn a_manager_that_joins_beside_a_dead_one_makes_the_next_failure_fatal() {
    let mut cluster = Cluster::start(3, 0).await;
    let dead = "manager-1";
    let dead_id = cluster.id(dead);
    cluster.kill(dead).await;
    cluster.add("manager-4", true).await;
    // Followers report the same as the leader, although they have no connection to each other.
    for manager in ["manager-2", "manager-3", "manager-4"] {
        eventually("the votes of four managers", async || {
            let raft = cluster.raft_status_of(manager).await;
            let expected = Quorum {
                voters: 4,
                reachable: 3,
                needed: 3,
            };
            let silent = raft.members.iter();
            let silent = silent.filter(|member| member.reachable != Some(true));
            let silent: Vec<_> = silent.map(|member| &*member.node_id).collect();
            (raft.quorum == Some(expected) && silent == [&*dead_id]).then_some(())
        })
        .await;
    }

    let lost = cluster.leader().await;
    cluster.kill(&lost).await;
    let mut left = cluster.managers().into_iter();
    let left = left.find(|name| cluster.is_running(name)).unwrap();
    let mut control = cluster.control_of(&left).await;
    let refused = eventually("a refusal that names both lost managers", async || {
        let request = ListServicesRequest::default();
        let status = control.clone().list_services(request).await.err()?;
        let named = [dead, &lost].map(|name| format!("{name} ({}) for ", cluster.addr(name)));
        let is_named = |name: &String| status.message().contains(name);
        named.iter().all(is_named).then_some(status)
    })
    .await;
    assert_eq!(refused.code(), Code::Unknown);
    let text = refused.message();
    assert!(
        text.starts_with("The swarm does not have a leader. "),
        "{text}"
    );
    assert!(
        text.contains("reaches 2 of 4 managers, itself included, and 3"),
        "{text}"
    );

    cluster.restart(&lost).await;
    cluster.leader().await;
    control
        .list_services(ListServicesRequest::default())
        .await
        .unwrap();
}
