//! Joining a cluster.

use std::{os::fd::AsFd as _, time::Duration};

use skep_proto::v1::{JoinResponse, health_server::HealthServer};
use skep_security::{Tls, tls_incoming};
use tokio::{net::TcpListener, time::Instant};
use tokio_util::sync::CancellationToken;
use tonic::{service::Routes, transport::Server};
use tracing::info;

use super::{Error, GRACE};
use crate::server::Health;

/// The time limit for joining while the cluster has no leader.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);

/// The pause between two attempts to join.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Asks other managers to accept this one as a member. The leader connects to this manager before it
/// responds. So `listener` serves health checks in the meantime, and nothing else.
pub(super) async fn join(
    tls: &Tls,
    remote_addrs: &[String],
    advertise_addr: &str,
    listener: &TcpListener,
) -> Result<JoinResponse, Error> {
    let copy = listener.as_fd().try_clone_to_owned()?;
    let health = Health::new(&[Health::RAFT]);
    health.set(Health::RAFT, true);
    let incoming = tls_incoming(TcpListener::from_std(copy.into())?, tls.clone());
    let routes = Routes::new(HealthServer::new(health));
    let done = CancellationToken::new();
    let mut serving = Box::pin(
        Server::builder()
            .add_routes(routes)
            .serve_with_incoming_shutdown(incoming, done.cancelled()),
    );
    let response = tokio::select! {
        response = request(tls, remote_addrs, advertise_addr) => response?,
        ended = &mut serving => {
            let reason = ended.err().map_or_else(String::new, |err| format!(": {err}"));
            return Err(std::io::Error::other(format!("the listener closed during the join{reason}")).into());
        }
    };
    // This closes the leader's connection, on which the Raft service would be missing.
    done.cancel();
    if tokio::time::timeout(GRACE, serving).await.is_err() {
        info!("a connection did not end in time");
    }
    Ok(response)
}

/// Asks one manager after the other. Starts again with the first one while no leader can answer: after a
/// power failure all managers start at the same time.
async fn request(
    tls: &Tls,
    remote_addrs: &[String],
    advertise_addr: &str,
) -> Result<JoinResponse, Error> {
    let deadline = Instant::now() + JOIN_TIMEOUT;
    for remote_addr in remote_addrs.iter().cycle() {
        let asked = skep_raft::request_join(tls, remote_addr, advertise_addr);
        match Box::pin(asked).await {
            Err(err) if err.is_transient() && Instant::now() + RETRY_PAUSE < deadline => {
                info!(%err, manager = remote_addr, "cannot join the cluster yet; trying again");
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            done => return Ok(done?),
        }
    }
    Err(Error::NotTakenIn)
}

#[cfg(test)]
mod tests {
    use std::{io, sync::Arc};

    use futures_util::future::BoxFuture;
    use skep_proto::v1::{
        JoinRequest, LeaveRequest, LeaveResponse,
        raft_membership_server::{RaftMembership, RaftMembershipServer},
    };
    use skep_security::{
        BoxedIo, Credentials, DEFAULT_NODE_CERT_EXPIRY, Dial, Identity, Role, RootCa, TcpDial,
    };
    use tonic::{Request, Response, Status};

    use super::*;

    /// A fake manager that accepts all join requests.
    struct Accepting;

    #[tonic::async_trait]
    impl RaftMembership for Accepting {
        async fn join(&self, _: Request<JoinRequest>) -> Result<Response<JoinResponse>, Status> {
            Ok(Response::new(JoinResponse {
                raft_id: 7,
                ..Default::default()
            }))
        }

        async fn leave(&self, _: Request<LeaveRequest>) -> Result<Response<LeaveResponse>, Status> {
            Err(Status::unimplemented("not here"))
        }
    }

    /// A network on which only this address answers.
    struct Only(String);

    impl Dial for Only {
        fn dial(&self, addr: String) -> BoxFuture<'static, io::Result<BoxedIo>> {
            match addr == self.0 {
                true => TcpDial.dial(addr),
                false => Box::pin(async { Err(io::ErrorKind::ConnectionRefused.into()) }),
            }
        }
    }

    #[tokio::test]
    async fn an_unreachable_manager_does_not_prevent_joining_through_another_one() {
        let ca = RootCa::generate().unwrap();
        let credentials = |node_id: &str| {
            let who = Identity {
                node_id: node_id.to_owned(),
                role: Role::Manager,
                cluster_id: "c1".to_owned(),
            };
            Credentials::self_issue(&ca, &who, DEFAULT_NODE_CERT_EXPIRY).unwrap()
        };
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let there = listener.local_addr().unwrap().to_string();
        let incoming = tls_incoming(listener, Tls::new(credentials("m1")));
        let serving = Server::builder()
            .add_service(RaftMembershipServer::new(Accepting))
            .serve_with_incoming(incoming);
        let serving = tokio::spawn(serving);
        let tls = Tls::with_dialer(credentials("m2"), Arc::new(Only(there.clone())));
        let known = ["10.0.0.1:2377".to_owned(), there];
        let joined = request(&tls, &known, "10.0.0.2:2377").await.unwrap();
        assert_eq!(joined.raft_id, 7);
        serving.abort();
    }
}
