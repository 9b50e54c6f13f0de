//! Reads everything that the checks look at.

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use jiff::Timestamp;
use skep_model::{
    node::{self, has_plugin},
    reason::Notice,
};
use skep_proto::{
    skep::{
        BackupRecord, ClusterImage, ExplainServiceRequest, GetRaftStatusResponse, NetworkReport,
        Standby, VolumeRecord, explain_client::ExplainClient,
    },
    v1::{
        Cluster, ListClustersRequest, ListNetworksRequest, ListServiceStatusesRequest, Network,
        Node, Service, Task, list_service_statuses_response::ServiceStatus, node_status::State,
        service_spec::Mode,
    },
};
use tokio::{net::TcpStream, task::JoinSet, time::timeout};

use super::process::{self, Process};
use crate::{Client, Error, Objects, SubnetUsage, network_usage, resources, standbys};

/// The time in which a port must accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The maximum number of ports that are tried.
const MAX_PORTS: usize = 200;

/// The port on which Docker engines exchange the names of services.
const GOSSIP_PORT: u16 = 7946;

/// The state of the cluster that the checks examine.
#[derive(Debug, Clone)]
pub(super) struct Facts {
    pub now: Timestamp,
    /// The error if the managers do not answer. In that case, everything except `raft` is empty.
    pub silence: Option<String>,
    pub raft: Option<GetRaftStatusResponse>,
    pub cluster: Cluster,
    pub nodes: Vec<Node>,
    pub services: Vec<Service>,
    pub statuses: BTreeMap<String, ServiceStatus>,
    /// The reason why no node can run a global service, by the ID of the service.
    pub unplaced: BTreeMap<String, String>,
    pub tasks: Vec<Task>,
    pub networks: Vec<(Network, Vec<SubnetUsage>)>,
    /// The reports of Skep's nodes about their networks.
    pub reports: Vec<NetworkReport>,
    pub volumes: Vec<VolumeRecord>,
    pub standbys: Vec<Standby>,
    pub backups: BackupRecord,
    pub images: Vec<ClusterImage>,
    /// The ports that do not accept connections.
    pub closed_ports: Vec<ClosedPort>,
    /// The resources of the local manager process, or the reason why they could not be read.
    pub process: Result<Process, String>,
}

/// A port that other nodes need and that does not answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ClosedPort {
    /// The name of the node.
    pub node: String,
    pub addr: String,
    pub is_manager: bool,
    pub error: String,
}

impl Facts {
    pub(super) fn new(now: Timestamp) -> Self {
        Self {
            now,
            silence: None,
            raft: None,
            cluster: Cluster::default(),
            nodes: Vec::new(),
            services: Vec::new(),
            statuses: BTreeMap::new(),
            unplaced: BTreeMap::new(),
            tasks: Vec::new(),
            networks: Vec::new(),
            reports: Vec::new(),
            volumes: Vec::new(),
            standbys: Vec::new(),
            backups: BackupRecord::default(),
            images: Vec::new(),
            closed_ports: Vec::new(),
            process: Err("it was not read".to_owned()),
        }
    }

    pub(super) fn node(&self, id: &str) -> Option<&Node> {
        self.nodes.iter().find(|node| node.id == id)
    }

    /// Returns the name of a node, or its ID if it was removed.
    pub(super) fn node_name(&self, id: &str) -> String {
        self.node(id).map_or(id, node::name).to_owned()
    }

    pub(super) fn seconds_since(&self, time: Option<skep_proto::Timestamp>) -> i64 {
        let time = time.map_or(0, |it| it.seconds);
        self.now.as_second().saturating_sub(time)
    }

    /// Returns a summary of the checked objects.
    pub(super) fn extent(&self) -> String {
        let count = |count: usize, noun: &str| match count {
            1 => format!("1 {noun}"),
            count => format!("{count} {noun}s"),
        };
        let managers = self.raft.as_ref().map_or(0, |raft| raft.members.len());
        [
            count(managers, "manager"),
            count(skep_model::machine::merge(self.nodes.clone()).len(), "node"),
            count(self.services.len(), "service"),
            count(self.networks.len(), "network"),
        ]
        .join(", ")
    }
}

/// Reads the facts. Most calls fail if the cluster has no leader. The error is recorded in `silence`.
pub(super) async fn read(client: &Client, sockets: &[PathBuf]) -> Result<Facts, Error> {
    let mut facts = Facts::new(Timestamp::now());
    facts.process = process::read(sockets).await;
    facts.raft = client.raft_status().await?;
    match read_objects(client, &mut facts).await {
        // A firewall may rightly keep other machines from the ports of the nodes.
        Ok(()) if sockets.is_empty() => {}
        Ok(()) => facts.closed_ports = closed_ports(&facts).await,
        Err(error) if error.is_transient() => {
            facts.silence = Some(error.to_string());
        }
        Err(error) => return Err(error),
    }
    Ok(facts)
}

