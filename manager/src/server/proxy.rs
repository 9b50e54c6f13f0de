//! The layer that forwards calls to the leader.
//!
//! It does not decode the requests. So it works for every service, and for streams.

mod no_leader;
pub(super) mod request;
mod response;

use std::{sync::Arc, time::Duration};

use futures_util::future::Either;
use http::{Request, Response};
use parking_lot::Mutex;
use skep_raft::Status as RaftStatus;
use skep_security::{AnsweredBy, CallType, Rpc, ServerName, Tls};
use skep_store::Store;
use tokio::{sync::watch, time::Instant};
use tonic::{Status, body::Body, transport::Channel};
use tower::{Service, ServiceExt as _, service_fn};

use self::{
    request::{mark, read, rebuild},
    response::{leader_response, never_sent},
};
use super::Api;

/// The time limit for finding a leader. An election takes one to two seconds. After five seconds
/// there is probably no quorum, and the caller should know that.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause before the next attempt to reach the leader.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// How long a former leader may take to answer a call after another manager has become the leader.
const LAST_ANSWER: Duration = Duration::from_secs(1);

/// The largest request in bytes that is kept for a second attempt. It has room for a message of gRPC's default
/// limit and its header.
pub(super) const MAX_REQUEST_BYTES: usize = 4 * 1024 * 1024 + 5;

/// The RPC with which a manager joins the Raft group, or announces its new address.
pub(super) const JOIN: &str = "/docker.swarmkit.v1.RaftMembership/Join";

/// The listener on which a call arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Listener {
    /// The TCP listener, for nodes and other managers.
    Remote,
    /// The control socket, for local users.
    Socket,
}

impl Listener {
    /// Whether only the leader answers calls of this RPC.
    fn needs_leader(self, rpc: &Rpc) -> bool {
        match rpc.answered_by {
            AnsweredBy::Receiver => false,
            AnsweredBy::Leader => true,
            AnsweredBy::LeaderForSocket => self == Self::Socket,
            AnsweredBy::LeaderForRemote => self == Self::Remote,
        }
    }
}

/// The layer that forwards calls.
#[derive(Clone, Debug)]
pub struct LeaderProxy {
    listener: Listener,
    status: watch::Receiver<RaftStatus>,
    /// Contains the names of managers, for errors.
    store: Store,
    tls: Tls,
    /// The connection to the last leader.
    connection: Connection,
    /// A second connection, for logs and checkpoints. A client may stop reading them for a long time. The data
    /// that waits for it must not use up the HTTP/2 window that all calls of a connection share.
    data: Connection,
}

/// A connection with its address. It is opened when it is first used.
type Connection = Arc<Mutex<Option<(String, Channel)>>>;

impl LeaderProxy {
    /// Creates the layer for the calls that arrive on `listener`.
    pub fn new(
        listener: Listener,
        status: watch::Receiver<RaftStatus>,
        store: Store,
        tls: Tls,
    ) -> Self {
        Self {
            listener,
            status,
            store,
            tls,
            connection: Arc::default(),
            data: Arc::default(),
        }
    }

    fn channel(&self, addr: &str, rpc: &Rpc) -> Result<Channel, Status> {
        let connection = match rpc.carries_data {
            true => &self.data,
            false => &self.connection,
        };
        let mut connection = connection.lock();
        if let Some((known, channel)) = &*connection
            && known == addr
        {
            return Ok(channel.clone());
        }
        let channel = self
            .tls
            .channel(addr, ServerName::Manager)
            .map_err(|err| Status::unavailable(err.to_string()))?;
        *connection = Some((addr.to_owned(), channel.clone()));
        Ok(channel)
    }

    /// Waits for a leader.
    async fn leader(&self, deadline: Instant) -> Result<Leader, Status> {
        let mut status = self.status.clone();
        let found = status.wait_for(|status| Leader::of(status).is_some());
        let found = tokio::time::timeout_at(deadline, found).await;
        let leader = found.map(|status| status.ok().and_then(|status| Leader::of(&status)));
        match leader {
            Ok(Some(leader)) => Ok(leader),
            Ok(None) => Err(Status::unavailable("the manager is stopping")),
            Err(_) => {
                let text = no_leader::explain(&self.status.borrow(), &self.store.snapshot());
                Err(Status::unknown(text))
            }
        }
    }

    /// Waits until the leader at `addr` has had a successor for a while. If its server has lost power, the
    /// connection to it stays open much longer.
    async fn replaced(&self, addr: &str) {
        let is_replaced = |status: &RaftStatus| match Leader::of(status) {
            Some(Leader::At(leader)) => leader != addr,
            Some(Leader::ThisManager) => true,
            None => false,
        };
        if self.status.clone().wait_for(is_replaced).await.is_err() {
            std::future::pending::<()>().await;
        }
        tokio::time::sleep(LAST_ANSWER).await;
    }

