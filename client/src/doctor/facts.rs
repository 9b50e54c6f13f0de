//! Reads everything that the checks look at.

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use jiff::Timestamp;
use skep_model::{
    executor,
    features::FINDINGS,
    labels::STACK,
    node::{self, has_plugin},
    reason::Notice,
};
use skep_proto::{
    skep::{
        BackupRecord, ClusterImage, DescribeSurroundingsRequest, ExplainServiceRequest,
        GetRaftStatusResponse, ManagerSurroundings, NetworkReport, ReadUsageRequest,
        ScheduleRecord, StackLock, StackRevision, Standby, VolumeRecord,
        explain_client::ExplainClient, surroundings_client::SurroundingsClient,
        usage_client::UsageClient,
    },
    v1::{
        Cluster, ListClustersRequest, ListNetworksRequest, ListServiceStatusesRequest, Network,
        Node, Service, Task, list_service_statuses_response::ServiceStatus, node_status::State,
        service_spec::Mode,
    },
};
use tokio::time::timeout;
use tonic::{Code, Status};

use super::{
    clocks,
    deploys::{self, Deploy},
    process::{self, Process},
};
use crate::{
    Client, Error, Objects, SubnetUsage, network_usage,
    notify::{self, ReceiverState},
    resources, standbys,
};

/// The time in which a manager must answer a question about itself, and the time for reading the whole cluster.
const OWN_TIMEOUT: Duration = Duration::from_secs(15);
const TIMEOUT: Duration = Duration::from_secs(60);

/// The state of the cluster that the checks examine.
#[derive(Debug, Clone)]
pub(super) struct Facts {
    /// By the clock of the manager, if it tells that.
    pub now: Timestamp,
    /// The error if the managers do not answer. In that case, only `raft` and `surroundings` are known.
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
    /// By the IDs of their jobs.
    pub schedules: BTreeMap<String, ScheduleRecord>,
    /// By the names of their stacks.
    pub deploys: BTreeMap<String, Deploy>,
    pub receivers: Vec<ReceiverState>,
    /// The seconds by which clocks are ahead, by node ID. Nodes are only asked if a clock seems wrong.
    pub clocks: BTreeMap<String, i64>,
    /// Empty if the manager has an older version.
    pub surroundings: ManagerSurroundings,
    /// The resources of the local manager process, or the reason why they could not be read.
    pub process: Result<Process, String>,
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
            schedules: BTreeMap::new(),
            deploys: BTreeMap::new(),
            receivers: Vec::new(),
            clocks: BTreeMap::new(),
            surroundings: ManagerSurroundings::default(),
            process: Err("it was not read".to_owned()),
        }
    }

    pub(super) fn node(&self, id: &str) -> Option<&Node> {
        self.nodes.iter().find(|node| node.id == id)
    }

    /// Returns the name of a node, or its ID if it was removed.
    pub(super) fn node_name(&self, id: &str) -> String {
        let probed = self
            .surroundings
            .ports
            .iter()
            .find(|port| port.node_id == id);
        let name = self.node(id).map(node::name);
        name.or(probed.map(|port| &*port.node))
            .unwrap_or(id)
            .to_owned()
    }

    /// Returns the node ID of the manager that was asked.
    fn own_id(&self) -> Option<&str> {
        let raft = self.raft.as_ref()?;
        let own = raft
            .members
            .iter()
            .find(|member| member.raft_id == raft.raft_id)?;
        Some(&own.node_id)
    }

    pub(super) fn own_name(&self) -> String {
        self.own_id()
            .map_or("this manager".to_owned(), |id| self.node_name(id))
    }

    /// Whether the labels of the manager that was asked tell of its disk and its descriptors.
    pub(super) fn is_self_reporting(&self) -> bool {
        let own = self.own_id().and_then(|id| self.node(id));
        let own = own.filter(|node| !has_plugin(node, executor::PLUGIN, executor::PROCESS));
        own.is_some_and(|node| FINDINGS.is_on(node) && node.status().state() == State::Ready)
    }

    /// Returns the nodes that are down.
    pub(super) fn down(&self) -> impl Iterator<Item = &Node> {
        self.nodes
            .iter()
            .filter(|node| node.status().state() == State::Down)
    }

    /// Returns the last deploy of the stack of a service.
    pub(super) fn deploy_of(&self, service: &Service) -> Option<&Deploy> {
        self.deploys
            .get(service.spec().annotations().labels.get(STACK)?)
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
    let result = async {
        facts.raft = within(OWN_TIMEOUT, client.raft_status()).await?;
        facts.surroundings = within(OWN_TIMEOUT, surroundings(client)).await?;
        let time = facts
            .surroundings
            .time
            .map(|time| Timestamp::new(time.seconds, time.nanos));
        facts.now = time.and_then(Result::ok).unwrap_or(facts.now);
        within(TIMEOUT, Box::pin(read_objects(client, &mut facts))).await
    };
    match result.await {
        Ok(()) => {}
        Err(error) if error.is_connection() && facts.raft.is_none() => return Err(error),
        Err(error) if error.is_transient() => {
            facts = Facts {
                silence: Some(error.to_string()),
                raft: facts.raft,
                surroundings: facts.surroundings,
                ..Facts::new(facts.now)
            };
        }
        Err(error) => return Err(error),
    }
    if !facts.is_self_reporting() {
        facts.process = process::read(sockets).await;
    }
    Ok(facts)
}

