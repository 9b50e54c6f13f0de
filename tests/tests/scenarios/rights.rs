//! The rights of demoted and removed nodes. Their certificates are valid for up to 90 days, and an attacker can have
//! a copy.

use std::time::Duration;

use futures_util::stream;
use prost::Message as _;
use skep_proto::v1::{
    CreateSecretRequest, GetUnlockKeyRequest, InternalRaftRequest, LeaveRequest,
    ListClustersRequest, ListSecretsRequest, ListenSubscriptionsRequest, LogContext, LogMessage,
    LogSelector, LogSubscriptionOptions, NodeRole, ProcessRaftMessageRequest, PublishLogsMessage,
    RaftMember, Secret, Service, StoreAction, StoreActionKind, SubscribeLogsRequest, WatchRequest,
    ca_client::CaClient, control_client::ControlClient, log_broker_client::LogBrokerClient,
    logs_client::LogsClient, raft_client::RaftClient, raft_membership_client::RaftMembershipClient,
    store_action::Target, watch_client::WatchClient, watch_request::WatchEntry,
};
use skep_security::{Credentials, Role, ServerName, Tls};
use skep_tests::cluster::{Cluster, eventually};
use tokio::time::timeout;
use tonic::{Code, Request, Response, Status, Streaming, transport::Channel};

/// The timeout for the end of a stream.
const TIMEOUT: Duration = Duration::from_secs(30);

/// A stolen copy of a node's certificate and key.
struct Stolen(Tls);

impl Stolen {
    fn from(cluster: &Cluster, name: &str) -> Self {
        let dir = cluster.state_dir(name).join("certificates");
        let (credentials, _) = Credentials::load(&dir, None).unwrap().unwrap();
        Self(Tls::new(credentials))
    }

    /// Opens a connection to a manager.
    fn to(&self, cluster: &Cluster, manager: &str) -> Channel {
        let addr = cluster.node(manager).advertise_addr().unwrap();
        self.0.channel(addr, ServerName::Manager).unwrap()
    }
}

fn code<T>(answer: Result<Response<T>, Status>) -> Option<Code> {
    answer.err().map(|refusal| refusal.code())
}

/// Reads until the stream fails.
async fn end<T>(mut stream: Streaming<T>) -> Status {
    let end = async {
        loop {
            match stream.message().await {
                Ok(Some(_)) => {}
                Ok(None) => panic!("the stream ended without an error"),
                Err(status) => return status,
            }
        }
    };
    timeout(TIMEOUT, end).await.expect("the stream did not end")
}

async fn watch_secrets(channel: Channel) -> Streaming<skep_proto::v1::WatchMessage> {
    let request = WatchRequest {
        entries: vec![WatchEntry {
            kind: "secret".to_owned(),
            action: 7,
            ..Default::default()
        }],
        ..Default::default()
    };
    let watch = WatchClient::new(channel).watch(request).await;
    watch.unwrap().into_inner()
}