    /// Forwards the call to the leader. If this manager leads, `local` answers.
    async fn answer<S>(
        &self,
        rpc: &Rpc,
        mut request: Request<Body>,
        local: S,
    ) -> Result<Response<Body>, S::Error>
    where
        S: Service<Request<Body>, Response = Response<Body>> + Clone,
    {
        let deadline = Instant::now() + LEADER_TIMEOUT;
        if request.uri().path() == JOIN && Leader::of(&self.status.borrow()).is_none() {
            // The caller may be a member that has a new address. Perhaps the group has no leader only
            // because the other members cannot reach it. So this manager must learn the address now.
            let (parts, body) = request.into_parts();
            let body = match read(body, MAX_REQUEST_BYTES).await {
                Ok(body) => body,
                Err(status) => return Ok(status.into_http()),
            };
            let response = local.clone().oneshot(rebuild(&parts, body.clone())).await?;
            if Status::from_header_map(response.headers()).is_none() {
                return Ok(response);
            }
            request = rebuild(&parts, body);
        }
        match self.leader(deadline).await {
            Ok(Leader::ThisManager) => local.oneshot(request).await,
            Ok(Leader::At(addr)) => self.forward(rpc, addr, request, local, deadline).await,
            Err(status) => Ok(status.into_http()),
        }
    }

    /// Sends the request to the leader at `addr`. If that cannot be reached, sends it to the next leader.
    async fn forward<S>(
        &self,
        rpc: &Rpc,
        mut addr: String,
        mut request: Request<Body>,
        local: S,
        deadline: Instant,
    ) -> Result<Response<Body>, S::Error>
    where
        S: Service<Request<Body>, Response = Response<Body>>,
    {
        let own_id = self.tls.current().identity().node_id.clone();
        let caller = match mark(self.listener, &own_id, &mut request) {
            Ok(caller) => caller,
            Err(refusal) => return Ok(refusal.into_http()),
        };
        if rpc.call == CallType::ClientStream {
            return Ok(match self.channel(&addr, rpc) {
                Ok(channel) => leader_response(channel.oneshot(request).await),
                Err(status) => status.into_http(),
            });
        }
        let (parts, body) = request.into_parts();
        let body = match read(body, MAX_REQUEST_BYTES).await {
            Ok(body) => body,
            Err(status) => return Ok(status.into_http()),
        };
        loop {
            let channel = match self.channel(&addr, rpc) {
                Ok(channel) => channel,
                Err(status) => return Ok(status.into_http()),
            };
            let request = rebuild(&parts, body.clone());
            let answer = tokio::select! {
                biased;
                answer = channel.oneshot(request) => answer,
                () = self.replaced(&addr) => {
                    let text = "connection error: the leader did not answer, and another manager leads now";
                    return Ok(Status::unavailable(text).into_http());
                }
            };
            match answer {
                // The leader has not received the request, so it cannot be executed twice.
                Err(err) if never_sent(&err) && Instant::now() < deadline => {}
                done => return Ok(leader_response(done)),
            }
            // The same leader may return, or the others may elect a new one. In both cases the next
            // attempt comes soon.
            let mut status = self.status.clone();
            let pause = Instant::now() + RETRY_PAUSE;
            let _ = tokio::time::timeout_at(pause.min(deadline), status.changed()).await;
            match self.leader(deadline).await {
                Ok(Leader::At(next)) => addr = next,
                Ok(Leader::ThisManager) => {
                    let mut request = rebuild(&parts, body);
                    // Put back the caller that `mark` has removed. No later layer adds it.
                    if let Some(caller) = caller {
                        request.extensions_mut().insert(caller);
                    }
                    return local.oneshot(request).await;
                }
                Err(status) => return Ok(status.into_http()),
            }
        }
    }
}

/// The leader of the group.
enum Leader {
    ThisManager,
    /// A manager with this address.
    At(String),
}

impl Leader {
    /// Returns the leader, if this manager knows one that can answer.
    fn of(status: &RaftStatus) -> Option<Self> {
        if status.leading {
            return Some(Self::ThisManager);
        }
        let leader = status.leader.as_ref()?;
        // If this manager was elected and is not `leading` yet, it still applies older entries.
        (leader.raft_id != status.raft_id).then(|| Self::At(leader.addr.clone()))
    }
}

