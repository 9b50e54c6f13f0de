//! Everything that the checks look at.

use std::collections::BTreeMap;

use jiff::Timestamp;
use skep_model::{
    executor,
    features::FINDINGS,
    labels::STACK,
    node::{self, has_plugin},
    rights::Rights,
    volume::account::Account,
};
use skep_proto::{
    skep::{
        BackupRecord, ClusterImage, GetRaftStatusResponse, ManagerSurroundings, NetworkReport,
        ScheduleRecord, StackRevision, VolumeRecord, stack_revision::Outcome,
    },
    v1::{
        Cluster, Network, Node, Service, Task, list_service_statuses_response::ServiceStatus,
        node_status::State,
    },
};
use skep_proto_internal::inventory::BackupDetails;

use super::process::Process;
use crate::{SubnetUsage, https::Site, notify::ReceiverState, reachability::AddressCheck};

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
    pub account: Account,
    pub backups: BackupRecord,
    pub backup_details: Option<BackupDetails>,
    pub images: Vec<ClusterImage>,
    /// By the IDs of their jobs.
    pub schedules: BTreeMap<String, ScheduleRecord>,
    /// By the names of their stacks.
    pub deploys: BTreeMap<String, Deploy>,
    /// The stacks whose Compose projects have stopped for a deploy that has ended since.
    pub interrupted_adoptions: Vec<String>,
    pub users: Vec<Rights>,
    pub receivers: Vec<ReceiverState>,
    /// The domains, if the cluster has the network of the proxy.
    pub sites: Vec<Site>,
    /// The last checks of the domains and the published ports.
    pub checks: Vec<AddressCheck>,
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
            account: Account::default(),
            backups: BackupRecord::default(),
            backup_details: None,
            images: Vec::new(),
            schedules: BTreeMap::new(),
            deploys: BTreeMap::new(),
            interrupted_adoptions: Vec::new(),
            users: Vec::new(),
            receivers: Vec::new(),
            sites: Vec::new(),
            checks: Vec::new(),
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
        let ends = self
            .sites
            .iter()
            .filter_map(|site| Timestamp::from_second(site.record.expires?.seconds).ok());
        let domains = ends.min().map(|end| {
            format!(
                ", {} (the first certificate expires at {end})",
                count(self.sites.len(), "domain")
            )
        });
        [
            count(managers, "manager"),
            count(skep_model::machine::merge(self.nodes.clone()).len(), "node"),
            count(self.services.len(), "service"),
            count(self.networks.len(), "network"),
        ]
        .join(", ")
            + &domains.unwrap_or_default()
    }
}

/// The last deploy of a stack.
#[derive(Clone, Debug, Default)]
pub(super) struct Deploy {
    pub revision: StackRevision,
    /// The version of its record, which changes with each attempt.
    pub version: u64,
    /// The seconds since its record has changed.
    pub age: i64,
    /// Whether a client works on the stack.
    pub is_running: bool,
}

impl Deploy {
    pub fn has_failed(&self) -> bool {
        self.revision.outcome() == Outcome::Failed
    }

    /// Whether it has succeeded after the last change of a service.
    pub fn has_succeeded_since(&self, service: &Service) -> bool {
        let has_succeeded = matches!(self.revision.outcome(), Outcome::Done | Outcome::Detached);
        has_succeeded && self.version > service.meta().version().index
    }
}

/// Whether the node is a Docker engine that has joined the cluster itself.
pub(super) fn is_engine(node: &Node) -> bool {
    has_plugin(node, "Network", "overlay")
}
