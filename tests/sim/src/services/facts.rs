//! Simple predicates about stored tasks, services and nodes. They share no code with the reconcilers, so that a bug in
//! a reconciler cannot also affect the checks.

use std::time::Duration;

use skep_model::constraint;
use skep_orchestrator::time::{Time, duration_or};
use skep_proto::v1::{
    Node, NodeStatus, PortConfig, Service, TaskSpec, TaskState, UpdateConfig,
    node_spec::Availability, node_status::State, port_config::PublishMode, service_spec::Mode,
    update_config::UpdateOrder, update_status::UpdateState,
};
use skep_store::Task;

/// The slot of a task in its service: a number, or the ID of a node.
pub(super) type Slot = (u64, String);

pub(super) fn state(task: &Task) -> TaskState {
    task.status().state()
}

/// Whether the task has ended.
pub(super) fn is_over(task: &Task) -> bool {
    state(task) > TaskState::Running
}

/// Whether the task has ended without success.
pub(super) fn has_failed(task: &Task) -> bool {
    matches!(state(task), TaskState::Failed | TaskState::Rejected)
}

/// Whether a node may be running the task.
pub(super) fn is_on_node(task: &Task) -> bool {
    (TaskState::Assigned..=TaskState::Running).contains(&state(task))
}

/// Whether the cluster wants the task to run.
pub(super) fn is_wanted(task: &Task) -> bool {
    match task.desired_state() {
        TaskState::Complete => !is_over(task),
        desired => desired <= TaskState::Running,
    }
}

pub(super) fn created_at(task: &Task) -> Time {
    task.meta().created_at.map(Time::from).unwrap_or_default()
}

/// Sorts the tasks of a slot. The oldest comes first.
pub(super) fn sort(tasks: &mut [&Task]) {
    tasks.sort_by_key(|task| (created_at(task), &task.id));
}

/// Returns the number of times that a failed task may be restarted. `None` if there is no limit.
pub(super) fn max_attempts(task: &Task) -> Option<u64> {
    let policy = task.spec().restart.as_ref();
    policy.map(|it| it.max_attempts).filter(|max| *max > 0)
}

pub(super) fn restart_delay(task: &Task) -> Duration {
    let policy = task.spec().restart.as_ref();
    duration_or(policy.and_then(|it| it.delay), Duration::ZERO)
}

pub(super) fn is_job(service: &Service) -> bool {
    let mode = &service.spec().mode;
    matches!(mode, Some(Mode::ReplicatedJob(_) | Mode::GlobalJob(_)))
}

/// Whether each node is a slot of the service.
pub(super) fn has_slot_per_node(service: &Service) -> bool {
    let mode = &service.spec().mode;
    matches!(mode, Some(Mode::Global(_) | Mode::GlobalJob(_)))
}

pub(super) fn slot(service: &Service, task: &Task) -> Slot {
    match has_slot_per_node(service) {
        true => (0, task.node_id.clone()),
        false => (task.slot, String::new()),
    }
}

pub(super) fn update_state(service: &Service) -> UpdateState {
    let status = service.update_status.as_ref();
    status.map_or(UpdateState::Unknown, |status| status.state())
}

/// Returns the update settings in force. After a rollback has begun, these are the rollback settings.
pub(super) fn settings(service: &Service) -> Option<&UpdateConfig> {
    let spec = service.spec();
    let settings = match update_state(service) {
        UpdateState::RollbackStarted
        | UpdateState::RollbackPaused
        | UpdateState::RollbackCompleted => &spec.rollback,
        _ => &spec.update,
    };
    settings.as_ref()
}

/// Whether a new task starts before the old one stops.
pub(super) fn is_start_first(settings: &UpdateConfig) -> bool {
    settings.order() == UpdateOrder::StartFirst
}

/// Returns the CPU time that a task reserves.
pub(super) fn reserved(task: &Task) -> i64 {
    let resources = task.spec().resources.as_ref();
    let reservations = resources.and_then(|it| it.reservations.as_ref());
    reservations.map_or(0, |it| it.nano_cpus)
}

/// Returns the ports that a task occupies on its node.
pub(super) fn host_ports(task: &Task) -> Vec<u32> {
    let spec = task.endpoint.as_ref().and_then(|it| it.spec.as_ref());
    let ports = spec.iter().flat_map(|spec| &spec.ports);
    let is_host = |port: &&PortConfig| port.publish_mode() == PublishMode::Host;
    ports
        .filter(is_host)
        .map(|port| port.published_port)
        .collect()
}

pub(super) fn is_down(node: &Node) -> bool {
    node.status.as_ref().map(NodeStatus::state) == Some(State::Down)
}

pub(super) fn is_drained(node: &Node) -> bool {
    node.spec().availability() == Availability::Drain
}

pub(super) fn is_paused(node: &Node) -> bool {
    node.spec().availability() == Availability::Pause
}

/// Whether the node accepts new tasks.
pub(super) fn is_available(node: &Node) -> bool {
    let state = node.status.as_ref().map(NodeStatus::state);
    state == Some(State::Ready) && node.spec().availability() == Availability::Active
}

/// Whether the node meets the constraints of a spec.
pub(super) fn is_allowed(spec: &TaskSpec, node: &Node) -> bool {
    let constraints = spec
        .placement
        .as_ref()
        .map_or(&[][..], |it| &it.constraints);
    constraint::parse(constraints).is_ok_and(|all| all.iter().all(|it| it.matches(node)))
}

/// Whether a node has enough free resources for a task.
pub(super) struct Room {
    /// Whether there is enough CPU time for its reservation.
    pub(super) has_cpus: bool,
    /// Whether its ports are free.
    pub(super) has_ports: bool,
}

impl Room {
    /// `others` are all tasks of the cluster.
    pub(super) fn of<'a>(node: &Node, task: &Task, others: impl Iterator<Item = &'a Task>) -> Self {
        let description = node.description.as_ref();
        let resources = description.and_then(|it| it.resources.as_ref());
        let mut free = resources.map_or(0, |it| it.nano_cpus);
        let mut has_ports = true;
        let wanted = host_ports(task);
        let here = others.filter(|it| it.node_id == node.id && it.id != task.id);
        for other in here.filter(|other| is_on_node(other)) {
            free -= reserved(other);
            has_ports &= !host_ports(other).iter().any(|port| wanted.contains(port));
        }
        Self {
            has_cpus: free >= reserved(task),
            has_ports,
        }
    }

    /// Whether the node can take the task.
    pub(super) fn is_enough(&self) -> bool {
        self.has_cpus && self.has_ports
    }
}
