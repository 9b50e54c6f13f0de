//! The log index that a follower must reach before it is ready.
//!
//! A heartbeat of the leader names at most the last entry that the follower already has. So a follower that
//! was away for hours could believe that it is up to date. It asks each new leader instead.

use std::time::Duration;

use skep_raft::Status as RaftStatus;
use tokio::{sync::watch, time::timeout};
use tonic::Code;
use tracing::debug;

use crate::server::RaftStatusService;

/// The pause before the leader is asked again after an error.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Asks each new leader for its commit index, and puts it into `target`. The value is `None` until the
/// leader has answered. Returns when Raft ends.
pub(super) async fn follow(
    mut status: watch::Receiver<RaftStatus>,
    raft_status: RaftStatusService,
    target: watch::Sender<Option<u64>>,
) {
    let mut known = None;
    loop {
        let (leader, term) = {
            let status = status.borrow_and_update();
            let leader = status.leader.clone();
            let leader = leader.filter(|leader| leader.raft_id != status.raft_id);
            (leader, status.term)
        };
        let current = leader.as_ref().map(|leader| (leader.raft_id, term));
        if current != known {
            target.send_replace(None);
            known = None;
        }
        if let Some(leader) = leader.filter(|_| known.is_none()) {
            match raft_status.committed_by(&leader).await {
                Ok(index) => target.send_replace(Some(index)),
                // Managers of SwarmKit do not have this RPC.
                Err(error) if error.code() == Code::Unimplemented => target.send_replace(Some(0)),
                Err(error) => {
                    debug!(%error, "the leader did not return its commit index; trying again");
                    // A change of the leader ends the pause.
                    match timeout(RETRY_PAUSE, status.changed()).await {
                        Ok(Err(_)) => return,
                        Ok(Ok(())) | Err(_) => continue,
                    }
                }
            };
            known = current;
        }
        if status.changed().await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::{
        skep::{
            GetRaftStatusRequest, GetRaftStatusResponse,
            raft_status_server::{RaftStatus as Service, RaftStatusServer},
        },
        v1::RaftMember,
    };
    use skep_security::{
        Credentials, DEFAULT_NODE_CERT_EXPIRY, Identity, Role, RootCa, Tls, tls_incoming,
    };
    use skep_store::Store;
    use tokio::net::TcpListener;
    use tonic::{Request, Response, Status, transport::Server};

    use super::*;
    use crate::{dispatcher::Dispatcher, observer::Observer, secret_drivers::SecretDrivers};

    /// A leader that has committed 5000 entries.
    struct Leader;

    #[tonic::async_trait]
    impl Service for Leader {
        async fn get_raft_status(
            &self,
            _: Request<GetRaftStatusRequest>,
        ) -> Result<Response<GetRaftStatusResponse>, Status> {
            Ok(Response::new(GetRaftStatusResponse {
                committed_index: 5000,
                ..Default::default()
            }))
        }
    }

    #[tokio::test]
    async fn a_follower_that_is_far_behind_is_not_ready() {
        let ca = RootCa::generate().unwrap();
        let tls = |node_id: &str| {
            let identity = Identity {
                node_id: node_id.to_owned(),
                role: Role::Manager,
                cluster_id: "c1".to_owned(),
            };
            let own = Credentials::self_issue(&ca, &identity, DEFAULT_NODE_CERT_EXPIRY);
            Tls::new(own.unwrap())
        };
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let member = |raft_id, addr: String| RaftMember {
            raft_id,
            addr,
            ..Default::default()
        };
        let leader = member(1, listener.local_addr().unwrap().to_string());
        let serving = Server::builder()
            .add_service(RaftStatusServer::new(Leader))
            .serve_with_incoming(tls_incoming(listener, tls("m1")));
        let serving = tokio::spawn(serving);

        // The follower has applied everything that it knows to be committed.
        let mut status = RaftStatus {
            raft_id: 2,
            members: vec![leader.clone(), member(2, String::new())],
            applied: 10,
            ..Default::default()
        };
        status.positions.committed = 10;
        let (status, receiver) = watch::channel(status);
        let (sender, mut target) = watch::channel(None);
        let store = Store::new(Default::default);
        let (_members, members) = watch::channel(Vec::new());
        let observer = Observer {
            store: store.clone(),
            status: receiver.clone(),
            command_broker: crate::node_commands::CommandBroker::new(store.clone()),
            dispatcher: Dispatcher::new(store, members, "m2", SecretDrivers::default()),
            target: target.clone(),
        };
        let raft_status = RaftStatusService::new(receiver.clone(), tls("m2"));
        let following = tokio::spawn(follow(receiver, raft_status, sender));
        status.send_modify(|status| status.leader = Some(leader));
        let expected = Some("this manager has not caught up with the leader yet");
        assert_eq!(observer.unready(), expected);
        target.wait_for(Option::is_some).await.unwrap();
        assert_eq!(observer.unready(), expected);
        status.send_modify(|status| {
            (status.applied, status.positions.committed) = (5000, 5000);
        });
        assert_eq!(observer.unready(), None);
        drop(status);
        following.await.unwrap();
        serving.abort();
    }
}
