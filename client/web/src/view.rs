//! The objects of a cluster as the page needs them.

use std::{
    hash::{DefaultHasher, Hasher as _},
    time::{SystemTime, UNIX_EPOCH},
};

use prost::Message as _;
use serde::Serialize;
use skep_model::{
    image::without_digest,
    labels::{STACK, STOPPED},
};
use skep_proto::{
    Timestamp,
    v1::{
        Node, NodeRole, Service, Task, TaskSpec, TaskState, node_spec::Availability,
        node_status::State, port_config::PublishMode, service_spec::Mode, task_spec::Runtime,
        update_status::UpdateState,
    },
};

use crate::address::{Entrance, sites};

/// The maximum length of a reason in bytes. Errors of container engines can be long.
const MAX_REASON_BYTES: usize = 500;

/// A node.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct NodeView {
    pub id: String,
    pub name: String,
    pub manager: bool,
    /// The ID of the `swarmd` on the machine of an engine.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub swarmd: Option<String>,
    pub state: &'static str,
    pub availability: &'static str,
    /// The reason why the node is in this state.
    pub reason: String,
    pub address: String,
    /// The capacity of the node: CPUs, and bytes of memory.
    pub cpus: f64,
    pub memory: i64,
    pub engine: String,
    pub joined: i64,
}

/// A service.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct ServiceView {
    pub id: String,
    pub name: String,
    /// The name of its stack, or an empty string.
    pub stack: String,
    /// The version of the spec.
    pub version: u64,
    pub image: String,
    pub mode: &'static str,
    /// The number of tasks. `None` if it depends on the number of nodes.
    pub replicas: Option<u64>,
    /// A hash of the task spec. An update would replace the tasks that have a different hash.
    pub spec: u32,
    pub update: Option<UpdateView>,
    pub ports: Vec<String>,
    pub entrances: Vec<Entrance>,
    /// The URLs at which a proxy serves it.
    pub sites: Vec<String>,
    /// Whether the user wants no task of it.
    pub stopped: bool,
    /// Whether there is a previous spec.
    pub undo: bool,
    pub created: i64,
}

/// An update of a service.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct UpdateView {
    pub state: &'static str,
    pub message: String,
    pub started: i64,
    pub ended: i64,
}

/// A task that has not ended.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct TaskView {
    pub id: String,
    pub service: String,
    pub node: String,
    pub slot: u64,
    pub state: &'static str,
    /// Whether the task has been told to stop.
    pub stopping: bool,
    pub spec: u32,
    pub since: i64,
    /// The task's current activity, or its reason for waiting. Empty while it runs.
    pub reason: String,
    /// The resources that the task has reserved.
    pub cpus: f64,
    pub memory: i64,
}

/// The end of a task that was not told to stop.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct EndView {
    pub at: i64,
    pub failed: bool,
    pub reason: String,
}

impl EndView {
    /// Returns `None` unless the task has completed or failed.
    pub fn new(task: &Task) -> Option<Self> {
        let status = task.status();
        let failed = matches!(status.state(), TaskState::Failed | TaskState::Rejected);
        (failed || status.state() == TaskState::Complete).then(|| Self {
            at: seconds(status.timestamp.as_ref()),
            failed,
            reason: short(&status.err),
        })
    }
}

impl From<&Node> for NodeView {
    fn from(node: &Node) -> Self {
        let description = node.description.as_ref();
        let name = description.map_or("", |description| &description.hostname);
        let resources = description.and_then(|description| description.resources.as_ref());
        let engine = description.and_then(|description| description.engine.as_ref());
        Self {
            id: node.id.clone(),
            name: if name.is_empty() { &node.id } else { name }.to_owned(),
            swarmd: skep_model::machine::swarmd_id(node).map(str::to_owned),
            manager: node.role() == NodeRole::Manager,
            state: match node.status().state() {
                State::Ready => "ready",
                State::Down => "down",
                State::Disconnected => "disconnected",
                State::Unknown => "unknown",
            },
            availability: match node.spec().availability() {
                Availability::Active => "active",
                Availability::Pause => "pause",
                Availability::Drain => "drain",
            },
            reason: short(&node.status().message),
            address: node.status().addr.clone(),
            cpus: resources.map_or(0.0, |resources| processors(resources.nano_cpus)),
            memory: resources.map_or(0, |resources| resources.memory_bytes),
            engine: engine.map_or_else(String::new, |engine| engine.engine_version.clone()),
            joined: seconds(node.meta().created_at.as_ref()),
        }
    }
}