fn logs(selector: LogSelector) -> SubscribeLogsRequest {
    SubscribeLogsRequest {
        selector: Some(selector),
        options: Some(LogSubscriptionOptions {
            follow: true,
            ..Default::default()
        }),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_certificate_of_a_demoted_manager_gives_the_rights_of_a_worker() {
    let mut cluster = Cluster::start(3, 0).await;
    let leader = cluster.leader().await;
    let victim = cluster.follower().await;
    let mut others = cluster.managers();
    others.retain(|name| *name != leader && *name != victim);
    let follower = others.pop().unwrap();
    let stolen = Stolen::from(&cluster, &victim);
    let victim_id = cluster.id(&victim);
    let of_victim = LogSelector {
        node_ids: vec![victim_id.clone()],
        ..Default::default()
    };

    let watch = watch_secrets(stolen.to(&cluster, &follower)).await;
    let mut subscriber = LogsClient::new(stolen.to(&cluster, &leader));
    let subscription = subscriber.subscribe_logs(logs(of_victim.clone())).await;
    let subscription = subscription.unwrap().into_inner();
    let mut node = LogBrokerClient::new(stolen.to(&cluster, &follower));
    let listening = node.listen_subscriptions(ListenSubscriptionsRequest {});
    let mut listening = listening.await.unwrap().into_inner();
    let raft_id = cluster.raft().await.member_of(&victim_id).unwrap().raft_id;

    cluster.demote(&victim).await;
    cluster.steps_down(&victim).await;
    eventually("the node to be a worker", async || {
        (cluster.node_object(&victim).await.role() == NodeRole::Worker).then_some(())
    })
    .await;
    assert_eq!(end(watch).await.code(), Code::PermissionDenied);
    assert_eq!(end(subscription).await.code(), Code::PermissionDenied);

    let cluster_id = cluster.node(&leader).identity().cluster_id;
    for manager in [&leader, &follower] {
        let channel = stolen.to(&cluster, manager);
        refuses_a_worker(channel, &cluster_id, manager == &leader).await;
    }
    takes_no_forged_entries(&cluster, &stolen, raft_id).await;

    // The rights of a worker remain. A stream that workers may open also stays open.
    let mut reader = cluster.logs_of(&leader).await;
    let later = LogSelector {
        service_ids: vec!["later".to_owned()],
        ..of_victim
    };
    let _reading = reader.subscribe_logs(logs(later.clone())).await;
    let told = async {
        while let Some(message) = listening.message().await.unwrap() {
            if !message.close && message.selector.as_ref() == Some(&later) {
                return;
            }
        }
        panic!("the stream has ended");
    };
    timeout(TIMEOUT, told).await.expect("no message arrived");
    eventually("a worker's certificate", async || {
        (cluster.node(&victim).identity().role == Role::Worker).then_some(())
    })
    .await;
}

/// Checks that calls which need a manager are refused.
async fn refuses_a_worker(channel: Channel, cluster_id: &str, leads: bool) {
    let denied = Some(Code::PermissionDenied);
    let mut control = ControlClient::new(channel.clone());
    if leads {
        // Only the leader answers these calls.
        let tokens = control.list_clusters(ListClustersRequest::default());
        assert_eq!(code(tokens.await), denied);
        let secrets = control.list_secrets(ListSecretsRequest::default());
        assert_eq!(code(secrets.await), denied);
    }
    let written = control.create_secret(CreateSecretRequest::default()).await;
    assert_eq!(code(written), denied);
    let mut ca = CaClient::new(channel.clone());
    let key = ca.get_unlock_key(GetUnlockKeyRequest {}).await;
    assert_eq!(code(key), denied);
    let mut membership = RaftMembershipClient::new(channel.clone());
    let left = membership.leave(LeaveRequest {
        node: Some(RaftMember::default()),
    });
    assert_eq!(code(left.await), denied);
    let mut watch = WatchClient::new(channel);
    let watched = watch.watch(WatchRequest::default()).await;
    assert_eq!(code(watched), denied);
    // It is also refused if it claims to forward a call of a manager.
    let request = forwarded(cluster_id, "m1", GetUnlockKeyRequest {});
    let key = ca.get_unlock_key(request).await;
    assert_eq!(code(key), Some(Code::Unavailable));
}

/// Returns a request that claims to be forwarded for the manager `node_id`.
fn forwarded<T>(cluster_id: &str, node_id: &str, message: T) -> Request<T> {
    let mut request = Request::new(message);
    let metadata = request.metadata_mut();
    metadata.insert("forwarded_cert", "true".parse().unwrap());
    metadata.insert("forwarded_cert_cn", node_id.parse().unwrap());
    metadata.insert("forwarded_cert_ou", "swarm-manager".parse().unwrap());
    metadata.insert("forwarded_cert_org", cluster_id.parse().unwrap());
    request
}

/// The fields of `raftpb.Message` and `raftpb.Entry` that this test needs to append entries.
#[derive(Clone, PartialEq, prost::Message)]
struct Append {
    #[prost(int32, tag = "1")]
    kind: i32,
    #[prost(uint64, tag = "2")]
    to: u64,
    #[prost(uint64, tag = "3")]
    from: u64,
    #[prost(uint64, tag = "4")]
    term: u64,
    #[prost(uint64, tag = "5")]
    log_term: u64,
    #[prost(uint64, tag = "6")]
    index: u64,
    #[prost(message, repeated, tag = "7")]
    entries: Vec<AppendedEntry>,
    #[prost(uint64, tag = "8")]
    commit: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct AppendedEntry {
    #[prost(uint64, tag = "2")]
    term: u64,
    #[prost(uint64, tag = "3")]
    index: u64,
    #[prost(bytes = "vec", tag = "4")]
    data: Vec<u8>,
}

const APPEND: i32 = 3;

/// Poses as the leader of a later term, and sends each manager a forged entry that creates a secret. Tries three sender
/// IDs: the demoted manager's old Raft ID, an unknown ID, and the leader's ID.
async fn takes_no_forged_entries(cluster: &Cluster, stolen: &Stolen, former_id: u64) {
    let action = StoreAction {
        action: StoreActionKind::StoreActionCreate.into(),
        target: Some(Target::Secret(Secret {
            id: "forged".to_owned(),
            ..Default::default()
        })),
    };
    let request = InternalRaftRequest {
        id: 4711,
        action: vec![action],
    };
    let leader = cluster.raft().await.leader.unwrap();
    for name in cluster.managers() {
        let manager = cluster.node(&name).manager().unwrap();
        let mut raft = RaftClient::new(stolen.to(cluster, &name));
        for from in [former_id, 4711, leader.raft_id] {
            let status = manager.status().borrow().clone();
            if from == status.raft_id {
                continue;
            }
            let index = status.positions.last;
            let term = status.term + 1;
            let append = Append {
                kind: APPEND,
                to: status.raft_id,
                from,
                term,
                log_term: status.term,
                index,
                entries: vec![AppendedEntry {
                    term,
                    index: index + 1,
                    data: request.encode_to_vec(),
                }],
                commit: index + 1,
            };
            let message = append.encode_to_vec().into();
            let message = ProcessRaftMessageRequest { message };
            let cluster_id = cluster.node(&name).identity().cluster_id;
            let claimed = forwarded(&cluster_id, &leader.node_id, message.clone());
            let sent = raft.process_raft_message(message).await;
            let removed = (from == former_id).then_some(Code::NotFound);
            assert_eq!(code(sent), removed, "{from:x}");
            let claimed = raft.process_raft_message(claimed).await;
            assert_eq!(code(claimed), Some(Code::Unavailable));
        }
    }
    let web = cluster.create("after", 1, &["sleep", "1000"]).await;
    for name in cluster.managers() {
        let store = cluster.node(&name).manager().unwrap().store();
        eventually("a valid write on all managers", async || {
            store.snapshot().get::<Service>(&web.id).map(drop)
        })
        .await;
        assert!(store.snapshot().get::<Secret>("forged").is_none(), "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_removal_of_a_node_ends_its_streams_on_all_managers() {
    let cluster = Cluster::start(2, 1).await;
    let stolen = Stolen::from(&cluster, "worker-1");
    let mut streams = Vec::new();
    for manager in ["manager-1", "manager-2"] {
        let mut node = LogBrokerClient::new(stolen.to(&cluster, manager));
        let listening = node.listen_subscriptions(ListenSubscriptionsRequest {});
        streams.push(listening.await.unwrap().into_inner());
    }
    cluster.remove_node(&cluster.id("worker-1"), true).await;
    for stream in streams {
        let end = end(stream).await;
        assert_eq!(end.code(), Code::PermissionDenied, "{end}");
        assert!(end.message().contains("was removed from swarm"), "{end}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_cannot_publish_logs_for_tasks_of_other_nodes() {
    let cluster = Cluster::start(1, 2).await;
    let web = cluster.create("web", 6, &["sleep", "1000"]).await;
    let tasks = cluster.running(&web.id, 6).await;
    let (own, other) = (cluster.id("worker-1"), cluster.id("worker-2"));
    let task_on = |node_id: &str| tasks.iter().find(|task| task.node_id == node_id).unwrap();
    let mut reader = cluster.logs_of("manager-1").await;
    let selector = LogSelector {
        service_ids: vec![web.id.clone()],
        ..Default::default()
    };
    let mut read = reader.subscribe_logs(logs(selector)).await;
    let read = read.as_mut().unwrap().get_mut();

    let stolen = Stolen::from(&cluster, "worker-1");
    let mut node = LogBrokerClient::new(stolen.to(&cluster, "manager-1"));
    let listening = node.listen_subscriptions(ListenSubscriptionsRequest {});
    let mut listening = listening.await.unwrap().into_inner();
    let asked = timeout(TIMEOUT, listening.message()).await.unwrap();
    let subscription_id = asked.unwrap().unwrap().id;
    let line = |node_id: &str, text: &'static str| PublishLogsMessage {
        subscription_id: subscription_id.clone(),
        messages: vec![LogMessage {
            context: Some(LogContext {
                service_id: web.id.clone(),
                node_id: own.clone(),
                task_id: task_on(node_id).id.clone(),
            }),
            data: text.into(),
            ..Default::default()
        }],
        close: false,
    };
    let forged = stream::iter([line(&other, "forged")]);
    assert_eq!(
        code(node.publish_logs(forged).await),
        Some(Code::PermissionDenied)
    );
    let honest = stream::iter([line(&own, "honest")]);
    assert_eq!(code(node.publish_logs(honest).await), None);
    let heard = async {
        // Agents also send lines, which are skipped here.
        loop {
            for line in read.message().await.unwrap().unwrap().messages {
                match &*line.data {
                    b"honest" => return,
                    data => assert_ne!(data, b"forged"),
                }
            }
        }
    };
    timeout(TIMEOUT, heard).await.expect("no message arrived");
}