async fn within<T>(
    limit: Duration,
    call: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let late = |_| Status::deadline_exceeded(format!("no answer within {limit:?}"));
    timeout(limit, call).await.map_err(late)?
}

async fn surroundings(client: &Client) -> Result<ManagerSurroundings, Error> {
    let mut stub = SurroundingsClient::new(client.channel());
    match stub
        .describe_surroundings(DescribeSurroundingsRequest {})
        .await
    {
        Err(status) if status.code() == Code::Unimplemented => Ok(ManagerSurroundings::default()),
        answer => Ok(answer?.into_inner()),
    }
}

/// Older managers have no resources. An election must not look like that, or findings would seem to have passed.
fn or_none<T: Default>(listed: Result<T, Error>) -> Result<T, Error> {
    listed.or_else(|error| match error.is_transient() {
        true => Err(error),
        false => Ok(T::default()),
    })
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
    let volumes = or_none(resources::list(client).await)?;
    facts.volumes = volumes.into_iter().map(|(_, record)| record).collect();
    facts.standbys = standbys::list(client, "").await?;
    facts.backups = standbys::backups(client).await;
    let images = or_none(resources::list(client).await)?;
    facts.images = images.into_iter().map(|(_, record)| record).collect();
    facts.schedules = BTreeMap::from_iter(or_none(resources::list(client).await)?);
    let locks = or_none(resources::find::<StackLock>(client, Default::default()).await)?;
    let revisions = or_none(resources::find::<StackRevision>(client, Default::default()).await)?;
    facts.deploys = deploys::last(facts, &locks, &revisions);
    facts.receivers = or_none(notify::receivers(client).await)?;
    facts.reports = client.network_reports().await?;
    if !clocks::of_tasks(facts).is_empty() {
        facts.clocks = read_clocks(client, facts).await.unwrap_or_default();
    }
    Ok(())
}

/// Returns the seconds by which the clocks of the nodes are at least ahead of the manager's, or behind it.
async fn read_clocks(client: &Client, facts: &Facts) -> Option<BTreeMap<String, i64>> {
    let mut usage = UsageClient::new(client.channel()).max_decoding_message_size(usize::MAX);
    let nodes = usage.read_usage(ReadUsageRequest::default()).await.ok()?;
    let end = surroundings(client).await.ok()?.time?.seconds;
    let skews = nodes.into_inner().nodes.into_iter().filter_map(|node| {
        let time = node.measured_at?.seconds;
        Some((
            node.node_id,
            clocks::outside(time, facts.now.as_second(), end),
        ))
    });
    Some(skews.collect())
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

/// Whether the node is a Docker engine that has joined the cluster itself.
pub(super) fn is_engine(node: &Node) -> bool {
    has_plugin(node, "Network", "overlay")
}
