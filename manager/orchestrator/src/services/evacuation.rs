//! Moves tasks without data away from a node whose disk cannot write. They would hang when their log is full.
//!
//! A task moves only if a healthy node can run it. So a fault on all nodes at once stops no task.

use std::{sync::Arc, time::Duration};

use skep_model::disk_fault::affects_all_tasks;
use skep_proto::v1::{Node, TaskState};
use skep_store::Task;

use super::{context::Context, restart, slots::Slot, stranded::is_stranded};
use crate::{
    facts::{cluster, node_of, state},
    heartbeat,
    reconciler::{Plan, Trigger, View},
    scheduler,
    time::Time,
};

/// The time between two searches for a healthy node.
const RETRY: Duration = Duration::from_secs(5);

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

/// Whether the fault of a disk has just begun or ended on any node.
pub(super) fn has_disk_change(view: &View<'_>) -> bool {
    let Trigger::Changes(changes) = view.trigger else {
        return false;
    };
    changes.iter().any(|change| {
        let old = change.old().and_then(|old| old.get::<Node>());
        old.is_some_and(|node| affects_all_tasks(node))
            != change
                .current::<Node>()
                .is_some_and(|node| affects_all_tasks(node))
    })
}

/// The grace period lets a short fault pass, and lets all nodes report the beginning or the end of a common one.
///
/// The time in the node's object is not enough: if the managers' disks have stalled too, it is older than its commit.
fn grace_end(context: &Context<'_>, task: &Task) -> Time {
    let reported = node_of(context.snapshot, task).and_then(|node| node.meta().updated_at);
    let reported = reported.map(Time::from).unwrap_or_default();
    reported.max(context.disks_changed_at) + heartbeat::grace(cluster(context.snapshot))
}

fn has_healthy_node(context: &Context<'_>, slot: &Slot<'_>, task: &Task) -> bool {
    let successor = restart::successor(context, slot, task);
    let mut nodes = context.snapshot.all::<Node>();
    nodes.any(|node| scheduler::assign(context.snapshot, &successor, node, context.now).is_ok())
}
