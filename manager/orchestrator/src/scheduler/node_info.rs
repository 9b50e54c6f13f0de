//! The scheduler's view of a node: its free resources and its tasks.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use skep_proto::v1::{
    GenericResource, Node, PortConfig, TaskState, node_spec::Availability, node_status,
    port_config::PublishMode,
};
use skep_store::{By, Snapshot, Task};

use super::resources::Free;
use crate::{
    facts::{is_on_node, state, status_at},
    ids::{NodeId, ServiceId},
    machines::engine_of,
    time::Time,
};

/// The time for which a failed task counts against a node.
const FAILURE_WINDOW: Duration = Duration::from_secs(5 * 60);

/// The ID of a service and the version of its spec. The scheduler treats tasks as equal if both values match.
pub(super) type Group<'a> = (&'a ServiceId, Option<u64>);

/// Returns the group of a task.
pub(super) fn group(task: &Task) -> Group<'_> {
    (
        ServiceId::of_task(task),
        task.spec_version.map(|version| version.index),
    )
}

/// The protocol and number of a port that is published on the node itself.
pub(super) type HostPort = (i32, u32);

/// A node and its resource usage, including the tasks that the current plan assigns.
#[derive(Debug)]
pub(super) struct NodeInfo {
    pub node: Arc<Node>,
    /// The Docker engine on the same machine, without its tasks.
    pub engine: Option<Box<NodeInfo>>,
    /// The resources that are not reserved.
    pub free: Free,
    /// The number of tasks that are supposed to run.
    pub active: usize,
    active_by_service: HashMap<ServiceId, usize>,
    host_ports: HashSet<HostPort>,
    /// The service and spec version of each recent failure. There are only a few.
    failures: Vec<(ServiceId, Option<u64>)>,
    /// The time at which the oldest failure stops counting.
    pub changes_at: Option<Time>,
}

impl NodeInfo {
    pub fn new(node: Arc<Node>) -> Self {
        let resources = node.description.as_ref().and_then(|d| d.resources.as_ref());
        Self {
            free: Free::of(resources),
            node,
            engine: None,
            active: 0,
            active_by_service: HashMap::new(),
            host_ports: HashSet::new(),
            failures: Vec::new(),
            changes_at: None,
        }
    }

    /// Creates the view of a node and its machine, without tasks.
    pub fn idle(snapshot: &Snapshot, node: &Arc<Node>) -> Self {
        let mut info = Self {
            engine: engine_of(snapshot, node).map(|it| Box::new(Self::new(it.clone()))),
            ..Self::new(node.clone())
        };
        info.free.memory_bytes -=
            skep_model::reserve::withheld_memory(node, crate::facts::cluster(snapshot));
        info
    }

    /// Creates the view of a node with its tasks.
    pub fn read(snapshot: &Snapshot, node: &Arc<Node>, now: Time) -> Self {
        let mut info = Self::idle(snapshot, node);
        let tasks = snapshot.find::<Task>(By::node(&node.id));
        tasks.for_each(|task| info.count(task, now));
        info
    }

    /// Adds a task.
    pub fn count(&mut self, task: &Task, now: Time) {
        match usage(task) {
            Usage::None => {}
            Usage::Takes { .. } => self.add(task),
            Usage::Failed => {
                let until = status_at(task) + FAILURE_WINDOW;
                if until > now {
                    let (service, version) = group(task);
                    self.failures.push((service.clone(), version));
                    self.changes_at = Some(self.changes_at.map_or(until, |first| first.min(until)));
                }
            }
        }
    }

    pub fn id(&self) -> &NodeId {
        NodeId::of(&self.node)
    }

    /// Returns the name of the node for users.
    pub fn name(&self) -> &str {
        let hostname = skep_model::node::hostname(&self.node);
        if hostname.is_empty() {
            &self.node.id
        } else {
            hostname
        }
    }

    /// Whether the node accepts new tasks.
    pub fn is_ready(&self) -> bool {
        self.node.status().state() == node_status::State::Ready
            && self.node.spec().availability() == Availability::Active
    }

    pub fn has_full_disk(&self) -> bool {
        skep_model::node::label(&self.node, skep_model::executor::DISK_FULL).is_some()
    }

    /// Reserves the resources and ports of a task. It keeps them until it has ended, whatever its
    /// desired state is.
    pub fn add(&mut self, task: &Task) {
        self.free.take(task);
        self.occupy(task);
    }