impl From<&Service> for ServiceView {
    fn from(service: &Service) -> Self {
        let spec = service.spec();
        let (mode, replicas) = match &spec.mode {
            Some(Mode::Replicated(replicated)) => ("replicated", Some(replicated.replicas)),
            Some(Mode::ReplicatedJob(job)) => ("job", Some(job.total_completions)),
            Some(Mode::GlobalJob(_)) => ("global job", None),
            Some(Mode::Global(_)) | None => ("global", None),
        };
        let update = service.update_status.as_ref().map(|update| UpdateView {
            state: match update.state() {
                UpdateState::Unknown => "unknown",
                UpdateState::Updating => "updating",
                UpdateState::Paused => "paused",
                UpdateState::Completed => "completed",
                UpdateState::RollbackStarted => "rolling back",
                UpdateState::RollbackPaused => "rollback paused",
                UpdateState::RollbackCompleted => "rolled back",
            },
            message: short(&update.message),
            started: seconds(update.started_at.as_ref()),
            ended: seconds(update.completed_at.as_ref()),
        });
        let endpoint = service.endpoint.as_ref();
        let ports = endpoint.map_or(&[][..], |endpoint| &endpoint.ports);
        Self {
            id: service.id.clone(),
            name: spec.annotations().name.clone(),
            stack: short(spec.annotations().labels.get(STACK).map_or("", |it| it)),
            version: service.spec_version.map_or(0, |version| version.index),
            image: image(spec.task()),
            mode,
            replicas,
            spec: digest(spec.task()),
            update,
            ports: ports
                .iter()
                .map(|port| {
                    let protocol = port.protocol().as_str_name().to_lowercase();
                    let host = match port.publish_mode() {
                        PublishMode::Host => " on its node",
                        _ if skep_model::compose::port_addresses(port).is_some() => {
                            " on some addresses"
                        }
                        PublishMode::Ingress => "",
                    };
                    format!(
                        "{} to {}/{protocol}{host}",
                        port.published_port, port.target_port
                    )
                })
                .collect(),
            entrances: ports
                .iter()
                .filter(|port| port.published_port != 0)
                .map(Entrance::from)
                .collect(),
            sites: sites(spec),
            stopped: replicas == Some(0)
                || (replicas.is_none() && spec.annotations().labels.contains_key(STOPPED.name)),
            undo: service.previous_spec.is_some(),
            created: seconds(service.meta().created_at.as_ref()),
        }
    }
}

impl TaskView {
    /// Returns the task as the page shows it, or `None` if it has ended.
    pub fn new(task: &Task) -> Option<Self> {
        let status = task.status();
        let state = status.state();
        if state > TaskState::Running || task.service_id.is_empty() {
            return None;
        }
        let reserved = task.spec().resources.as_ref();
        let reserved = reserved.and_then(|resources| resources.reservations.as_ref());
        let reason = match (state, status.err.is_empty()) {
            (TaskState::Running, _) => String::new(),
            (_, true) => short(&status.message),
            (_, false) => short(&status.err),
        };
        Some(Self {
            id: task.id.clone(),
            service: task.service_id.clone(),
            node: task.node_id.clone(),
            slot: task.slot,
            state: word(state),
            stopping: task.desired_state() > TaskState::Complete,
            spec: digest(task.spec()),
            since: seconds(status.timestamp.as_ref()),
            reason,
            cpus: reserved.map_or(0.0, |reserved| processors(reserved.nano_cpus)),
            memory: reserved.map_or(0, |reserved| reserved.memory_bytes),
        })
    }
}

/// Returns the image of a task.
pub fn image(spec: &TaskSpec) -> String {
    match &spec.runtime {
        Some(Runtime::Container(container)) => {
            // Omit the digest. It is hard to read, and users know the image by its tag.
            without_digest(&container.image).to_owned()
        }
        Some(Runtime::Generic(generic)) => generic.kind.clone(),
        Some(Runtime::Attachment(_)) | None => String::new(),
    }
}