impl LeaderProxy {
    /// Returns `inner` for the calls that this manager answers itself.
    pub(crate) fn layer<S: Api>(self, mut inner: S) -> impl Api + use<S> {
        // Shared, because the service is cloned for every call.
        let proxy = Arc::new(self);
        service_fn(move |request: Request<Body>| {
            let rpc = Rpc::find(request.uri().path());
            match rpc.filter(|rpc| proxy.listener.needs_leader(rpc)) {
                Some(rpc) if !proxy.status.borrow().leading => {
                    let (proxy, local) = (proxy.clone(), inner.clone());
                    Either::Right(Box::pin(
                        async move { proxy.answer(rpc, request, local).await },
                    ))
                }
                _ => Either::Left(inner.call(request)),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use http::{HeaderValue, Uri};
    use http_body_util::{BodyExt as _, Full};
    use skep_proto::v1::RaftMember;
    use skep_security::{Caller, Credentials, Identity, Role, RootCa};

    use super::{
        request::{MAX_REDIRECTS, REDIRECT},
        *,
    };

    #[test]
    fn the_leader_answers_more_calls_of_the_socket() {
        for (path, remote, socket) in [
            ("/docker.swarmkit.v1.Control/CreateService", false, true),
            ("/docker.swarmkit.v1.Dispatcher/Session", true, true),
            ("/docker.swarmkit.v1.RaftMembership/Join", true, false),
            ("/docker.swarmkit.v1.Watch/Watch", false, false),
        ] {
            let rpc = Rpc::find(path).unwrap();
            assert_eq!(Listener::Remote.needs_leader(rpc), remote, "{path}");
            assert_eq!(Listener::Socket.needs_leader(rpc), socket, "{path}");
        }
    }

    fn remote(status: RaftStatus) -> (watch::Sender<RaftStatus>, LeaderProxy) {
        let who = Identity {
            node_id: "m1".to_owned(),
            role: Role::Manager,
            cluster_id: "c1".to_owned(),
        };
        let ca = RootCa::generate().unwrap();
        let credentials = Credentials::self_issue(&ca, &who, Duration::from_secs(3600)).unwrap();
        let (sender, status) = watch::channel(status);
        let store = Store::new(|| crate::time::now().into());
        let proxy = LeaderProxy::new(Listener::Remote, status, store, Tls::new(credentials));
        (sender, proxy)
    }

    fn led_from(addr: &str) -> RaftStatus {
        RaftStatus {
            raft_id: 1,
            leader: Some(RaftMember {
                raft_id: 2,
                addr: addr.to_owned(),
                ..Default::default()
            }),
            ..Default::default()
        }
    }

    pub(super) fn heartbeat(forwarded_by: Option<&str>) -> Request<Body> {
        let mut request = Request::new(Body::empty());
        *request.uri_mut() = Uri::from_static("/docker.swarmkit.v1.Dispatcher/Heartbeat");
        request.extensions_mut().insert(Caller {
            identity: Some(Identity {
                node_id: "w1".to_owned(),
                role: Role::Worker,
                cluster_id: "c1".to_owned(),
            }),
            remote_addr: "10.0.0.9:1".to_owned(),
            forwarded_by: forwarded_by.map(str::to_owned),
        });
        request
    }

    /// Answers with the node ID of the caller.
    async fn whoami(request: Request<Body>) -> Result<Response<Body>, std::convert::Infallible> {
        let caller = request.extensions().get::<Caller>();
        let caller = caller.and_then(|caller| caller.identity.as_ref());
        let name = caller.map_or("nobody".to_owned(), |who| who.node_id.clone());
        Ok(Response::new(Body::new(Full::new(Bytes::from(name)))))
    }

    #[tokio::test]
    async fn a_caller_stays_who_it_is_when_this_manager_becomes_the_leader() {
        // Nothing listens on this port.
        let dead = skep_security::ReservedPort::on_loopback().unwrap();
        let addr = dead.to_string();
        let (status, proxy) = remote(led_from(&addr));
        let connection = proxy.connection.clone();
        let service = proxy.layer(tower::service_fn(whoami));
        let answer = tokio::spawn(service.oneshot(heartbeat(None)));
        while connection.lock().is_none() {
            tokio::task::yield_now().await;
        }
        status.send_modify(|status| status.leading = true);
        let answer = answer.await.unwrap().unwrap();
        let answer = answer.into_body().collect().await.unwrap().to_bytes();
        assert_eq!(answer, "w1");
    }

    #[tokio::test]
    async fn a_call_to_a_silent_leader_ends_when_it_has_a_successor() {
        let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (status, proxy) = remote(led_from(&silent.local_addr().unwrap().to_string()));
        let service = proxy.layer(tower::service_fn(whoami));
        let answer = tokio::spawn(service.oneshot(heartbeat(None)));
        let _connection = silent.accept().await.unwrap();
        status.send_replace(led_from("127.0.0.1:1"));
        let answer = answer.await.unwrap().unwrap();
        let status = Status::from_header_map(answer.headers()).unwrap();
        assert!(
            status.message().contains("another manager leads"),
            "{status}"
        );
    }

    #[tokio::test]
    async fn a_call_that_goes_in_circles_comes_to_an_end() {
        let (_status, proxy) = remote(led_from("127.0.0.1:1"));
        let mut request = heartbeat(Some("m2"));
        for _ in 0..MAX_REDIRECTS {
            let headers = request.headers_mut();
            headers.append(REDIRECT, HeaderValue::from_static("m2"));
        }
        let service = proxy.layer(tower::service_fn(whoami));
        let answer = service.oneshot(request).await.unwrap();
        let status = Status::from_header_map(answer.headers()).unwrap();
        assert_eq!(status.code(), tonic::Code::ResourceExhausted, "{status}");
    }
}
