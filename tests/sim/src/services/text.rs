//! Descriptions of objects in traces and reports.

use skep_store::{AnyObject, Change, Task};

use super::facts::{state, update_state};

/// Describes a change of a node, of a service or of one of its tasks.
pub(super) fn describe(change: &Change) -> Option<String> {
    let verb = match change {
        Change::Create(_) => "create",
        Change::Update { .. } => "update",
        Change::Remove(_) => "remove",
    };
    let text = match change.object() {
        AnyObject::Task(task) if !task.service_id.is_empty() => line(task),
        AnyObject::Service(service) => {
            let version = service.spec_version.map_or(0, |it| it.index);
            let update = update_state(service);
            format!("{} (spec {version}, {update:?})", service.id)
        }
        AnyObject::Node(node) => {
            let (status, spec) = (node.status().state(), node.spec().availability());
            format!("{} ({status:?}, {spec:?})", node.id)
        }
        _ => return None,
    };
    Some(format!("{verb} {text}"))
}

/// Describes a task.
pub(super) fn line(task: &Task) -> String {
    format!(
        "{} of {}.{} on {:?} ({:?}, desired {:?}, spec {})",
        task.id,
        task.service_id,
        task.slot,
        task.node_id,
        state(task),
        task.desired_state(),
        task.spec_version.map_or(0, |it| it.index),
    )
}