/// Returns the name of a state for people.
pub fn word(state: TaskState) -> &'static str {
    match state {
        TaskState::New => "new",
        TaskState::Pending => "pending",
        TaskState::Assigned => "assigned",
        TaskState::Accepted => "accepted",
        TaskState::Preparing => "preparing",
        TaskState::Ready => "ready",
        TaskState::Starting => "starting",
        TaskState::Running => "running",
        TaskState::Complete => "complete",
        TaskState::Shutdown => "shut down",
        TaskState::Failed => "failed",
        TaskState::Rejected => "rejected",
        TaskState::Remove => "removed",
        TaskState::Orphaned => "orphaned",
    }
}

/// Returns a time in Unix seconds, or 0 if there is none.
pub fn seconds(time: Option<&Timestamp>) -> i64 {
    time.map_or(0, |time| time.seconds)
}

/// Returns the current time in Unix seconds.
pub fn unix_now() -> i64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    now.map_or(0, |now| now.as_secs() as i64)
}

/// Cuts a text that is too long for the page.
pub fn short(text: &str) -> String {
    text[..text.floor_char_boundary(MAX_REASON_BYTES)].to_owned()
}

/// Returns a hash of a spec. It ignores the placement, because a placement change replaces only the tasks on unsuitable
/// nodes.
fn digest(spec: &TaskSpec) -> u32 {
    let spec = TaskSpec {
        placement: None,
        ..spec.clone()
    };
    let mut hasher = DefaultHasher::new();
    hasher.write(&spec.encode_to_vec());
    hasher.finish() as u32
}

/// Converts billionths of a processor to processors.
pub fn processors(nano_cpus: i64) -> f64 {
    nano_cpus as f64 / 1e9
}

#[cfg(test)]
mod tests {
    use skep_proto::v1::{ContainerSpec, Placement, TaskStatus};

    use super::*;

    fn spec(image: &str) -> TaskSpec {
        let container = ContainerSpec {
            image: image.to_owned(),
            ..Default::default()
        };
        TaskSpec {
            runtime: Some(Runtime::Container(container)),
            ..Default::default()
        }
    }

    fn task(state: TaskState, err: &str) -> Task {
        let status = TaskStatus {
            state: state.into(),
            message: "preparing".to_owned(),
            err: err.to_owned(),
            ..Default::default()
        };
        Task {
            service_id: "s".to_owned(),
            spec: Some(spec("nginx:1").into()),
            status: Some(status),
            ..Default::default()
        }
    }

    #[test]
    fn a_task_says_what_it_waits_for_until_it_runs() {
        let reason = |state, err| TaskView::new(&task(state, err)).map(|task| task.reason);
        let waiting = reason(TaskState::Pending, "no suitable node");
        assert_eq!(waiting.as_deref(), Some("no suitable node"));
        assert_eq!(
            reason(TaskState::Preparing, "").as_deref(),
            Some("preparing")
        );
        assert_eq!(reason(TaskState::Running, "").as_deref(), Some(""));
        assert_eq!(reason(TaskState::Failed, "exit code 1"), None);
    }

    #[test]
    fn a_task_with_another_image_is_old_and_one_with_another_placement_is_not() {
        let running = TaskView::new(&task(TaskState::Running, "")).unwrap();
        let mut service = Service::default();
        *service.spec_mut().task_mut() = spec("nginx:1");
        service.spec_mut().task_mut().placement = Some(Placement::default());
        assert_eq!(ServiceView::from(&service).spec, running.spec);
        *service.spec_mut().task_mut() = spec("nginx:2");
        assert_ne!(ServiceView::from(&service).spec, running.spec);
    }

    #[test]
    fn images_are_shown_without_their_digest() {
        assert_eq!(image(&spec("nginx:1.27@sha256:abc")), "nginx:1.27");
    }

    #[test]
    fn long_texts_are_cut_between_characters() {
        assert_eq!(short(&"ü".repeat(MAX_REASON_BYTES)).len(), MAX_REASON_BYTES);
    }
}
