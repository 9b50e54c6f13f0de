//! Marks a connected node as down if it has been unable to run tasks for too long.
//!
//! Its tasks are then replaced on other nodes. The grace period is the same as for missed heartbeats. So a container
//! engine can be restarted or upgraded without moving tasks.

use skep_model::executor;
use skep_proto::v1::{Node, node_status::State};
use skep_store::Kind;

use super::facts::{affected_nodes, cluster};
use crate::{
    heartbeat,
    reconciler::{Plan, Reconciler, View},
    time::Time,
};

/// Declares nodes down.
#[derive(Debug, Default)]
pub(super) struct Unavailable;

impl Reconciler for Unavailable {
    fn name(&self) -> &'static str {
        "unavailable nodes"
    }

    fn watches(&self) -> &'static [Kind] {
        &[Kind::Node]
    }

    fn plan(&mut self, view: &View<'_>) -> Plan {
        let mut plan = Plan::default();
        affected_nodes(view).for_each(|node| look(view, node, &mut plan));
        plan
    }
}

/// Marks an unavailable node as down after the grace period. The period starts again with each change of the node
/// object.
fn look(view: &View<'_>, node: &Node, plan: &mut Plan) {
    let unavailable = node.description.as_ref().and_then(executor::unavailable);
    let waits = node.status().state() == State::Disconnected && unavailable.is_some();
    let Some(since) = node.meta().updated_at.filter(|_| waits) else {
        return;
    };
    let due = Time::from(since) + heartbeat::grace(cluster(view.snapshot));
    if view.now < due {
        return plan.wake_at(due);
    }
    let mut node = Node::clone(node);
    node.status_mut().set_state(State::Down);
    plan.update(node);
}
