//! Renewed, expired and revoked certificates.

use std::{
    fs,
    time::{Duration, SystemTime},
};

use rcgen::{CertificateParams, KeyPair};
use skep_proto::v1::{
    Cluster as ClusterObject, HeartbeatRequest, IssueNodeCertificateRequest, Node,
    NodeCertificateStatusRequest, dispatcher_client::DispatcherClient, issuance_status,
    node_ca_client::NodeCaClient, node_status::State,
};
use skep_security::{RootCa, ServerName};
use skep_store::Store;
use skep_tests::cluster::{Cluster, eventually};
use tonic::Code;

async fn leaders_store(cluster: &Cluster) -> Store {
    let leader = cluster.leader().await;
    cluster.node(&leader).manager().unwrap().store().clone()
}

/// Asks a node to renew its certificate, like a rotation of the root CA.
async fn ask_for_another(cluster: &Cluster, id: &str) {
    let store = leaders_store(cluster).await;
    store
        .update::<_, skep_store::Error>(|tx| {
            let mut node = Node::clone(tx.get::<Node>(id).ok_or(skep_store::Error::NotFound)?);
            let certificate = node.certificate_mut();
            certificate
                .status_mut()
                .set_state(issuance_status::State::Rotate);
            tx.update(node).map(drop)
        })
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_requested_renewal_changes_only_the_certificate() {
    let cluster = Cluster::start(2, 1).await;
    let web = cluster.create("web", 6, &["sleep", "1000"]).await;
    cluster.running(&web.id, 6).await;
    let term = cluster.raft().await.term;
    for name in ["manager-1", "manager-2", "worker-1"] {
        let (id, before) = (cluster.id(name), cluster.node(name).tls().current());
        ask_for_another(&cluster, &id).await;
        let issued = eventually("another certificate in use", async || {
            let now = cluster.node(name).tls().current();
            (now.cert_pem() != before.cert_pem()).then_some(now)
        })
        .await;
        // The node uses the issued certificate and has stored it.
        let node = cluster.node_object(name).await;
        assert_eq!(node.certificate().certificate, issued.cert_pem());
        assert_eq!(
            node.certificate().status().state(),
            issuance_status::State::Issued
        );
        let file = cluster.state_dir(name).join("certificates/swarm-node.crt");
        assert_eq!(fs::read(file).unwrap(), issued.cert_pem()[..]);
    }
    cluster.all_ready().await;
    assert_eq!(cluster.tasks(&web.id).await.unwrap().len(), 6);
    assert_eq!(cluster.raft().await.term, term, "there was an election");
}

/// Replaces the certificate of a stopped node by an expired one for the same key.
fn expire(cluster: &Cluster, name: &str, who: &skep_security::Identity, ca: &RootCa) {
    let dir = cluster.state_dir(name).join("certificates");
    let key = fs::read_to_string(dir.join("swarm-node.key")).unwrap();
    // This removes the headers of the file.
    let lines: Vec<_> = key.lines().filter(|line| !line.contains(": ")).collect();
    let key = KeyPair::from_pem(&lines.join("\n").replace("\n\n", "\n")).unwrap();
    let request = CertificateParams::default()
        .serialize_request(&key)
        .unwrap();
    let hour = Duration::from_secs(3600);
    let then = SystemTime::now() - 5 * hour;
    let expired = ca
        .issue(request.pem().unwrap().as_bytes(), who, hour, then)
        .unwrap();
    fs::write(dir.join("swarm-node.crt"), expired).unwrap();
}

async fn root(cluster: &Cluster) -> RootCa {
    let snapshot = leaders_store(cluster).await.snapshot();
    let object = snapshot.all::<ClusterObject>().next().unwrap();
    let root = object.root_ca();
    RootCa::from_pem(&root.ca_cert, Some(&root.ca_key)).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn r35_after_all_certificates_have_expired_one_manager_forms_a_new_cluster() {
    let mut cluster = Cluster::start(2, 1).await;
    let ca = root(&cluster).await;
    let names = ["worker-1", "manager-1", "manager-2"];
    let identities = names.map(|name| cluster.node(name).identity());
    for name in names {
        cluster.kill(name).await;
    }
    for (name, who) in names.iter().zip(&identities) {
        expire(&cluster, name, who, &ca);
    }
    // The manager starts, but has no quorum.
    cluster.restart("manager-2").await;
    cluster.kill("manager-2").await;
    cluster.force("manager-2").await;
    eventually("a valid certificate", async || {
        let current = cluster.node("manager-2").tls().current();
        (current.expires_at() > SystemTime::now()).then_some(())
    })
    .await;
    cluster.node_is("manager-2", State::Ready).await;
    // The worker returns with its identity if it has a token.
    cluster.restart("worker-1").await;
    cluster.stop("worker-1").await;
    let token = cluster
        .object()
        .await
        .root_ca()
        .join_tokens()
        .worker
        .clone();
    cluster
        .restart_with("worker-1", "manager-2", token)
        .await
        .unwrap();
    let id = cluster.id("worker-1");
    assert_eq!(id, identities[0].node_id);
    eventually("the node to be ready", async || {
        let nodes = cluster.node_objects().await.ok()?;
        let node = nodes.into_iter().find(|node| node.id == id)?;
        (node.status().state() == State::Ready).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn r40_a_removed_node_is_refused_although_its_certificate_is_valid() {
    let mut cluster = Cluster::start(1, 1).await;
    let id = cluster.id("worker-1");
    let tls = cluster.node("worker-1").tls().clone();
    cluster.kill("worker-1").await;
    cluster.remove_node(&id, true).await;
    let addr = cluster.node("manager-1").advertise_addr().unwrap();
    let channel = tls.channel(addr, ServerName::Manager).unwrap();
    let refused = DispatcherClient::new(channel.clone())
        .heartbeat(HeartbeatRequest::default())
        .await
        .unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied);
    let text = format!("node {id} was removed from swarm");
    assert!(refused.message().contains(&text), "{refused}");
    // It cannot renew its certificate either.
    let renewed = skep_security::renew(channel, &tls.current()).await;
    let refused = renewed.unwrap_err().to_string();
    assert!(
        refused.contains("A valid join token is necessary"),
        "{refused}"
    );
    // Its certificate is blocked until it expires.
    let snapshot = leaders_store(&cluster).await.snapshot();
    let object = snapshot.all::<ClusterObject>().next().unwrap();
    let expiry = object.blacklisted_certificates[&id].expiry.unwrap();
    let seconds = |time: SystemTime| {
        let elapsed = time.duration_since(SystemTime::UNIX_EPOCH).unwrap();
        i64::try_from(elapsed.as_secs()).unwrap()
    };
    assert_eq!(expiry.seconds, seconds(tls.current().expires_at()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forged_certificate_request_gives_no_further_rights() {
    let cluster = Cluster::start(1, 1).await;
    let worker = cluster.node("worker-1");
    let addr = cluster
        .node("manager-1")
        .advertise_addr()
        .unwrap()
        .to_owned();
    let channel = worker.tls().channel(&addr, ServerName::Manager).unwrap();
    let mut ca = NodeCaClient::new(channel);
    let id = worker.identity().node_id;
    // A worker requests the name and role of a manager, with a manager's token. Its new certificate must still have its
    // own name and role.
    let mut params = CertificateParams::new(vec!["swarm-manager".to_owned()]).unwrap();
    let name = &mut params.distinguished_name;
    name.push(rcgen::DnType::CommonName, cluster.id("manager-1"));
    name.push(rcgen::DnType::OrganizationalUnitName, "swarm-manager");
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let csr = params.serialize_request(&key).unwrap().pem().unwrap();
    let token = cluster
        .object()
        .await
        .root_ca()
        .join_tokens()
        .manager
        .clone();
    let reply = ca
        .issue_node_certificate(IssueNodeCertificateRequest {
            csr: csr.clone().into(),
            token,
            ..Default::default()
        })
        .await
        .unwrap();
    assert_eq!(
        reply.into_inner().node_id,
        id,
        "a renewal, whatever the token"
    );
    let request = NodeCertificateStatusRequest {
        node_id: id.clone(),
    };
    let issued = ca.node_certificate_status(request.clone()).await.unwrap();
    let issued = issued.into_inner().certificate.unwrap();
    assert_eq!(issued.csr, csr.as_bytes());
    let root = root(&cluster).await;
    let forged = skep_security::Credentials::from_pem(
        root.cert_pem(),
        &issued.certificate,
        key.serialize_pem().as_bytes(),
    )
    .unwrap();
    assert_eq!(forged.identity(), &worker.identity());
    // An invalid request is refused and not stored.
    for garbage in ["garbage", &csr.replace("MII", "MIA")] {
        let asked = ca.issue_node_certificate(IssueNodeCertificateRequest {
            csr: garbage.to_owned().into(),
            ..Default::default()
        });
        let refusal = asked.await.unwrap_err();
        assert_eq!(refusal.code(), Code::InvalidArgument);
        assert!(
            refusal.message().contains("certificate request"),
            "{refusal}"
        );
        let status = ca.node_certificate_status(request.clone()).await.unwrap();
        let certificate = status.into_inner().certificate.unwrap();
        assert_eq!(certificate.csr, csr.as_bytes());
    }
    let empty = ca.issue_node_certificate(IssueNodeCertificateRequest::default());
    assert_eq!(empty.await.unwrap_err().code(), Code::InvalidArgument);
    // The node still works.
    ask_for_another(&cluster, &id).await;
    cluster.node_is("worker-1", State::Ready).await;
}
