//! Moves tasks without data away from a node whose disk cannot write. They would hang when their log is full.
//!
//! A task moves only if a healthy node can run it. So a fault on all nodes at once stops no task.

use std::{sync::Arc, time::Duration};

use skep_model::{
    disk_fault,
    service::{container, is_global},
};
use skep_proto::v1::{Node, TaskState, mount::Type};
use skep_store::Task;

use super::{context::Context, restart, slots::Slot};
use crate::{
    facts::{cluster, node_of, state},
    heartbeat,
    reconciler::Plan,
    scheduler,
    time::Time,
    volumes::is_tied,
};

/// The time between two searches for a healthy node.
const RETRY: Duration = Duration::from_secs(5);

/// Whether a task is on a node with a faulty disk, and could run elsewhere without any data.
///
/// Its node may be unable to report its end, so its successor does not wait for that.
pub(super) fn is_stranded(context: &Context<'_>, task: &Task) -> bool {
    node_of(context.snapshot, task).is_some_and(disk_fault::affects_all_tasks)
        && !is_global(context.service.spec())
        && context.job_iteration().is_none()
        && !is_tied(task)
        && !writes_to_mount(task)
}

/// Storage that all nodes share ties no task, but two tasks could write to it at once.
fn writes_to_mount(task: &Task) -> bool {
    let mut mounts = container(task.spec())
        .into_iter()
        .flat_map(|spec| &spec.mounts);
    mounts.any(|mount| !mount.readonly && mount.r#type() != Type::Tmpfs)
}

/// Returns the slots whose task must move now. Requests another run for those that cannot move yet.
pub(super) fn due<'a, 'b>(
    context: &Context<'a>,
    slots: &[&'b Slot<'a>],
    plan: &mut Plan,
) -> Vec<(&'b Slot<'a>, &'a Arc<Task>)> {
    let mut due = Vec::new();
    for slot in slots {
        let (Some(task), None) = (slot.live().next(), slot.live().nth(1)) else {
            continue;
        };
        if state(task) != TaskState::Running || !is_stranded(context, task) {
            continue;
        }
        let end = grace_end(context, task);
        if context.now < end {
            plan.wake_at(end);
        } else if has_healthy_node(context, slot, task) {
            due.push((*slot, task));
        } else {
            plan.wake_at(context.now + RETRY);
        }
    }
    due
}

/// The grace period lets a short fault pass, and lets all nodes report a common one.
fn grace_end(context: &Context<'_>, task: &Task) -> Time {
    let reported = node_of(context.snapshot, task).and_then(|node| node.meta().updated_at);
    reported.map(Time::from).unwrap_or_default() + heartbeat::grace(cluster(context.snapshot))
}

fn has_healthy_node(context: &Context<'_>, slot: &Slot<'_>, task: &Task) -> bool {
    let successor = restart::successor(context, slot, task);
    let mut nodes = context.snapshot.all::<Node>();
    nodes.any(|node| scheduler::assign(context.snapshot, &successor, node, context.now).is_ok())
}
