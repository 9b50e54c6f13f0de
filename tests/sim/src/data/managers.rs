//! The managers. Each term has the product's leader on a store of its own. A list of entries stands in for Raft.

use std::{convert::Infallible, sync::Arc, time::Duration};

use futures_util::{FutureExt as _, future::BoxFuture};
use parking_lot::Mutex;
use skep_manager::{
    leader::Founding,
    manager::simulation,
    time,
    watch::{History, Watch},
};
use skep_proto::{
    id,
    v1::{
        RaftMember, RaftMemberStatus, node_spec::Availability, raft_member_status::Reachability,
        watch_server::WatchServer,
    },
};
use skep_security::{Credentials, Identity, Role, RootCa, Tls};
use skep_store::{Entry, Proposal, Propose, Snapshot, Store};
use tokio::{net::UnixListener, sync::mpsc, time::sleep};
use tokio_stream::wrappers::UnixListenerStream;
use tokio_util::sync::CancellationToken;
use tonic::{Status, body::Body, service::Routes, transport::Server};
use tower::{ServiceExt as _, service_fn};

use super::oracle;

pub(super) const SOCKET: &str = "./control.sock";
pub(super) const MANAGERS: [&str; 3] = ["manager1", "manager2", "manager3"];

/// More proposals than a term can make before it ends without a quorum.
const MAX_PENDING: usize = 10_000;

/// Waits for the time that a message or a commit takes.
pub(super) async fn delay() {
    let longest = if rand::random_ratio(1, 100) { 400 } else { 15 };
    sleep(Duration::from_millis(rand::random_range(1..longest))).await;
}

#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<Entry>>>);

impl History for Log {
    fn entries_after(
        &self,
        after: u64,
        through: u64,
    ) -> BoxFuture<'_, Result<Vec<Entry>, skep_raft::Error>> {
        async move { Ok(self.0.lock()[after as usize..through as usize].to_vec()) }.boxed()
    }

    fn barrier(&self) -> BoxFuture<'_, Result<u64, skep_raft::Error>> {
        async { Ok(self.0.lock().len() as u64) }.boxed()
    }
}

struct Proposals(mpsc::Sender<Proposal>);

impl Propose for Proposals {
    fn propose(&self, proposal: Proposal) -> Result<(), skep_store::Error> {
        self.0
            .try_send(proposal)
            .map_err(|_| skep_store::Error::LostLeadership)
    }
}

#[derive(Clone)]
pub(super) struct Term {
    pub store: Store,
    pub routes: Routes,
    /// Cancelled when the leader has lost its quorum, which it notices only later.
    deposed: CancellationToken,
}

pub(super) struct Managers {
    pub identity: Identity,
    pub members: Vec<RaftMember>,
    ca: RootCa,
    log: Log,
    /// Has all committed entries.
    follower: Store,
    term: Mutex<Option<Term>>,
    oracle: oracle::Shared,
}

fn new_store() -> Store {
    Store::new(|| time::now().into())
}

impl Managers {
    /// Serves the control socket. There is no leader yet.
    pub fn start(oracle: oracle::Shared) -> Arc<Self> {
        let members = Vec::from_iter((1..).zip(MANAGERS).map(|(raft_id, name)| RaftMember {
            raft_id,
            node_id: id::random(),
            addr: format!("{name}:2377"),
            status: Some(RaftMemberStatus {
                leader: raft_id == 1,
                reachability: Reachability::Reachable.into(),
                ..Default::default()
            }),
        }));
        let managers = Arc::new(Self {
            identity: Identity {
                node_id: members[0].node_id.clone(),
                role: Role::Manager,
                cluster_id: id::random(),
            },
            members,
            ca: RootCa::generate().expect("a key can be generated"),
            log: Log::default(),
            follower: new_store(),
            term: Mutex::default(),
            oracle,
        });
        let serving = managers.clone();
        let service = service_fn(move |request: http::Request<Body>| {
            let managers = serving.clone();
            async move {
                delay().await;
                match managers.leader() {
                    Ok(term) => term.routes.oneshot(request).await,
                    Err(status) => Ok::<_, Infallible>(status.into_http()),
                }
            }
        });
        let socket = UnixListenerStream::new(
            UnixListener::bind(SOCKET).expect("the directory of the run is writable"),
        );
        tokio::task::spawn_local(Server::builder().serve_with_incoming(service, socket));
        managers
    }

    /// Returns the term of the leader that has a quorum.
    pub fn leader(&self) -> Result<Term, Status> {
        self.term
            .lock()
            .clone()
            .ok_or_else(|| Status::unavailable("the cluster has no leader"))
    }

    pub fn snapshot(&self) -> Snapshot {
        self.follower.snapshot()
    }

    pub fn commit(&self, proposal: Proposal) -> Entry {
        let mut log = self.log.0.lock();
        let entry = Entry {
            index: log.len() as u64 + 1,
            data: proposal.data,
        };
        log.push(entry.clone());
        self.follower
            .apply(std::slice::from_ref(&entry))
            .expect("the entry is valid");
        self.oracle.lock().observe(&self.snapshot());
        entry
    }

    /// Takes the quorum from the leader, and elects another one after `outage`.
    pub async fn elect(self: &Arc<Self>, outage: Duration) {
        self.term
            .lock()
            .take()
            .inspect(|term| term.deposed.cancel());
        sleep(outage).await;
        let (store, (proposals, pending)) = (new_store(), mpsc::channel(MAX_PENDING));
        store
            .apply(&self.log.0.lock())
            .expect("the entries are valid");
        store.lead(rand::random::<u32>().into(), Arc::new(Proposals(proposals)));
        let status = skep_raft::Status {
            raft_id: 1,
            leading: true,
            leader: self.members.first().cloned(),
            members: self.members.clone(),
            applied: store.snapshot().index(),
            ..Default::default()
        };
        let founding = Founding {
            ca: self.ca.clone(),
            availability: Availability::Drain,
            networks: Default::default(),
        };
        let tls = Tls::new(
            Credentials::self_issue(&self.ca, &self.identity, Duration::ZERO)
                .expect("the CA has its key"),
        );
        let ended = CancellationToken::new();
        let watch = WatchServer::new(Watch::new(
            self.follower.clone(),
            self.log.clone(),
            CancellationToken::new(),
        ));
        let routes = simulation::lead(store.clone(), tls, founding, status, ended.clone())
            .add_service(watch)
            .prepare();
        let term = Term {
            store,
            routes,
            deposed: CancellationToken::new(),
        };
        *self.term.lock() = Some(term.clone());
        tokio::spawn(self.clone().replicate(term, pending, ended));
    }

    async fn replicate(
        self: Arc<Self>,
        term: Term,
        mut pending: mpsc::Receiver<Proposal>,
        ended: CancellationToken,
    ) {
        let mut batch = Vec::new();
        let commit_all = async {
            while pending.recv_many(&mut batch, MAX_PENDING).await > 0 {
                delay().await;
                if term.deposed.is_cancelled() {
                    return;
                }
                let entries = Vec::from_iter(batch.drain(..).map(|proposal| self.commit(proposal)));
                term.store.apply(&entries).expect("the entries are valid");
            }
        };
        term.deposed.run_until_cancelled(commit_all).await;
        // The next leader may have some of the last entries, although their clients get an error.
        batch.truncate(rand::random_range(0..=batch.len()));
        batch
            .into_iter()
            .for_each(|proposal| drop(self.commit(proposal)));
        sleep(Duration::from_secs(rand::random_range(0..8))).await;
        term.store.follow();
        ended.cancel();
    }
}
