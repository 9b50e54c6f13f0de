//! Live migration: moves running tasks together with their memory.
//!
//! The managers copy a checkpoint of the task to another node, where a new task continues from it. This module
//! decides whether that is possible, chooses the node, and returns the writes that hand the slot over. It does not
//! start such moves: only users do.

use std::sync::Arc;

use skep_model::{executor::Image, reason::no_node};
use skep_proto::v1::{
    Network, Node, Service, TaskState, mount, service_spec::Mode, task_spec::Runtime,
};
use skep_store::{By, Snapshot, Task};

use crate::{
    facts::{self, desire, is_live, state},
    ids::{NodeId, TaskId},
    networks::is_node_local,
    reconciler::Plan,
    scheduler::{self, Choice},
    time::Time,
};

/// The reason why a task cannot move. The text is for users.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Refusal(String);

impl Refusal {
    fn new(reason: impl Into<String>) -> Self {
        Self(reason.into())
    }
}

/// Checks the conditions for a live migration that do not depend on the target node.
///
/// # Errors
/// [`Refusal`] if the task does not run, or depends on its node.
pub fn check(snapshot: &Snapshot, task: &Task) -> Result<(), Refusal> {
    let service = snapshot.get::<Service>(&task.service_id);
    let Some(service) = service else {
        return Err(Refusal::new("it belongs to no service"));
    };
    if state(task) != TaskState::Running || !is_live(task) {
        return Err(Refusal::new("it is not running"));
    }
    if let Some(Mode::Global(_) | Mode::GlobalJob(_)) = &service.spec().mode {
        return Err(Refusal::new(
            "its service is global, so each node has a task of its own",
        ));
    }
    if Image::of(task.spec()) != Image::Container {
        return Err(Refusal::new("it is not a container"));
    }
    if let Some(Runtime::Container(container)) = &task.spec().runtime {
        let mut mounts = container.mounts.iter();
        if let Some(mount) = mounts.find(|mount| mount.r#type() != mount::Type::Tmpfs) {
            let target = &mount.target;
            let text = format!("it uses a volume or a directory of its node at {target}");
            return Err(Refusal::new(text));
        }
    }
    let mut networks = task.networks.iter().filter_map(|it| it.network.as_ref());
    if let Some(network) = networks.find(|network| !is_node_local(network)) {
        let name = name(network);
        let text = format!("it has an address in the network {name}, which cannot move");
        return Err(Refusal::new(text));
    }
    let mut slot = snapshot.find::<Task>(By::slot(&task.service_id, task.slot));
    if slot.any(|other| other.id != task.id && is_live(other)) {
        return Err(Refusal::new("its service is replacing it already"));
    }
    Ok(())
}

/// Returns the node to which the task should move. `only` is the ID of the node that the user has chosen. `obstacle`
/// returns why a node cannot continue a task, such as "no support for checkpoints".
///
/// # Errors
/// [`Refusal`] if no node can take the task.
pub fn find_node(
    snapshot: &Snapshot,
    task: &Task,
    only: Option<&NodeId>,
    now: Time,
    obstacle: impl Fn(&Node) -> Option<&'static str>,
) -> Result<Arc<Node>, Refusal> {
    if only == Some(NodeId::of_task(task)) {
        return Err(Refusal::new("it is on this node already"));
    }
    let present = snapshot.get::<Node>(&task.node_id);
    let choice = Choice {
        only: only.cloned(),
        obstacle: |node: &Node| match present {
            Some(present) if has_platform_of(present, node) => {
                if task.networks.is_empty() && has_bridge(present) != has_bridge(node) {
                    // The container has its own address only on a node with a bridge. It must be restored with the same
                    // type of network.
                    return Some("another kind of network");
                }
                obstacle(node)
            }
            // A process can only be restored on the same processor architecture.
            _ => Some("another platform"),
        },
    };
    scheduler::choose(snapshot, task, &choice, now).map_err(|reasons| Refusal(no_node(&reasons)))
}

/// Returns the writes that replace a running task with the new task `id` on the target node. That node must already
/// have the checkpoint.
///
/// They fail if the running task has changed since the snapshot. Then call this again with a new one.
///
/// # Errors
/// [`Refusal`] if the task ended meanwhile, or if the node cannot take it any more.
pub fn hand_over(
    snapshot: &Snapshot,
    task_id: &TaskId,
    node_id: &NodeId,
    id: &TaskId,
    now: Time,
) -> Result<Plan, Refusal> {
    let task = task_id.find(snapshot);
    let task = task.ok_or_else(|| Refusal::new("it was removed"))?;
    check(snapshot, task)?;
    let node = node_id.find(snapshot);
    let node = node.ok_or_else(|| Refusal::new("the new node was removed"))?;
    let resources =
        scheduler::assign(snapshot, task, node, now).map_err(|reason| Refusal(no_node(&reason)))?;
    let message = format!("continues from a checkpoint of task {task_id}");
    let mut plan = Plan::default();
    plan.create(Task {
        id: id.to_string(),
        meta: None,
        node_id: node_id.to_string(),
        status: Some(facts::status(TaskState::Assigned, &message, now)),
        assigned_generic_resources: resources,
        ..Task::clone(task)
    });
    desire(&mut plan, task, TaskState::Shutdown);
    Ok(plan)
}

fn name(network: &Network) -> &str {
    match network.spec().annotations().name.as_str() {
        "" => &network.id,
        name => name,
    }
}

fn has_bridge(node: &Node) -> bool {
    scheduler::has_network_driver(node, "bridge")
}

/// Whether both nodes have the same platform.
fn has_platform_of(a: &Node, b: &Node) -> bool {
    let platform = |node: &Node| {
        let description = node.description.as_ref();
        description.and_then(|description| description.platform.clone())
    };
    platform(a) == platform(b)
}