async fn read_objects(client: &Client, facts: &mut Facts) -> Result<(), Error> {
    let mut control = client.control();
    let clusters = control
        .list_clusters(ListClustersRequest::default())
        .await?;
    facts.cluster = clusters.into_inner().clusters.pop().unwrap_or_default();
    let Objects {
        nodes,
        services,
        tasks,
    } = Objects::read(client).await?;
    (facts.nodes, facts.services, facts.tasks) = (nodes, services, tasks);
    let ids = facts.services.iter().map(|service| service.id.clone());
    let request = ListServiceStatusesRequest {
        services: ids.collect(),
    };
    let statuses = control.list_service_statuses(request).await?.into_inner();
    let statuses = statuses.statuses.into_iter();
    facts.statuses = statuses.map(|it| (it.service_id.clone(), it)).collect();
    facts.unplaced = unplaced(client, facts).await;
    let networks = control
        .list_networks(ListNetworksRequest::default())
        .await?;
    for network in networks.into_inner().networks {
        match network_usage(client, &network.id).await {
            Ok(usage) => facts.networks.push(usage),
            // The network was removed meanwhile, or the manager does not count addresses.
            Err(_) => facts.networks.push((network, Vec::new())),
        }
    }
    // Older managers have no resources.
    let volumes = resources::list(client).await.unwrap_or_default();
    facts.volumes = volumes.into_iter().map(|(_, record)| record).collect();
    facts.standbys = standbys::list(client, "").await?;
    facts.backups = standbys::backups(client).await;
    let images = resources::list(client).await.unwrap_or_default();
    facts.images = images.into_iter().map(|(_, record)| record).collect();
    facts.reports = client.network_reports().await?;
    Ok(())
}

/// Asks why global services have no tasks.
async fn unplaced(client: &Client, facts: &Facts) -> BTreeMap<String, String> {
    let empty = facts.services.iter().filter(|service| {
        let status = facts.statuses.get(&service.id);
        matches!(service.spec().mode, Some(Mode::Global(_)))
            && status.is_some_and(|it| it.desired_tasks == 0)
    });
    let mut explain = ExplainClient::new(client.channel());
    let mut reasons = BTreeMap::new();
    for service in empty {
        let service_id = service.id.clone();
        // Managers of SwarmKit lack this call, and the service may have been removed meanwhile.
        let Ok(answer) = explain
            .explain_service(ExplainServiceRequest { service_id })
            .await
        else {
            continue;
        };
        let mut waits = answer.into_inner().update.into_iter();
        let wait = waits.find(|wait| Notice::NoNodeForService.begins(&wait.reason));
        reasons.extend(wait.map(|it| (service.id.clone(), it.reason)));
    }
    reasons
}

/// Tries the ports that other nodes need. They must be open for this machine, too.
async fn closed_ports(facts: &Facts) -> Vec<ClosedPort> {
    let ready = facts.nodes.iter();
    let ready = ready.filter(|node| node.status().state() == State::Ready);
    let mut ports = Vec::new();
    for node in ready {
        let name = node::name(node).to_owned();
        if let Some(manager) = &node.manager_status {
            ports.push((name.clone(), manager.addr.clone(), true));
        }
        if uses_gossip(node) && !node.status().addr.is_empty() {
            let addr = match node.status().addr.contains(':') {
                true => format!("[{}]:{GOSSIP_PORT}", node.status().addr),
                false => format!("{}:{GOSSIP_PORT}", node.status().addr),
            };
            ports.push((name, addr, false));
        }
    }
    ports.truncate(MAX_PORTS);
    let mut tried = JoinSet::new();
    for (node, addr, is_manager) in ports {
        tried.spawn(async move {
            let error = match timeout(CONNECT_TIMEOUT, TcpStream::connect(&addr)).await {
                Ok(Ok(_)) => return None,
                Ok(Err(error)) => error.to_string(),
                Err(_) => "no answer".to_owned(),
            };
            Some(ClosedPort {
                node,
                addr,
                is_manager,
                error,
            })
        });
    }
    let mut closed: Vec<_> = tried.join_all().await.into_iter().flatten().collect();
    closed.sort_by(|a, b| a.addr.cmp(&b.addr));
    closed
}

/// Whether the node is a Docker engine with an address in an overlay network.
fn uses_gossip(node: &Node) -> bool {
    is_engine(node) && !node.attachments.is_empty()
}

/// Whether the node is a Docker engine that has joined the cluster itself.
pub(super) fn is_engine(node: &Node) -> bool {
    has_plugin(node, "Network", "overlay")
}
