//! Identification of the slots of services.

use skep_proto::v1::Service;
use skep_store::{Snapshot, Task};

use crate::ids::NodeId;

/// The place of a task within its service. The tasks in a slot replace one another.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum SlotId {
    /// A numbered slot of a replicated service or job. The scheduler chooses the node.
    Number(u64),
    /// The ID of a node, for global services and jobs, and for tasks without a service.
    Node(NodeId),
}

impl SlotId {
    /// Returns the slot of a task.
    pub fn of(snapshot: &Snapshot, task: &Task) -> Self {
        let service = snapshot.get::<Service>(&task.service_id);
        Self::in_service(
            task,
            service.is_none_or(|service| has_slot_per_node(service)),
        )
    }

    /// Returns the slot of a task. `per_node` tells whether its service has one slot per node.
    pub fn in_service(task: &Task, per_node: bool) -> Self {
        if per_node {
            Self::Node(NodeId::of_task(task).clone())
        } else {
            Self::Number(task.slot)
        }
    }
}

/// Whether the service has one slot per node.
pub(super) fn has_slot_per_node(service: &Service) -> bool {
    skep_model::service::is_global(service.spec())
}