    /// Adds a new task. Returns the generic resources that it receives.
    pub fn assign(&mut self, task: &Task) -> Vec<GenericResource> {
        self.occupy(task);
        self.free.assign(task)
    }

    fn occupy(&mut self, task: &Task) {
        self.host_ports.extend(host_ports(task));
        if task.desired_state() <= TaskState::Complete {
            self.active += 1;
            if let Some(active) = self.active_by_service.get_mut(ServiceId::of_task(task)) {
                *active += 1;
            } else {
                self.active_by_service
                    .insert(ServiceId::of_task(task).clone(), 1);
            }
        }
    }

    /// Returns the number of active tasks of a service.
    pub fn active_of(&self, service_id: &ServiceId) -> usize {
        self.active_by_service.get(service_id).copied().unwrap_or(0)
    }

    /// Whether the node has active tasks of one of these services.
    pub fn runs_any_of(&self, services: &HashSet<ServiceId>) -> bool {
        let present = &self.active_by_service;
        if services.len() < present.len() {
            services.iter().any(|id| present.contains_key(id))
        } else {
            present.keys().any(|id| services.contains(id))
        }
    }

    /// Returns how full the node is: the reserved shares of its CPUs and memory, then its number of tasks.
    pub fn fullness(&self) -> u64 {
        let description = self.node.description.as_ref();
        let Some(all) = description.and_then(|description| description.resources.as_ref()) else {
            return self.active as u64;
        };
        // In thousandths.
        let share = |all: i64, free: i64| {
            let used = i128::from(all.saturating_sub(free).max(0)) * 1000;
            u64::try_from(used / i128::from(all.max(1))).unwrap_or(0)
        };
        let shares = share(all.nano_cpus, self.free.nano_cpus)
            + share(all.memory_bytes, self.free.memory_bytes);
        (shares.min(u64::from(u32::MAX)) << 32) | (self.active as u64)
    }

    /// Returns the number of recent failures of a group on this node.
    pub fn failures_of(&self, group: Group<'_>) -> usize {
        let of_group = |failure: &&(ServiceId, Option<u64>)| (&failure.0, failure.1) == group;
        self.failures.iter().filter(of_group).count()
    }

    /// Whether all of these host ports are free.
    pub fn has_ports(&self, ports: &[HostPort]) -> bool {
        ports.iter().all(|port| !self.host_ports.contains(port))
    }
}

/// Whether the task counts as one that its node runs.
pub(super) fn is_active(task: &Task) -> bool {
    is_on_node(task) && task.desired_state() <= TaskState::Complete
}

/// Whether a change of a task leaves the usage of its node unchanged. This is true for most changes, such as the status
/// reports of a starting task.
pub(super) fn uses_the_same(old: Option<&Arc<Task>>, new: Option<&Arc<Task>>) -> bool {
    match (old.map(|old| usage(old)), new.map(|new| usage(new))) {
        (None | Some(Usage::None), None | Some(Usage::None)) => true,
        (Some(Usage::Takes { is_active: before }), Some(Usage::Takes { is_active: after })) => {
            let (Some(old), Some(new)) = (old, new) else {
                return false;
            };
            before == after
                && old.node_id == new.node_id
                && old.spec == new.spec
                && old.endpoint == new.endpoint
                && old.assigned_generic_resources == new.assigned_generic_resources
        }
        _ => false,
    }
}

/// The ways in which a task counts on its node.
enum Usage {
    None,
    /// It has resources, and may count as an active task.
    Takes {
        is_active: bool,
    },
    /// It has failed.
    Failed,
}

fn usage(task: &Task) -> Usage {
    match state(task) {
        _ if is_on_node(task) => Usage::Takes {
            is_active: is_active(task),
        },
        TaskState::Failed | TaskState::Rejected => Usage::Failed,
        _ => Usage::None,
    }
}

/// Returns the ports that the task publishes in host mode.
pub(super) fn host_ports(task: &Task) -> impl Iterator<Item = HostPort> {
    let endpoint = task.endpoint.as_ref();
    let ports: &[PortConfig] = match endpoint {
        Some(endpoint) if !endpoint.ports.is_empty() => &endpoint.ports,
        _ => endpoint
            .and_then(|e| e.spec.as_ref())
            .map_or(&[], |spec| &spec.ports),
    };
    ports
        .iter()
        .filter(|port| port.publish_mode() == PublishMode::Host && port.published_port != 0)
        .map(|port| (port.protocol, port.published_port))
}
