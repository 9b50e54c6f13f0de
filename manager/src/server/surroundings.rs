//! The service `skep.v1.Surroundings`. The doctor may run on a laptop, which reaches neither the nodes nor their files.

use std::{
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    time::{Duration, SystemTime},
};

use futures_util::future::join_all;
use skep_model::{
    node::{self, has_plugin},
    overlay::{ENGINE_GOSSIP, OVERLAY},
};
use skep_proto::{
    skep::{
        DescribeSurroundingsRequest, ManagerSurroundings, PortProbe,
        surroundings_server::Surroundings,
    },
    v1::{Node, node_status::State},
};
use skep_raft::Status as RaftStatus;
use skep_security::Tls;
use skep_store::Store;
use tokio::{sync::watch, time::timeout};
use tonic::{Request, Response, Status};

/// The time in which a port must accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The maximum number of ports that are tried.
const MAX_PORTS: usize = 200;

/// The server of this service.
pub(crate) struct SurroundingsService {
    pub store: Store,
    pub status: watch::Receiver<RaftStatus>,
    pub tls: Tls,
    pub state_dir: PathBuf,
}

impl SurroundingsService {
    /// Returns the ports of all managers, and those of the Docker engines that have an address in an overlay network.
    fn ports(&self) -> Vec<PortProbe> {
        let (snapshot, members) = (self.store.snapshot(), self.status.borrow().members.clone());
        let port = |id: &str, addr: String, is_manager| PortProbe {
            node_id: id.to_owned(),
            node: snapshot
                .get::<Node>(id)
                .map_or(id, |node| node::name(node))
                .to_owned(),
            addr,
            is_manager,
            error: String::new(),
        };
        let managers = members
            .iter()
            .map(|member| port(&member.node_id, member.addr.clone(), true));
        let engines = snapshot.all::<Node>().filter_map(|node| {
            let address: IpAddr = node.status().addr.parse().ok()?;
            let is_gossiping = node.status().state() == State::Ready
                && has_plugin(node, "Network", OVERLAY)
                && !node.attachments.is_empty();
            is_gossiping.then(|| {
                port(
                    &node.id,
                    SocketAddr::new(address, ENGINE_GOSSIP).to_string(),
                    false,
                )
            })
        });
        managers.chain(engines).take(MAX_PORTS).collect()
    }
}

async fn probe(tls: &Tls, port: PortProbe) -> PortProbe {
    let error = match timeout(CONNECT_TIMEOUT, tls.dialer().dial(port.addr.clone())).await {
        Ok(Ok(_)) => String::new(),
        Ok(Err(error)) => error.to_string(),
        Err(_) => "no answer".to_owned(),
    };
    PortProbe { error, ..port }
}

#[tonic::async_trait]
impl Surroundings for SurroundingsService {
    async fn describe_surroundings(
        &self,
        _: Request<DescribeSurroundingsRequest>,
    ) -> Result<Response<ManagerSurroundings>, Status> {
        let ports = join_all(self.ports().into_iter().map(|port| probe(&self.tls, port))).await;
        let credentials = self.tls.current();
        let state_dir = std::path::absolute(&self.state_dir).unwrap_or_default();
        Ok(Response::new(ManagerSurroundings {
            state_dir: state_dir.display().to_string(),
            time: Some(SystemTime::now().into()),
            valid_from: Some(credentials.valid_from().into()),
            valid_until: Some(credentials.expires_at().into()),
            ports,
        }))
    }
}
